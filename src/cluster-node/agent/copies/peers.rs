//! The members as this node sees them, and its requests to their stores.

use std::net::Ipv4Addr;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use crate::envelope;
use base::text::{from_hex, printable, to_hex};
use cluster::Status;
use config::{Config, joined};
use mesh::sealed::PairKey;
use mesh::{Identity, NodeId, WgKey};
use network::report::{self, Document};
use node::state::backup::{Place, Settings};
use node::{Paths, http, random};
use upkeep::copies::held::Held;
use upkeep::copies::messages::{Access, Answer, Offer, PORT, Request};
use upkeep::copies::source::RETENTION;

/// The first byte of a request, and of its response.
pub(super) const REQUEST: u8 = 48;
pub(super) const RESPONSE: u8 = 49;

/// An offer needs a few small files. Any other request may walk a whole repository.
const OFFER_TIMEOUT: Duration = Duration::from_secs(10);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(120);
const PARALLEL_REQUESTS: usize = 32;

/// A verified member, which may be this node.
#[derive(Clone)]
pub(crate) struct Peer {
    pub id: NodeId,
    pub name: String,
    pub is_alive: bool,
    pub(super) address: Ipv4Addr,
    pub(super) key: WgKey,
    /// Whether no relay forwards its packets.
    pub(super) is_direct: bool,
    pub(super) round_trip: Option<Duration>,
}

impl Peer {
    fn of(peer: &report::Peer) -> Option<Peer> {
        Some(Peer {
            id: peer.node_id.as_ref()?.parse().ok()?,
            name: peer.name.clone(),
            is_alive: peer.status == Status::Alive.word(),
            address: peer.address?,
            key: peer.key.as_ref()?.parse().ok()?,
            is_direct: peer.via.is_none(),
            round_trip: peer.round_trip_us.map(Duration::from_micros),
        })
    }
}

pub(crate) struct Peers {
    paths: Paths,
    pub(super) identity: Arc<Identity>,
    /// This node is the first.
    pub all: Vec<Peer>,
    /// The members that gossip does not show.
    missing: Vec<NodeId>,
    /// Without the mesh's interface, a request would take the default route.
    has_interface: bool,
}

impl Peers {
    /// The members of the agent's last report.
    pub(crate) fn read(paths: &Paths) -> base::Result<Peers> {
        Peers::with(paths, node::Node::load(paths)?.identity)
    }

    pub(super) fn with(paths: &Paths, identity: Arc<Identity>) -> base::Result<Peers> {
        Ok(Peers::of(paths, identity, &network::connection::current::read(paths)?))
    }

    pub(super) fn of(paths: &Paths, identity: Arc<Identity>, report: &Document) -> Peers {
        let mut all = vec![Peer {
            id: identity.node_id().clone(),
            name: report.own.name.clone(),
            is_alive: true,
            address: report.own.address,
            key: identity.wireguard_key(),
            is_direct: true,
            round_trip: None,
        }];
        all.extend(report.peers.iter().filter(|peer| peer.verified).filter_map(Peer::of));
        let has_interface = nix::net::if_::if_nametoindex(report.own.interface.as_str()).is_ok();
        let missing = report.missing.iter().map(|member| member.node_id.clone()).collect();
        Peers { paths: paths.clone(), identity, all, missing, has_interface }
    }

    pub(crate) fn own_id(&self) -> &NodeId {
        self.identity.node_id()
    }

    pub(crate) fn living(&self, id: &NodeId) -> Option<&Peer> {
        self.all.iter().find(|peer| peer.id == *id && peer.is_alive)
    }

    /// Whether the node belongs to the cluster, even if it is off.
    pub(super) fn is_member(&self, id: &NodeId) -> bool {
        self.all.iter().any(|peer| peer.id == *id) || self.missing.contains(id)
    }

    /// A peer of 0.4.1 never answers.
    pub(crate) fn ask(&self, peer: &Peer, request: &Request) -> base::Result<Answer> {
        let silent = || printable(&format!("{} does not answer", peer.name));
        if !self.has_interface {
            return Err(silent().into());
        }

        let mut nonce = [0; 32];
        random(&mut nonce)?;
        let sealed = envelope::seal(REQUEST, &self.identity, peer.key, nonce, request).ok_or_else(silent)?;

        let timeout = if *request == Request::Offer { OFFER_TIMEOUT } else { REQUEST_TIMEOUT };
        let url = format!("http://{}:{PORT}/", peer.address);
        let bytes = http::post::exchange(&self.paths, &url, &sealed, timeout).map_err(|_| silent())?;

        match envelope::open::<Result<Answer, String>>(RESPONSE, &self.identity, &bytes) {
            Some((from, response)) if from == peer.key && response.nonce == nonce => {
                response.body.map_err(|cause| printable(&format!("{}: {cause}", peer.name)).into())
            }
            _ => Err(silent().into()),
        }
    }

    pub(crate) fn offer(&self, peer: &Peer) -> Option<Offer> {
        match self.ask(peer, &Request::Offer) {
            Ok(Answer::Offer(offer)) => Some(offer),
            _ => None,
        }
    }

    /// The offers of the living members that answer.
    pub(crate) fn offers(&self) -> Vec<(&Peer, Offer)> {
        let living = Vec::from_iter(self.all.iter().filter(|peer| peer.is_alive));
        let mut offers = Vec::new();
        for batch in living.chunks(PARALLEL_REQUESTS) {
            thread::scope(|scope| {
                let asked = Vec::from_iter(batch.iter().map(|peer| (*peer, scope.spawn(move || self.offer(peer)))));
                offers.extend(asked.into_iter().filter_map(|(peer, thread)| Some((peer, thread.join().ok()??))));
            });
        }
        offers
    }

    pub(super) fn access(&self, holder: &Peer, request: &Request) -> base::Result<Access> {
        match self.ask(holder, request)? {
            Answer::Access(access) => Ok(access),
            _ => Err("the holder's answer does not fit the request; upgrade all nodes to one version".into()),
        }
    }

    /// The settings with which restic reads a copy.
    pub(super) fn reading(&self, config: &Config, holder: &Peer, held: &Held) -> base::Result<Settings> {
        let access = self.access(holder, &Request::Read(held.id.clone()))?;
        let name = config::value::name(&held.name).map_err(|invalid| format!("the name of the copy: {invalid}"))?;
        self.settings(config, holder, (&held.id, name), &access)
    }

    /// The settings with which restic reaches the copy of `source`, given by its id and its name.
    pub(super) fn settings(
        &self,
        config: &Config,
        holder: &Peer,
        (source, node): (&NodeId, String),
        access: &Access,
    ) -> base::Result<Settings> {
        let own = self.own_id();
        let login = to_hex(&PairKey::new(&self.identity, holder.key).tag(&login_text(own, &holder.id)));
        let to = format!("rest:http://{own}:{login}@{}:{PORT}/{source}", holder.address);

        let backup = config.copy(&to, &access.password, RETENTION).map_err(|mistakes| joined(&mistakes))?;
        Ok(Settings { backup, node, place: Place::Holder(holder.name.clone()) })
    }

    /// The member that has this login at this node's store. Pods and guests arrive under a member's address, so only
    /// the key that the two identities share proves anything.
    pub(super) fn authenticate(&self, user: &str, login: &str, from: Ipv4Addr) -> Option<&Peer> {
        let peer = self.all.iter().find(|peer| peer.id.as_str() == user && peer.address == from)?;
        let tag = from_hex(login)?;
        PairKey::new(&self.identity, peer.key).verify(&login_text(&peer.id, self.own_id()), &tag).then_some(peer)
    }
}

fn login_text(client: &NodeId, holder: &NodeId) -> Vec<u8> {
    format!("clusteros copies 1\0{client} {holder}").into_bytes()
}
