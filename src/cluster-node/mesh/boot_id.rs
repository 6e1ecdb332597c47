//! Detects by the boot id that a peer's host has rebooted since its last session. Such a host has lost its session
//! keys, and its clock may be behind: WireGuard then refuses its handshakes until the peer is replaced (removed and
//! added again).

use std::time::Duration;

use crate::observed::{ObservedPeer, has_live_session};
use base::UnixTime;

/// A peer is replaced at most once in this interval, however often its host reports a reboot.
pub const MIN_REPLACE_INTERVAL: Duration = Duration::from_secs(60);

/// A rebooted host can make its first handshake at most this long before gossip reports the new boot id.
pub const HANDSHAKE_LEAD: Duration = Duration::from_secs(2);

/// What is known of the boots of a peer's host.
#[derive(Clone, Debug, Default)]
pub(super) struct BootTracker {
    /// The last boot id that the peer has announced.
    last: Option<u32>,
    /// A new boot id. It is pending until the peer has a session of that boot or has been replaced.
    new_boot: Option<NewBoot>,
    /// When the peer was last replaced.
    replaced_at: Option<UnixTime>,
}

#[derive(Clone, Copy, Debug)]
struct NewBoot {
    /// When gossip reported it.
    at: UnixTime,
    /// Whether another boot id was known before, so that the host has certainly rebooted.
    is_reboot: bool,
}

impl BootTracker {
    /// Records the boot id from the peer's signed record.
    pub(super) fn observe(&mut self, boot_id: u32, now: UnixTime) {
        if self.last != Some(boot_id) {
            self.new_boot = Some(NewBoot { at: now, is_reboot: self.last.is_some() });
            self.last = Some(boot_id);
        }
    }

    /// Records that the peer is being added to the device, so it has no earlier session.
    pub(super) fn peer_added(&mut self) {
        self.new_boot = None;
    }

    /// Whether the session of `peer` belongs to an earlier boot, so that the peer must be replaced. True once for each
    /// boot id.
    ///
    /// If no earlier boot id is known, a live session counts as one of the current boot.
    pub(super) fn needs_replacing(&mut self, peer: &ObservedPeer, now: UnixTime) -> bool {
        let Some(new_boot) = self.new_boot else { return false };
        // A handshake in this period was made after the boot, so its session works.
        let new_boot_period = (new_boot.at - HANDSHAKE_LEAD)..=(now + HANDSHAKE_LEAD);
        if peer.handshake.is_some_and(|at| new_boot_period.contains(&at)) {
            self.new_boot = None;
            return false;
        }
        let too_soon = self.replaced_at.is_some_and(|at| now.abs_diff(at) < MIN_REPLACE_INTERVAL);
        let has_current_session = !new_boot.is_reboot && has_live_session(peer, now);
        if too_soon || has_current_session {
            return false;
        }
        self.new_boot = None;
        self.replaced_at = Some(now);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::{BootTracker, HANDSHAKE_LEAD, MIN_REPLACE_INTERVAL};
    use crate::endpoints::SESSION_TIMEOUT_SECS;
    use crate::keyring::Psk;
    use crate::observed::ObservedPeer;
    use crate::wg_key::WgKey;
    use base::UnixTime;
    use proptest::prelude::{Strategy, any, prop_assert, prop_oneof, proptest};

    const NOW: u64 = 1_800_000_000;
    const HANDSHAKE_LEAD_SECS: u64 = HANDSHAKE_LEAD.as_secs();
    const MIN_REPLACE_INTERVAL_SECS: u64 = MIN_REPLACE_INTERVAL.as_secs();

    fn unix(seconds: u64) -> UnixTime {
        UnixTime::from_secs(seconds)
    }

    fn peer(handshake: Option<u64>) -> ObservedPeer {
        ObservedPeer {
            key: WgKey([1; 32]),
            endpoint: None,
            allowed: Vec::new(),
            keepalive: 0,
            psk: Psk::none(),
            handshake: handshake.map(unix),
            rx: 0,
            tx: 0,
        }
    }

    /// A peer whose first boot id has been known for long.
    fn known() -> BootTracker {
        let mut boots = BootTracker::default();
        boots.observe(1, unix(NOW - 10_000));
        boots.peer_added();
        boots
    }

    #[test]
    fn a_peer_with_a_session_of_an_earlier_boot_is_replaced_once() {
        for before in
            [None, Some(NOW - HANDSHAKE_LEAD_SECS - 1), Some(NOW - SESSION_TIMEOUT_SECS - 1), Some(NOW + 86_400)]
        {
            let mut boots = known();
            boots.observe(1, unix(NOW));
            assert!(!boots.needs_replacing(&peer(before), unix(NOW)), "the same run: {before:?}");

            boots.observe(2, unix(NOW));
            assert!(boots.needs_replacing(&peer(before), unix(NOW)), "{before:?}");
            for later in [NOW, NOW + 1, NOW + MIN_REPLACE_INTERVAL_SECS, NOW + 10_000] {
                boots.observe(2, unix(later));
                assert!(!boots.needs_replacing(&peer(None), unix(later)), "twice: {before:?}");
            }
        }
    }

    #[test]
    fn a_session_of_the_new_boot_stays() {
        for made in [NOW - HANDSHAKE_LEAD_SECS, NOW, NOW + 3] {
            let mut boots = known();
            boots.observe(2, unix(NOW));
            assert!(!boots.needs_replacing(&peer(Some(made)), unix(NOW + 3)), "{made}");
            // The peer is not replaced when that session ends, either.
            assert!(!boots.needs_replacing(&peer(Some(made)), unix(NOW + 1000)), "{made}");
        }
    }

    #[test]
    fn a_boot_that_was_never_announced_is_no_change() {
        let mut boots = BootTracker::default();
        for now in [NOW, NOW + 1000] {
            assert!(!boots.needs_replacing(&peer(Some(NOW)), unix(now)));
        }
    }

    #[test]
    fn without_an_earlier_boot_id_only_a_peer_with_a_dead_session_is_replaced() {
        // A restarted agent finds the peer as the earlier agent left it.
        let first = || {
            let mut boots = BootTracker::default();
            boots.observe(2, unix(NOW));
            boots
        };

        let mut boots = first();
        for now in [NOW, NOW + SESSION_TIMEOUT_SECS - 100] {
            assert!(!boots.needs_replacing(&peer(Some(NOW - 100)), unix(now)));
        }
        assert!(boots.needs_replacing(&peer(Some(NOW - 100)), unix(NOW + SESSION_TIMEOUT_SECS - 99)));
        assert!(!boots.needs_replacing(&peer(None), unix(NOW + 1000)));
        assert!(first().needs_replacing(&peer(None), unix(NOW)));

        // A peer that this agent has added has no earlier session.
        let mut boots = first();
        boots.peer_added();
        assert!(!boots.needs_replacing(&peer(None), unix(NOW)));
        boots.observe(3, unix(NOW + 1));
        assert!(boots.needs_replacing(&peer(None), unix(NOW + 1)));
    }

    #[test]
    fn a_peer_whose_boot_id_keeps_changing_is_replaced_once_a_minute() {
        let mut boots = known();
        let mut replaced_at: Vec<u64> = Vec::new();
        for now in NOW..NOW + 600 {
            boots.observe(if now.is_multiple_of(2) { 8 } else { 9 }, unix(now));
            if boots.needs_replacing(&peer(None), unix(now)) {
                replaced_at.push(now - NOW);
            }
        }
        assert_eq!(replaced_at, (0..10).map(|minute| minute * MIN_REPLACE_INTERVAL_SECS).collect::<Vec<_>>());
    }

    /// The next event of a peer.
    #[derive(Clone, Copy, Debug)]
    enum Step {
        Boot(u32),
        Handshake,
        Check,
        Pass(u64),
    }

    proptest! {
        #[test]
        fn a_session_made_after_the_new_boot_id_is_never_replaced(
            steps in proptest::collection::vec(
                prop_oneof![
                    (0..3_u32).prop_map(Step::Boot),
                    proptest::strategy::Just(Step::Handshake),
                    proptest::strategy::Just(Step::Check),
                    (0..400_u64).prop_map(Step::Pass),
                ],
                0..60,
            ),
            known in any::<bool>(),
        ) {
            let mut boots = BootTracker::default();
            let mut now = NOW;
            let mut held = peer(known.then_some(NOW - 1));
            let mut last = None;
            let mut observed_at = NOW;
            let mut replaced_at: Vec<u64> = Vec::new();

            for step in steps {
                now += 1;
                match step {
                    Step::Boot(boot_id) => {
                        observed_at = if last == Some(boot_id) { observed_at } else { now };
                        last = Some(boot_id);
                        boots.observe(boot_id, unix(now));
                    }
                    Step::Handshake => held.handshake = Some(unix(now)),
                    Step::Pass(seconds) => now += seconds,
                    Step::Check if boots.needs_replacing(&held, unix(now)) => {
                        let is_older = held.handshake.is_none_or(|at| at < unix(observed_at));
                        prop_assert!(is_older, "{held:?}, the boot id changed at {observed_at}");
                        if let Some(&previous) = replaced_at.last() {
                            prop_assert!(previous < observed_at, "{replaced_at:?}");
                            prop_assert!(now - previous >= MIN_REPLACE_INTERVAL_SECS, "{replaced_at:?}");
                        }
                        replaced_at.push(now);
                        held.handshake = None;
                    }
                    Step::Check => {}
                }
            }

            prop_assert!(replaced_at.is_empty() || last.is_some());
        }
    }
}
