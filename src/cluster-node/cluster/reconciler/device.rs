//! The steps of a turn that concern the WireGuard device. A change of the membership is applied to the last known state
//! of the device, which is read again only when a check is due or when an operation depends on a session being dead.

use std::collections::BTreeSet;
use std::time::Duration;

use super::schedule::{MAX_ATTEMPT_INTERVAL, MAX_INTERVAL, MAX_RETRY_INTERVAL, Schedule};
use super::{Action, DeviceFailure, Notice, Probe, Reconciler, Step};
use crate::{Difference, Peering, Roster};
use base::Time;
use mesh::WgKey;
use mesh::device_cache::{apply_operations, needs_fresh_read};
use mesh::peers::{IDLE_KEEPALIVE_SECS, NAT_KEEPALIVE_SECS, Observed, Operation};

/// An interface that is missing for this long has been deleted: a restart of its unit recreates it sooner.
const LINK_GRACE: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub(super) struct Device {
    /// The state as it was last read, with the operations since. It outlives a failure of the device.
    pub(super) known: Option<Observed>,
    pub(super) is_open: bool,
    userspace: bool,
    pub(super) peering: Peering,
    /// The difference whose operations the caller is applying.
    writing: Option<Difference>,
    /// When the missing interface is to be recreated.
    revive_at: Option<Time>,
    pub(super) schedule: Schedule,
}

impl Device {
    /// A device that has not been opened.
    pub(super) fn new(now: Time) -> Device {
        Device {
            known: None,
            is_open: false,
            userspace: false,
            peering: Peering::default(),
            writing: None,
            revive_at: None,
            schedule: Schedule::new(now),
        }
    }

    /// Takes the state that the caller has read. The next comparison includes all peers.
    pub(super) fn set_state(&mut self, observed: Observed) {
        self.known = Some(observed);
        self.peering.compare_all_next();
    }
}

impl Reconciler {
    /// Queues a check of the device, if one is due or the device is closed.
    pub(super) fn check_device(&mut self) {
        let now = self.now.boot();
        let is_wanted_for_guests = std::mem::take(&mut self.guests.check_wanted);
        let needs_check = is_wanted_for_guests || now >= self.device.schedule.due || !self.device.is_open;
        if !needs_check {
            return;
        }

        self.turn.check_started = Some(now);
        // k3s may have joined its cluster since the last check.
        self.actions.push_back(Action::ReadK3sTag);
        if self.device.revive_at.is_some_and(|due| due <= now) {
            self.device.revive_at = None;
            self.actions.push_back(Action::ReviveLink);
        }
        self.actions.push_back(Action::CheckDevice);
    }

    pub(super) fn device_checked(&mut self, observed: Observed, userspace: bool) {
        self.pathfinder.observe(self.now, &observed);
        self.history.record_device(&self.roster, &observed, self.now);
        self.device.is_open = true;
        self.device.userspace = userspace;
        self.device.revive_at = None;
        self.device.set_state(observed);
    }

    /// Queues the operations that give the device the roster's peers. `may_be_stale`: the known state may be outdated,
    /// so the device is read first if an operation is only right for a dead session. Returns the next step.
    pub(super) fn compare_device(&mut self, may_be_stale: bool) -> Step {
        if self.host.has_left {
            self.close_tunnels();
            return Step::Report;
        }

        // Until gossip has answered, the peers of the device stay.
        let (Some(members), Some(known)) = (&self.members, self.observed()) else { return Step::Report };
        // An announced endpoint that the host does not have means NAT.
        let is_translated = self.own.endpoints.iter().any(|at| !self.host.addresses.contains(&at.ip().to_canonical()));
        let keepalive = if is_translated || self.device.userspace { NAT_KEEPALIVE_SECS } else { IDLE_KEEPALIVE_SECS };
        let now = self.now.whole_seconds().unix();

        let is_alone = members.len() < 2;
        let mut difference = self.device.peering.difference(known, &self.roster, keepalive, is_alone, now);
        for removal in self.leftovers(known).into_iter().map(Operation::Remove) {
            if !difference.operations.contains(&removal) {
                difference.operations.push(removal);
            }
        }

        if may_be_stale && needs_fresh_read(known, &difference.operations, now) {
            self.actions.push_back(Action::ReadDevice);
            return Step::CompareAgain;
        }

        if difference.operations.is_empty() {
            self.finish_comparison(difference);
        } else {
            self.actions.push_back(Action::WriteDevice(difference.operations.clone()));
            self.device.writing = Some(difference);
        }
        Step::Report
    }

    /// Queues the removal of all peers.
    fn close_tunnels(&mut self) {
        self.device.peering.compare_all_next();
        let (true, Some(known)) = (self.device.is_open, &mut self.device.known) else { return };
        let removals = Vec::from_iter(known.peers.drain(..).map(|peer| Operation::Remove(peer.key)));
        if !removals.is_empty() {
            self.actions.push_back(Action::WriteDevice(removals));
        }
    }

    /// The peers that an earlier agent left on the device, that gossip has not shown yet, and that the ledger does not
    /// list as members. The set is empty until the ledger has a rekeying barrier, because until then every holder of
    /// the key may be a member.
    fn leftovers(&self, known: &Observed) -> BTreeSet<WgKey> {
        let ledger = self.membership.ledger();
        if !ledger.is_rekeyed() {
            return BTreeSet::new();
        }

        let keys = known.peers.iter().map(|peer| peer.key);
        let mut awaited: BTreeSet<WgKey> = keys.filter(|key| self.roster.awaits(key)).collect();
        if !awaited.is_empty() {
            for join in ledger.members() {
                awaited.remove(&join.wireguard);
            }
        }
        awaited
    }

    /// Records that the device has accepted the operations.
    pub(super) fn device_written(&mut self) {
        let (Some(difference), Some(known)) = (self.device.writing.take(), &mut self.device.known) else { return };
        apply_operations(known, &difference.operations);
        let names = recreated(&difference.operations, &self.roster, &self.device.peering);
        self.actions.extend(names.into_iter().map(|name| Action::Log(Notice::TunnelRecreated(name))));
        self.device.schedule.shorten(true);
        self.finish_comparison(difference);
    }

    /// Records that the device is closed after a failure. The remaining steps of the turn leave it alone.
    pub(super) fn device_failed(&mut self, failure: DeviceFailure) {
        self.device.is_open = false;
        self.device.writing = None;
        self.turn.device_failed = true;
        if failure.was_open {
            // The pathfinder also reads the device between turns, and only a turn schedules the next check.
            self.pending.turn |= self.step == Step::Idle;
            self.device.schedule.shorten(false);
        }
        if failure.link_deleted {
            self.device.revive_at = Some(self.now.boot() + LINK_GRACE);
        }
    }

    /// Schedules the next check at the end of a turn.
    pub(super) fn schedule_check(&mut self) {
        let Device { schedule, peering, revive_at, .. } = &mut self.device;
        match self.turn.check_started {
            Some(started) => {
                let max_interval = if self.turn.device_failed {
                    MAX_RETRY_INTERVAL
                } else if peering.has_pending_attempts() {
                    MAX_ATTEMPT_INTERVAL
                } else {
                    MAX_INTERVAL
                };
                schedule.after_check(started, self.now.boot(), max_interval);
            }
            None => schedule.after_turn_without_check(self.now.boot()),
        }
        for due in [*revive_at, self.roaming.due(self.now)].into_iter().flatten() {
            schedule.due = schedule.due.min(due);
        }
    }

    /// Records that the device matches the roster, and queues the probes of the silent peers.
    fn finish_comparison(&mut self, difference: Difference) {
        self.pathfinder.device_matches();
        let silent = self.device.peering.done(difference);
        let Some(known) = &self.device.known else { return };

        let mut probes = Vec::new();
        for (key, endpoints) in silent {
            if let Some(peer) = known.peers.iter().find(|peer| peer.key == key) {
                probes.push(Probe { key, psk: peer.psk.clone(), endpoints });
            }
        }
        if !probes.is_empty() {
            self.actions.push_back(Action::Probe(probes));
        }
    }
}

/// The names of the peers that `operations` remove and add again. Forwarded peers are left out: that is routine
/// for their tunnels.
fn recreated(operations: &[Operation], roster: &Roster, peering: &Peering) -> Vec<String> {
    let removed: BTreeSet<WgKey> = operations
        .iter()
        .filter_map(|operation| match operation {
            Operation::Remove(key) => Some(*key),
            Operation::Add(_) | Operation::Update { .. } => None,
        })
        .filter(|key| !peering.is_redirected(key))
        .collect();
    if removed.is_empty() {
        return Vec::new();
    }
    roster.with(&removed).map(|peer| peer.record().name.clone()).collect()
}
