//! Passes direct requests to a client, and its responses back.
//!
//! A direct request arrives on gossip's TCP port, but is not encrypted with gossip's key: `node-agent` seals it for one
//! identity. So two agents can talk although their nodes have different keys, and need no port of their own.

use super::Node;
use super::event::Link;
use super::peer::Side;
use crate::gossip::rpc::Answer;
use crate::gossip::wire::stream::direct;
use crate::gossip::{Name, serf};
use crate::unit::Time;

/// The name of the query as which a client sees a direct request.
pub const DIRECT_QUERY: &str = "direct";

/// Marks the key of a response as that of a connection. Serf's keys for queries count from one.
const CONNECTION: u64 = 1 << 63;

impl Node {
    /// Offers a direct request to the newest client that has subscribed. Without one the connection is closed.
    pub(super) fn offer_direct(&mut self, now: Time, link: Link, payload: Vec<u8>) {
        let Some(peer) = self.peers.get_mut(&link) else { return };
        peer.side = Side::Client;
        let (key, until, name) = (CONNECTION | link.0, peer.until, Name::from(DIRECT_QUERY));
        let query = serf::Event::Query { key, until, ltime: 0, name, payload, from: Name::default() };
        if !self.sessions.values_mut().rev().any(|session| session.direct(now, &query)) {
            self.finish(link);
        }
    }

    /// Whether `key` belongs to a direct request.
    pub(super) const fn is_direct(key: u64) -> bool {
        key & CONNECTION != 0
    }

    /// Sends a client's response to a direct request.
    pub(super) fn respond_direct(&mut self, key: u64, payload: &[u8]) -> Answer {
        let peer = self.peers.get_mut(&Link(key & !CONNECTION));
        let Some(peer) = peer.filter(|peer| matches!(peer.side, Side::Client)) else {
            return Answer::Refused("The connection is closed".to_owned());
        };
        peer.write(direct(payload));
        peer.side = Side::Neither;
        Answer::Done
    }
}
