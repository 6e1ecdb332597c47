//! Compares what the machines do and say with what has happened to them. It uses no decision of the programs.

use std::collections::{BTreeMap, BTreeSet};

use clusteros_init::cluster::alerts::finding::Kind;
use clusteros_init::cluster::alerts::journal::{Item, News};
use clusteros_init::cluster::alerts::post::Post;
use clusteros_init::cluster::alerts::view::Presence;
use clusteros_init::config::NodeYaml;
use clusteros_init::upgrade::Version;
use clusteros_init::upgrade::ledger::Attempt;

use crate::calendar::{ALL, DAY, HOUR, MACHINES, MINUTE, Machines, Quality, START};
use crate::machine::{NAMES, index};
use crate::world::World;

/// The owner must know of a fault or a rollback after this time, and of a recovery after the second.
const MAX_DELAY_SECS: u64 = 10 * MINUTE;
const MAX_RECOVERY_DELAY_SECS: u64 = HOUR;
/// The silence after which the guide has the outside service complain.
const MAX_SILENCE_SECS: u64 = 15 * MINUTE;
/// A post may describe the state of this long ago: gossip lags by a minute, and so does a round.
const MAX_AGE_SECS: u64 = 2 * MINUTE;
const KINDS: [Kind; 4] = [Kind::Missing, Kind::Unhealthy, Kind::Smart, Kind::Certificates];

/// When something was last true.
#[derive(Clone, Copy, Default)]
struct Last(u64);

impl Last {
    fn record(&mut self, is_true: bool, now: u64) {
        self.0 = if is_true { u64::MAX } else { self.0.min(now) };
    }

    fn is_within(self, secs: u64, now: u64) -> bool {
        self.0 >= now - secs
    }
}

/// One kind of fault on one machine.
#[derive(Default)]
struct Fault {
    present: Last,
    absent: Last,
    /// Whether the owner's last message about it is no recovery.
    is_told: bool,
    /// The machines that cannot know that message, because they have been off or apart since.
    uninformed: Machines,
    /// Whether that message is a fault, from a sender that knew the one before.
    needs_recovery: bool,
    /// Since when a post about it, or about its end, has been possible and is missing.
    owed_since: Option<u64>,
    recovery_owed_since: Option<u64>,
}

#[derive(Default)]
pub struct Rollback {
    is_told: bool,
    owed_since: Option<u64>,
}

#[derive(Default)]
pub struct Audit {
    /// The time of the next check, if no event comes first.
    pub due: u64,
    pub heartbeat_owed_since: Option<u64>,
    pub rollbacks: BTreeMap<(usize, Version), Rollback>,
    faults: [[Fault; KINDS.len()]; MACHINES],
    offline: [Last; MACHINES],
    /// When each machine last lacked a cluster.yaml whose trial had failed there.
    failed_config: [Last; MACHINES],
    /// The machine and the start of the last turn of each release.
    last_turns: BTreeMap<Version, (usize, u64)>,
    /// When any machine last had a fault that can block a rollout.
    trouble: Last,
    /// The machines that have rebooted into each release, and the releases whose result was posted.
    tried: BTreeMap<Version, BTreeSet<usize>>,
    results: BTreeSet<Version>,
    /// Whether the owner knows that the last rollout is blocked, which is a result too.
    is_blocked: bool,
    posts: usize,
    told_faults: usize,
    max_delay_secs: u64,
}

fn select(is_meant: impl Fn(usize) -> bool) -> Machines {
    (0..MACHINES).filter(|at| is_meant(*at)).map(|at| 1 << at).sum()
}

/// Starts or stops a clock, and returns its time.
fn elapsed(since: &mut Option<u64>, is_running: bool, now: u64) -> u64 {
    *since = is_running.then(|| since.unwrap_or(now));
    since.map_or(0, |since| now - since)
}

impl World {
    /// Records the present faults, and checks that no post is overdue.
    pub fn audit_faults(&mut self) {
        let now = self.now;
        // The journals agree after a round without an event.
        let is_quiet = now >= std::mem::replace(&mut self.audit.due, now + MINUTE);
        let running = select(|at| self.machines[at].system.is_some());
        // The machines get their alerts with the first cluster.yaml.
        let senders = running & select(|at| now > START + HOUR && self.is_online(at));
        let sides: [Machines; MACHINES] = std::array::from_fn(|at| select(|other| self.is_linked(at, other)));
        let silence = elapsed(&mut self.audit.heartbeat_owed_since, senders != 0, now);
        assert!(silence <= MAX_SILENCE_SECS, "the heartbeat has stopped");
        let mut has_trouble = false;
        for (at, name) in NAMES.into_iter().enumerate() {
            let (machine, is_offline, expiry) = (&self.machines[at], !self.is_online(at), self.certificate_expiry(at));
            let (is_up, is_parted) = (machine.system.is_some(), sides[at] != ALL);
            let reaching = if is_up { senders & sides[at] } else { 0 };
            // An agent with a lasting fault of its own holds up only a rollout in which it was the last.
            let is_last = self.audit.last_turns.values().next_back().is_some_and(|(last, _)| *last == at);
            let can_block = machine.is_server
                || is_last
                || !(machine.disk.is_dead || machine.disk.is_failing || now + 14 * DAY >= expiry);
            has_trouble |= is_up && machine.system().quality != Quality::Good;
            // For each kind: whether the fault is there, and the machines that can both see it and post.
            let states = [
                (is_parted || !is_up && !machine.is_restarting, senders & !reaching),
                (!self.is_ready(at) && (!machine.is_restarting || now >= expiry), reaching),
                (machine.disk.is_failing, reaching),
                (now + 14 * DAY >= expiry, reaching),
            ];
            for ((fault, kind), (is_present, witnesses)) in self.audit.faults[at].iter_mut().zip(&KINDS).zip(states) {
                has_trouble |= is_present && can_block;
                fault.present.record(is_present, now);
                // A machine is back for its own side of a partition.
                fault.absent.record(!is_present || is_up && *kind == Kind::Missing, now);
                if fault.uninformed & running != 0 && is_quiet {
                    fault.uninformed &= !(running & select(|other| sides[other] & running & !fault.uninformed != 0));
                }
                // In a year the only excuse is that another side of a partition has reported the machine back.
                let is_excusable = self.calendar.is_storm || is_parted && *kind == Kind::Missing;
                let excused = if is_excusable { fault.uninformed } else { 0 };
                let is_owed = is_present && !fault.is_told && witnesses & !excused != 0;
                assert!(
                    elapsed(&mut fault.owed_since, is_owed, now) <= MAX_DELAY_SECS,
                    "{name}: {kind:?} is not reported"
                );
                let has_ended = !is_present && fault.needs_recovery && reaching & !fault.uninformed != 0 && !is_parted;
                let delay = elapsed(&mut fault.recovery_owed_since, has_ended, now);
                assert!(delay <= MAX_RECOVERY_DELAY_SECS, "{name}: the end of {kind:?} is not reported");
            }
            for (_, rollback) in self.audit.rollbacks.iter_mut().filter(|((machine, _), _)| *machine == at) {
                let delay = elapsed(&mut rollback.owed_since, reaching != 0 && !rollback.is_told, now);
                assert!(delay <= MAX_DELAY_SECS, "{name}: its rollback is not reported");
            }
            let is_trying = machine.system.as_ref().is_some_and(|it| it.config.shared_trial().is_some());
            self.audit.failed_config[at].record(machine.disk.history.attempts() > u32::from(is_trying), now);
            self.audit.offline[at].record(is_offline, now);
        }
        self.audit.trouble.record(has_trouble, now);
        self.audit.results.extend(self.audit.tried.keys().next_back().filter(|_| self.audit.is_blocked).cloned());
    }

    /// Checks that each line of a post is true.
    pub fn audit_post(&mut self, sender: usize, post: &Post) {
        self.audit_faults();
        self.log("ALERT", post.text.replace('\n', " | "));
        self.audit.posts += 1;
        let was_cut_off = self.audit.offline[sender].is_within(HOUR, self.now)
            && self.audit.faults.iter().any(|[missing, ..]| missing.present.is_within(MAX_AGE_SECS, self.now));
        assert!(!post.items.is_empty() || was_cut_off, "the sender was not cut off");
        for item in &post.items {
            assert!(self.is_true(sender, item), "an alert without a fault: {item:?}");
        }
    }

    fn is_true(&mut self, sender: usize, Item { news, subject, node, .. }: &Item) -> bool {
        let absent = select(|at| !self.reaches(sender, at));
        let (now, at, audit) = (self.now, index(node), &mut self.audit);
        if let Some(kind) = KINDS.iter().position(|kind| *kind == subject.kind) {
            let fault = &mut audit.faults[at][kind];
            fault.is_told = *news != News::Recovery;
            fault.needs_recovery = fault.is_told && fault.uninformed >> sender & 1 == 0;
            fault.uninformed = absent;
            audit.told_faults += usize::from(fault.is_told);
            audit.max_delay_secs = audit.max_delay_secs.max(fault.owed_since.map_or(0, |since| now - since));
            return match news {
                News::Recovery => fault.absent.is_within(MAX_AGE_SECS, now),
                News::Flapping => fault.present.is_within(15 * MINUTE, now),
                News::Fault | News::Event | News::Reminder => fault.present.is_within(MAX_AGE_SECS, now),
            };
        }
        if subject.key == "blocked" {
            audit.is_blocked = *news != News::Recovery;
        }
        let version = |text: &str| text.parse::<Version>().expect("a version");
        match (&subject.kind, &Vec::from_iter(subject.key.split(' '))[..]) {
            _ if *news == News::Recovery => true,
            (Kind::Rollback, ["cluster.yaml"]) => audit.failed_config[at].is_within(MAX_AGE_SECS, now),
            (Kind::Rollback, [failed, _]) => {
                audit.rollbacks.get_mut(&(at, version(failed))).map(|rollback| rollback.is_told = true).is_some()
            }
            (Kind::Upgrade, ["stopped", name]) => {
                audit.results.insert(version(name));
                let is_broken = self.releases[&version(name)].0 != Quality::Good;
                // A rollout also stops at a machine that has neither worked nor rolled back within four hours.
                let is_given_up = audit.last_turns.get(&version(name)).is_some_and(|(machine, began)| {
                    let ([missing, unhealthy, ..], limit) = (&audit.faults[*machine], began + 4 * HOUR);
                    now >= limit && (is_broken || missing.present.0.max(unhealthy.present.0) >= limit)
                });
                is_given_up || audit.rollbacks.keys().any(|(_, failed)| *failed == version(name))
            }
            (Kind::Upgrade, ["done", name, count, _]) => {
                audit.results.insert(version(name));
                let upgraded =
                    BTreeSet::from_iter(audit.tried.range(version(name)..).flat_map(|(_, machines)| machines));
                self.releases[&version(name)].0 == Quality::Good && upgraded.len() >= count.parse().expect("a number")
            }
            (Kind::Upgrade, ["blocked"]) => audit.trouble.is_within(30 * MINUTE, now),
            (Kind::Upgrade, ["channel"]) => audit.offline[at].is_within(MAX_DELAY_SECS, now),
            _ => false,
        }
    }

    /// Checks the start of a machine's turn.
    pub fn audit_turn(&mut self, coordinator: usize, Attempt { node, version, .. }: &Attempt) {
        self.log(NAMES[coordinator], format_args!("upgrades {node} to {version}"));
        self.audit.last_turns.insert(version.clone(), (index(node), self.now));
        assert!(self.calendar.is_in_window(self.now), "a turn begins outside of the window");
        assert!(self.now >= self.releases[version].1 + self.calendar.wait_secs, "the release has not waited");
        assert!(self.audit.rollbacks.keys().all(|(_, failed)| failed != version), "it was rolled back before");
        let is_on_trial = |at: usize| self.reaches(coordinator, at) && self.machines[at].system().trial.is_some();
        assert!(!(0..MACHINES).any(is_on_trial), "two machines have their turn");
    }

    /// Checks the boot of an image that is on trial.
    pub fn audit_trial(&mut self, at: usize, version: &Version) {
        let tried = self.audit.tried.entry(version.clone()).or_default();
        tried.insert(at);
        assert!(tried.len() > 1 || !self.machines[at].is_server, "a server is the first");
        assert!(tried.len() == 1 || self.releases[version].0 == Quality::Good, "a broken release spreads");
    }

    /// Checks that a server stops its k3s on purpose only while no other one does.
    pub fn audit_restart(&self, at: usize) {
        // The sides of a partition take turns independently, until gossip has joined them.
        let is_known =
            |other: usize| self.is_linked(at, other) && self.machines[at].system().members[other] != Presence::Lost;
        let restarts = |other: usize| other != at && self.machines[other].is_restarting && is_known(other);
        let is_second = self.machines[at].is_server && self.calendar.servers.into_iter().any(restarts);
        assert!(!is_second || !self.is_ready(at), "two servers restart at once");
    }

    pub fn audit_end(&self) {
        let good = self.releases.iter().rfind(|(_, (quality, _))| *quality == Quality::Good).expect("a release").0;
        let file = self.edits.last().expect("an edit");
        let keys = |content: &[u8]| NodeYaml::parse(content).login.keys;
        for (machine, name) in self.machines.iter().zip(NAMES).filter(|(machine, _)| !machine.disk.is_dead) {
            assert_eq!(machine.system().version, *good, "the version of {name}");
            assert_eq!(machine.disk.history.layer().map(|it| &it.file), Some(file), "the cluster.yaml of {name}");
            assert_eq!(keys(machine.system().config.effective()), keys(file.as_bytes()), "the logins of {name}");
            let [own, shared] = [machine.system().config.effective(), file.as_bytes()].map(NodeYaml::parse);
            assert!(own.firewall == shared.firewall && own.config.k3s == shared.config.k3s, "the settings of {name}");
        }
        let Audit { tried, results, rollbacks, posts, told_faults, max_delay_secs, .. } = &self.audit;
        assert!(!self.audit.is_blocked, "the end of a blockage is not reported");
        assert_eq!(tried.keys().find(|version| !results.contains(version)), None, "a rollout without a result");
        eprintln!(
            "seed {}: {} of {} releases tried, {} rollbacks, {posts} posts with {told_faults} faults, the slowest after \
             {max_delay_secs} s",
            self.seed,
            tried.len(),
            self.releases.len() - 1,
            rollbacks.len(),
        );
    }
}
