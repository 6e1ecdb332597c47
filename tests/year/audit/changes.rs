//! What no change may do: spread although it fails, cost etcd its quorum, or lock the owner out.

use std::collections::BTreeMap;

use clusteros_init::cluster::alerts::journal::News;
use clusteros_init::upgrade::Version;

use super::fault::{Debt, Last};
use super::machines::Matter;
use super::{MAX_AGE_SECS, MAX_DELAY_SECS, Network};
use crate::binary::Build;
use crate::calendar::{DAY, Defect, HOUR, MACHINES, MINUTE, START};
use crate::machine::NAMES;
use crate::world::World;

/// The default of `upgrade.soak`. A flaw that shows later is beyond any trial.
const SOAK_SECS: u64 = 30 * MINUTE;
/// The time in which a machine leaves a failing change, and the owner hears of it, if nothing else is wrong.
const MAX_FAILING_SECS: u64 = HOUR;

/// Why a machine stops its k3s.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    Upgrade,
    Edit,
    Renewal,
    /// A trial has failed.
    WayBack,
}

/// A change that fails within its trial.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Bad {
    Image(Version),
    Option(i64),
    Binary(Build),
}

#[derive(Default)]
pub struct Changes {
    /// The machines that have run each bad change, and whether an outage has met their last trial of it.
    pub victims: BTreeMap<Bad, BTreeMap<usize, bool>>,
    running: [Vec<Bad>; MACHINES],
    failing: [Debt; MACHINES],
    /// The newest edit that has reached each machine.
    arrived: [Option<usize>; MACHINES],
    arrival: [Debt; MACHINES],
    /// When each machine was last off or behind a partition.
    cut_off: [Last; MACHINES],
    /// When there last was a fault that a trial may take for that of its change.
    pub trouble: Last,
    /// When etcd could last spare any one server, or else when the run began.
    spare: Last,
    is_stop_told: bool,
    stop_post: Debt,
}

impl World {
    pub(super) fn audit_changes(&mut self, network: &Network) {
        let is_troubled = |at: usize| {
            let machine = &self.machines[at];
            machine.flaw.is_some()
                || machine.is_server && !self.is_ready(at) && !machine.is_restarting
                || self.has(at, Defect::CrashingService)
                || self.has(at, Defect::BlockedPort)
        };
        let has_trouble = !self.outages.is_empty() || network.has_changed || self.all().any(is_troubled);
        let has_spare = self.now == START || self.servers().filter(|at| self.is_ready(*at)).count() >= 3;
        self.audit.changes.trouble.record(has_trouble, self.now);
        self.audit.changes.spare.record(has_spare, self.now);

        for at in self.all() {
            let is_cut_off = !self.machines[at].has_power || network.sides[at] != network.all;
            self.audit.changes.cut_off[at].record(is_cut_off, self.now);
        }
        for at in self.all() {
            self.audit_spread(at);
            self.audit_login(at, network);
        }
    }

    fn bad_changes(&self, at: usize) -> Vec<Bad> {
        let machine = &self.machines[at];
        let fails = |image: &&Version| self.flaw_of(at, image).is_some_and(|(_, secs)| secs < SOAK_SECS);
        let mut all = Vec::from_iter(machine.image.as_ref().filter(fails).cloned().map(Bad::Image));

        // Without a valid certificate no k3s works, so none fails a trial.
        if machine.system.is_some() && self.now < self.certificate_expiry(at) {
            all.extend(Some(self.k3s_option(at)).filter(|option| *option < 0).map(Bad::Option));
            all.extend(Some(self.build(at)).filter(|build| build.is_broken).map(Bad::Binary));
        }
        all
    }

    /// An image stays with one machine in any case. An edit needs no majority, so a second machine may try it if an
    /// outage hides the first one, or has left its trial without a result.
    fn audit_spread(&mut self, at: usize) {
        let (now, name, running) = (self.now, NAMES[at], self.bad_changes(at));
        let has_outage = !self.outages.is_empty() || self.servers().any(|it| self.machines[it].disk.is_dead);
        let changes = &mut self.audit.changes;

        for bad in running.iter().filter(|bad| !changes.running[at].contains(bad)) {
            let victims = changes.victims.entry(bad.clone()).or_default();
            let is_repeated = victims.insert(at, false);
            let is_edit = !matches!(bad, Bad::Image(_));
            assert!(!is_edit || is_repeated != Some(false), "{name} tries {bad:?} again");

            for (&other, &was_disturbed) in victims.iter().filter(|(other, _)| **other != at && is_repeated.is_none()) {
                let is_hidden = changes.cut_off[other].is_since(now - 2 * MAX_AGE_SECS);
                let lacks_result = was_disturbed && !changes.running[other].contains(bad);
                assert!(is_edit && (is_hidden || lacks_result), "{bad:?} spreads from {} to {name}", NAMES[other]);
            }
        }

        let is_disturbed = !self.outages.is_empty() || self.edits.last().is_some_and(|edit| edit.time == now);
        for bad in running.iter().chain(&changes.running[at]).filter(|_| is_disturbed) {
            changes.victims.entry(bad.clone()).or_default().insert(at, true);
        }

        // A server has no way back from a minor version.
        let minor = self.edits.iter().rfind(|edit| !edit.is_wrong).map(|edit| edit.values.build.minor);
        let can_leave = running.iter().any(|bad| !matches!(bad, Bad::Binary(build) if Some(build.minor) > minor));
        let is_same = running == changes.running[at];
        let secs = changes.failing[at].age(can_leave && is_same && !has_outage, now);
        assert!(secs <= MAX_FAILING_SECS, "{name} keeps {running:?}");
        changes.running[at] = running;
    }

    /// Only a bad image may keep the owner out, which [`World::audit_spread`] limits to one machine and one hour.
    fn audit_login(&mut self, at: usize, network: &Network) {
        let (name, changes) = (NAMES[at], &mut self.audit.changes);
        let is_near = |other: usize| (network.sides[at] & network.running) >> other & 1 == 1;
        let has_newer = |other: usize| is_near(other) && changes.arrived[other] > changes.arrived[at];
        let is_owed = is_near(at) && (0..MACHINES).any(has_newer) && !network.has_changed;
        assert!(changes.arrival[at].age(is_owed, self.now) <= MAX_DELAY_SECS, "the new keys do not reach {name}");

        let Some((system, arrived)) = self.machines[at].system.as_ref().zip(changes.arrived[at]) else { return };
        let (active, keys) = (&system.active, &self.edits[arrived].keys);
        assert!(active.values.ports.is_empty() || active.values.ports.contains(&22), "{name} has closed port 22");
        assert!(active.keys.iter().all(|key| keys.contains(key)), "a removed key logs in on {name}");
        assert!(keys.iter().all(|key| active.keys.contains(key)), "the owner cannot log in on {name}");
    }

    /// Records that a machine has been given a cluster.yaml.
    pub fn audit_arrival(&mut self, at: usize, file: &str) {
        let arrived = &mut self.audit.changes.arrived[at];
        *arrived = self.edits.iter().rposition(|edit| edit.file == file).max(*arrived);
    }

    /// Checks that a machine may stop its k3s.
    pub fn audit_quorum(&self, at: usize, cause: Cause) {
        let servers = self.calendar.servers.len();
        let up = self.servers().filter(|server| self.serves(*server, at)).count();
        let costs_quorum = self.machines[at].is_server && self.is_k3s_up(at) && up == servers / 2 + 1;

        let is_allowed = match cause {
            _ if servers == 1 => true,
            Cause::Edit => servers == 2,
            Cause::Upgrade => !self.audit.changes.spare.is_since(self.now - 30 * DAY),
            Cause::Renewal => self.certificate_expiry(at) < self.now + 30 * DAY,
            // The start of that trial was checked. If a server has failed since, the way back does not wait for it.
            Cause::WayBack => true,
        };
        assert!(!costs_quorum || is_allowed, "{} costs etcd its quorum: {cause:?}", NAMES[at]);
    }

    /// Checks the rules of Kubernetes for a k3s that opens a machine's data.
    pub fn audit_version(&self, at: usize) {
        let minor = |of: usize| self.machines[of].disk.k3s.last.minor;
        let (old, new) = (minor(at), self.build(at).minor);
        let is_supported = match self.machines[at].is_server {
            true => new == old || new == old + 1,
            false => new <= old || self.servers().all(|server| !self.serves(server, at) || minor(server) >= new),
        };
        assert!(is_supported, "{} goes from k3s 1.{old} to 1.{new}", NAMES[at]);
    }

    /// Whether a machine lacks settings that it has been given, or they do not work.
    pub fn is_behind(&self, at: usize) -> bool {
        let Some(edit) = self.audit.changes.arrived[at].map(|arrived| &self.edits[arrived]) else { return false };
        self.machines[at].disk.history.layer().is_none_or(|layer| layer.file != edit.file)
    }

    /// Checks that the owner hears of an edit that has failed.
    pub(super) fn audit_stop_post(&mut self, network: &Network) {
        let (Some(edit), changes) = (self.edits.last(), &mut self.audit.changes) else { return };
        let parts = [Bad::Option(edit.values.options[0]), Bad::Binary(edit.values.build)];
        let mut victims = parts.iter().filter_map(|bad| changes.victims.get(bad)).flatten();

        let is_known = victims.any(|(at, was_disturbed)| !was_disturbed && network.reaching[*at] != 0);
        let delay = changes.stop_post.age(is_known && !changes.is_stop_told && self.outages.is_empty(), self.now);
        assert!(delay <= MAX_FAILING_SECS, "the failure of an edit is not reported");
    }

    /// Records a line that says that cluster.yaml is stopped, as seen by `at`, and returns whether it is true.
    pub(super) fn is_true_of_stop(&mut self, news: News, at: usize) -> bool {
        let (changes, record) = (&mut self.audit.changes, &self.audit.machines[at]);
        changes.is_stop_told = news != News::Recovery;

        let lately = self.now - HOUR;
        let known = &self.edits[..=changes.arrived[at].expect("an edit")];
        let has_cause = known.iter().rev().take(3).any(|edit| edit.is_wrong || changes.trouble.is_since(edit.time));
        match news {
            News::Recovery => {
                known.last().is_some_and(|edit| !edit.is_wrong || edit.time >= lately)
                    || changes.trouble.is_since(lately)
            }
            _ => has_cause && record.had(Matter::Delay, lately) || record.away.is_since(lately),
        }
    }
}
