//! Streams (TCP connections) with other nodes: push/pulls and TCP pings.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use super::join::{Attempt, StreamError};
use super::peer_connection::{Awaiting, PeerConnection, Purpose};
use super::{Action, ConnectionId, Node, SwimEvent};
use crate::problem::{Cause, Problem};
use crate::rpc::Level;
use crate::swim::{Delegate, Outcome, ProbeId};
use crate::wire::message::{Ack, Ping};
use crate::wire::push_pull::PushPull;
use crate::wire::stream::{Incoming, Reply, Request};
use crate::wire::{Layers, Refusal};
use base::{Rng, Time};

/// Maximum number of concurrent inbound streams; memberlist's limit for push/pulls.
pub const MAX_INBOUND_STREAMS: usize = 128;
/// Limit for the buffered bytes of all streams together; it is exceeded by a few bytes at most. A push/pull of 10,000
/// members has 3 MB.
const MAX_BUFFERED_BYTES: usize = 16 << 20;

/// A legitimate host never has this many streams open.
const SUSPICIOUS_STREAMS_PER_HOST: usize = 16;
/// A legitimate node sends its request within this time after connecting.
const REQUEST_GRACE_PERIOD: Duration = Duration::from_secs(1);

/// The error of a stream whose reply was an error, or could not be used.
fn reply_error(text: String) -> StreamError {
    // memberlist's protocol has no error codes: only this text shows that the other node lacks this node's key.
    let mismatch = text.contains("No installed keys could decrypt").then_some(Problem::UnknownKey(None));
    StreamError { dialing: None, cause: Cause::Other(text), mismatch }
}

impl Node {
    /// Accepts a stream from another node. At [`MAX_INBOUND_STREAMS`], a stream whose request is incomplete is evicted.
    /// Returns `None` if there is no such stream: the caller then closes the new one.
    pub fn accept(&mut self, now: Time, from: SocketAddr) -> Option<ConnectionId> {
        let inbound_streams =
            self.peers.values().filter(|peer| !matches!(peer.awaiting, Awaiting::OutboundReply { .. })).count();
        if inbound_streams >= MAX_INBOUND_STREAMS {
            let Some((eviction_candidate, host)) = self.eviction_candidate(now) else {
                self.refuse(now, "Too many connections", Some(from), "one more is closed");
                return None;
            };
            self.refuse(now, "Too many connections", Some(host), "one that asked nothing is closed");
            self.finish(eviction_candidate);
        }
        let conn_id = self.next_conn_id();
        let until = now + self.profile.stream_timeout;
        self.peers
            .insert(conn_id, PeerConnection::new(from, until, Awaiting::InboundRequest(Incoming::<Request>::new())));
        Some(conn_id)
    }

    /// Picks an inbound stream to evict, among those without a complete request. If a host has at least
    /// [`SUSPICIOUS_STREAMS_PER_HOST`], picks the oldest stream of the host that has the most. Otherwise, as when many
    /// nodes start at once, picks the stream with the fewest bytes among those older than [`REQUEST_GRACE_PERIOD`].
    fn eviction_candidate(&self, now: Time) -> Option<(ConnectionId, SocketAddr)> {
        let incomplete = || self.peers.iter().filter(|(_, peer)| matches!(peer.awaiting, Awaiting::InboundRequest(_)));
        // The streams of each host, the oldest first.
        let mut by_host: BTreeMap<_, Vec<(ConnectionId, SocketAddr)>> = BTreeMap::new();
        for (conn_id, peer) in incomplete() {
            by_host.entry(peer.address.ip()).or_default().push((*conn_id, peer.address));
        }
        // Of two hosts with equally many streams, the one with the older stream is chosen.
        let busiest = by_host.into_values().max_by_key(|streams| (streams.len(), Reverse(streams.first().copied())));
        if let Some(streams) = busiest
            && streams.len() >= SUSPICIOUS_STREAMS_PER_HOST
        {
            return streams.first().copied();
        }

        // All inbound streams have the same timeout, so the deadline of a stream shows its age.
        let new_deadline = now + self.profile.stream_timeout;
        let slow = incomplete().filter(|(_, peer)| peer.until + REQUEST_GRACE_PERIOD <= new_deadline);
        let (conn_id, peer) = slow.min_by_key(|(conn_id, peer)| (peer.buffered_bytes(), **conn_id))?;
        Some((*conn_id, peer.address))
    }

    /// Connects to another node to send `request`. Without a request, a push/pull is sent. `until` is the deadline of
    /// the connection; without one, the profile's stream timeout applies.
    pub(super) fn connect(
        &mut self,
        now: Time,
        to: SocketAddr,
        purpose: Purpose,
        request: Option<Request>,
        until: Option<Time>,
    ) {
        let conn_id = self.next_conn_id();
        let until = until.unwrap_or(now + self.profile.stream_timeout);
        let awaiting = Awaiting::OutboundReply { purpose, request, connected: false, reply: Incoming::<Reply>::new() };
        self.peers.insert(conn_id, PeerConnection::new(to, until, awaiting));
        self.actions.push_back(Action::Connect { conn_id, to });
    }

    /// Pings a member over TCP.
    pub(super) fn ping(&mut self, now: Time, probe: ProbeId, to: SocketAddr, ping: Ping, deadline: Time) {
        let purpose = Purpose::Ping(probe, ping.seq);
        self.connect(now, to, purpose, Some(Request::Ping(ping)), Some(deadline));
    }

    /// Sends the request on a connection that this node opened and that is now established. The state is read only now,
    /// so that it is current.
    pub(super) fn connected(&mut self, conn_id: ConnectionId, rng: &mut dyn Rng) {
        let Some(peer) = self.peers.get_mut(&conn_id) else { return };
        let Awaiting::OutboundReply { purpose, request, connected, .. } = &mut peer.awaiting else { return };
        *connected = true;
        let join = matches!(purpose, Purpose::Join(_) | Purpose::Rejoin(_));
        let request = match request.take() {
            Some(request) => request,
            None => Request::PushPull(self.swim.local_state(join, &mut self.serf)),
        };
        let layers = Layers { keyring: self.keyring.as_ref(), compress: self.compress };
        peer.write(request.encode(&layers, rng));
    }

    /// Decodes bytes from another node, and handles the message once it is complete.
    pub(super) fn receive_stream(&mut self, now: Time, conn_id: ConnectionId, bytes: &[u8], rng: &mut dyn Rng) {
        self.enforce_memory_limit(now, rng);

        let layers = Layers { keyring: self.keyring.as_ref(), compress: self.compress };
        let Some(peer) = self.peers.get_mut(&conn_id) else { return };
        match &mut peer.awaiting {
            Awaiting::InboundRequest(incoming) => match incoming.feed(bytes, &layers) {
                Ok(None) => {}
                Ok(Some(_)) if incoming.seal().is_some_and(|auth_tag| !self.replay_filter.insert(auth_tag)) => {
                    self.refuse_stream(now, conn_id, Refusal::Replayed, rng);
                }
                Ok(Some(request)) => self.handle_request(now, conn_id, request, rng),
                Err(refusal) => self.refuse_stream(now, conn_id, refusal, rng),
            },
            Awaiting::OutboundReply { reply, .. } => match reply.feed(bytes, &layers) {
                Ok(None) => {}
                Ok(Some(reply)) => self.handle_reply(now, conn_id, reply, rng),
                Err(refusal) => self.drop_peer(
                    now,
                    conn_id,
                    Cause::Other(refusal.to_string()),
                    Problem::of_refusal(refusal, None),
                    rng,
                ),
            },
            Awaiting::Client | Awaiting::Nothing => {}
        }
    }

    /// Closes the connection that uses the most memory, if all together exceed [`MAX_BUFFERED_BYTES`].
    fn enforce_memory_limit(&mut self, now: Time, rng: &mut dyn Rng) {
        let buffered_bytes: usize = self.peers.values().map(PeerConnection::buffered_bytes).sum();
        if buffered_bytes <= MAX_BUFFERED_BYTES {
            return;
        }
        let largest = self.peers.iter().max_by_key(|(_, peer)| peer.buffered_bytes());
        if let Some((conn_id, from)) = largest.map(|(conn_id, peer)| (*conn_id, peer.address)) {
            self.refuse(now, "Too much at once", Some(from), "the largest stream is closed");
            self.drop_peer(now, conn_id, Cause::TimedOut, None, rng);
        }
    }

    /// Handles another node's request, and sends the reply if there is one.
    fn handle_request(&mut self, now: Time, conn_id: ConnectionId, request: Request, rng: &mut dyn Rng) {
        let reply = match request {
            Request::PushPull(theirs) => {
                // The reply has the state from before the merge.
                let ours = self.swim.local_state(theirs.join, &mut self.serf);
                self.send_reply(conn_id, &Reply::PushPull(PushPull { join: theirs.join, ..ours }), rng);
                let from = self.peers.get(&conn_id).map(|peer| peer.address);
                if let Err(cause) = self.merge(now, theirs, rng) {
                    self.refuse(now, "Failed push/pull merge", from, &cause);
                }
                return;
            }
            Request::Ping(ping) if ping.node.is_empty() || ping.node == *self.name() => {
                Some(Reply::Ack(Ack { seq: ping.seq, payload: Vec::new() }))
            }
            Request::Ping(_) => None,
            Request::Direct(payload) => return self.offer_direct(now, conn_id, payload),
            Request::User(bytes) => {
                if !bytes.is_empty() {
                    self.serf.user_message(now, &bytes);
                }
                None
            }
        };

        match reply {
            Some(reply) => self.send_reply(conn_id, &reply, rng),
            None => self.finish(conn_id),
        }
    }

    /// Sends the reply, after which the connection is closed.
    fn send_reply(&mut self, conn_id: ConnectionId, reply: &Reply, rng: &mut dyn Rng) {
        let layers = Layers { keyring: self.keyring.as_ref(), compress: self.compress };
        if let Some(peer) = self.peers.get_mut(&conn_id) {
            peer.write(reply.encode(&layers, rng));
            peer.awaiting = Awaiting::Nothing;
        }
    }

    /// Closes a connection at once.
    pub(super) fn finish(&mut self, conn_id: ConnectionId) {
        if self.peers.remove(&conn_id).is_some() {
            self.actions.push_back(Action::Close(conn_id));
        }
    }

    /// Counts a refused stream. The sender gets an error message if memberlist defines one for this refusal.
    fn refuse_stream(&mut self, now: Time, conn_id: ConnectionId, refusal: Refusal, rng: &mut dyn Rng) {
        let from = self.peers.get(&conn_id).map(|peer| peer.address);
        self.refuse_and_report(now, "Stream refused", from, &refusal.to_string(), Problem::of_refusal(refusal, from));
        match refusal.answer() {
            Some(text) => self.send_reply(conn_id, &Reply::Error(text.into()), rng),
            None => self.finish(conn_id),
        }
    }

    /// Handles the reply on a connection that this node opened.
    fn handle_reply(&mut self, now: Time, conn_id: ConnectionId, reply: Reply, rng: &mut dyn Rng) {
        let Some(peer) = self.peers.get(&conn_id) else { return };
        let Awaiting::OutboundReply { purpose, .. } = &peer.awaiting else { return };
        let result = match (reply, purpose) {
            (Reply::Ack(ack), Purpose::Ping(_, seq)) if ack.seq == *seq => Ok(()),
            (Reply::Ack(_), Purpose::Ping(..)) => Err("Sequence number from ack doesn't match ping".to_owned()),
            (Reply::PushPull(theirs), Purpose::Join(_) | Purpose::Rejoin(_) | Purpose::PushPull(_)) => {
                self.merge(now, theirs, rng)
            }
            (Reply::Error(text), _) => Err(format!("Remote error: {text}")),
            (Reply::Ack(_) | Reply::PushPull(_), _) => Err("unexpected reply".to_owned()),
        };
        self.finish_outbound(now, conn_id, result.map_err(reply_error), rng);
    }

    /// Merges the state of another node.
    fn merge(&mut self, now: Time, theirs: PushPull, rng: &mut dyn Rng) -> Result<(), String> {
        self.swim.merge(now, theirs, rng, &mut self.serf).map_err(|cause| cause.to_string())?;
        self.seeds.record_push_pull();
        Ok(())
    }

    /// Closes an outbound stream, and reports its result to the join, push/pull or probe that opened it.
    fn finish_outbound(
        &mut self,
        now: Time,
        conn_id: ConnectionId,
        result: Result<(), StreamError>,
        rng: &mut dyn Rng,
    ) {
        let Some(peer) = self.peers.remove(&conn_id) else { return };
        self.actions.push_back(Action::Close(conn_id));

        let Awaiting::OutboundReply { purpose, .. } = peer.awaiting else { return };
        match purpose {
            Purpose::Join(attempt) => self.tried(now, attempt, result),
            Purpose::Rejoin(name) => {
                if let Err(cause) = &result {
                    self.log(Level::Debug, format!("memberlist: Failed to join {}: {cause}", peer.address.ip()));
                }
                self.serf.join_ended(&name, result.is_ok());
            }
            Purpose::PushPull(name) => {
                if let Err(error) = result {
                    self.log(Level::Err, format!("memberlist: Push/Pull with {name} failed: {error}"));
                    if let Some(to) = error.dialing {
                        self.report(now, Problem::NoTcp(name, to));
                    } else if let Some(mismatch) = error.mismatch {
                        self.report(now, mismatch);
                    }
                }
            }
            Purpose::Ping(probe, _) => {
                let outcome = match result {
                    Ok(()) => Outcome::Answered,
                    Err(_) if peer.refused => Outcome::Refused,
                    Err(_) => Outcome::Silent,
                };
                let event = SwimEvent::StreamPinged { probe, outcome };
                self.swim.handle(now, event, rng, &mut self.serf);
            }
        }
    }

    /// Records the result of one address of a join, and continues with the next.
    fn tried(&mut self, now: Time, attempt: Attempt, result: Result<(), StreamError>) {
        if let Err(cause) = &result {
            self.log(Level::Debug, format!("memberlist: Failed to join {}: {cause}", attempt.to.ip()));
        }
        self.joins.tried(attempt, result);
        self.advance_join(now, attempt.join);
    }

    /// Handles a connection that closed early, timed out, or had an invalid reply. `mismatch`: see [`StreamError`].
    pub(super) fn drop_peer(
        &mut self,
        now: Time,
        conn_id: ConnectionId,
        cause: Cause,
        mismatch: Option<Problem>,
        rng: &mut dyn Rng,
    ) {
        let Some(peer) = self.peers.get(&conn_id) else { return };
        let Awaiting::OutboundReply { connected, .. } = peer.awaiting else { return self.finish(conn_id) };
        let dialing = (!connected).then_some(peer.address);
        self.finish_outbound(now, conn_id, Err(StreamError { dialing, cause, mismatch }), rng);
    }

    /// Closes the connections that have timed out.
    pub(super) fn close_timed_out(&mut self, now: Time, rng: &mut dyn Rng) {
        let expired: Vec<_> =
            self.peers.iter().filter(|(_, peer)| peer.until <= now).map(|(conn_id, _)| *conn_id).collect();
        for conn_id in expired {
            self.drop_peer(now, conn_id, Cause::TimedOut, None, rng);
        }
    }
}
