//! The step of a turn that gives the device its guests. Guests are kept apart from the peers of members: the comparison
//! with the roster never sees a guest. A guest is on the device only while its rules are loaded.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use super::{Action, Reconciler, socket};
use crate::clocks;
use crate::membership::{Guest, GuestDevice};
use mesh::device_cache::apply_operations;
use mesh::firewall::guests::GuestFilter;
use mesh::peers::{Observed, ObservedPeer, Operation, PeerSpec};
use mesh::{Psk, WgKey};

/// The agents use the UDP and TCP ports from [`clocks::PORT`] up to this one.
const LAST_AGENT_PORT: u16 = clocks::PORT + 2;

/// What the reconciler knows of the guests on this node.
#[derive(Debug, Default)]
pub(super) struct GuestPeers {
    /// The guests' peers on the device as they were last read, with the operations since.
    known: Observed,
    /// Whether the device was read since the membership was last told its state.
    is_fresh: bool,
    /// Whether the device is to be read without waiting for the schedule.
    pub(super) check_wanted: bool,
    /// The rules that the caller was told to load since the device was read.
    requested: Option<GuestFilter>,
    /// Whether the kernel may have rules for guests.
    has_rules: bool,
    /// Why the last rules could not be loaded.
    pub(super) failure: Option<String>,
}

impl Reconciler {
    /// Takes the guests out of a state of the device that was just read, and returns the rest.
    pub(super) fn without_guests(&mut self, mut observed: Observed) -> Observed {
        let mut keys = self.membership.guest_keys();
        // A node that begins anew with another key forgets its guests, and must still remove them.
        keys.extend(
            self.guests.known.peers.iter().map(|peer| peer.key).filter(|key| !self.membership.is_node_key(*key)),
        );
        self.guests.known.peers = observed.peers.extract_if(.., |peer| keys.contains(&peer.key)).collect();
        self.guests.has_rules |= !keys.is_empty();
        self.guests.is_fresh = true;
        self.guests.requested = None;
        self.membership.set_joined_endpoints(self.joined_endpoints(&observed));
        observed
    }

    /// The endpoints of the peers that answer on their own WireGuard port at the address of a join target, and do not
    /// announce that endpoint. A node behind one-to-one NAT is such a peer, and a guest can reach it there, too.
    fn joined_endpoints(&self, observed: &Observed) -> BTreeMap<WgKey, SocketAddr> {
        let literal = self.discovery.join.iter().filter_map(|target| Some(socket(target, 0)?.ip()));
        let joined: BTreeSet<IpAddr> = literal.chain(self.pathfinder.join_addresses().iter().copied()).collect();

        let mut endpoints = BTreeMap::new();
        for peer in observed.peers.iter().filter(|peer| peer.handshake.is_some()) {
            let Some(at) = peer.endpoint.map(|at| SocketAddr::new(at.ip().to_canonical(), at.port())) else { continue };
            if joined.contains(&at.ip())
                && let Some(record) = self.roster.verified().map(|it| it.record()).find(|it| it.key == peer.key)
                && at.port() == record.port
                && !record.endpoints.contains(&at)
            {
                endpoints.insert(peer.key, at);
            }
        }
        endpoints
    }

    /// Has the next turn update the guests, and read their handshakes.
    pub(super) fn guests_changed(&mut self) {
        self.guests.check_wanted = true;
        self.pending.turn = true;
    }

    /// Queues the next action that the guests need, and returns whether there is one. First unwanted peers are removed,
    /// then the rules are loaded, and then peers are added.
    pub(super) fn queue_guest_action(&mut self) -> bool {
        if !self.guests.has_rules || !self.device.is_open {
            return false;
        }

        let (guests, displaced) = self.place_guests();
        let mut gossip_ports = BTreeSet::from([self.discovery.port]);
        gossip_ports.extend(self.members.iter().flatten().map(|member| member.port));
        let filter = GuestFilter {
            mesh: self.own.subnet,
            guests: guests.iter().map(|guest| (guest.address, guest.services)).collect(),
            gossip_ports,
            agent_ports: clocks::PORT..=LAST_AGENT_PORT,
        };

        let wanted: BTreeMap<WgKey, Ipv4Addr> = if self.guests.failure.is_some() || self.host.has_left {
            BTreeMap::new()
        } else {
            guests.iter().map(|guest| (guest.key, guest.address)).collect()
        };
        let peers = &self.guests.known.peers;

        let mut operations: Vec<Operation> =
            peers.iter().filter(|peer| !is_as_wanted(peer, &wanted)).map(|peer| Operation::Remove(peer.key)).collect();

        if operations.is_empty() && self.guests.requested.as_ref() != Some(&filter) {
            self.guests.requested = Some(filter.clone());
            self.actions.push_back(Action::FilterGuests(filter));
            return true;
        }

        if operations.is_empty() {
            let missing = wanted.iter().filter(|(key, _)| peers.iter().all(|peer| peer.key != **key));
            operations.extend(missing.map(|(key, address)| Operation::Add(guest_spec(*key, *address))));
        }
        if !operations.is_empty() {
            // If the write fails, the device is closed, and is read again before the next one.
            apply_operations(&mut self.guests.known, &operations);
            self.actions.push_back(Action::WriteGuests(operations));
            return true;
        }

        if self.guests.is_fresh {
            self.guests.is_fresh = false;
            let handshakes = peers.iter().filter_map(|peer| Some((peer.key, peer.handshake?))).collect();
            let mesh = Some(self.own.subnet);
            let device = GuestDevice { handshakes, displaced, mesh, failure: self.guests.failure.clone() };
            self.membership.set_guest_device(self.now, device);
            self.pending.membership = true;
        }
        false
    }

    /// The guests to admit, and the keys of those whose address is taken. A node always keeps its address.
    fn place_guests(&self) -> (Vec<Guest>, BTreeSet<WgKey>) {
        let mut taken = BTreeSet::from([IpAddr::from(self.local.record.address)]);
        taken.extend(self.roster.verified().map(|peer| IpAddr::from(peer.record().address)));
        let held = self.device.known.iter().flat_map(|known| &known.peers).flat_map(|peer| &peer.allowed);
        taken.extend(held.map(|(address, _)| *address));

        let mut placed = Vec::<Guest>::new();
        let mut displaced = BTreeSet::new();
        for guest in self.membership.guests() {
            if placed.iter().any(|earlier| earlier.key == guest.key) {
                continue;
            }
            if self.own.subnet.is_host_address(guest.address) && taken.insert(guest.address.into()) {
                placed.push(guest.clone());
            } else {
                displaced.insert(guest.key);
            }
        }
        (placed, displaced)
    }
}

/// Whether `peer` is one of the `wanted` guests, with exactly that guest's address and no preshared key.
fn is_as_wanted(peer: &ObservedPeer, wanted: &BTreeMap<WgKey, Ipv4Addr>) -> bool {
    let Some(&address) = wanted.get(&peer.key) else { return false };
    peer.allowed == [(IpAddr::V4(address), 32)] && !peer.psk.is_some()
}

/// The peer of a guest. It has no keepalive, because a node must not keep calling a laptop that has gone.
fn guest_spec(key: WgKey, address: Ipv4Addr) -> PeerSpec {
    PeerSpec { key, endpoint: None, allowed: vec![(address.into(), 32)], keepalive: 0, psk: Psk::none() }
}
