//! The guests as the owner sees them: their handshakes, which of them need a review, and which nodes lack a change.

use std::fmt::{self, Display, Formatter};
use std::net::Ipv4Addr;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::ledger::{Guest, is_guest_name};
use crate::membership::Membership;
use crate::membership::statement::Digest;
use base::UnixTime;
use mesh::{NodeId, Subnet, WgKey};

/// After gossip has started, a member that it does not list counts as down only after this time.
const DISCOVERY_WAIT: Duration = Duration::from_secs(30);

/// All guests, and the members whose guests may differ from this node's. Each list is sorted by name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub struct Overview {
    /// The guests, those with an invalid addition included.
    pub guests: Vec<GuestLine>,
    /// The live members that have not confirmed the guests since the owner last asked for them.
    pub waiting: Vec<String>,
    /// The members that are down. They fetch the guests when they are back.
    pub away: Vec<String>,
    /// The members whose version admits no guest.
    pub older: Vec<String>,
    /// The members that admit no guest or cannot store them, each with the cause.
    pub failed: Vec<(String, String)>,
}

#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct GuestLine {
    pub name: String,
    pub key: WgKey,
    /// Its address in the mesh.
    pub address: Ipv4Addr,
    /// The network of Kubernetes's Services, if it may reach them.
    pub services: Option<Subnet>,
    /// The nodes in its file, the gateway first.
    pub via: Vec<String>,
    /// The node on which it was added.
    pub added_by: String,
    #[serde(with = "base::time::seconds")]
    pub added: UnixTime,
    /// Its last handshake with any node.
    #[serde(default, with = "base::time::seconds")]
    pub handshake: Option<UnixTime>,
    /// Why the owner should review it.
    pub review: Option<Concern>,
    /// The renewal that ends the review, if one does.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub renewal: Option<Renewal>,
}

/// A guest that the owner should review.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct Review {
    pub guest: String,
    pub concern: Concern,
    /// The renewal that ends the review; `None` if the guest needs another key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub renewal: Option<Renewal>,
}

/// The options of `guest add` that give a guest a new file. It stays admitted meanwhile, with the same key.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct Renewal {
    /// Its WireGuard key.
    pub key: WgKey,
    pub services: bool,
    /// Its gateway, unless that node is no longer eligible.
    pub via: Option<String>,
    /// The endpoint that the owner gave for that gateway.
    pub endpoint: Option<String>,
}

/// A reason to review a guest, the most severe first. The value of a variant is the name of the node that it is about.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "kebab-case", tag = "reason", content = "node")]
pub enum Concern {
    /// The node added the guest, and was excluded by a barrier that does not accept the addition. The guest is locked
    /// out.
    Void(String),
    /// The node made the guest's private key, and was expelled.
    KeyKnown(String),
    /// The node added the guest, and was expelled.
    AddedBy(String),
    /// The node removed the guest, and was excluded by a barrier that does not accept the removal. The guest is
    /// admitted.
    RemovedBy(String),
    /// The node is a peer in the guest's file, and was expelled.
    Entry(String),
    /// The node is a peer in the guest's file, and was rolled back to a version without guests.
    OlderEntry(String),
    /// A node or an earlier guest has the guest's address or key. The guest is locked out.
    Displaced,
    /// The mesh has another subnet since the guest was added. The guest is locked out.
    Renumbered,
    /// The node is a peer in the guest's file, and another identity has the node's name now.
    Reinstalled(String),
    /// The node is a peer in the guest's file, and is no longer a member.
    Gone(String),
    /// The node is the guest's gateway, and is down.
    GatewayDown(String),
}

impl Display for Renewal {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        write!(f, "--public-key {}{}", self.key, if self.services { " --services" } else { "" })?;
        if let Some(via) = &self.via {
            // A node's name comes from the network, and the owner pastes this into a shell.
            write!(f, " --via {}", if is_guest_name(via) { via } else { "NODE" })?;
        }
        match &self.endpoint {
            Some(endpoint) if endpoint.contains('[') => write!(f, " --endpoint \"{endpoint}\""),
            Some(endpoint) => write!(f, " --endpoint {endpoint}"),
            None => Ok(()),
        }
    }
}

impl Display for Review {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        const OPEN: &str = "it is still admitted, so that node may reach every node through it, also SSH and port 6443";
        let guest = &self.guest;
        let remove = format!("run 'node-agent guest remove {guest}'");

        write!(f, "review the guest {guest}: ")?;
        match &self.concern {
            Concern::Void(node) => write!(f, "it is locked out, because {node} added it and is no member"),
            Concern::KeyKnown(node) => write!(f, "the expelled {node} made its private key, and {OPEN}"),
            Concern::AddedBy(node) => write!(f, "the expelled {node} added it, and {OPEN}"),
            Concern::RemovedBy(node) => {
                write!(f, "{node} removed it and is no member, so it is still admitted; to shut it out, {remove}")
            }
            Concern::Entry(node) => write!(f, "its file has a tunnel to the expelled {node}"),
            Concern::OlderEntry(node) => {
                write!(f, "its file has a tunnel to {node}, whose version admits no guest, so that tunnel is dead")
            }
            Concern::Reinstalled(node) => {
                write!(f, "its file has the key that {node} had before it was reinstalled, so that tunnel is dead")
            }
            Concern::Gone(node) => write!(f, "its file has a tunnel to {node}, which is no longer a member"),
            Concern::GatewayDown(node) => {
                write!(
                    f,
                    "its gateway {node} is down, so it reaches at most the other nodes in its file until that is back"
                )
            }
            Concern::Displaced => {
                f.write_str("it is locked out, because a node or another guest has its address or key")
            }
            Concern::Renumbered => f.write_str("it is locked out, because the mesh has another subnet now"),
        }?;

        // The owner may be logged in through this very guest, so no advice begins with its removal.
        match &self.renewal {
            Some(options) => write!(
                f,
                "; to renew it, run 'node-agent guest add {guest} {options}', and copy its PrivateKey into the new file"
            ),
            None => write!(
                f,
                "; if it is yours, first add a guest with another name and switch to that; to shut it out, {remove}"
            ),
        }
    }
}

impl Membership {
    /// The guests that the owner should review, by name.
    pub(in crate::membership) fn guest_reviews(&self) -> Vec<Review> {
        if !self.is_member() || self.stored.damaged {
            return Vec::new();
        }

        let mut all = Vec::new();
        for (digest, guest) in self.listed_guests() {
            if let Some(concern) = self.concern(digest, guest) {
                all.push(Review { guest: guest.name.clone(), renewal: self.renewal(guest, &concern), concern });
            }
        }
        all.sort_by(|a, b| a.guest.cmp(&b.guest));
        all
    }

    /// Why this node admits no guest, if it is a peer in a guest's file.
    pub(in crate::membership) fn entry_failure(&self) -> Option<String> {
        let failure = self.guests.device.failure.as_ref()?;
        if self.is_entry(self.wireguard) { Some(failure.clone()) } else { None }
    }

    /// The additions, except an invalid one with the name of a valid one: `guest remove` would remove both.
    pub(super) fn listed_guests(&self) -> impl Iterator<Item = (&Digest, &Guest)> {
        self.stored
            .guests
            .additions()
            .filter(move |(digest, guest)| self.guests.valid.contains(*digest) || !self.has_valid_guest(&guest.name))
    }

    fn has_valid_guest(&self, name: &str) -> bool {
        self.stored.guests.additions().any(|(digest, guest)| guest.name == name && self.guests.valid.contains(digest))
    }

    /// Whether `node` is another live node, whose version admits no guest.
    fn is_without_guests(&self, node: &NodeId) -> bool {
        let peer = self.ledger.join_of(node).and_then(|join| self.guests.peers.get(&join.wireguard));
        let has_none = peer.is_some_and(|peer| peer.has_guests == Some(false));
        let mut listings = self.live_peers().filter(|live| live.node == node);
        listings.any(|live| has_none || !live.seen.direct)
    }

    /// Whether a live member with another identity has the name of `node`.
    fn is_reinstalled(&self, node: &NodeId) -> bool {
        let Some(namesake) = self.observed.get(&self.name_of(node)) else { return false };
        let Some(other) = &namesake.node else { return false };
        namesake.is_alive() && other != node && self.ledger.is_member(other)
    }

    fn is_down(&self, node: &NodeId) -> bool {
        let has_waited = self.connected_since.is_some_and(|since| self.now.boot() >= since + DISCOVERY_WAIT);
        match self.by_node().get(node) {
            Some(seen) => !seen.is_alive(),
            None => has_waited,
        }
    }

    /// Whether `node` can stay the gateway of a guest that is renewed.
    fn is_eligible_gateway(&self, node: &NodeId) -> bool {
        self.ledger.is_member(node)
            && !self.is_without_guests(node)
            && (self.is_reinstalled(node) || !self.is_down(node))
    }

    /// The options that renew `guest`; `None` if it needs another key.
    fn renewal(&self, guest: &Guest, concern: &Concern) -> Option<Renewal> {
        if matches!(concern, Concern::Void(_) | Concern::KeyKnown(_) | Concern::AddedBy(_) | Concern::Displaced) {
            return None;
        }

        let gateway = guest.entries.first().filter(|node| self.is_eligible_gateway(node));
        Some(Renewal {
            key: guest.key,
            services: guest.services.is_some(),
            via: gateway.map(|node| self.name_of(node)),
            endpoint: if gateway.is_some() { guest.endpoint.clone() } else { None },
        })
    }

    /// The most severe reason to review `guest`, whose addition has this digest.
    fn concern(&self, digest: &Digest, guest: &Guest) -> Option<Concern> {
        if !self.guests.valid.contains(digest) {
            return Some(Concern::Void(self.name_of(&guest.author)));
        }

        if let Some(node) = &guest.key_made_by
            && self.ledger.is_expelled(node)
        {
            return Some(Concern::KeyKnown(self.name_of(node)));
        }
        if self.ledger.is_expelled(&guest.author) {
            return Some(Concern::AddedBy(self.name_of(&guest.author)));
        }
        if let Some(node) = self.stored.guests.remover(digest) {
            return Some(Concern::RemovedBy(self.name_of(node)));
        }

        if let Some(node) = guest.entries.iter().find(|node| self.ledger.is_expelled(node)) {
            return Some(Concern::Entry(self.name_of(node)));
        }
        if let Some(node) = guest.entries.iter().find(|node| self.is_without_guests(node)) {
            return Some(Concern::OlderEntry(self.name_of(node)));
        }

        if self.guests.device.mesh.is_some_and(|mesh| !mesh.is_host_address(guest.address)) {
            return Some(Concern::Renumbered);
        }
        if self.guests.device.displaced.contains(&guest.key) || self.is_node_key(guest.key) {
            return Some(Concern::Displaced);
        }

        if let Some(node) = guest.entries.iter().find(|node| self.is_reinstalled(node)) {
            return Some(Concern::Reinstalled(self.name_of(node)));
        }
        if let Some(node) = guest.entries.iter().find(|node| !self.ledger.is_member(node) || self.is_forgotten(node)) {
            return Some(Concern::Gone(self.name_of(node)));
        }

        let gateway = guest.entries.first()?;
        if self.is_down(gateway) { Some(Concern::GatewayDown(self.name_of(gateway))) } else { None }
    }

    fn guest_line(&self, digest: &Digest, guest: &Guest) -> GuestLine {
        GuestLine {
            name: guest.name.clone(),
            key: guest.key,
            address: guest.address,
            services: guest.services,
            via: guest.entries.iter().map(|node| self.name_of(node)).collect(),
            added_by: self.name_of(&guest.author),
            added: UnixTime::from_secs(guest.at_ms / 1000),
            handshake: self.stored.guests.handshakes.get(&guest.key).copied(),
            review: self.concern(digest, guest),
            renewal: self.concern(digest, guest).and_then(|concern| self.renewal(guest, &concern)),
        }
    }

    /// All guests, and the members whose guests may differ from this node's.
    pub(in crate::membership) fn guest_overview(&self) -> Overview {
        let guests = self.listed_guests().map(|(digest, guest)| self.guest_line(digest, guest)).collect();
        let mut all = Overview { guests, ..Overview::default() };
        all.guests.sort_by(|a, b| (&a.name, a.added).cmp(&(&b.name, b.added)));

        let listed = self.by_node();
        let mut members = self.ledger.members().collect::<Vec<_>>();
        members.sort_by_key(|join| &join.name);
        for join in members {
            let name = join.name.clone();
            let peer = self.guests.peers.get(&join.wireguard);
            if join.node == *self.own_id() {
                let is_checked = self.guests.checked_at.is_some_and(|at| at >= self.guests.surveyed_at);
                if let Some(cause) = self.guest_failure() {
                    all.failed.push((name.clone(), cause));
                }
                if !is_checked && !self.stored.guests.is_empty() {
                    all.waiting.push(name);
                }
                continue;
            }

            match listed.get(&join.node).filter(|seen| seen.is_alive()) {
                None => all.away.push(name),
                Some(seen) if !seen.direct => all.older.push(name),
                Some(_) if self.lacks_guests(join.wireguard) => all.waiting.push(name),
                Some(_) if peer.is_some_and(|peer| peer.has_guests == Some(false)) => all.older.push(name),
                Some(_) => {
                    if let Some(peer) = peer
                        && let Some(cause) = &peer.failure
                    {
                        all.failed.push((name, cause.clone()));
                    }
                }
            }
        }

        all
    }
}
