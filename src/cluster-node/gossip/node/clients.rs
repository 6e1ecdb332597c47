//! Performs the requests of RPC clients, and answers them.

use super::join::Origin;
use super::{Action, ConnectionId, Node};
use crate::rpc::{ForceLeave, Join, Level, NewEvent, NodeRequest, NodeResponse, Session, Stats, TagChange};
use crate::serf::Refusal;
use crate::wire::coordinate::Coordinate;
use crate::wire::message::Addr;
use base::Time;

const MAX_CLIENTS: usize = 256;

fn done_or_refused(result: Result<(), Refusal>) -> NodeResponse {
    match result {
        Ok(()) => NodeResponse::Done,
        Err(refusal) => NodeResponse::Refused(refusal.to_string()),
    }
}

impl Node {
    /// Accepts an RPC client. At the limit, the oldest unauthenticated client is disconnected. Returns `None` if all
    /// clients are authenticated, or if the node is shutting down: the caller then closes the new connection.
    pub fn client(&mut self, now: Time) -> Option<ConnectionId> {
        if self.sessions.len() >= MAX_CLIENTS || self.ended {
            let unauthenticated = self.sessions.iter().find(|(_, session)| session.is_unauthenticated());
            let conn_id = match unauthenticated {
                Some((conn_id, _)) if !self.ended => *conn_id,
                _ => {
                    self.refuse(now, "Too many clients", None, "one more is turned away");
                    return None;
                }
            };
            self.refuse(now, "Too many clients", None, "the oldest stranger is turned away");
            self.client_gone(conn_id);
            self.actions.push_back(Action::Close(conn_id));
        }
        let conn_id = self.next_conn_id();
        self.sessions.insert(conn_id, Session::new(self.secret.clone()));
        Some(conn_id)
    }

    /// Serves a client's requests in order, until all are answered or one is deferred.
    pub(super) fn serve(&mut self, now: Time, conn_id: ConnectionId) {
        while let Some(request) = self.sessions.get_mut(&conn_id).and_then(|session| session.next(now)) {
            if let Some(answer) = self.answer(now, conn_id, request)
                && let Some(session) = self.sessions.get_mut(&conn_id)
            {
                session.answer(answer);
            }
        }
    }

    /// Performs a request. `None` if its response is deferred.
    fn answer(&mut self, now: Time, conn_id: ConnectionId, request: NodeRequest) -> Option<NodeResponse> {
        Some(match request {
            NodeRequest::Event(NewEvent { name, payload, coalesce }) => {
                self.log(Level::Debug, format!("agent: Requesting user event send: {name}. Coalesced: {coalesce}."));
                done_or_refused(self.serf.user_event(now, name, payload, coalesce))
            }
            NodeRequest::ForceLeave(ForceLeave { node, prune }) => {
                self.log(Level::Info, format!("agent: Force leaving node: {node}"));
                self.serf.force_leave(now, node, prune);
                NodeResponse::Done
            }
            NodeRequest::Join(Join { targets, replay, .. }) => {
                self.join(now, Origin::Client(conn_id), &targets, replay);
                return None;
            }
            NodeRequest::Members(filter) => {
                NodeResponse::Members(self.serf.members().filter(|member| filter.matches(member)).cloned().collect())
            }
            NodeRequest::Tags(TagChange { set, delete }) => {
                // If earlier changes are still being saved, this change builds on the newest of them.
                let mut tags = match self.tag_requests.back() {
                    Some((_, newest)) => newest.clone(),
                    None => self.serf.tags().clone(),
                };
                for tag in &delete {
                    tags.remove(tag);
                }
                tags.extend(set);
                if let Err(refusal) = self.serf.check_tags(&tags) {
                    return Some(NodeResponse::Refused(refusal.to_string()));
                }

                self.tag_requests.push_back((conn_id, tags.clone()));
                self.actions.push_back(Action::Tags(tags));
                return None;
            }
            NodeRequest::Advertise(address) if address.is_unspecified() || address.is_multicast() => {
                NodeResponse::Refused(format!("{address} is no address to send to"))
            }
            NodeRequest::Advertise(address) => {
                self.log(Level::Info, format!("agent: this node is at {address} from now on"));
                self.serf.relocate(Addr::from(address));
                NodeResponse::Done
            }
            NodeRequest::Detour(detours) => {
                self.swim.set_detours(detours.clone());
                self.serf.set_detours(detours);
                NodeResponse::Done
            }
            NodeRequest::Stats => NodeResponse::Stats(Box::new(self.stats())),
            NodeRequest::Coordinate(node) => {
                NodeResponse::Coordinate(self.serf.coordinate(&node).map(|coordinate| Coordinate::from(&coordinate)))
            }
            NodeRequest::Lines => NodeResponse::Lines(self.lines.iter().cloned().collect()),
            NodeRequest::Problems => NodeResponse::Problems(self.recent_problems(now)),
            NodeRequest::Leave => {
                self.log(Level::Info, "agent: requesting graceful leave from Serf".to_owned());
                self.leave_waiters.push(conn_id);
                self.serf.leave(now);
                return None;
            }
            NodeRequest::Query(query) => match self.serf.query(now, query) {
                Ok(key) => NodeResponse::QuerySent(key),
                Err(refusal) => NodeResponse::Refused(refusal.to_string()),
            },
            NodeRequest::Respond { key, payload } if Node::is_direct(key) => self.respond_direct(key, &payload),
            NodeRequest::Respond { key, payload } => done_or_refused(self.serf.respond(now, key, payload)),
            NodeRequest::Keys(operation) => match self.serf.keys(now, operation) {
                Ok(key) => {
                    self.key_requests.insert(key, conn_id);
                    return None;
                }
                Err(refusal) => NodeResponse::Refused(refusal.to_string()),
            },
            NodeRequest::OwnKey(step, key) => return self.change_own_keys(conn_id, step, key),
        })
    }

    /// Handles the result of saving new tags: applies them, and answers the client. `why` is the error if the write
    /// failed. As in Serf, tags that could not be saved are not applied, since the next start would lose them.
    pub(super) fn tags_saved(&mut self, why: Option<String>) {
        let Some((conn_id, tags)) = self.tag_requests.pop_front() else { return };
        let answer = match why {
            Some(why) => {
                let error = format!("Failed to write tags file: {why}");
                self.log(Level::Err, format!("agent: {error}"));
                NodeResponse::Refused(error)
            }
            None => done_or_refused(self.serf.set_tags(tags)),
        };
        self.answer_deferred(conn_id, answer);
    }

    /// Sends the response to a deferred request, and schedules the client's next requests.
    pub(super) fn answer_deferred(&mut self, conn_id: ConnectionId, answer: NodeResponse) {
        if let Some(session) = self.sessions.get_mut(&conn_id) {
            session.answer(answer);
        }
        self.answered.push(conn_id);
    }

    /// The statistics for `serf info`.
    pub fn stats(&self) -> Stats {
        let mut runtime = self.runtime.clone();
        runtime.push(("refused", self.refusals.total().to_string()));
        Stats {
            name: self.name.clone(),
            runtime,
            serf: self.serf.stats(),
            health: self.swim.health_score(),
            encrypted: self.keyring.is_some(),
            tags: self.serf.tags().clone(),
            event_handlers: self.event_handlers.clone(),
        }
    }

    /// Forgets a client that has disconnected, and closes its queries.
    pub(super) fn client_gone(&mut self, conn_id: ConnectionId) {
        let Some(session) = self.sessions.remove(&conn_id) else { return };
        session.queries().for_each(|key| self.serf.close_query(key));
        self.leave_waiters.retain(|client| *client != conn_id);
        self.key_requests.retain(|_, client| *client != conn_id);
    }

    /// Answers the clients that wait for the leave, and makes the node exit successfully.
    pub(super) fn left(&mut self) {
        for conn_id in std::mem::take(&mut self.leave_waiters) {
            if let Some(session) = self.sessions.get_mut(&conn_id) {
                session.answer(NodeResponse::Done);
            }
        }
        self.log(Level::Info, "agent: shutdown complete".to_owned());
        self.exit(true);
    }
}
