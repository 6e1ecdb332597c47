//! Performs the requests of RPC clients, and answers them.

use super::Node;
use super::event::{Action, Link};
use super::join::Origin;
use crate::gossip::rpc::{Answer, Ask, ForceLeave, Join, Level, NewEvent, Session, Stats, TagChange};
use crate::gossip::serf::Refusal;
use crate::gossip::wire::coordinate::Coordinate;
use crate::gossip::wire::message::Addr;
use crate::unit::Time;

/// Maximum number of clients at once.
const CLIENTS: usize = 256;

impl Node {
    /// Accepts a client's connection. At the limit, the oldest client that has not authenticated is closed. `None` if
    /// all have, or if the node is ending: the caller then closes the new connection.
    pub fn client(&mut self, now: Time) -> Option<Link> {
        if self.sessions.len() >= CLIENTS || self.ended {
            let strange = self.sessions.iter().find(|(_, session)| session.is_strange());
            let Some(link) = strange.map(|(link, _)| *link).filter(|_| !self.ended) else {
                self.refuse(now, "Too many clients", None, "one more is turned away");
                return None;
            };
            self.refuse(now, "Too many clients", None, "the oldest stranger is turned away");
            self.client_gone(link);
            self.actions.push_back(Action::Close(link));
        }
        let link = self.link();
        self.sessions.insert(link, Session::new(self.secret.clone()));
        Some(link)
    }

    /// Performs a client's requests in turn, until all are answered or one has to wait.
    pub(super) fn serve(&mut self, now: Time, link: Link) {
        while let Some(ask) = self.sessions.get_mut(&link).and_then(|session| session.next(now)) {
            if let Some(answer) = self.answer(now, link, ask)
                && let Some(session) = self.sessions.get_mut(&link)
            {
                session.answer(answer);
            }
        }
    }

    /// Performs a request. `None` if its answer follows later.
    fn answer(&mut self, now: Time, link: Link, ask: Ask) -> Option<Answer> {
        let plain = |result: Result<(), Refusal>| match result {
            Ok(()) => Answer::Done,
            Err(refusal) => Answer::Refused(refusal.to_string()),
        };
        Some(match ask {
            Ask::Event(NewEvent { name, payload, coalesce }) => {
                self.log(Level::Debug, format!("agent: Requesting user event send: {name}. Coalesced: {coalesce}."));
                plain(self.serf.user_event(now, name, payload, coalesce))
            }
            Ask::ForceLeave(ForceLeave { node, prune }) => {
                self.log(Level::Info, format!("agent: Force leaving node: {node}"));
                self.serf.force_leave(now, node, prune);
                Answer::Done
            }
            Ask::Join(Join { targets, replay }) => {
                self.join(now, Origin::Client(link), &targets, replay);
                return None;
            }
            Ask::Members(filter) => {
                Answer::Members(self.serf.members().filter(|member| filter.admits(member)).cloned().collect())
            }
            Ask::Tags(TagChange { set, delete }) => {
                let mut tags = self.taggers.back().map_or(self.serf.tags(), |(_, tags)| tags).clone();
                delete.iter().for_each(|tag| drop(tags.remove(tag)));
                tags.extend(set);
                if let Err(refusal) = self.serf.check_tags(&tags) {
                    return Some(Answer::Refused(refusal.to_string()));
                }
                self.taggers.push_back((link, tags.clone()));
                self.actions.push_back(Action::Tags(tags));
                return None;
            }
            Ask::Advertise(address) if address.is_unspecified() || address.is_multicast() => {
                Answer::Refused(format!("{address} is no address to send to"))
            }
            Ask::Advertise(address) => {
                self.log(Level::Info, format!("agent: this node is at {address} from now on"));
                self.serf.relocate(Addr::from(address));
                Answer::Done
            }
            Ask::Stats => Answer::Stats(Box::new(self.stats())),
            Ask::Coordinate(node) => {
                Answer::Coordinate(self.serf.coordinate(&node).map(|place| Coordinate::from(&place)))
            }
            Ask::Lines => Answer::Lines(self.lines.iter().cloned().collect()),
            Ask::Leave => {
                self.log(Level::Info, "agent: requesting graceful leave from Serf".to_owned());
                self.leavers.push(link);
                self.serf.leave(now);
                return None;
            }
            Ask::Query(query) => match self.serf.query(now, query) {
                Ok(key) => Answer::Asked(key),
                Err(refusal) => Answer::Refused(refusal.to_string()),
            },
            Ask::Respond { key, payload } if Node::is_direct(key) => self.respond_direct(key, &payload),
            Ask::Respond { key, payload } => plain(self.serf.respond(now, key, payload)),
            Ask::Keys(operation) => match self.serf.keys(now, operation) {
                Ok(key) => {
                    self.key_askers.insert(key, link);
                    return None;
                }
                Err(refusal) => Answer::Refused(refusal.to_string()),
            },
            Ask::OwnKey(step, key) => return self.change_own(link, step, key),
        })
    }

    /// Handles the result of saving new tags: applies them, and answers the client. As in Serf, tags that could not be
    /// saved are not applied, since the next start would lose them.
    pub(super) fn tags_kept(&mut self, why: Option<String>) {
        let Some((link, tags)) = self.taggers.pop_front() else { return };
        let answer = match why {
            Some(why) => {
                let error = format!("Failed to write tags file: {why}");
                self.log(Level::Err, format!("agent: {error}"));
                Answer::Refused(error)
            }
            None => match self.serf.set_tags(tags) {
                Ok(()) => Answer::Done,
                Err(refusal) => Answer::Refused(refusal.to_string()),
            },
        };
        self.answer_late(link, answer);
    }

    /// Answers a request that had to wait. The client's next requests are served then.
    pub(super) fn answer_late(&mut self, link: Link, answer: Answer) {
        if let Some(session) = self.sessions.get_mut(&link) {
            session.answer(answer);
        }
        self.answered.push(link);
    }

    /// The statistics for `serf info`.
    pub fn stats(&self) -> Stats {
        let mut runtime = self.runtime.clone();
        runtime.push(("refused", self.refusals.all().to_string()));
        Stats {
            name: self.name.clone(),
            runtime,
            numbers: self.serf.numbers(),
            health: self.swim.health_score(),
            encrypted: self.keyring.is_some(),
            tags: self.serf.tags().clone(),
            event_handlers: self.event_handlers.clone(),
        }
    }

    /// Forgets a client that has disconnected, and closes its queries.
    pub(super) fn client_gone(&mut self, link: Link) {
        let Some(session) = self.sessions.remove(&link) else { return };
        session.queries().for_each(|key| self.serf.close_query(key));
        self.leavers.retain(|leaver| *leaver != link);
        self.key_askers.retain(|_, asker| *asker != link);
    }

    /// Answers the clients that wait for the node to leave the cluster, and ends the node: it has left.
    pub(super) fn left(&mut self) {
        for link in std::mem::take(&mut self.leavers) {
            if let Some(session) = self.sessions.get_mut(&link) {
                session.answer(Answer::Done);
            }
        }
        self.log(Level::Info, "agent: shutdown complete".to_owned());
        self.exit(true);
    }
}
