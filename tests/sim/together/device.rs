//! A simulated WireGuard device that counts the operations on it.

use std::net::IpAddr;

use base::UnixTime;
use clusteros_init::mesh::WgKey;
use clusteros_init::mesh::device_cache::apply_operations;
use clusteros_init::mesh::peers::{Observed, ObservedPeer, Operation};

/// The bytes of a message without peers: the headers of netlink and generic netlink, the index of the interface, and
/// the nest (`netlink.h`, `genetlink.h` and `wireguard.h` of the kernel; attributes are padded to four bytes).
const MESSAGE_HEADER_BYTES: usize = 16 + 4 + 8 + 4;

#[derive(Default)]
pub struct Device {
    /// What the kernel would report about the device.
    pub seen: Observed,
    pub operations: usize,
    /// Number of removed peers, and so of lost sessions.
    pub dropped: usize,
    /// The bytes of the netlink messages that have changed it.
    pub bytes: usize,
}

impl Device {
    pub fn peer(&self, key: &WgKey) -> Option<&ObservedPeer> {
        self.index(key).map(|at| &self.seen.peers[at])
    }

    /// The peers are sorted by key.
    fn index(&self, key: &WgKey) -> Option<usize> {
        self.seen.peers.binary_search_by_key(key, |peer| peer.key).ok()
    }

    /// A packet from a peer arrives from this port; `now` is in seconds since 1970.
    pub fn receive_packet(&mut self, key: &WgKey, port: u16, now: u64) {
        if let Some(at) = self.index(key) {
            let peer = &mut self.seen.peers[at];
            peer.handshake = Some(UnixTime::from_secs(now));
            if let Some(endpoint) = &mut peer.endpoint {
                endpoint.set_port(port);
            }
        }
    }

    /// Whether packets to a peer go to this port.
    pub fn reaches(&self, key: &WgKey, port: u16) -> bool {
        self.peer(key).and_then(|peer| peer.endpoint).is_some_and(|endpoint| endpoint.port() == port)
    }

    /// Applies the operations, and counts them as one message: the test has few enough peers for that.
    pub fn apply(&mut self, operations: &[Operation]) {
        if operations.is_empty() {
            return;
        }
        self.operations += operations.len();
        self.bytes += MESSAGE_HEADER_BYTES + operations.iter().map(size).sum::<usize>();
        self.dropped += operations.iter().filter(|operation| matches!(operation, Operation::Remove(_))).count();
        apply_operations(&mut self.seen, operations);
        self.seen.peers.sort_by_key(|peer| peer.key);
    }
}

/// The bytes of a peer in a message: the nest, the key, the flags, and the changed attributes.
fn size(operation: &Operation) -> usize {
    const NEST: usize = 4;
    const KEY: usize = 36;
    const FLAGS: usize = 8;
    const KEEPALIVE: usize = 8;
    const ENDPOINT: usize = 20;
    const IPV4_NETWORK: usize = 28;
    const IPV6_NETWORK: usize = 40;

    let networks = |all: &[(IpAddr, u8)]| {
        NEST + all.iter().map(|(address, _)| if address.is_ipv4() { IPV4_NETWORK } else { IPV6_NETWORK }).sum::<usize>()
    };
    let if_set = |is_set: bool, size: usize| if is_set { size } else { 0 };
    let changed = match operation {
        Operation::Remove(_) => 0,
        Operation::Add(spec) => if_set(spec.endpoint.is_some(), ENDPOINT) + KEEPALIVE + KEY + networks(&spec.allowed),
        Operation::Update { endpoint, allowed, keepalive, psk, .. } => {
            if_set(endpoint.is_some(), ENDPOINT)
                + if_set(keepalive.is_some(), KEEPALIVE)
                + if_set(psk.is_some(), KEY)
                + allowed.as_deref().map_or(0, networks)
        }
    };
    NEST + KEY + FLAGS + changed
}
