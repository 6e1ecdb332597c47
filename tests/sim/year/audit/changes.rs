//! Checks what no change may do: spread although it fails, cost etcd its quorum, or lock the owner out. Each exception
//! is documented in `src/design/automation.md` or `src/docs/reference/settings.md`.

use std::collections::BTreeMap;

use clusteros_init::cluster::alerts::journal::News;
use clusteros_init::upkeep::upgrade::Version;

use super::fault::{Debt, Last};
use super::machines::Matter;
use super::{MAX_AGE_SECS, MAX_DELAY_SECS, Network, select};
use crate::binary::Build;
use crate::calendar::{DAY, Defect, HOUR, MACHINES, MINUTE, Machines, Outage, START, includes};
use crate::machine::NAMES;
use crate::world::World;

/// The time in which a machine leaves a failing change, and the owner hears of it, if nothing else is wrong.
const MAX_FAILING_SECS: u64 = HOUR;
/// How long a machine that has granted the lease waits for its silent holder.
const LEASE_SECS: u64 = 20 * MINUTE;
/// The time from a machine's last poll to the start of its new k3s: a download and a drain.
const SWITCH_SECS: u64 = 4 * MINUTE;
/// The time in which the agent learns that a k3s binary has failed.
const VERDICT_SECS: u64 = 5;
/// A failed trial boot waits for a spare server until it is at least this old.
const SPARE_WAIT_SECS: u64 = 50 * MINUTE;

/// Why a machine stops its k3s.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    Upgrade,
    Edit,
    Renewal,
    /// A trial boot has failed.
    FailedBoot,
    /// The trial of an edit has ended without a success.
    WayBack,
}

/// A change that fails within its trial.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Bad {
    Image(Version),
    Option(i64),
    Binary(Build),
}

/// One machine's last trial of a bad change.
pub struct Trial {
    began: u64,
    /// When the machine last ran the change.
    running: Last,
    /// Whether a reboot, or an edit on that machine, has come before the verdict.
    is_interrupted: bool,
    /// The machines that have granted its lease, and have neither rebooted nor seen it end.
    grantors: Machines,
    /// The machines that have had the time to ask for its verdict.
    informed: Machines,
}

#[derive(Default)]
pub struct Changes {
    /// The machines that have run each bad change.
    pub victims: BTreeMap<Bad, BTreeMap<usize, Trial>>,
    /// The bad changes that each machine runs now.
    running: [Vec<Bad>; MACHINES],
    /// The image that each machine has had to keep, because the previous one has failed its own trial.
    kept: [Option<Version>; MACHINES],
    /// The last k3s of each machine that was not broken.
    sound: [Build; MACHINES],
    /// For how long each machine has kept a bad change that it could leave.
    failing: [Debt; MACHINES],
    /// The newest edit that has reached each machine.
    arrived: [Option<usize>; MACHINES],
    /// For how long each machine has lacked an edit that a reachable machine has.
    arrival: [Debt; MACHINES],
    /// The machine on which the owner is applying keys that are not published yet.
    pub editing: Option<usize>,
    /// `apart[a][b]`: when the machine `a` was last unable to ask the machine `b`.
    apart: [[Last; MACHINES]; MACHINES],
    /// When each machine last had a cause to end the trial of an edit.
    must_go_back: [Last; MACHINES],
    /// When there last was a fault that a trial could blame on its change.
    pub trouble: Last,
    /// When etcd could last spare any one server, or else when the run began.
    spare: Last,
    /// Whether the owner's last post about cluster.yaml says that it is stopped.
    is_stop_told: bool,
    /// For how long that post has been missing.
    stop_post: Debt,
}

impl World {
    pub(super) fn audit_changes(&mut self, network: &Network) {
        let is_troubled = |at: usize| {
            let machine = &self.machines[at];
            let is_failed_server = machine.is_server && !self.is_ready(at) && !machine.is_restarting;
            machine.flaw.is_some()
                || is_failed_server
                || self.is_service_crashing(at)
                || self.is_service_stopped(at)
                || self.has(at, Defect::BlockedPort)
                || self.has_unwritable_disk(at)
        };
        let has_trouble = !self.outages.is_empty() || network.has_changed || self.all().any(is_troubled);
        let has_spare = self.now == START || self.servers().filter(|at| self.is_ready(*at)).count() >= 3;
        self.audit.changes.trouble.record(has_trouble, self.now);
        self.audit.changes.spare.record(has_spare, self.now);

        for at in self.all() {
            for other in self.all() {
                let is_near = includes(network.running, at) && includes(network.running & network.sides[at], other);
                self.audit.changes.apart[at][other].record(!is_near, self.now);
            }

            let is_up_but_not_ready = self.is_k3s_up(at) && !includes(network.ready, at);
            let fails_check = self.machines[at].flaw.is_some()
                || !self.is_online(at)
                || self.is_service_crashing(at)
                || self.has_unwritable_disk(at)
                || is_up_but_not_ready;
            self.audit.changes.must_go_back[at].record(fails_check, self.now);
        }
        self.follow_trials(network);
        for at in self.all() {
            self.audit_spread(at);
            self.audit_login(at, network);
        }
    }

    fn has_unwritable_disk(&self, at: usize) -> bool {
        self.has(at, Defect::ReadOnlyDisk) || self.has(at, Defect::NoInodes)
    }

    /// The bad changes that the machine `at` runs now.
    fn bad_changes(&self, at: usize) -> Vec<Bad> {
        let machine = &self.machines[at];
        let mut all = Vec::new();
        if let Some(image) = &machine.image
            && let Some((_, shows_after_secs)) = self.flaw_of(at, image)
            && shows_after_secs < self.calendar.soak_secs
        {
            all.push(Bad::Image(image.clone()));
        }

        // Without a valid certificate no k3s works, so none fails a trial.
        if self.now < self.certificate_expiry(at) {
            // The simulated k3s refuses a negative option.
            if machine.system.is_some() && self.k3s_option(at) < 0 {
                all.push(Bad::Option(self.k3s_option(at)));
            }
            if self.build(at).is_broken {
                all.push(Bad::Binary(self.build(at)));
            }
        }
        all
    }

    /// Records what the other machines can know of each trial.
    fn follow_trials(&mut self, network: &Network) {
        let now = self.now;
        let all = self.all();
        let Changes { victims, apart, .. } = &mut self.audit.changes;
        for (_, trials) in victims.iter_mut().filter(|(bad, _)| !matches!(bad, Bad::Image(_))) {
            for (&at, trial) in trials {
                let near_since = |time| select(all.clone(), |other| !apart[at][other].was_true_since(time));
                trial.grantors &= network.running;
                if !trial.running.was_true_since(now) {
                    trial.grantors &= !near_since(now);
                }
                if !trial.is_interrupted && !trial.running.was_true_since(now - MAX_DELAY_SECS) {
                    trial.informed |= near_since(now - MAX_DELAY_SECS);
                }
            }
        }
    }

    /// Records that a machine stops, or that the owner edits there. Both end its trial of an edit.
    pub fn audit_interruption(&mut self, at: usize) {
        let changes = &mut self.audit.changes;
        changes.must_go_back[at].record(true, self.now);
        for trial in changes.victims.values_mut().filter_map(|trials| trials.get_mut(&at)) {
            trial.is_interrupted |= trial.running.was_true_since(self.now - VERDICT_SECS);
        }
    }

    /// Records that the machine `at` starts a trial of `bad`, and checks that it may.
    ///
    /// Only one machine may ever try a bad image. An edit needs no majority, so a second machine may try it if three
    /// things hold: it cannot ask the first machine, it cannot have heard of the failure, and the lease that it has
    /// granted is over.
    fn audit_trial(&mut self, at: usize, bad: &Bad) {
        let now = self.now;
        let name = NAMES[at];
        let is_edit = !matches!(bad, Bad::Image(_));
        let grantors = select(self.all(), |it| !self.audit.changes.apart[at][it].was_true_since(now - MAX_AGE_SECS));
        let Changes { victims, apart, .. } = &mut self.audit.changes;
        let trials = victims.entry(bad.clone()).or_default();

        let mut trial = Trial { began: now, running: Last::default(), is_interrupted: false, grantors, informed: 0 };
        trial.running.record(true, now);
        if let Some(earlier) = trials.insert(at, trial) {
            assert!(!is_edit || earlier.is_interrupted, "{name} tries {bad:?} again");
            return;
        }

        for (&other, first) in trials.iter().filter(|(other, _)| **other != at) {
            let is_leased = includes(first.grantors, at) && now < first.began + LEASE_SECS;
            let is_hidden =
                apart[at][other].was_true_since(now - SWITCH_SECS) && !includes(first.informed, at) && !is_leased;
            // A machine that is unable to switch to a k3s holds up the others for only an hour.
            let has_yielded =
                matches!(bad, Bad::Binary(_)) && first.is_interrupted && !first.running.was_true_since(now - HOUR);
            assert!(is_edit, "{bad:?} spreads from {} to {name}", NAMES[other]);
            assert!(is_hidden || has_yielded, "{bad:?} spreads from {} to {name}", NAMES[other]);
        }
    }

    /// Follows the bad changes that the machine `at` starts and ends, and checks that it leaves each in time.
    fn audit_spread(&mut self, at: usize) {
        let running = self.bad_changes(at);
        let before = std::mem::take(&mut self.audit.changes.running[at]);
        running.iter().filter(|bad| !before.contains(bad)).for_each(|bad| self.audit_trial(at, bad));
        for bad in before.iter().filter(|bad| !running.contains(bad)) {
            let trial = self.audit.changes.victims.get_mut(bad).and_then(|trials| trials.get_mut(&at));
            trial.expect("its trial").running.record(false, self.now);
        }

        if !self.build(at).is_broken {
            self.audit.changes.sound[at] = self.build(at);
        }
        let must_leave = running == before && running.iter().any(|bad| self.can_leave(at, bad));
        let secs = self.audit.changes.failing[at].age(must_leave, self.now);
        assert!(secs <= MAX_FAILING_SECS, "{} keeps {running:?}", NAMES[at]);
        self.audit.changes.running[at] = running;
    }

    /// Records whether the machine `at` boots `version` for lack of a way back. Only a new install of it ends that.
    pub(super) fn follow_kept_image(&mut self, at: usize, version: &Version, is_trial: bool) {
        let kept = &mut self.audit.changes.kept[at];
        if is_trial {
            kept.take_if(|kept| kept == version);
        } else if self.machines[at].disk.fallback.as_ref() == Some(version) {
            *kept = Some(version.clone());
        }
    }

    /// Whether a machine has a safe way back.
    fn can_leave(&self, at: usize, bad: &Bad) -> bool {
        let machine = &self.machines[at];
        let is_parted = self.outages.iter().any(|outage| matches!(outage, Outage::Partition { .. }));
        match bad {
            _ if !machine.has_power => false,
            // The previous image has failed its own trial.
            Bad::Image(version) if machine.disk.fallback.as_ref() == Some(version) => false,
            // A later release has replaced that previous image, and has failed too.
            Bad::Image(version) if self.audit.changes.kept[at].as_ref() == Some(version) => false,
            Bad::Image(_) => !is_parted && self.servers().all(|server| self.machines[server].has_power),
            Bad::Binary(build) => !machine.is_server || build.minor <= self.audit.changes.sound[at].minor,
            Bad::Option(_) => true,
        }
    }

    /// Checks that exactly the owner's keys log in. Only a bad image may keep the owner out, and
    /// [`World::audit_spread`] limits that to one machine and one hour.
    fn audit_login(&mut self, at: usize, network: &Network) {
        let name = NAMES[at];
        let changes = &mut self.audit.changes;
        let is_near = |other: usize| includes(network.sides[at] & network.running, other);
        let has_newer = |other: usize| is_near(other) && changes.arrived[other] > changes.arrived[at];
        let is_owed = is_near(at) && (0..MACHINES).any(has_newer) && !network.has_changed;
        assert!(changes.arrival[at].age(is_owed, self.now) <= MAX_DELAY_SECS, "the new keys do not reach {name}");

        if changes.editing == Some(at) {
            return;
        }
        let Some((system, arrived)) = self.machines[at].system.as_ref().zip(changes.arrived[at]) else { return };
        let active = &system.active;
        let keys = &self.edits[arrived].keys;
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

        let changes = &self.audit.changes;
        let lately = self.now - MAX_AGE_SECS;
        let is_overdue = !changes.spare.was_true_since(self.now - 30 * DAY);
        let is_allowed = match cause {
            _ if servers == 1 => true,
            Cause::Upgrade | Cause::FailedBoot if self.audit.upgrades.has_consent[at] => true,
            Cause::Upgrade => is_overdue || self.is_attended,
            // Gossip needs a moment to miss a server.
            Cause::FailedBoot => is_overdue || self.uptime(at) >= SPARE_WAIT_SECS || self.audit.disturbed >= lately,
            _ if servers == 2 => true,
            Cause::Edit => false,
            Cause::Renewal => self.certificate_expiry(at) <= self.now + 14 * DAY,
            Cause::WayBack => changes.must_go_back[at].was_true_since(lately),
        };
        assert!(!costs_quorum || is_allowed, "{} costs etcd its quorum: {cause:?}", NAMES[at]);
    }

    /// Checks the rules of Kubernetes for a k3s that opens a machine's data.
    pub fn audit_version(&self, at: usize) {
        let minor = |of: usize| self.machines[of].disk.k3s.last.minor;
        let old = minor(at);
        let new = self.build(at).minor;
        let is_supported = if self.machines[at].is_server {
            new == old || new == old + 1
        } else {
            new <= old || self.servers().all(|server| !self.serves(server, at) || minor(server) >= new)
        };
        assert!(is_supported, "{} goes from k3s 1.{old} to 1.{new}", NAMES[at]);
    }

    /// Whether a machine does not run the last cluster.yaml that has reached it.
    pub fn is_behind(&self, at: usize) -> bool {
        let Some(edit) = self.audit.changes.arrived[at].map(|arrived| &self.edits[arrived]) else { return false };
        self.machines[at].disk.history.layer().is_none_or(|layer| layer.file != edit.file)
    }

    /// Checks that the owner hears of an edit that has failed.
    pub(super) fn audit_stop_post(&mut self, network: &Network) {
        let Some(edit) = self.edits.last() else { return };
        let changes = &mut self.audit.changes;
        let parts = [Bad::Option(edit.values.options[0]), Bad::Binary(edit.values.build)];
        let mut victims = parts.iter().filter_map(|bad| changes.victims.get(bad)).flatten();

        let is_known = victims.any(|(at, trial)| !trial.is_interrupted && network.reaching[*at] != 0);
        let delay = changes.stop_post.age(is_known && !changes.is_stop_told && self.outages.is_empty(), self.now);
        assert!(delay <= MAX_FAILING_SECS, "the failure of an edit is not reported for {delay} s");
    }

    /// Records a line of a post that says that cluster.yaml is stopped, as seen by `at`. Returns whether it is true.
    pub(super) fn audit_stop_line(&mut self, news: News, at: usize) -> bool {
        let changes = &mut self.audit.changes;
        let record = &self.audit.machines[at];
        changes.is_stop_told = news != News::Recovery;

        let lately = self.now - HOUR;
        let known = &self.edits[..=changes.arrived[at].expect("an edit")];
        let has_cause =
            known.iter().rev().take(3).any(|edit| edit.is_wrong || changes.trouble.was_true_since(edit.time));
        match news {
            News::Recovery => {
                known.last().is_some_and(|edit| !edit.is_wrong || edit.time >= lately)
                    || changes.trouble.was_true_since(lately)
            }
            _ => (has_cause && record.had(Matter::Delay, lately)) || record.away.was_true_since(lately),
        }
    }
}
