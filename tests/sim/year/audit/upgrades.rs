//! The rollouts, and what the owner hears of them.

use std::collections::{BTreeMap, BTreeSet};

use clusteros_init::cluster::alerts::journal::{Item, News};

use clusteros_init::findings::Kind;
use clusteros_init::upkeep::upgrade::Version;
use clusteros_init::upkeep::upgrade::ledger::Attempt;

use super::fault::{Debt, Fault, Truth};
use super::machines::Matter;
use super::{MAX_DELAY_SECS, Network, select};
use crate::calendar::{DAY, HOUR, MACHINES, MINUTE};
use crate::machine::{NAMES, index};
use crate::release::Quality;
use crate::world::World;

/// A keeper reads the channel once an hour, and the end of a fault may be held back for half an hour.
const MAX_RECOVERY_DELAY_SECS: u64 = 2 * HOUR;
/// The time from the start of a turn to its reboot.
const MAX_INSTALL_SECS: u64 = 15 * MINUTE;

#[derive(Default)]
pub struct Rollback {
    /// Whether a turn has followed it. One that fails before its reboot is repeated at once.
    is_retried: bool,
    /// How often it has happened.
    count: usize,
    is_told: bool,
    post: Debt,
}

#[derive(Default)]
pub struct Upgrades {
    pub rollbacks: BTreeMap<(usize, Version), Rollback>,
    /// The machine and the start of the last turn of each release.
    last_turns: BTreeMap<Version, (usize, u64)>,
    /// When each machine's last turn to upgrade began.
    turns: [u64; MACHINES],
    /// The machines that have rebooted into each release.
    pub tried: BTreeMap<Version, BTreeSet<usize>>,
    /// The releases that have failed by a fault that the owner has repaired since.
    pub repaired: BTreeSet<Version>,
    /// Whether the owner has rolled each machine back since its last turn.
    pub is_back_by_command: [bool; MACHINES],
    /// Whether the owner's command for each machine's last turn has accepted an outage of etcd. That covers its way back.
    pub has_consent: [bool; MACHINES],
    /// The releases that were posted as done.
    done: BTreeSet<Version>,
    /// The fault that a rollout is blocked. It is present while any machine has a fault that can block one.
    blockage: Fault,
    /// The fault that the channel cannot be read.
    channel: Fault,
    /// When a disk has died. A fault that only its keeper has seen stays open until the owner removes that machine.
    pub death: u64,
}

impl Upgrades {
    /// Checks the posts at the end of a run. `is_complete`: no machine has died, so the last rollout must be done.
    pub fn check_end(&self, is_complete: bool) {
        assert!(!self.blockage.is_told, "the end of a blockage is not reported");
        let is_last_posted_as_done = self.done.last() == self.tried.keys().next_back();
        assert_eq!(is_last_posted_as_done, is_complete, "the result of the last rollout");
    }
}

impl World {
    /// Records what holds up rollouts, and checks that no post about them is overdue.
    pub(super) fn audit_upgrades(&mut self, network: &Network) {
        let now = self.now;
        let has_trouble = self.all().any(|at| self.can_block(at));
        let is_whole = network.sides[0] == network.all
            && network.senders == select(self.all(), |at| !self.machines[at].disk.is_dead);
        let newest = self.releases.keys().next_back().expect("a release");
        let upgrades = &mut self.audit.upgrades;
        let mut systems = self.machines.iter().filter_map(|machine| machine.system.as_ref());
        let is_done = upgrades.blockage.is_told && systems.all(|system| system.version == *newest);

        for (name, fault, is_present, has_ended) in [
            ("a blockage", &mut upgrades.blockage, has_trouble, is_whole && is_done),
            ("the channel", &mut upgrades.channel, network.senders != network.running, is_whole),
        ] {
            let truth = Truth {
                is_present,
                may_report_end: !is_present,
                witnesses: 0,
                end_witnesses: if has_ended && fault.told_at > upgrades.death { network.senders } else { 0 },
                is_excusable: false,
                max_recovery_delay_secs: MAX_RECOVERY_DELAY_SECS,
            };
            fault.check(truth, network, now).unwrap_or_else(|news| panic!("the {news:?} of {name} is not reported"));
        }

        for ((at, _), rollback) in upgrades.rollbacks.iter_mut().filter(|(_, rollback)| !rollback.is_told) {
            let delay = rollback.post.age(network.reaching[*at] != 0, now);
            assert!(delay <= MAX_DELAY_SECS, "{}: its rollback is not reported", NAMES[*at]);
        }
    }

    /// Whether the machine `at` has a fault that can block a rollout.
    fn can_block(&self, at: usize) -> bool {
        let machine = &self.machines[at];
        let record = &self.audit.machines[at];
        let has = |matter| record.had(matter, self.now);
        // An agent with a lasting fault holds up the newest rollout only if the last turn was its own.
        let is_last = || self.audit.upgrades.last_turns.values().next_back().is_some_and(|(last, _)| *last == at);
        let is_lasting = machine.disk.is_dead || has(Matter::Certificate);

        let is_unhealthy = record.was_unhealthy(self.now) && (machine.is_server || !is_lasting || is_last());
        let has_no_spare_server = self.calendar.servers.len() == 2;
        let runs_failed_image = machine.disk.fallback.is_some() && machine.disk.fallback == machine.image;
        let runs_with_fault = machine.system.as_ref().is_some_and(|system| {
            self.flaw_of(at, &system.version).is_some() || has(Matter::ReadOnlyDisk) || has(Matter::NoInodes)
        });
        is_unhealthy || has_no_spare_server || runs_failed_image || runs_with_fault
    }

    /// Records a line about upgrades, and returns whether it is true.
    pub(super) fn audit_upgrade_line(&mut self, sender: usize, item: &Item) -> bool {
        let now = self.now;
        let at = index(&item.node);
        let apart = select(self.all(), |other| !self.reaches(sender, other));
        let upgrades = &mut self.audit.upgrades;
        let records = &self.audit.machines;
        let version = |text: &str| text.parse::<Version>().expect("a version");

        match (item.news, &item.subject.kind, &Vec::from_iter(item.subject.key.split(' '))[..]) {
            (News::Event, Kind::Rollback, [failed, _]) => {
                let Some(rollback) = upgrades.rollbacks.get_mut(&(at, version(failed))) else { return false };
                rollback.is_told = true;
                true
            }
            (News::Event, Kind::Upgrade, ["done", name]) => {
                upgrades.done.insert(version(name));
                let upgraded = BTreeSet::from_iter(upgrades.tried.range(version(name)..).flat_map(|(_, it)| it));
                !matches!(self.releases[&version(name)].0, Quality::Broken(_)) && upgraded.len() == self.calendar.size
            }
            (News::Event, Kind::Upgrade, ["stopped", name]) => {
                upgrades.tried.contains_key(&version(name)) && !upgrades.repaired.contains(&version(name))
            }
            (news, Kind::Upgrade, [key]) if let Some(name) = key.strip_prefix("behind/") => {
                let images = self.machines.iter().map(|machine| &machine.image);
                let lags = images.max() > Some(&self.machines[index(name)].image);
                let has_had_turn = upgrades.turns[index(name)] + MAX_RECOVERY_DELAY_SECS >= now || self.is_attended;
                news == News::Recovery || lags || has_had_turn || records[at].away.was_true_since(now - HOUR)
            }
            (news, Kind::Upgrade, ["blocked"]) => {
                upgrades.blockage.tell(news, sender, apart, now);
                match news {
                    News::Recovery => !self.is_still_blocked(at, &item.text),
                    // The rollout goes on only in its next window.
                    News::Reminder => upgrades.blockage.is_told || records[at].away.was_true_since(now - HOUR),
                    // Without its channel a keeper can neither post a blockage nor end it.
                    _ if records[at].offline.was_true_since(now - MAX_DELAY_SECS) => self
                        .releases
                        .values()
                        .nth_back(1)
                        .is_some_and(|(_, published)| upgrades.blockage.present.was_true_since(*published)),
                    _ => upgrades.blockage.present.was_true_since(now - 30 * MINUTE),
                }
            }
            (news, Kind::Upgrade, ["channel"]) => {
                upgrades.channel.tell(news, sender, apart, now);
                let record = &records[at];
                let lately = now - MAX_RECOVERY_DELAY_SECS;
                match news {
                    News::Recovery => self.is_online(at) || record.away.was_true_since(now),
                    News::Reminder => record.offline.was_true_since(lately) || record.away.was_true_since(lately),
                    _ => record.offline.was_true_since(now - MAX_DELAY_SECS),
                }
            }
            (news, Kind::Upgrade, ["replaced"]) => {
                let is_incomplete = |release: &Version| {
                    upgrades.tried.get(release).is_none_or(|tried| tried.len() < self.calendar.size)
                        || upgrades.rollbacks.keys().any(|(_, failed)| failed == release)
                };
                news == News::Recovery || self.releases.keys().filter(|release| is_incomplete(release)).count() > 3
            }
            _ => false,
        }
    }

    /// Whether the blockage that `keeper` has described by `text` certainly lasts.
    fn is_still_blocked(&self, keeper: usize, text: &str) -> bool {
        let upgrades = &self.audit.upgrades;
        let records = &self.audit.machines;
        let release: Version = text.split([' ', ';']).find_map(|word| word.parse().ok()).expect("a version");
        let since = upgrades.blockage.told_at - 30 * MINUTE;

        let has_moved = upgrades.last_turns.values().any(|(_, began)| *began >= since)
            || upgrades.rollbacks.keys().any(|(_, failed)| *failed >= release);
        // The first two machines are the regular keepers. A later one only stands in while an earlier one is away, and
        // then forgets what it has seen.
        let is_deputy = keeper >= 2 && records[..keeper].iter().any(|record| record.away.was_true_since(since));
        if has_moved || is_deputy || upgrades.blockage.absent.was_true_since(since) {
            return false;
        }

        let is_behind =
            |at: usize| !records[at].away.was_true_since(since) && self.machines[at].system().version < release;
        let awaited = text.split_once(" has not come back").map(|(name, _)| &records[index(name)]);
        self.all().any(is_behind) && awaited.is_none_or(|record| !record.was_back(since))
    }

    /// Checks the start of a machine's turn.
    pub fn audit_turn(&mut self, coordinator: usize, attempt: &Attempt) {
        let Attempt { node, version, .. } = attempt;
        self.log(NAMES[coordinator], format_args!("upgrades {node} to {version}"));
        assert!(self.calendar.is_in_window(index(node), self.now), "a turn begins outside of the machine's window");
        let due = self.releases[version].1 + self.calendar.wait_secs;
        assert!(self.now >= due, "the release has not waited: it is {}, not {due}", self.now);

        for ((at, _), rollback) in self.audit.upgrades.rollbacks.iter().filter(|((_, failed), _)| failed == version) {
            let is_second_try = *at == index(node) && rollback.count == 1;
            let has_passed = rollback.count == 1 && self.machines[*at].image.as_ref() == Some(version);
            assert!(is_second_try || has_passed, "it was rolled back before");
            let retry_due = self.audit.upgrades.turns[*at] + DAY;
            assert!(self.now >= retry_due || rollback.is_retried, "the second try is {} s early", retry_due - self.now);
        }
        for (_, rollback) in self.audit.upgrades.rollbacks.iter_mut().filter(|((_, failed), _)| failed == version) {
            rollback.is_retried = true;
        }
        self.record_turn(attempt);

        let is_on_trial = |at: usize| self.reaches(coordinator, at) && self.machines[at].system().trial.is_some();
        assert!(!self.all().any(is_on_trial), "two machines have their turn");
    }

    pub fn record_turn(&mut self, Attempt { node, version, .. }: &Attempt) {
        self.audit.upgrades.last_turns.insert(version.clone(), (index(node), self.now));
        self.audit.upgrades.turns[index(node)] = self.now;
        self.audit.upgrades.is_back_by_command[index(node)] = false;
        self.audit.upgrades.has_consent[index(node)] = false;
    }

    /// Checks a reboot into a new image.
    pub fn audit_window(&self, at: usize) {
        let is_in_window = [self.now, self.now - MAX_INSTALL_SECS].iter().any(|it| self.calendar.is_in_window(at, *it));
        assert!(is_in_window || self.is_attended, "{} reboots outside of its window", NAMES[at]);
    }

    /// Whether a machine is an agent that could show the harm of a release now.
    fn is_fit_agent(&self, at: usize) -> bool {
        let record = &self.audit.machines[at];
        let lately = self.now - HOUR;
        let has_failing_unit = [Matter::Service, Matter::Ssh, Matter::K3sUnit].iter().any(|it| record.had(*it, lately));
        let is_due = self.calendar.is_in_window(at, self.now);
        !self.machines[at].is_server && is_due && !record.was_unhealthy(lately) && !has_failing_unit
    }

    /// Whether a machine has left a release, and lacks something that such a release may have broken.
    pub(super) fn may_be_harmed(&self, at: usize) -> bool {
        if self.audit.upgrades.is_back_by_command[at] {
            return false;
        }
        let is_troubled = self.audit.changes.trouble.was_true_since(self.now - MINUTE) || !self.is_ready(at);
        is_troubled && (self.audit.upgrades.rollbacks.keys().any(|(it, _)| *it == at) || self.may_have_failed(at))
    }

    /// Whether there has been another fault since a machine's last upgrade began, which could have failed that upgrade.
    pub(super) fn may_have_failed(&self, at: usize) -> bool {
        self.audit.changes.trouble.was_true_since(self.audit.upgrades.turns[at])
    }

    /// Checks a boot into another image.
    pub fn audit_boot(&mut self, at: usize, version: &Version, is_trial: bool) {
        self.follow_kept_image(at, version, is_trial);

        let Some(last) = self.machines[at].image.clone().filter(|last| last != version) else { return };
        if self.audit.upgrades.is_back_by_command[at] {
            return;
        }
        if *version < last || !is_trial {
            assert!(self.flaw_of(at, &last).is_some() || self.may_have_failed(at), "a good image is rolled back");
            let rollback = self.audit.upgrades.rollbacks.entry((at, last)).or_default();
            rollback.count += 1;
            return;
        }

        let has_agent = self.all().any(|it| self.is_fit_agent(it));
        let upgrades = &mut self.audit.upgrades;
        // A machine whose last upgrade has no clear result goes first.
        let has_failed = upgrades.rollbacks.keys().any(|(machine, _)| *machine == at);
        let tried = upgrades.tried.entry(version.clone()).or_default();
        tried.insert(at);
        let may_be_first = !self.machines[at].is_server || !has_agent || has_failed || self.is_attended;
        assert!(tried.len() > 1 || may_be_first, "a server is the first: {tried:?}");
    }
}
