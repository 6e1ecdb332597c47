//! Measures the comparison of the actual WireGuard peers with the desired ones.

use std::hint::black_box;
use std::net::Ipv4Addr;

use clusteros_init::mesh::endpoints::{Announced, EndpointSelector};
use clusteros_init::mesh::peers::{IDLE_KEEPALIVE_SECS, Observed, ObservedPeer, Operation, PeerSpec, diff};
use clusteros_init::mesh::{Psk, WgKey};

use crate::Step;
use base::UnixTime;

/// The current time of the scenario, in seconds since 1970.
const NOW: u64 = 1_750_000_000;

/// The desired peer with this number.
fn desired_peer(number: u32) -> PeerSpec {
    let mut key = [9; 32];
    key[..4].copy_from_slice(&number.to_be_bytes());
    PeerSpec {
        key: WgKey(key),
        endpoint: Some("192.0.2.2:51820".parse().expect("an address")),
        allowed: vec![(Ipv4Addr::from_bits(0x0a2a_8000 + number).into(), 32)],
        keepalive: IDLE_KEEPALIVE_SECS,
        psk: Psk::new(key),
    }
}

/// Compares `count` peers with live sessions. One of them has the wrong preshared key.
pub fn diff_of(count: u32) -> Step {
    let desired: Vec<PeerSpec> = (1..=count).map(desired_peer).collect();
    let seen = desired.iter().cloned().map(|PeerSpec { key, endpoint, allowed, keepalive, psk }| ObservedPeer {
        key,
        endpoint,
        allowed,
        keepalive,
        psk: if key == desired_peer(count / 2).key { Psk::none() } else { psk },
        handshake: Some(UnixTime::from_secs(NOW - 60)),
        rx: 1000,
        tx: 1000,
    });
    let observed = Observed { public_key: Some(WgKey([1; 32])), port: 51820, peers: seen.collect() };
    let mut selector = EndpointSelector::default();
    let announced =
        desired.iter().map(|spec| (spec.key, Announced { signed: Vec::from_iter(spec.endpoint), gossip: None }));
    selector.announce(announced);
    Box::new(move || {
        let operations = diff(black_box(&observed), black_box(&desired), &mut selector, UnixTime::from_secs(NOW));
        assert!(matches!(operations.as_slice(), [Operation::Update { psk: Some(_), .. }]), "{operations:?}");
    })
}
