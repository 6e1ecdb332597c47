//! Carries the requests about cluster.yaml, as sealed direct requests of gossip.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use crate::envelope::{self, Nonce, Question};
use base::text::printable;
use cluster::{Member, Status};
use mesh::{Identity, WgKey};
use network::report::{self, Document};
use node::{Paths, random};
use upkeep::settings::shared_config::peers::{Peer, Request, Response};

/// The first byte of a request, and of its response.
pub(super) const REQUEST: u8 = 24;
pub(super) const RESPONSE: u8 = 25;

/// The verified peers of the agent's last report, by their ids; `None` if there is no report.
pub(super) fn verified_peers(paths: &Paths) -> Option<BTreeMap<String, report::Peer>> {
    let peers = Document::read(paths).ok()??.peers.into_iter().filter(|peer| peer.verified);
    Some(peers.filter_map(|peer| Some((peer.node_id.clone()?, peer))).collect())
}

/// What the state machine needs of a peer.
pub(super) fn facts(peer: &report::Peer) -> Peer {
    Peer { name: printable(&peer.name), is_alive: peer.status == Status::Alive.word() }
}

/// How a peer is reached.
pub(super) struct Route {
    key: WgKey,
    sockets: Vec<SocketAddr>,
}

impl Route {
    /// The route to a peer. Its port is taken from the `members` of gossip, and defaults to `port`.
    pub(super) fn to(peer: &report::Peer, members: &[Member], port: u16) -> Option<Route> {
        let tunnel = if peer.connected { peer.address } else { None };
        Some(Route {
            key: peer.key.as_ref()?.parse().ok()?,
            sockets: envelope::sockets(&peer.name, tunnel, members, port),
        })
    }

    /// Sends a request; `None` if the peer does not answer.
    pub(super) async fn ask(&self, own: &Identity, request: Request) -> Option<Response> {
        let mut nonce = Nonce::default();
        random(&mut nonce).ok()?;
        let question = Question::new(REQUEST, own, self.key, nonce, request)?;

        for socket in &self.sockets {
            if let Ok(response) = question.ask(*socket, RESPONSE).await {
                return response;
            }
        }
        None
    }
}
