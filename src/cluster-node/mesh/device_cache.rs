//! Caches the state of a WireGuard device: the last state that was read, plus the operations since.
//!
//! The cost of reading a device grows with its number of peers, but an event usually changes few of them. So the device
//! is only read now and then.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use crate::observed::{ObservedPeer, has_live_session};
use crate::peers::{Observed, Operation, PeerSpec};
use crate::wg_key::WgKey;
use base::UnixTime;

/// Applies `operations` to the state of a device.
pub fn apply_operations(observed: &mut Observed, operations: &[Operation]) {
    let mut new_owners: BTreeMap<(IpAddr, u8), WgKey> = BTreeMap::new();
    let mut removed = BTreeSet::new();
    let mut new: BTreeMap<WgKey, &PeerSpec> = BTreeMap::new();
    let mut updates: BTreeMap<WgKey, Vec<&Operation>> = BTreeMap::new();
    for operation in operations {
        let allowed = match operation {
            Operation::Remove(key) => {
                removed.insert(*key);
                continue;
            }
            Operation::Add(spec) => {
                new.insert(spec.key, spec);
                Some(&spec.allowed)
            }
            Operation::Update { key, allowed, .. } => {
                updates.entry(*key).or_default().push(operation);
                allowed.as_ref()
            }
        };
        for network in allowed.into_iter().flatten() {
            new_owners.insert(*network, *operation.key());
        }
    }

    observed.peers.retain(|peer| !removed.contains(&peer.key));
    for peer in &mut observed.peers {
        // An allowed IP belongs to one peer only: assigning it to a peer removes it from the previous one.
        peer.allowed.retain(|network| new_owners.get(network).is_none_or(|key| *key == peer.key));
        for operation in updates.get(&peer.key).into_iter().flatten() {
            let Operation::Update { endpoint, allowed, keepalive, psk, .. } = operation else { continue };
            peer.endpoint = endpoint.or(peer.endpoint);
            peer.keepalive = keepalive.unwrap_or(peer.keepalive);
            if let Some(allowed) = allowed {
                peer.allowed.clone_from(allowed);
            }
            if let Some(psk) = psk {
                peer.psk = psk.clone();
            }
        }
    }

    observed.peers.extend(new.into_values().map(new_peer));
}

/// The state of a peer that was just added.
fn new_peer(spec: &PeerSpec) -> ObservedPeer {
    let PeerSpec { key, endpoint, allowed, keepalive, psk } = spec.clone();
    ObservedPeer { key, endpoint, allowed, keepalive, psk, handshake: None, rx: 0, tx: 0 }
}

/// Whether the device must be re-read before `operations` are applied: they change the endpoint of a peer with no live
/// session in the cache, or remove and re-add a peer. The peer may have completed a handshake since the last read, and
/// these operations would disturb its new session.
pub fn needs_fresh_read(observed: &Observed, operations: &[Operation], now: UnixTime) -> bool {
    let with_new_endpoint: BTreeSet<&WgKey> = operations
        .iter()
        .filter_map(|operation| match operation {
            Operation::Update { key, endpoint: Some(_), .. } => Some(key),
            _ => None,
        })
        .collect();
    let is_moved_while_silent =
        |peer: &ObservedPeer| with_new_endpoint.contains(&peer.key) && !has_live_session(peer, now);
    if !with_new_endpoint.is_empty() && observed.peers.iter().any(is_moved_while_silent) {
        return true;
    }

    let removed: BTreeSet<&WgKey> = operations
        .iter()
        .filter_map(|operation| match operation {
            Operation::Remove(key) => Some(key),
            _ => None,
        })
        .collect();
    operations.iter().any(|operation| match operation {
        Operation::Add(spec) => removed.contains(&spec.key),
        Operation::Update { .. } | Operation::Remove(_) => false,
    })
}

/// Operations that make the device send a packet now to each selected peer: its keepalive is turned off and
/// on again. Peers without a keepalive are left out.
pub fn force_keepalives(observed: &Observed, wanted: impl Fn(&ObservedPeer) -> bool) -> Vec<Operation> {
    let peers = || observed.peers.iter().filter(|peer| peer.keepalive != 0 && wanted(peer));
    let off = peers().map(|peer| set_keepalive(peer.key, 0));
    let on = peers().map(|peer| set_keepalive(peer.key, peer.keepalive));
    off.chain(on).collect()
}

fn set_keepalive(key: WgKey, keepalive: u16) -> Operation {
    Operation::Update { key, endpoint: None, allowed: None, keepalive: Some(keepalive), psk: None }
}

/// Copies the time of the last handshake from `before` to each peer of `observed` that has none. A device in user space
/// forgets that time when the session ends.
pub fn carry_over_handshakes(before: &Observed, observed: &mut Observed) {
    let known: BTreeMap<WgKey, UnixTime> =
        before.peers.iter().filter_map(|peer| Some((peer.key, peer.handshake?))).collect();
    for peer in observed.peers.iter_mut().filter(|peer| peer.handshake.is_none()) {
        peer.handshake = known.get(&peer.key).copied();
    }
}

/// Operations that revert endpoints which another local program changed between two reads. If the peer's rx counter or
/// handshake time changed too, the peer has roamed, and its endpoint stays.
///
/// This is exact for the kernel, which counts every received packet. Implementations in user space do not count packets
/// without data.
pub fn restore_endpoints(before: &Observed, after: &Observed) -> Vec<Operation> {
    let known: BTreeMap<WgKey, &ObservedPeer> = before.peers.iter().map(|peer| (peer.key, peer)).collect();
    after.peers.iter().filter_map(|peer| restore_endpoint(known.get(&peer.key)?, peer)).collect()
}

/// The operation that reverts the endpoint of one peer; `None` if the endpoint is unchanged, or the peer has roamed.
fn restore_endpoint(before: &ObservedPeer, after: &ObservedPeer) -> Option<Operation> {
    let is_silent = (before.rx, before.handshake) == (after.rx, after.handshake);
    if !is_silent || before.endpoint.is_none() || before.endpoint == after.endpoint {
        return None;
    }
    Some(Operation::Update { key: after.key, endpoint: before.endpoint, allowed: None, keepalive: None, psk: None })
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::{apply_operations, carry_over_handshakes, force_keepalives, needs_fresh_read, restore_endpoints};
    use crate::endpoints::EndpointSelector;
    use crate::keyring::Psk;
    use crate::observed::ObservedPeer;
    use crate::peers::{Observed, Operation, PeerSpec, diff};
    use crate::wg_key::WgKey;
    use base::UnixTime;

    const NOW: UnixTime = UnixTime::from_secs(1_800_000_000);

    fn spec(n: u8, endpoint: &str, allowed: &[&str]) -> PeerSpec {
        PeerSpec {
            key: WgKey([n; 32]),
            endpoint: Some(endpoint.parse().expect("an endpoint")),
            allowed: allowed.iter().map(|one| (one.parse().expect("an address"), 32)).collect(),
            keepalive: 0,
            psk: Psk::none(),
        }
    }

    fn seen(spec: &PeerSpec, handshake: Option<UnixTime>, rx: u64) -> ObservedPeer {
        ObservedPeer { handshake, rx, ..super::new_peer(spec) }
    }

    fn device(peers: Vec<ObservedPeer>) -> Observed {
        Observed { public_key: Some(WgKey([99; 32])), port: 51820, peers }
    }

    /// The operation that sets the endpoint of peer `n`.
    fn set_endpoint(n: u8, endpoint: &str) -> Operation {
        let endpoint = Some(endpoint.parse().expect("an endpoint"));
        Operation::Update { key: WgKey([n; 32]), endpoint, allowed: None, keepalive: None, psk: None }
    }

    #[test]
    fn applied_operations_leave_no_difference_in_the_cache() {
        let one = spec(1, "192.0.2.1:1", &["10.42.0.1"]);
        let two = spec(2, "192.0.2.2:1", &["10.42.0.2"]);
        let mut held = device(vec![seen(&one, Some(NOW), 7), seen(&two, None, 0)]);
        let mut wanted = vec![
            PeerSpec { keepalive: 25, psk: Psk::new([5; 32]), ..spec(1, "192.0.2.9:1", &["10.42.0.2", "10.42.0.9"]) },
            spec(3, "192.0.2.3:1", &["10.42.0.1"]),
        ];

        for _ in 0..2 {
            let operations = diff(&held, &wanted, &mut EndpointSelector::default(), NOW);
            assert_ne!(operations, []);
            apply_operations(&mut held, &operations);
            assert_eq!(diff(&held, &wanted, &mut EndpointSelector::default(), NOW), [], "{held:?}");
            wanted = vec![spec(2, "192.0.2.2:1", &["10.42.0.1"]), spec(1, "192.0.2.9:1", &["10.42.0.9"])];
        }

        let kept = held.peers.iter().find(|peer| peer.key == WgKey([1; 32])).expect("it stayed");
        assert_eq!(kept.handshake, Some(NOW));
        assert_eq!(kept.rx, 7);
    }

    #[test]
    fn a_keepalive_to_all_peers_leaves_the_device_as_before() {
        let one = PeerSpec { keepalive: 25, ..spec(1, "192.0.2.1:1", &["10.42.0.1"]) };
        let mut held = device(vec![seen(&one, Some(NOW), 7), seen(&spec(2, "192.0.2.2:1", &["10.42.0.2"]), None, 0)]);
        assert_eq!(force_keepalives(&held, |peer| peer.key != one.key), []);

        let before = held.clone();
        let operations = force_keepalives(&held, |_| true);
        let set_keepalive = |keepalive| Operation::Update {
            key: one.key,
            endpoint: None,
            allowed: None,
            keepalive: Some(keepalive),
            psk: None,
        };
        assert_eq!(operations, [set_keepalive(0), set_keepalive(25)]);

        apply_operations(&mut held, &operations);
        assert_eq!(held, before);
    }

    #[test]
    fn a_replaced_peer_loses_its_handshake_and_counters() {
        let one = spec(1, "192.0.2.1:1", &["10.42.0.1"]);
        let mut held = device(vec![seen(&one, Some(NOW - Duration::from_secs(3600)), 7)]);
        apply_operations(&mut held, &[Operation::Remove(one.key), Operation::Add(one.clone())]);
        assert_eq!(held, device(vec![seen(&one, None, 0)]));
    }

    #[test]
    fn only_operations_that_assume_a_dead_session_need_a_fresh_read() {
        let one = spec(1, "192.0.2.1:1", &["10.42.0.1"]);
        let held = |handshake| device(vec![seen(&one, handshake, 7)]);
        let moved = [set_endpoint(1, "192.0.2.9:1")];
        assert!(!needs_fresh_read(&held(Some(NOW - Duration::from_secs(100))), &moved, NOW));
        assert!(needs_fresh_read(&held(None), &moved, NOW));
        assert!(needs_fresh_read(&held(Some(NOW - Duration::from_secs(181))), &moved, NOW));
        let anew = [Operation::Remove(one.key), Operation::Add(one.clone())];
        assert!(needs_fresh_read(&held(Some(NOW - Duration::from_secs(181))), &anew, NOW));
        assert!(!needs_fresh_read(&held(Some(NOW - Duration::from_secs(181))), &[Operation::Remove(one.key)], NOW));
        assert!(!needs_fresh_read(&held(None), &[Operation::Add(spec(2, "192.0.2.2:1", &[]))], NOW));
    }

    #[test]
    fn a_changed_endpoint_is_restored_unless_the_peer_has_roamed() {
        let here = spec(1, "192.0.2.1:1", &["10.42.0.1"]);
        let there = spec(1, "198.51.100.7:40000", &["10.42.0.1"]);
        // The operations after the endpoint has changed between two reads. Each read is (handshake, received bytes).
        let restored = |before: (Option<UnixTime>, u64), after: (Option<UnixTime>, u64)| {
            restore_endpoints(
                &device(vec![seen(&here, before.0, before.1)]),
                &device(vec![seen(&there, after.0, after.1)]),
            )
        };

        assert_eq!(restored((Some(NOW), 7), (Some(NOW), 7)), [set_endpoint(1, "192.0.2.1:1")]);
        assert_eq!(restored((Some(NOW), 7), (Some(NOW), 8)), []);
        assert_eq!(restored((Some(NOW), 7), (Some(NOW + Duration::from_secs(120)), 7)), []);
        assert_eq!(restored((None, 0), (None, 0)), [set_endpoint(1, "192.0.2.1:1")]);

        assert_eq!(restore_endpoints(&device(vec![]), &device(vec![seen(&there, None, 0)])), []);
        let same = device(vec![seen(&here, None, 0)]);
        assert_eq!(restore_endpoints(&same, &same), []);
    }

    #[test]
    fn the_last_handshake_outlives_its_session() {
        let one = spec(1, "10.0.0.1:1", &[]);
        let other = spec(2, "10.0.0.2:1", &[]);
        let before = device(vec![seen(&one, Some(NOW), 0), seen(&other, Some(NOW), 0)]);
        let mut after = device(vec![
            seen(&other, Some(NOW + Duration::from_secs(9)), 0),
            seen(&one, None, 0),
            seen(&spec(3, "10.0.0.3:1", &[]), None, 0),
        ]);

        carry_over_handshakes(&before, &mut after);

        assert_eq!(
            after.peers.iter().map(|peer| peer.handshake).collect::<Vec<_>>(),
            [Some(NOW + Duration::from_secs(9)), Some(NOW), None]
        );
    }
}
