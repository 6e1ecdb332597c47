//! Passes direct requests to a client, and its responses back.
//!
//! A direct request arrives on the gossip TCP port, but is not encrypted with the gossip key: `node-agent` encrypts it
//! for one identity. So two agents can communicate while their nodes have different keys, and need no port of their
//! own.

use super::peer_connection::Awaiting;
use super::{ConnectionId, Node};
use crate::rpc::NodeResponse;
use crate::wire::stream::direct;
use crate::{Name, serf};
use base::Time;

/// The query name under which a client receives a direct request.
pub const DIRECT_QUERY: &str = "direct";

/// Set in the key of a direct request; the other bits are its connection id. Serf's query keys count up from 1, so they
/// never collide with the keys of direct requests.
const DIRECT_KEY_FLAG: u64 = 1 << 63;

impl Node {
    /// Offers a direct request to the newest client that has subscribed. If no client takes the request, the connection
    /// is closed.
    pub(super) fn offer_direct(&mut self, now: Time, conn_id: ConnectionId, payload: Vec<u8>) {
        let Some(peer) = self.peers.get_mut(&conn_id) else { return };
        peer.awaiting = Awaiting::Client;
        let key = DIRECT_KEY_FLAG | conn_id.0;
        let until = peer.until;
        let name = Name::from(DIRECT_QUERY);
        let query = serf::Event::Query { key, until, ltime: 0, name, payload, from: Name::default() };
        let is_taken = self.sessions.values_mut().rev().any(|session| session.direct(now, &query));
        if !is_taken {
            self.finish(conn_id);
        }
    }

    pub(super) const fn is_direct(key: u64) -> bool {
        key & DIRECT_KEY_FLAG != 0
    }

    /// Sends a client's response to a direct request.
    pub(super) fn respond_direct(&mut self, key: u64, payload: &[u8]) -> NodeResponse {
        let peer = self.peers.get_mut(&ConnectionId(key & !DIRECT_KEY_FLAG));
        let Some(peer) = peer.filter(|peer| matches!(peer.awaiting, Awaiting::Client)) else {
            return NodeResponse::Refused("The connection is closed".to_owned());
        };
        peer.write(direct(payload));
        peer.awaiting = Awaiting::Nothing;
        NodeResponse::Done
    }
}
