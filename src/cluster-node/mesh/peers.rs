//! The peers of a WireGuard device: the wanted ones, the current ones, and the difference.
//!
//! The device is never rebuilt. [`diff`] returns the fewest operations, and none for a peer that is already correct, so
//! its session is never interrupted.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use crate::endpoints::EndpointSelector;
use crate::keyring::Psk;
use crate::observed::has_live_session;
pub use crate::observed::{Observed, ObservedPeer};
pub use crate::wg_key::{NotAKey, WgKey};
use base::UnixTime;

/// Seconds between keepalives through NAT: most routers drop a mapping after 30.
pub const NAT_KEEPALIVE_SECS: u16 = 25;

/// Seconds between keepalives without NAT. The third one comes between 165 and 180 seconds after a handshake, when the
/// kernel renews a session that has only carried keepalives. So a connected peer always has a live session, the age of
/// the last handshake shows whether a peer is connected, and WireGuard learns the new address of a node that has moved.
pub const IDLE_KEEPALIVE_SECS: u16 = 58;

/// The wanted state of a peer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerSpec {
    /// Its public key.
    pub key: WgKey,
    /// The endpoint to send to until a packet of the peer arrives; `None` if only the peer can initiate a handshake.
    pub endpoint: Option<SocketAddr>,
    /// Its addresses in the mesh, as (address, prefix length).
    pub allowed: Vec<(IpAddr, u8)>,
    /// Seconds between keepalives; 0: none.
    pub keepalive: u16,
    pub psk: Psk,
}

/// One change of a device.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Operation {
    Add(PeerSpec),
    /// Changes a peer; fields that are `None` stay.
    Update {
        /// The peer.
        key: WgKey,
        /// Its new endpoint.
        endpoint: Option<SocketAddr>,
        /// All of its new addresses.
        allowed: Option<Vec<(IpAddr, u8)>>,
        /// Its new keepalive.
        keepalive: Option<u16>,
        /// Its new preshared key. An existing session keeps the old one.
        psk: Option<Psk>,
    },
    /// Removes a peer.
    Remove(WgKey),
}

impl Operation {
    /// The key of the changed peer.
    pub const fn key(&self) -> &WgKey {
        match self {
            Operation::Add(spec) => &spec.key,
            Operation::Update { key, .. } | Operation::Remove(key) => key,
        }
    }
}

/// Returns the operations that turn `observed` into `desired`: removals first, then updates, then additions.
///
/// `selector` chooses the endpoints at `now`. The endpoint of a live session only changes if the peer has left it and
/// answers elsewhere. A peer whose packets come from an address that it does not announce is behind NAT, and gets a
/// keepalive every [`NAT_KEEPALIVE_SECS`]. After a new endpoint the keepalive is turned off and on again, which makes
/// WireGuard try it at once.
///
/// A peer whose host has rebooted since the last handshake is removed and added again: its session is dead, and the
/// device may refuse the host's packets. A silent peer that has answered a probe is removed and added again, too.
/// WireGuard then sends a handshake at once, instead of waiting up to five seconds for its next retry.
///
/// This node's own key, the zero key, duplicate keys and invalid prefixes are left out. If two peers claim an address,
/// the first one gets it, so the result does not depend on the device's history.
pub fn diff(
    observed: &Observed,
    desired: &[PeerSpec],
    selector: &mut EndpointSelector,
    now: UnixTime,
) -> Vec<Operation> {
    let wanted = normalized(observed.public_key, desired);
    let keys: BTreeSet<WgKey> = wanted.iter().map(|spec| spec.key).collect();
    let seen: BTreeMap<WgKey, &ObservedPeer> = observed.peers.iter().map(|peer| (peer.key, peer)).collect();

    let mut removals: Vec<Operation> =
        seen.keys().filter(|key| !keys.contains(key)).map(|key| Operation::Remove(*key)).collect();
    let mut updates = Vec::new();
    let mut additions = Vec::new();
    for spec in wanted {
        let Some(peer) = seen.get(&spec.key) else {
            selector.peer_added(&spec.key);
            additions.push(Operation::Add(spec));
            continue;
        };

        // `Some` if the caller chooses the endpoint, and `Some(true)` if the caller also wants the peer replaced.
        let steered = selector.steered(&spec.key);
        if steered == Some(true) {
            selector.peer_added(&spec.key);
            removals.push(Operation::Remove(spec.key));
            additions.push(Operation::Add(spec));
            continue;
        }
        if selector.needs_replacing(peer, now) {
            removals.push(Operation::Remove(spec.key));
            additions.push(Operation::Add(PeerSpec { endpoint: spec.endpoint.or(peer.endpoint), ..spec }));
            continue;
        }

        let answered = selector.take_answer(&spec.key, now);
        if answered.is_some() && !has_live_session(peer, now) {
            removals.push(Operation::Remove(spec.key));
            additions.push(Operation::Add(PeerSpec { endpoint: answered, ..spec }));
            continue;
        }

        let follows_answer = match answered {
            Some(answered) => selector.should_follow(peer, answered),
            None => false,
        };
        let endpoint = if steered.is_some() {
            None
        } else if follows_answer {
            answered
        } else {
            selector.choose(peer, spec.endpoint, now)
        };
        let behind_nat = spec.keepalive != 0 && selector.is_behind_nat(peer, now);
        let interval = if behind_nat { spec.keepalive.min(NAT_KEEPALIVE_SECS) } else { spec.keepalive };

        let current_allowed: BTreeSet<(IpAddr, u8)> =
            peer.allowed.iter().filter_map(|(address, prefix)| network(*address, *prefix)).collect();
        let has_wanted_allowed = spec.allowed.iter().copied().eq(current_allowed);
        let allowed = if has_wanted_allowed { None } else { Some(spec.allowed) };
        // A peer that has answered a probe sends to the probe's socket until the device sends it a packet. Turning the
        // keepalive off here, and on again below, makes the device send one.
        let force_keepalive = (endpoint.is_some() || answered.is_some()) && interval != 0;
        let changed_keepalive = (interval != peer.keepalive).then_some(interval);
        let keepalive = if force_keepalive { Some(0) } else { changed_keepalive };
        let psk = (spec.psk != peer.psk).then_some(spec.psk);

        if endpoint.is_some() || allowed.is_some() || keepalive.is_some() || psk.is_some() {
            updates.push(Operation::Update { key: spec.key, endpoint, allowed, keepalive, psk });
        }
        if force_keepalive {
            let keepalive = Some(interval);
            updates.push(Operation::Update { key: spec.key, endpoint: None, allowed: None, keepalive, psk: None });
        }
    }

    removals.into_iter().chain(updates).chain(additions).collect()
}

/// The wanted peers without invalid ones. Each network belongs to one peer, and the networks of a peer are sorted.
fn normalized(own: Option<WgKey>, desired: &[PeerSpec]) -> Vec<PeerSpec> {
    let mut seen_keys = BTreeSet::new();
    let mut claimed_networks = BTreeSet::new();
    let mut peers = Vec::new();
    for spec in desired {
        if spec.key == WgKey([0; 32]) || Some(spec.key) == own || !seen_keys.insert(spec.key) {
            continue;
        }

        let mut allowed = Vec::new();
        for (address, prefix) in &spec.allowed {
            if let Some(network) = network(*address, *prefix)
                && claimed_networks.insert(network)
            {
                allowed.push(network);
            }
        }
        allowed.sort_unstable();
        peers.push(PeerSpec { allowed, ..spec.clone() });
    }
    peers
}

/// The network of `address` with the host bits cleared, as the kernel stores it; `None` if `prefix` is too long.
pub fn network(address: IpAddr, prefix: u8) -> Option<(IpAddr, u8)> {
    let cleared = match address {
        IpAddr::V4(v4) => {
            let host = 32_u32.checked_sub(prefix.into())?;
            let mask = u32::MAX.checked_shl(host).unwrap_or(0);
            IpAddr::V4(Ipv4Addr::from_bits(v4.to_bits() & mask))
        }
        IpAddr::V6(v6) => {
            let host = 128_u32.checked_sub(prefix.into())?;
            let mask = u128::MAX.checked_shl(host).unwrap_or(0);
            IpAddr::V6(Ipv6Addr::from_bits(v6.to_bits() & mask))
        }
    };
    Some((cleared, prefix))
}

#[cfg(test)]
mod tests {
    use super::{
        EndpointSelector, IDLE_KEEPALIVE_SECS, NAT_KEEPALIVE_SECS, NotAKey, Observed, Operation, PeerSpec, Psk, diff,
        network,
    };
    use crate::endpoints::{ATTEMPT_SECS, Announced};
    use crate::observed::ObservedPeer;
    use crate::wg_key::WgKey;
    use base::UnixTime;
    use std::net::{IpAddr, SocketAddr};
    use std::time::Duration;

    const NOW: UnixTime = UnixTime::from_secs(1_800_000_000);

    fn key(n: u8) -> WgKey {
        WgKey([n; 32])
    }

    fn at(text: &str) -> SocketAddr {
        text.parse().expect("an address")
    }

    fn net(text: &str) -> (IpAddr, u8) {
        let (address, prefix) = text.split_once('/').expect("a prefix");
        (address.parse().expect("an address"), prefix.parse().expect("a length"))
    }

    fn nets(text: &[&str]) -> Vec<(IpAddr, u8)> {
        text.iter().map(|one| net(one)).collect()
    }

    fn spec(n: u8, endpoint: &str, allowed: &[&str]) -> PeerSpec {
        PeerSpec { key: key(n), endpoint: Some(at(endpoint)), allowed: nets(allowed), keepalive: 0, psk: Psk::none() }
    }

    fn peer(n: u8, endpoint: &str, allowed: &[&str]) -> ObservedPeer {
        ObservedPeer {
            key: key(n),
            endpoint: Some(at(endpoint)),
            allowed: nets(allowed),
            keepalive: 0,
            psk: Psk::none(),
            handshake: Some(NOW - Duration::from_secs(10)),
            rx: 1,
            tx: 1,
        }
    }

    fn device(peers: Vec<ObservedPeer>) -> Observed {
        Observed { public_key: Some(key(99)), port: 51820, peers }
    }

    /// The result of `diff` at `NOW`, with an endpoint selector that knows no peer yet.
    fn fresh_diff(observed: &Observed, desired: &[PeerSpec]) -> Vec<Operation> {
        diff(observed, desired, &mut EndpointSelector::default(), NOW)
    }

    fn update(n: u8) -> Operation {
        Operation::Update { key: key(n), endpoint: None, allowed: None, keepalive: None, psk: None }
    }

    fn with_endpoint(operation: Operation, to: &str) -> Operation {
        let Operation::Update { key, allowed, keepalive, psk, .. } = operation else { panic!("not an update") };
        Operation::Update { key, endpoint: Some(at(to)), allowed, keepalive, psk }
    }

    fn with_allowed(operation: Operation, to: &[&str]) -> Operation {
        let Operation::Update { key, endpoint, keepalive, psk, .. } = operation else { panic!("not an update") };
        Operation::Update { key, endpoint, allowed: Some(nets(to)), keepalive, psk }
    }

    #[test]
    fn a_key_is_read_as_it_is_shown() {
        let text = "t1mnTfOpDcJgElw1bzVDsgZ7bsXk7+7pZLMjzwatXm4=";
        let key: WgKey = text.parse().expect("a key");
        assert_eq!(key.to_string(), text);
        assert_eq!(format!("{key:?}"), text);
    }

    #[test]
    fn text_that_is_no_key_is_refused() {
        for text in ["", "t1mnTfOp", "t1mnTfOpDcJgElw1bzVDsgZ7bsXk7+7pZLMjzwatXm4", "****"] {
            assert_eq!(text.parse::<WgKey>(), Err(NotAKey), "{text}");
        }
    }

    #[test]
    fn a_peer_in_the_wanted_state_needs_no_operation() {
        let observed = device(vec![peer(1, "192.0.2.1:51820", &["10.42.0.1/32"])]);
        assert_eq!(fresh_diff(&observed, &[spec(1, "192.0.2.1:51820", &["10.42.0.1/32"])]), []);
    }

    #[test]
    fn an_empty_device_gets_every_peer_once() {
        let wanted = [spec(1, "192.0.2.1:51820", &["10.42.0.1/32"]), spec(2, "192.0.2.2:51820", &["10.42.0.2/32"])];
        let twice: Vec<PeerSpec> = wanted.iter().chain(&wanted).cloned().collect();
        let expected: Vec<Operation> = wanted.iter().cloned().map(Operation::Add).collect();
        assert_eq!(fresh_diff(&device(vec![]), &twice), expected);
    }

    #[test]
    fn a_peer_that_left_is_removed_and_the_others_are_not_touched() {
        let observed =
            device(vec![peer(1, "192.0.2.1:51820", &["10.42.0.1/32"]), peer(2, "192.0.2.2:51820", &["10.42.0.2/32"])]);
        let wanted = [spec(2, "192.0.2.2:51820", &["10.42.0.2/32"])];
        assert_eq!(fresh_diff(&observed, &wanted), [Operation::Remove(key(1))]);
    }

    #[test]
    fn the_own_key_and_the_zero_key_are_never_peers() {
        let wanted = [spec(99, "192.0.2.1:1", &["10.42.0.1/32"]), spec(0, "192.0.2.2:1", &["10.42.0.2/32"])];
        assert_eq!(fresh_diff(&device(vec![]), &wanted), []);
    }

    #[test]
    fn a_peer_with_the_zero_key_is_removed() {
        assert_eq!(fresh_diff(&device(vec![peer(0, "192.0.2.1:1", &[])]), &[]), [Operation::Remove(key(0))]);
    }

    #[test]
    fn a_roamed_endpoint_is_kept_while_the_session_lives() {
        let observed = device(vec![peer(1, "198.51.100.7:40000", &["10.42.0.1/32"])]);
        assert_eq!(fresh_diff(&observed, &[spec(1, "192.0.2.1:51820", &["10.42.0.1/32"])]), []);
    }

    #[test]
    fn a_roamed_endpoint_is_written_again_once_the_session_is_dead() {
        let mut roamed = peer(1, "198.51.100.7:40000", &["10.42.0.1/32"]);
        let wanted = [spec(1, "192.0.2.1:51820", &["10.42.0.1/32"])];
        roamed.handshake = Some(NOW - Duration::from_secs(180));
        assert_eq!(fresh_diff(&device(vec![roamed.clone()]), &wanted), []);
        roamed.handshake = Some(NOW - Duration::from_secs(181));
        let expected = [with_endpoint(update(1), "192.0.2.1:51820")];
        assert_eq!(fresh_diff(&device(vec![roamed.clone()]), &wanted), expected);
        roamed.handshake = None;
        assert_eq!(fresh_diff(&device(vec![roamed]), &wanted), expected);
    }

    #[test]
    fn a_handshake_far_in_the_future_is_no_sign_of_life() {
        let mut roamed = peer(1, "198.51.100.7:40000", &["10.42.0.1/32"]);
        roamed.handshake = Some(NOW + Duration::from_secs(86_400));
        let wanted = [spec(1, "192.0.2.1:51820", &["10.42.0.1/32"])];
        assert_eq!(fresh_diff(&device(vec![roamed]), &wanted), [with_endpoint(update(1), "192.0.2.1:51820")]);
    }

    #[test]
    fn a_missing_endpoint_is_written() {
        let mut mute = peer(1, "192.0.2.1:1", &["10.42.0.1/32"]);
        mute.endpoint = None;
        let wanted = [spec(1, "192.0.2.1:51820", &["10.42.0.1/32"])];
        assert_eq!(fresh_diff(&device(vec![mute]), &wanted), [with_endpoint(update(1), "192.0.2.1:51820")]);
    }

    #[test]
    fn an_endpoint_is_never_taken_away() {
        let wanted = [PeerSpec { endpoint: None, ..spec(1, "192.0.2.1:1", &["10.42.0.1/32"]) }];
        assert_eq!(fresh_diff(&device(vec![peer(1, "192.0.2.1:1", &["10.42.0.1/32"])]), &wanted), []);
    }

    #[test]
    fn an_announced_move_is_followed_once_the_session_is_dead_and_tried_at_once() {
        let mut moved = peer(1, "192.0.2.1:51820", &["10.42.0.1/32"]);
        moved.keepalive = 25;
        let wanted = [PeerSpec { keepalive: 25, ..spec(1, "192.0.2.9:51820", &["10.42.0.1/32"]) }];
        assert_eq!(fresh_diff(&device(vec![moved.clone()]), &wanted), []);

        moved.handshake = Some(NOW - Duration::from_secs(181));
        let step = |endpoint: Option<&str>, keepalive: u16| Operation::Update {
            key: key(1),
            endpoint: endpoint.map(at),
            allowed: None,
            keepalive: Some(keepalive),
            psk: None,
        };
        assert_eq!(fresh_diff(&device(vec![moved]), &wanted), [step(Some("192.0.2.9:51820"), 0), step(None, 25)]);
    }

    #[test]
    fn a_peer_behind_address_translation_gets_frequent_keepalives() {
        let wanted = [PeerSpec { keepalive: IDLE_KEEPALIVE_SECS, ..spec(1, "192.0.2.1:51820", &["10.42.0.1/32"]) }];
        let announced = Announced { signed: vec![at("192.0.2.1:51820")], gossip: Some(at("192.0.2.2:51820")) };
        let keepalive = |endpoint: &str| {
            let mut selector = EndpointSelector::default();
            selector.announce([(key(1), announced.clone())]);
            let mut peer = peer(1, endpoint, &["10.42.0.1/32"]);
            peer.keepalive = IDLE_KEEPALIVE_SECS;
            diff(&device(vec![peer]), &wanted, &mut selector, NOW)
        };

        assert_eq!(keepalive("192.0.2.1:51820"), []);
        assert_eq!(keepalive("192.0.2.2:51820"), []);
        let behind_nat = Operation::Update {
            key: key(1),
            endpoint: None,
            allowed: None,
            keepalive: Some(NAT_KEEPALIVE_SECS),
            psk: None,
        };
        assert_eq!(keepalive("198.51.100.7:40000"), [behind_nat]);
    }

    #[test]
    fn a_peer_whose_host_rebooted_is_removed_and_added_again_once() {
        let wanted = PeerSpec { keepalive: 25, psk: Psk::new([5; 32]), ..spec(1, "192.0.2.1:1", &["10.42.0.1/32"]) };
        let other = spec(2, "192.0.2.2:1", &["10.42.0.2/32"]);
        let mut observed =
            device(vec![peer(1, "198.51.100.7:40000", &["10.42.0.1/32"]), peer(2, "192.0.2.2:1", &["10.42.0.2/32"])]);
        let mut selector = EndpointSelector::default();
        let announced = |n: u8| (key(n), Announced { signed: Vec::new(), gossip: Some(at(&format!("192.0.2.{n}:1"))) });
        selector.announce([announced(1), announced(2)]);
        let all_wanted = [wanted.clone(), other];

        // The boot ids of both hosts are known, and both have a live session.
        selector.observe_boots([(key(1), 7), (key(2), 7)], NOW - Duration::from_secs(11));
        drop(diff(&observed, &all_wanted, &mut selector, NOW - Duration::from_secs(1)));

        selector.observe_boots([(key(1), 8), (key(2), 7)], NOW);
        let made = diff(&observed, &all_wanted, &mut selector, NOW);
        assert_eq!(made, [Operation::Remove(key(1)), Operation::Add(wanted.clone())]);
        for operation in made {
            apply(&mut observed, operation);
        }

        for later in [0, 1, 60, 1000] {
            selector.observe_boots([(key(1), 8), (key(2), 7)], NOW + Duration::from_secs(later));
            observed.peers.iter_mut().for_each(|peer| peer.handshake = Some(NOW + Duration::from_secs(later)));
            assert_eq!(diff(&observed, &all_wanted, &mut selector, NOW + Duration::from_secs(later)), [], "{later} s");
        }

        // A peer without an announced endpoint keeps its last one.
        selector.observe_boots([(key(2), 9)], NOW + Duration::from_secs(1003));
        let nowhere = [wanted, PeerSpec { endpoint: None, ..all_wanted[1].clone() }];
        let made = diff(&observed, &nowhere, &mut selector, NOW + Duration::from_secs(1003));
        assert_eq!(made, [Operation::Remove(key(2)), Operation::Add(all_wanted[1].clone())]);
    }

    #[test]
    fn a_live_session_follows_a_peer_that_has_left_its_endpoint_and_answers_elsewhere() {
        let old = "192.0.2.1:1";
        let new = "203.0.113.1:1";
        let wanted = [PeerSpec { keepalive: 25, ..spec(1, old, &["10.42.0.1/32"]) }];
        let announced = |endpoint: &str| [(key(1), Announced { signed: vec![at(endpoint)], gossip: None })];
        let mut selector = EndpointSelector::default();
        let mut observed = device(vec![ObservedPeer { keepalive: 25, ..peer(1, old, &["10.42.0.1/32"]) }]);
        selector.announce(announced(old));
        assert_eq!(diff(&observed, &wanted, &mut selector, NOW), vec![]);
        assert_eq!(selector.take_due_probes(), vec![]);

        selector.announce(announced(new));
        // The peer is probed again until it answers.
        for later in [1, 1 + ATTEMPT_SECS] {
            assert_eq!(diff(&observed, &wanted, &mut selector, NOW + Duration::from_secs(later)), []);
            assert_eq!(selector.take_due_probes(), [(key(1), vec![at(new), at(old)])]);
            assert_eq!(diff(&observed, &wanted, &mut selector, NOW + Duration::from_secs(later + 1)), vec![]);
            assert_eq!(selector.take_due_probes(), vec![]);
            assert!(selector.pending());
        }

        selector.record_answer(&key(1), at(new));
        let step = |endpoint, keepalive| Operation::Update {
            key: key(1),
            endpoint,
            allowed: None,
            keepalive: Some(keepalive),
            psk: None,
        };
        let made = diff(&observed, &wanted, &mut selector, NOW + Duration::from_secs(20));
        assert_eq!(made, [step(Some(at(new)), 0), step(None, 25)]);

        observed.peers[0].endpoint = Some(at(new));
        assert_eq!(diff(&observed, &wanted, &mut selector, NOW + Duration::from_secs(30)), vec![]);
        assert_eq!(selector.take_due_probes(), vec![]);

        // A peer that sent traffic from its new endpoint is not probed.
        selector.announce(announced(old));
        observed.peers[0].endpoint = Some(at(old));
        assert_eq!(diff(&observed, &wanted, &mut selector, NOW + Duration::from_secs(40)), vec![]);
        assert_eq!(selector.take_due_probes(), vec![]);
        assert!(!selector.pending());
    }

    #[test]
    fn a_probe_answer_replaces_a_silent_peer_and_forces_a_keepalive_to_a_live_one() {
        let wanted = [PeerSpec { keepalive: 25, ..spec(1, "192.0.2.1:1", &["10.42.0.1/32"]) }];
        let announced = Announced { signed: vec![at("192.0.2.1:1"), at("192.0.2.2:2")], gossip: None };
        for (handshake, lives) in [(None, false), (Some(NOW - Duration::from_secs(181)), false), (Some(NOW), true)] {
            let mut selector = EndpointSelector::default();
            selector.announce([(key(1), announced.clone())]);
            let seen = ObservedPeer { keepalive: 25, handshake, ..peer(1, "192.0.2.1:1", &["10.42.0.1/32"]) };
            let observed = device(vec![seen]);
            drop(diff(&observed, &wanted, &mut selector, NOW));

            selector.record_answer(&key(1), at("192.0.2.2:2"));
            let made = diff(&observed, &wanted, &mut selector, NOW + Duration::from_secs(1));
            if lives {
                let step = |keepalive: u16| Operation::Update {
                    key: key(1),
                    endpoint: None,
                    allowed: None,
                    keepalive: Some(keepalive),
                    psk: None,
                };
                assert_eq!(made, [step(0), step(25)]);
            } else {
                let there = PeerSpec { endpoint: Some(at("192.0.2.2:2")), ..wanted[0].clone() };
                assert_eq!(made, [Operation::Remove(key(1)), Operation::Add(there)]);
            }
            assert_eq!(
                diff(&observed, &wanted, &mut selector, NOW + Duration::from_secs(2)),
                [],
                "an answer is used only once"
            );
        }
    }

    #[test]
    fn a_preshared_key_is_changed_alone() {
        let mut roamed = peer(1, "198.51.100.7:40000", &["10.42.0.1/32"]);
        let mut wanted = spec(1, "192.0.2.1:51820", &["10.42.0.1/32"]);
        let to = |psk: Psk| {
            [Operation::Update { key: key(1), endpoint: None, allowed: None, keepalive: None, psk: Some(psk) }]
        };

        wanted.psk = Psk::new([5; 32]);
        assert_eq!(fresh_diff(&device(vec![roamed.clone()]), std::slice::from_ref(&wanted)), to(Psk::new([5; 32])));

        roamed.psk = Psk::new([5; 32]);
        assert_eq!(fresh_diff(&device(vec![roamed.clone()]), std::slice::from_ref(&wanted)), []);

        wanted.psk = Psk::none();
        assert_eq!(fresh_diff(&device(vec![roamed]), &[wanted]), to(Psk::none()));
    }

    #[test]
    fn a_keepalive_is_changed_alone() {
        let wanted = [PeerSpec { keepalive: 25, ..spec(1, "192.0.2.1:51820", &["10.42.0.1/32"]) }];
        let expected =
            [Operation::Update { key: key(1), endpoint: None, allowed: None, keepalive: Some(25), psk: None }];
        assert_eq!(fresh_diff(&device(vec![peer(1, "192.0.2.1:51820", &["10.42.0.1/32"])]), &wanted), expected);
    }

    #[test]
    fn addresses_are_compared_as_a_set_of_networks() {
        let observed = device(vec![peer(1, "192.0.2.1:1", &["10.42.7.0/24", "10.42.0.1/32", "fd00::/64"])]);
        let wanted = [spec(1, "192.0.2.1:1", &["fd00::7/64", "10.42.0.1/32", "10.42.7.9/24", "10.42.0.1/32"])];
        assert_eq!(fresh_diff(&observed, &wanted), []);
    }

    #[test]
    fn an_address_moves_from_one_peer_to_another() {
        let observed = device(vec![
            peer(1, "192.0.2.1:1", &["10.42.0.1/32", "10.42.0.5/32"]),
            peer(2, "192.0.2.2:1", &["10.42.0.2/32"]),
        ]);
        let wanted =
            [spec(1, "192.0.2.1:1", &["10.42.0.1/32"]), spec(2, "192.0.2.2:1", &["10.42.0.2/32", "10.42.0.5/32"])];
        let expected =
            [with_allowed(update(1), &["10.42.0.1/32"]), with_allowed(update(2), &["10.42.0.2/32", "10.42.0.5/32"])];
        assert_eq!(fresh_diff(&observed, &wanted), expected);
    }

    #[test]
    fn an_address_moves_to_a_new_peer_after_the_old_one_gave_it_up() {
        let observed = device(vec![peer(2, "192.0.2.2:1", &["10.42.0.1/32"])]);
        let wanted = [spec(1, "192.0.2.1:1", &["10.42.0.1/32"]), spec(2, "192.0.2.2:1", &["10.42.0.2/32"])];
        let expected = [with_allowed(update(2), &["10.42.0.2/32"]), Operation::Add(wanted[0].clone())];
        assert_eq!(fresh_diff(&observed, &wanted), expected);
    }

    #[test]
    fn an_address_that_two_peers_claim_goes_to_the_first() {
        let wanted = [spec(1, "192.0.2.1:1", &["10.42.0.1/32"]), spec(2, "192.0.2.2:1", &["10.42.0.1/32"])];
        let normalized = device(vec![peer(1, "192.0.2.1:1", &["10.42.0.1/32"]), peer(2, "192.0.2.2:1", &[])]);
        assert_eq!(fresh_diff(&normalized, &wanted), []);
        let stolen = device(vec![peer(1, "192.0.2.1:1", &[]), peer(2, "192.0.2.2:1", &["10.42.0.1/32"])]);
        let expected = [with_allowed(update(1), &["10.42.0.1/32"]), with_allowed(update(2), &[])];
        assert_eq!(fresh_diff(&stolen, &wanted), expected);
    }

    #[test]
    fn a_prefix_that_is_too_long_is_left_out() {
        let wanted = [spec(1, "192.0.2.1:1", &["10.42.0.1/33", "10.42.0.1/32", "fd00::1/129"])];
        assert_eq!(fresh_diff(&device(vec![]), &wanted), [Operation::Add(spec(1, "192.0.2.1:1", &["10.42.0.1/32"]))]);
    }

    #[test]
    fn host_bits_are_cleared() {
        let cases = [
            ("10.42.7.9/16", "10.42.0.0/16"),
            ("10.42.7.9/32", "10.42.7.9/32"),
            ("10.42.7.9/0", "0.0.0.0/0"),
            ("fd12::1/64", "fd12::/64"),
            ("fd12::1/128", "fd12::1/128"),
            ("fd12::1/0", "::/0"),
        ];

        for (from, to) in cases {
            let (address, prefix) = net(from);
            assert_eq!(network(address, prefix), Some(net(to)), "{from}");
        }
    }

    #[test]
    fn the_diff_is_empty_after_its_operations_are_applied() {
        // A simulated device that applies operations like WireGuard: an address belongs to the last peer that got it.
        let mut observed = device(vec![
            peer(1, "192.0.2.1:1", &["10.42.0.1/32"]),
            peer(2, "192.0.2.2:1", &["10.42.0.2/32"]),
            peer(3, "192.0.2.3:1", &["10.42.0.3/32"]),
        ]);
        let wanted = [
            spec(1, "192.0.2.1:1", &["10.42.0.2/32"]),
            spec(2, "192.0.2.2:1", &["10.42.0.1/32", "10.42.0.3/32"]),
            spec(4, "192.0.2.4:1", &["10.42.0.4/32"]),
        ];

        for operation in fresh_diff(&observed, &wanted) {
            apply(&mut observed, operation);
        }

        assert_eq!(fresh_diff(&observed, &wanted), []);
    }

    fn apply(observed: &mut Observed, operation: Operation) {
        match operation {
            Operation::Remove(gone) => observed.peers.retain(|peer| peer.key != gone),
            Operation::Add(spec) => {
                observed.peers.push(ObservedPeer {
                    key: spec.key,
                    endpoint: spec.endpoint,
                    allowed: vec![],
                    keepalive: spec.keepalive,
                    psk: spec.psk.clone(),
                    handshake: None,
                    rx: 0,
                    tx: 0,
                });
                assign_networks(observed, spec.key, &spec.allowed);
            }
            Operation::Update { key, allowed, .. } => assign_networks(observed, key, &allowed.unwrap_or_default()),
        }
    }

    /// Gives `networks` to the peer `owner`, and takes them from all other peers.
    fn assign_networks(observed: &mut Observed, owner: WgKey, networks: &[(IpAddr, u8)]) {
        for peer in &mut observed.peers {
            if peer.key == owner {
                peer.allowed = networks.to_vec();
            } else {
                peer.allowed.retain(|network| !networks.contains(network));
            }
        }
    }
}
