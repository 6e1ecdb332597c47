//! Chooses the nodes that are peers in the file of a guest, and writes that file.
//!
//! The file is static. So it routes the whole mesh through one *gateway*, which also reaches nodes that join later or
//! are behind NAT. Further nodes are direct peers, so that the owner can log in while the gateway is down.

use std::fmt::Write;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

use super::ledger::{Guest, MAX_ENTRIES};
use super::request::GuestRefusal;
use crate::membership::Membership;
use base::text::printable;
use mesh::peers::NAT_KEEPALIVE_SECS;
use mesh::{NodeId, Subnet, WgKey};

/// The minimum MTU of IPv6. A roaming laptop may be behind other tunnels, and all of them carry this size.
const MTU: u16 = 1280;

/// A node that is a peer in the file of a guest.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct EntryNode {
    pub name: String,
    pub node_id: NodeId,
    pub key: WgKey,
    /// Its address in the mesh.
    pub address: Ipv4Addr,
    pub endpoint: SocketAddr,
}

/// The contents of the file of a guest, without its private key.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct Profile {
    pub guest: Guest,
    /// The subnet of the mesh.
    pub mesh: Subnet,
    /// Its peers, the gateway first.
    pub nodes: Vec<EntryNode>,
}

/// The reachability of an address, the widest first. A home router blocks incoming IPv6, so a global IPv6 address ranks
/// below a public IPv4 address.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Scope {
    PublicIpv4,
    GlobalIpv6,
    Private,
}

impl Scope {
    fn of(endpoint: &SocketAddr) -> Scope {
        match endpoint.ip().to_canonical() {
            IpAddr::V4(address) => {
                let is_carrier_nat = matches!(address.octets(), [100, 64..=127, ..]);
                let is_local = address.is_private() || address.is_link_local() || address.is_loopback();
                if is_local || is_carrier_nat { Scope::Private } else { Scope::PublicIpv4 }
            }
            // Global unicast addresses are in 2000::/3.
            IpAddr::V6(address) if matches!(address.segments(), [0x2000..=0x3fff, ..]) => Scope::GlobalIpv6,
            IpAddr::V6(_) => Scope::Private,
        }
    }
}

impl EntryNode {
    /// Whether its endpoint is only reached from its own network.
    pub fn is_private(&self) -> bool {
        Scope::of(&self.endpoint) == Scope::Private
    }

    /// Whether a guest that reaches `gateway` can be expected to reach this node, too: it is public, or in the same
    /// private /24.
    fn is_reached_with(&self, gateway: &EntryNode) -> bool {
        if Scope::of(&self.endpoint) == Scope::PublicIpv4 {
            return true;
        }

        let (IpAddr::V4(own), IpAddr::V4(other)) = (self.endpoint.ip(), gateway.endpoint.ip()) else { return false };
        let is_same_subnet = own.to_bits() >> 8 == other.to_bits() >> 8;
        is_same_subnet && own != other
    }
}

impl Membership {
    /// The live node `name` as a peer of a guest; `None` unless it is a member that admits guests and has an endpoint.
    fn entry_node(&self, name: &str) -> Option<EntryNode> {
        let seen = self.observed.get(name).filter(|seen| seen.is_alive())?;
        let record = seen.signed_record(name)?;
        if self.ledger.member_with(record.key)?.node != record.node_id {
            return None;
        }

        let peer = self.guests.peers.get(&record.key);
        let admits = if record.key == self.wireguard {
            self.guests.device.failure.is_none()
        } else {
            seen.direct && peer.is_some_and(|peer| peer.has_guests == Some(true) && peer.failure.is_none())
        };
        if !admits {
            return None;
        }

        // The candidates are the node's announced endpoints, and those through which any member has joined it.
        let mut candidates = record.endpoints.clone();
        candidates.extend(self.guests.joined_endpoints.get(&record.key));
        for (witness_key, witness) in &self.guests.peers {
            if self.ledger.member_with(*witness_key).is_some() {
                candidates.extend(witness.joined_endpoints.get(&record.key));
            }
        }
        let endpoint = candidates.into_iter().min_by_key(Scope::of)?;

        Some(EntryNode {
            name: name.to_owned(),
            node_id: record.node_id,
            key: record.key,
            address: record.address,
            endpoint,
        })
    }

    /// The peers of a new guest, the gateway first. The gateway is the node `via`. Without `via` it is the node whose
    /// endpoint has the widest scope, preferably this node. Ephemeral nodes and those whose port seems closed come
    /// last.
    ///
    /// `has_endpoint`: the guest reaches the gateway at another address, so it is not in the gateway's LAN.
    pub(super) fn choose_entries(&self, via: Option<&str>, has_endpoint: bool) -> Result<Vec<EntryNode>, GuestRefusal> {
        let mut nodes: Vec<EntryNode> = self.observed.keys().filter_map(|name| self.entry_node(name)).collect();
        let is_closed = |node: &EntryNode| self.guests.unreached.contains(&node.key);
        let is_ephemeral = |node: &EntryNode| self.is_ephemeral(&node.node_id);
        // `false` sorts first.
        nodes.sort_by_key(|node| {
            (
                Some(node.name.as_str()) != via,
                is_closed(node),
                is_ephemeral(node),
                Scope::of(&node.endpoint),
                node.name != self.name,
            )
        });

        let gateway = match nodes.first() {
            Some(first) if via.is_none_or(|via| first.name == via) => first.clone(),
            _ => return Err(GuestRefusal::NoGateway(via.unwrap_or(&self.name).to_owned())),
        };

        // A public node can connect two sites with the same private subnet, so an equal /24 then proves no common LAN.
        let is_one_lan = !has_endpoint && nodes.iter().all(EntryNode::is_private);
        let is_direct = |node: &EntryNode| node.is_reached_with(&gateway) && (is_one_lan || !node.is_private());
        nodes.retain(|node| {
            let is_usable = is_direct(node) && !is_closed(node) && !is_ephemeral(node);
            *node == gateway || (node.key != gateway.key && is_usable)
        });
        nodes.truncate(MAX_ENTRIES);
        Ok(nodes)
    }
}

impl Profile {
    /// The file for `wg-quick`. `private_key` is in base64; `endpoint` replaces that of the gateway.
    pub fn text(&self, private_key: Option<&str>, endpoint: Option<&str>) -> Zeroizing<String> {
        // The buffer is never reallocated, so it leaves no copy of the key. Writing to a String cannot fail.
        let mut text = Zeroizing::new(String::with_capacity(4096));
        let _ = match private_key {
            Some(key) => writeln!(text, "[Interface]\nPrivateKey = {key}"),
            None => writeln!(text, "[Interface]\n# Add the private key of {}:\n# PrivateKey =", self.guest.key),
        };
        let _ = writeln!(text, "Address = {}/32\nMTU = {MTU}", self.guest.address);

        for (index, node) in self.nodes.iter().enumerate() {
            // The name is made printable: another node has chosen it, and could otherwise inject a line `PostUp`, which
            // wg-quick runs as root.
            let _ = writeln!(text, "\n[Peer]\n# {}\nPublicKey = {}", printable(&node.name), node.key);
            let _ = if index == 0 {
                let endpoint = endpoint.map_or_else(|| node.endpoint.to_string(), str::to_owned);
                let services = self.guest.services.map(|services| format!(", {services}")).unwrap_or_default();
                let mesh = self.mesh;
                writeln!(
                    text,
                    "Endpoint = {endpoint}\nAllowedIPs = {mesh}{services}\nPersistentKeepalive = {NAT_KEEPALIVE_SECS}"
                )
            } else {
                writeln!(text, "Endpoint = {}\nAllowedIPs = {}/32", node.endpoint, node.address)
            };
        }

        text
    }
}
