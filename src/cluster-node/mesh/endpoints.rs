//! Selects the endpoint that WireGuard uses for a peer, among those at which the peer may be reached.
//!
//! A WireGuard device has one endpoint for each peer. During a live session the endpoint is the source of the last
//! authenticated packet, and no announcement changes it. If the peer no longer announces that address, this node probes
//! the new ones, because no packet arrives in either direction if both hosts have moved. Without a live session, this
//! node probes all endpoints at once from a socket of its own, and moves the peer to the one that answers. It also sets
//! each endpoint in the device for a while (an *attempt*), for peers that ignore probes but initiate a handshake
//! themselves.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use crate::boot_id::BootTracker;
use crate::observed::ObservedPeer;
pub use crate::observed::{SESSION_TIMEOUT, SESSION_TIMEOUT_SECS, has_live_session};
use crate::wg_key::WgKey;
use base::UnixTime;

/// Duration of one attempt at an endpoint. It covers two handshakes: WireGuard sends one every five seconds.
pub const ATTEMPT_SECS: u64 = 10;
pub const ATTEMPT: Duration = Duration::from_secs(ATTEMPT_SECS);

/// After this many attempts each one lasts [`SLOW_ATTEMPT`]: a peer that is gone for hours must not wake this node
/// often.
const MAX_FAST_ATTEMPTS: u32 = 30;

/// Duration of a slow attempt. It equals the interval at which an idle agent reads the device.
const SLOW_ATTEMPT: Duration = Duration::from_secs(60);

/// The endpoints that a peer has announced.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Announced {
    /// Endpoints from the peer's signed record.
    pub signed: Vec<SocketAddr>,
    /// The address from gossip. Any node with the cluster's key can change it. `None` if packets cannot be sent to it.
    pub gossip: Option<SocketAddr>,
}

impl Announced {
    /// The first endpoint to try.
    pub fn first(&self) -> Option<SocketAddr> {
        self.signed.first().copied().or(self.gossip)
    }

    /// All endpoints in the order of trying, without duplicates. `last_source` is where WireGuard last received a
    /// packet from the peer.
    fn endpoints(&self, last_source: Option<SocketAddr>) -> Vec<SocketAddr> {
        let mut endpoints = Vec::new();
        for endpoint in self.signed.iter().copied().chain(last_source).chain(self.gossip) {
            if !endpoints.contains(&endpoint) {
                endpoints.push(endpoint);
            }
        }
        endpoints
    }
}

/// The state of the endpoint selection for all peers. It is not stored: a restarted agent begins with the first
/// endpoints.
#[derive(Clone, Debug, Default)]
pub struct EndpointSelector(BTreeMap<WgKey, PeerState>);

#[derive(Clone, Debug, Default)]
struct PeerState {
    announced: Announced,
    /// The peer's endpoint during its last live session.
    last_source: Option<SocketAddr>,
    /// When the current attempt began; `None` during a live session.
    since: Option<UnixTime>,
    attempts: u32,
    /// Whether a new attempt has started, so that all endpoints are to be probed.
    probe_due: bool,
    /// The endpoint that answered a probe.
    answered: Option<SocketAddr>,
    /// Whether the peer moves to the endpoint `answered` even if it has a live session.
    must_follow: bool,
    /// The endpoint of the live session, if the peer has announced it before but no longer does.
    abandoned: Option<SocketAddr>,
    /// Detects reboots of the peer's host.
    boots: BootTracker,
    /// `Some` if the caller chooses the peer's endpoint, see [`EndpointSelector::steer`]. The value says whether the
    /// peer is to be removed from the device and added again.
    steered: Option<bool>,
}

impl EndpointSelector {
    /// Replaces the announced endpoints of all peers. Peers that are missing are forgotten.
    pub fn announce(&mut self, announced: impl IntoIterator<Item = (WgKey, Announced)>) {
        let mut before = std::mem::take(&mut self.0);
        for (key, endpoints) in announced {
            let state = before.remove(&key).unwrap_or_default();
            self.0.insert(key, state.announce(endpoints));
        }
    }

    /// Replaces the announced endpoints of the peers with these keys. A peer that is in `keys` but not in `announced`
    /// is forgotten.
    pub fn announce_subset(&mut self, keys: &BTreeSet<WgKey>, announced: impl IntoIterator<Item = (WgKey, Announced)>) {
        let mut part = self.subset(keys);
        part.announce(announced);
        self.merge_subset(keys, part);
    }

    /// Returns a copy of the state of the peers with these keys.
    pub fn subset(&self, keys: &BTreeSet<WgKey>) -> EndpointSelector {
        EndpointSelector(keys.iter().filter_map(|key| Some((*key, self.0.get(key)?.clone()))).collect())
    }

    /// Writes back the state that [`EndpointSelector::subset`] returned for these keys.
    pub fn merge_subset(&mut self, keys: &BTreeSet<WgKey>, part: EndpointSelector) {
        for key in keys {
            self.0.remove(key);
        }
        self.0.extend(part.0);
    }

    /// Records the boot ids from the peers' signed records. Unknown peers are ignored.
    pub fn observe_boots(&mut self, boots: impl IntoIterator<Item = (WgKey, u32)>, now: UnixTime) {
        for (key, boot_id) in boots {
            if let Some(state) = self.0.get_mut(&key) {
                state.boots.observe(boot_id, now);
            }
        }
    }

    /// The silent peers that have several endpoints and are to be probed now, with these endpoints. Each is returned
    /// once per attempt.
    pub fn take_due_probes(&mut self) -> Vec<(WgKey, Vec<SocketAddr>)> {
        let mut due = Vec::new();
        for (key, state) in &mut self.0 {
            if state.probe_due {
                state.probe_due = false;
                due.push((*key, state.announced.endpoints(state.last_source)));
            }
        }
        due
    }

    /// Stops choosing endpoints for `peers`, because the caller chooses them. A peer whose value is `true` is removed
    /// from the device and added again.
    pub fn steer(&mut self, peers: BTreeMap<WgKey, bool>) {
        for (key, state) in &mut self.0 {
            state.steered = peers.get(key).copied();
            if state.steered.is_some() {
                state.since = None;
                state.attempts = 0;
                state.answered = None;
                state.abandoned = None;
            }
        }
    }

    /// `None` if this selector chooses the peer's endpoint; otherwise whether the peer is to be removed and added again.
    pub(super) fn steered(&self, key: &WgKey) -> Option<bool> {
        self.0.get(key)?.steered
    }

    /// Records that the peer answered a probe at this endpoint.
    pub fn record_answer(&mut self, key: &WgKey, endpoint: SocketAddr) {
        if let Some(state) = self.0.get_mut(key) {
            state.answered = Some(endpoint);
        }
    }

    /// Makes the peer move to the endpoint of the answer that was just recorded, even if it has a live session. This is
    /// for a session that has stopped working.
    pub fn follow_answer(&mut self, key: &WgKey) {
        if let Some(state) = self.0.get_mut(key) {
            state.must_follow = true;
        }
    }

    /// The endpoint at which the peer answered a probe. It is returned once, and the next attempt begins with it.
    pub(super) fn take_answer(&mut self, key: &WgKey, now: UnixTime) -> Option<SocketAddr> {
        let state = self.0.get_mut(key)?;
        let endpoint = state.answered.take()?;
        state.since = Some(now);
        state.last_source = Some(endpoint);
        Some(endpoint)
    }

    /// Whether the live session of `peer` moves to the endpoint that has answered a probe, because the peer has left
    /// the old one, or does not answer there. True only once.
    pub(super) fn should_follow(&mut self, peer: &ObservedPeer, answered: SocketAddr) -> bool {
        let Some(state) = self.0.get_mut(&peer.key) else { return false };
        let has_left = state.abandoned.take().is_some_and(|old| Some(old) == peer.endpoint && old != answered);
        // An endpoint that seems unchanged is set, too: a probe that the peer sent may have replaced the endpoint in
        // the device.
        let must_follow = std::mem::take(&mut state.must_follow);
        must_follow || has_left
    }

    /// Records that the peer is being added to the device.
    pub(super) fn peer_added(&mut self, key: &WgKey) {
        if let Some(state) = self.0.get_mut(key) {
            state.boots.peer_added();
        }
    }

    /// Whether `peer` must be removed and added again, because its host has rebooted. True once for each reboot. Its
    /// endpoints are then tried from the first one on.
    pub(super) fn needs_replacing(&mut self, peer: &ObservedPeer, now: UnixTime) -> bool {
        let Some(state) = self.0.get_mut(&peer.key) else { return false };
        let needs_replacing = state.boots.needs_replacing(peer, now);
        if needs_replacing {
            state.since = None;
            state.attempts = 0;
        }
        needs_replacing
    }

    /// Whether another endpoint of any peer is to be tried within [`ATTEMPT`].
    pub fn pending(&self) -> bool {
        let is_in_fast_attempt = |state: &PeerState| state.since.is_some() && state.attempts < MAX_FAST_ATTEMPTS;
        self.0.values().any(|state| is_in_fast_attempt(state) && state.announced.endpoints(state.last_source).len() > 1)
    }

    /// Whether `peer` has a live session, but from an address that it does not announce: the peer is behind NAT.
    pub(super) fn is_behind_nat(&self, peer: &ObservedPeer, now: UnixTime) -> bool {
        let (Some(state), Some(endpoint)) = (self.0.get(&peer.key), peer.endpoint) else { return false };
        let announced = state.announced.endpoints(None);
        has_live_session(peer, now) && !announced.is_empty() && !announced.contains(&endpoint)
    }

    /// The endpoint to set for `peer`; `None` to keep the current one. `fallback` is used if the peer has announced no
    /// endpoint.
    pub(super) fn choose(
        &mut self,
        peer: &ObservedPeer,
        fallback: Option<SocketAddr>,
        now: UnixTime,
    ) -> Option<SocketAddr> {
        let state = self.0.entry(peer.key).or_default();
        // The peer no longer announces the endpoint of its session. That endpoint stays until a probe is answered.
        let is_at_abandoned_endpoint = state.abandoned.is_some() && state.abandoned == peer.endpoint;
        if has_live_session(peer, now) && is_at_abandoned_endpoint {
            if state.since.is_none_or(|since| now.abs_diff(since) >= ATTEMPT) {
                state.since = Some(now);
                state.probe_due = true;
            }
            return None;
        }

        if has_live_session(peer, now) {
            state.last_source = peer.endpoint;
            state.since = None;
            state.attempts = 0;
            state.probe_due = false;
        }
        state.abandoned = None;

        let mut endpoints = state.announced.endpoints(state.last_source);
        if state.announced == Announced::default()
            && let Some(fallback) = fallback
            && !endpoints.contains(&fallback)
        {
            endpoints.push(fallback);
        }
        if has_live_session(peer, now) && peer.endpoint.is_some() {
            return None;
        }

        let current_index = endpoints.iter().position(|endpoint| Some(*endpoint) == peer.endpoint);
        let duration = if state.attempts < MAX_FAST_ATTEMPTS { ATTEMPT } else { SLOW_ATTEMPT };
        // `None` means that the attempts begin again with the first endpoint.
        let next = match (state.since, current_index) {
            (Some(since), Some(_)) if now.abs_diff(since) < duration => return None,
            (Some(_), Some(index)) => {
                state.attempts = state.attempts.saturating_add(1);
                endpoints.get(index + 1)
            }
            // The peer has just become silent, or the endpoint in the device is no longer announced.
            (None, _) | (Some(_), None) => None,
        };

        state.since = Some(now);
        state.probe_due = endpoints.len() > 1;
        // An endpoint that the device has already is not set again.
        let chosen = next.or(endpoints.first()).copied();
        if chosen == peer.endpoint { None } else { chosen }
    }
}

impl PeerState {
    /// Replaces the announced endpoints, and records whether the endpoint of the session is no longer among them.
    fn announce(self, announced: Announced) -> PeerState {
        let old_endpoints = self.announced.endpoints(None);
        let new_endpoints = announced.endpoints(None);
        // Only an endpoint that was announced can be abandoned. The source address of a peer behind NAT never was.
        let in_use = match (self.abandoned, self.last_source) {
            (Some(abandoned), _) => Some(abandoned),
            (None, Some(source)) if old_endpoints.contains(&source) => Some(source),
            (None, _) => None,
        };

        let is_still_announced = in_use.is_some_and(|endpoint| new_endpoints.contains(&endpoint));
        let abandoned = if is_still_announced || new_endpoints.is_empty() { None } else { in_use };
        PeerState { announced, abandoned, ..self }
    }
}

#[cfg(test)]
mod tests {
    use super::{
        ATTEMPT_SECS, Announced, EndpointSelector, MAX_FAST_ATTEMPTS, ObservedPeer, SESSION_TIMEOUT_SECS, SLOW_ATTEMPT,
    };
    use crate::keyring::Psk;
    use crate::wg_key::WgKey;
    use base::UnixTime;
    use std::net::SocketAddr;
    use std::time::Duration;

    const NOW: UnixTime = UnixTime::from_secs(1_800_000_000);
    const KEY: WgKey = WgKey([1; 32]);

    fn at(text: &str) -> SocketAddr {
        text.parse().expect("an address")
    }

    fn announced(signed: &[&str], gossip: &str) -> Announced {
        Announced { signed: signed.iter().map(|endpoint| at(endpoint)).collect(), gossip: Some(at(gossip)) }
    }

    fn selector(announced: Announced) -> EndpointSelector {
        let mut selector = EndpointSelector::default();
        selector.announce([(KEY, announced)]);
        selector
    }

    fn peer(endpoint: &str, handshake: Option<UnixTime>) -> ObservedPeer {
        ObservedPeer {
            key: KEY,
            endpoint: Some(at(endpoint)),
            allowed: Vec::new(),
            keepalive: 0,
            psk: Psk::none(),
            handshake,
            rx: 0,
            tx: 0,
        }
    }

    /// The endpoints that are set over time for a peer that never answers; checked every second.
    fn changes(selector: &mut EndpointSelector, mut peer: ObservedPeer, seconds: u64) -> Vec<(u64, String)> {
        let mut changes = Vec::new();
        for second in 0..seconds {
            if let Some(endpoint) = selector.choose(&peer, None, NOW + Duration::from_secs(second)) {
                peer.endpoint = Some(endpoint);
                changes.push((second, endpoint.to_string()));
            }
        }
        changes
    }

    #[test]
    fn what_is_announced_never_moves_a_live_session() {
        let mut selector = selector(announced(&["192.0.2.1:51820"], "192.0.2.1:51820"));
        let roamed = peer("198.51.100.7:40000", Some(NOW - Duration::from_secs(SESSION_TIMEOUT_SECS)));
        assert_eq!(selector.choose(&roamed, None, NOW), None);

        // Any node with the cluster's key, and the peer itself, may announce other endpoints.
        for elsewhere in
            [announced(&["192.0.2.1:51820"], "203.0.113.66:51820"), announced(&["192.0.2.9:1"], "192.0.2.9:1")]
        {
            selector.announce([(KEY, elsewhere)]);
            assert_eq!(selector.choose(&roamed, Some(at("192.0.2.9:1")), NOW), None);
        }
        assert!(!selector.pending());
    }

    #[test]
    fn endpoints_are_tried_in_turn_with_the_signed_ones_first() {
        let mut selector = selector(announced(&["192.0.2.1:1", "192.0.2.2:2"], "203.0.113.66:1"));
        let last_source = peer("198.51.100.7:40000", Some(NOW - Duration::from_secs(10)));
        assert_eq!(selector.choose(&last_source, None, NOW), None);

        let silent = peer("198.51.100.7:40000", Some(NOW - Duration::from_secs(SESSION_TIMEOUT_SECS + 1)));
        let expected = [
            (0, "192.0.2.1:1"),
            (ATTEMPT_SECS, "192.0.2.2:2"),
            (2 * ATTEMPT_SECS, "198.51.100.7:40000"),
            (3 * ATTEMPT_SECS, "203.0.113.66:1"),
            (4 * ATTEMPT_SECS, "192.0.2.1:1"),
        ];
        let changes = changes(&mut selector, silent, 4 * ATTEMPT_SECS + 1);
        assert_eq!(changes, expected.map(|(second, endpoint)| (second, endpoint.to_owned())));
        assert!(selector.pending());

        // After one handshake the endpoint stays.
        assert_eq!(
            selector.choose(
                &peer("203.0.113.66:1", Some(NOW + Duration::from_secs(41))),
                None,
                NOW + Duration::from_secs(41)
            ),
            None
        );
        assert!(!selector.pending());
    }

    #[test]
    fn all_endpoints_are_probed_once_per_attempt() {
        let mut selector = selector(announced(&["192.0.2.1:1", "192.0.2.2:2"], "203.0.113.66:1"));
        let all = vec![(KEY, ["192.0.2.1:1", "192.0.2.2:2", "203.0.113.66:1"].map(at).to_vec())];
        let silent = peer("192.0.2.1:1", None);

        for attempt in 0..3 {
            assert_eq!(selector.take_due_probes(), []);
            selector.choose(&silent, None, NOW + Duration::from_secs(attempt * ATTEMPT_SECS));
            assert_eq!(selector.take_due_probes(), all);
            selector.choose(&silent, None, NOW + Duration::from_secs(attempt * ATTEMPT_SECS + 1));
        }

        selector.choose(&silent, None, NOW + Duration::from_secs(3 * ATTEMPT_SECS));
        selector.choose(&peer("192.0.2.1:1", Some(NOW + Duration::from_secs(30))), None, NOW + Duration::from_secs(31));
        assert_eq!(selector.take_due_probes(), [], "a new session cancels the due probe");
    }

    #[test]
    fn with_one_endpoint_there_is_nothing_to_do() {
        let mut selector = selector(announced(&["192.0.2.1:1"], "192.0.2.1:1"));
        assert_eq!(changes(&mut selector, peer("192.0.2.1:1", None), 1000), []);
        assert_eq!(selector.take_due_probes(), []);
        assert!(!selector.pending());
        // An endpoint that is not announced is replaced.
        assert_eq!(changes(&mut selector, peer("10.42.0.9:1", None), 100), [(0, "192.0.2.1:1".to_owned())]);
    }

    #[test]
    fn a_new_endpoint_is_tried_at_once_if_the_old_one_is_gone() {
        let mut selector = selector(announced(&["192.0.2.1:1"], "192.0.2.1:1"));
        let silent = peer("192.0.2.1:1", Some(NOW - Duration::from_secs(1000)));
        assert_eq!(selector.choose(&silent, None, NOW), None);
        selector.announce([(KEY, announced(&["192.0.2.9:1"], "192.0.2.9:1"))]);
        assert_eq!(selector.choose(&silent, None, NOW + Duration::from_secs(1)), Some(at("192.0.2.9:1")));
    }

    #[test]
    fn a_peer_silent_for_long_is_tried_less_often() {
        let mut selector = selector(announced(&["192.0.2.1:1"], "192.0.2.2:1"));
        let changes = changes(
            &mut selector,
            peer("192.0.2.1:1", None),
            ATTEMPT_SECS * u64::from(MAX_FAST_ATTEMPTS) + 10 * SLOW_ATTEMPT.as_secs(),
        );
        let last: Vec<u64> = changes.iter().rev().take(5).map(|(second, _)| *second).collect();
        assert!(last.windows(2).all(|pair| pair[0] - pair[1] == SLOW_ATTEMPT.as_secs()), "{last:?}");
        assert!(!selector.pending());
    }

    #[test]
    fn without_an_announcement_the_fallback_is_used() {
        let mut none = EndpointSelector::default();
        let mut mute = peer("192.0.2.1:1", None);
        mute.endpoint = None;
        assert_eq!(none.choose(&mute, Some(at("192.0.2.1:1")), NOW), Some(at("192.0.2.1:1")));
        assert_eq!(none.choose(&mute, None, NOW), None);

        // A clock that is set back does not delay the next try.
        let mut silent = selector(announced(&["192.0.2.1:1"], "192.0.2.2:1"));
        assert_eq!(silent.choose(&peer("192.0.2.1:1", None), None, NOW), None);
        assert_eq!(
            silent.choose(&peer("192.0.2.1:1", None), None, NOW - Duration::from_secs(86_400)),
            Some(at("192.0.2.2:1"))
        );
    }
}
