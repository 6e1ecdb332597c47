//! Connections with other nodes: exchanges of the whole state, and pings over TCP.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use super::event::{Action, Link};
use super::join::Attempt;
use super::peer::{Peer, Purpose, Side};
use super::{Node, swim_event};
use crate::gossip::Dice;
use crate::gossip::rpc::Level;
use crate::gossip::swim::{Delegate, Outcome, ProbeId};
use crate::gossip::wire::message::{Ack, Ping};
use crate::gossip::wire::push_pull::PushPull;
use crate::gossip::wire::stream::{Incoming, Reply, Request};
use crate::gossip::wire::{Layers, Refusal};
use crate::unit::Time;

/// Maximum number of incoming connections at once; memberlist's limit for exchanges.
pub const PEERS: usize = 128;
/// The error of a connection that exceeds its time limit, in Go's words.
const LATE: &str = "i/o timeout";
/// Limit for the memory of all connections together, exceeded by a few bytes at most. The whole state of 10,000 members
/// has 3 MB.
const HELD: usize = 16 << 20;

/// One host never needs this many connections.
const CROWD: usize = 16;
/// Another node sends its request within this time after it has connected.
const MOMENT: Duration = Duration::from_secs(1);

impl Node {
    /// Accepts the connection of another node. If there are [`PEERS`] already, one that has not sent a complete request
    /// is closed. `None` if there is no such connection: the caller then closes the new one.
    pub fn accept(&mut self, now: Time, from: SocketAddr) -> Option<Link> {
        let theirs = self.peers.values().filter(|peer| !matches!(peer.side, Side::Ours { .. })).count();
        if theirs >= PEERS {
            let Some((silent, host)) = self.silent(now) else {
                self.refuse(now, "Too many connections", Some(from), "one more is closed");
                return None;
            };
            self.refuse(now, "Too many connections", Some(host), "one that asked nothing is closed");
            self.finish(silent);
        }
        let link = self.link();
        let until = now + self.profile.stream_timeout;
        self.peers.insert(link, Peer::new(from, until, Side::Theirs(Incoming::<Request>::new())));
        Some(link)
    }

    /// Picks an incoming connection to close, among those without a complete request. If one host has at least
    /// [`CROWD`], it is the oldest of the host with the most. Otherwise, as when many nodes start at once, it is the
    /// one with the fewest bytes among those older than [`MOMENT`].
    fn silent(&self, now: Time) -> Option<(Link, SocketAddr)> {
        let quiet = || self.peers.iter().filter(|(_, peer)| matches!(peer.side, Side::Theirs(_)));
        let mut hosts = BTreeMap::new();
        for (link, peer) in quiet() {
            hosts.entry(peer.address.ip()).or_insert((0, Reverse(*link), peer.address)).0 += 1;
        }
        let most = hosts.into_values().max().filter(|(count, ..)| *count >= CROWD);
        let most = most.map(|(_, Reverse(link), address)| (link, address));
        let asked = now + self.profile.stream_timeout;
        let slow = quiet().filter(|(_, peer)| peer.until + MOMENT <= asked);
        most.or_else(|| slow.min_by_key(|(link, peer)| (peer.held(), **link)).map(|(link, peer)| (*link, peer.address)))
    }

    /// Connects to another node, to send `request`, or the whole state if there is none.
    pub(super) fn connect(
        &mut self,
        now: Time,
        to: SocketAddr,
        purpose: Purpose,
        request: Option<Request>,
        until: Option<Time>,
    ) {
        let link = self.link();
        let until = until.unwrap_or(now + self.profile.stream_timeout);
        let side = Side::Ours { purpose, request, connected: false, reply: Incoming::<Reply>::new() };
        self.peers.insert(link, Peer::new(to, until, side));
        self.actions.push_back(Action::Connect { link, to });
    }

    /// Pings a member over TCP.
    pub(super) fn ping(&mut self, now: Time, probe: ProbeId, to: SocketAddr, ping: Ping, deadline: Time) {
        let purpose = Purpose::Ping(probe, ping.seq);
        self.connect(now, to, purpose, Some(Request::Ping(ping)), Some(deadline));
    }

    /// Sends the request on a connection that this node opened and that is now established. The state is read only now,
    /// so that it is current.
    pub(super) fn connected(&mut self, link: Link, dice: &mut dyn Dice) {
        let Some(peer) = self.peers.get_mut(&link) else { return };
        let Side::Ours { purpose, request, connected, .. } = &mut peer.side else { return };
        *connected = true;
        let join = matches!(purpose, Purpose::Join(_) | Purpose::Rejoin(_));
        let request = match request.take() {
            Some(request) => request,
            None => Request::PushPull(self.swim.local_state(join, &mut self.serf)),
        };
        let layers = Layers { keyring: self.keyring.as_ref(), compress: self.compress };
        peer.write(request.encode(&layers, dice));
    }

    /// Decodes bytes from another node, and handles the message once it is complete.
    pub(super) fn heard(&mut self, now: Time, link: Link, bytes: &[u8], dice: &mut dyn Dice) {
        self.make_room(now, dice);
        let layers = Layers { keyring: self.keyring.as_ref(), compress: self.compress };
        let Some(peer) = self.peers.get_mut(&link) else { return };
        match &mut peer.side {
            Side::Theirs(incoming) => match incoming.feed(bytes, &layers) {
                Ok(None) => {}
                Ok(Some(_)) if incoming.seal().is_some_and(|seal| !self.replay_filter.is_new(seal)) => {
                    self.refuse_stream(now, link, Refusal::Again, dice);
                }
                Ok(Some(request)) => self.requested(now, link, request, dice),
                Err(refusal) => self.refuse_stream(now, link, refusal, dice),
            },
            Side::Ours { reply, .. } => match reply.feed(bytes, &layers) {
                Ok(None) => {}
                Ok(Some(reply)) => self.replied(now, link, reply, dice),
                Err(refusal) => self.drop_peer(now, link, &refusal.to_string(), dice),
            },
            Side::Client | Side::Neither => {}
        }
    }

    /// Closes the connection that uses the most memory, if all together exceed [`HELD`].
    fn make_room(&mut self, now: Time, dice: &mut dyn Dice) {
        let held: usize = self.peers.values().map(Peer::held).sum();
        if held <= HELD {
            return;
        }
        let most = self.peers.iter().max_by_key(|(_, peer)| peer.held());
        if let Some((link, from)) = most.map(|(link, peer)| (*link, peer.address)) {
            self.refuse(now, "Too much at once", Some(from), "the largest stream is closed");
            self.drop_peer(now, link, LATE, dice);
        }
    }

    /// Handles another node's request, and sends the reply if there is one.
    fn requested(&mut self, now: Time, link: Link, request: Request, dice: &mut dyn Dice) {
        let reply = match request {
            Request::PushPull(theirs) => {
                // The reply has the state from before the merge.
                let ours = self.swim.local_state(theirs.join, &mut self.serf);
                self.say(link, &Reply::PushPull(PushPull { join: theirs.join, ..ours }), dice);
                let from = self.peers.get(&link).map(|peer| peer.address);
                if let Err(cause) = self.merge(now, theirs, dice) {
                    self.refuse(now, "Failed push/pull merge", from, &cause);
                }
                return;
            }
            Request::Ping(ping) if ping.node.is_empty() || ping.node == *self.name() => {
                Some(Reply::Ack(Ack { seq: ping.seq, payload: Vec::new() }))
            }
            Request::Ping(_) => None,
            Request::Direct(payload) => return self.offer_direct(now, link, payload),
            Request::User(bytes) => {
                if !bytes.is_empty() {
                    self.serf.user_message(now, &bytes);
                }
                None
            }
        };
        match reply {
            Some(reply) => self.say(link, &reply, dice),
            None => self.finish(link),
        }
    }

    /// Sends the last message of a connection.
    fn say(&mut self, link: Link, reply: &Reply, dice: &mut dyn Dice) {
        let layers = Layers { keyring: self.keyring.as_ref(), compress: self.compress };
        if let Some(peer) = self.peers.get_mut(&link) {
            peer.write(reply.encode(&layers, dice));
            peer.side = Side::Neither;
        }
    }

    /// Closes a connection at once.
    pub(super) fn finish(&mut self, link: Link) {
        if self.peers.remove(&link).is_some() {
            self.actions.push_back(Action::Close(link));
        }
    }

    /// Counts a refused stream. Its sender gets an error if memberlist has one for it.
    fn refuse_stream(&mut self, now: Time, link: Link, refusal: Refusal, dice: &mut dyn Dice) {
        let from = self.peers.get(&link).map(|peer| peer.address);
        self.refuse(now, "Stream refused", from, &refusal.to_string());
        match refusal.answer() {
            Some(text) => self.say(link, &Reply::Error(text.into()), dice),
            None => self.finish(link),
        }
    }

    /// Handles the reply on a connection that this node opened.
    fn replied(&mut self, now: Time, link: Link, reply: Reply, dice: &mut dyn Dice) {
        let Some(peer) = self.peers.get(&link) else { return };
        let Side::Ours { purpose, .. } = &peer.side else { return };
        let result = match (reply, purpose) {
            (Reply::Ack(ack), Purpose::Ping(_, seq)) if ack.seq == *seq => Ok(()),
            (Reply::Ack(_), Purpose::Ping(..)) => Err("Sequence number from ack doesn't match ping".to_owned()),
            (Reply::PushPull(theirs), Purpose::Join(_) | Purpose::Rejoin(_) | Purpose::PushPull(_)) => {
                self.merge(now, theirs, dice)
            }
            (Reply::Error(text), _) => Err(format!("Remote error: {text}")),
            (Reply::Ack(_) | Reply::PushPull(_), _) => Err("unexpected reply".to_owned()),
        };
        self.ended(now, link, result, dice);
    }

    /// Merges the state of another node.
    fn merge(&mut self, now: Time, theirs: PushPull, dice: &mut dyn Dice) -> Result<(), String> {
        self.swim.merge(now, theirs, dice, &mut self.serf).map_err(|cause| cause.to_string())?;
        self.seeds.exchanged();
        Ok(())
    }

    /// Closes a connection that this node opened, and passes on whether it has succeeded.
    fn ended(&mut self, now: Time, link: Link, result: Result<(), String>, dice: &mut dyn Dice) {
        let Some(peer) = self.peers.remove(&link) else { return };
        self.actions.push_back(Action::Close(link));
        let Side::Ours { purpose, .. } = peer.side else { return };
        match purpose {
            Purpose::Join(attempt) => self.tried(now, attempt, result),
            Purpose::Rejoin(name) => {
                if let Err(cause) = &result {
                    self.log(Level::Debug, format!("memberlist: Failed to join {}: {cause}", peer.address.ip()));
                }
                self.serf.join_ended(&name, result.is_ok());
            }
            Purpose::PushPull(name) => {
                if let Err(cause) = result {
                    self.log(Level::Err, format!("memberlist: Push/Pull with {name} failed: {cause}"));
                }
            }
            Purpose::Ping(probe, _) => {
                let outcome = match result {
                    Ok(()) => Outcome::Answered,
                    Err(_) if peer.refused => Outcome::Refused,
                    Err(_) => Outcome::Silent,
                };
                let event = swim_event::StreamPinged { probe, outcome };
                self.swim.handle(now, event, dice, &mut self.serf);
            }
        }
    }

    /// Records the result of one address of a join, and continues with the next.
    fn tried(&mut self, now: Time, attempt: Attempt, result: Result<(), String>) {
        if let Err(cause) = &result {
            self.log(Level::Debug, format!("memberlist: Failed to join {}: {cause}", attempt.to.ip()));
        }
        self.joins.tried(attempt, result);
        self.go_on_joining(now, attempt.join);
    }

    /// Handles a connection that ended early or exceeded its time limit.
    pub(super) fn drop_peer(&mut self, now: Time, link: Link, why: &str, dice: &mut dyn Dice) {
        let Some(peer) = self.peers.get(&link) else { return };
        // The errors have Go's text, which clients know.
        let text = match &peer.side {
            Side::Ours { connected: false, .. } if why == LATE => format!("dial tcp {}: {why}", peer.address),
            Side::Ours { connected: false, .. } => format!("dial tcp {}: connect: {why}", peer.address),
            Side::Ours { connected: true, .. } => why.to_owned(),
            Side::Theirs(_) | Side::Client | Side::Neither => return self.finish(link),
        };
        self.ended(now, link, Err(text), dice);
    }

    /// Closes the connections that have exceeded their time limit.
    pub(super) fn close_late(&mut self, now: Time, dice: &mut dyn Dice) {
        let late: Vec<_> = self.peers.iter().filter(|(_, peer)| peer.until <= now).map(|(link, _)| *link).collect();
        for link in late {
            self.drop_peer(now, link, LATE, dice);
        }
    }
}
