//! Compares what the machines do and say with what has happened to them. It reads no finding, and no journal.
//!
//! A *post* is a message to the owner's service for alerts, and a *line* is one item in it.

mod changes;
mod fault;
mod machines;
mod progress;
mod upgrades;

use std::collections::BTreeMap;
use std::ops::Range;

use clusteros_init::cluster::alerts::journal::News;
use clusteros_init::cluster::alerts::post::Post;
use clusteros_init::upkeep::upgrade::INSTALL_NOW;

use crate::calendar::{DAY, Defect, HOUR, Incident, LAST_PERIODS, MACHINES, MINUTE, Machines, START, includes};
use crate::machine::NAMES;
use crate::release::Quality;
use crate::world::World;
pub use changes::Cause;
use changes::Changes;
use fault::{Debt, Fault, Last};
use machines::{Matter, Record};
use progress::Progress;
pub use progress::concerns_all;
use upgrades::Upgrades;

/// The owner must know of a fault or a rollback after this time.
const MAX_DELAY_SECS: u64 = 10 * MINUTE;
/// The time without a heartbeat after which the outside service complains, if it is set up as the guide says.
const MAX_SILENCE_SECS: u64 = 15 * MINUTE;
/// The maximum age of the state that a post describes: gossip lags by a minute, and so does a round of polls.
const MAX_AGE_SECS: u64 = 2 * MINUTE;

/// Which machine reaches which.
pub struct Network {
    all: Machines,
    running: Machines,
    /// The machines whose Kubernetes node is Ready.
    ready: Machines,
    /// The machines that can post.
    senders: Machines,
    /// For each machine: those on its side of all partitions.
    links: [Machines; MACHINES],
    /// For each machine: those of its `links` to which it has a tunnel.
    sides: [Machines; MACHINES],
    /// For each machine: the senders that can ask it.
    reaching: [Machines; MACHINES],
    /// The senders that can ask a working server.
    reaching_api: Machines,
    /// Whether a round has passed without an event, so that the journals agree.
    is_quiet: bool,
    /// Whether the power or the network has changed just now.
    has_changed: bool,
}

#[derive(Default)]
pub struct Audit {
    /// The time of the next check, if no event comes first.
    pub due: u64,
    /// Whether a scene has faults that the audit does not know, and checks the posts itself.
    pub skips_alerts: bool,
    /// When an outage of the power or of the network has last begun or ended.
    pub disturbed: u64,
    pub machines: [Record; MACHINES],
    pub upgrades: Upgrades,
    pub changes: Changes,
    pub progress: Progress,
    /// The fault that agents have no server.
    servers: Fault,
    heartbeat: Debt,
    /// When each machine could last ask no working server.
    without_api: [Last; MACHINES],
    /// When the network was last partitioned.
    parted: Last,
    /// The time of the last reminder.
    reminded: u64,
    /// For the totals: the number of lines of each kind, and the longest delay of a post.
    lines: BTreeMap<News, usize>,
    max_delay_secs: u64,
}

/// The set of those `machines` for which `is_meant` holds.
fn select(machines: Range<usize>, is_meant: impl Fn(usize) -> bool) -> Machines {
    machines.filter(|at| is_meant(*at)).map(|at| 1 << at).sum()
}

impl World {
    fn network(&self) -> Network {
        let running = select(self.all(), |at| self.machines[at].system.is_some());
        let ready = select(self.all(), |at| self.is_ready(at));
        // The machines get their alerts with the first cluster.yaml.
        let senders = running & select(self.all(), |at| self.now > START + HOUR && self.is_online(at));
        let open = select(self.all(), |at| !self.has(at, Defect::BlockedPort));

        let links =
            std::array::from_fn(|at| select(self.all(), |other| at < self.calendar.size && self.is_linked(at, other)));
        let sides = std::array::from_fn(|at| if includes(open, at) { links[at] & open } else { 1 << at });
        let reaching = std::array::from_fn(|at| if includes(running & open, at) { senders & sides[at] } else { 0 });
        let ready_server = self.calendar.servers.iter().find(|at| includes(ready, **at));
        let reaching_api = ready_server.map_or(0, |at| reaching[*at]);

        let is_quiet = self.now >= self.audit.due;
        let has_changed = self.now == self.audit.disturbed;
        Network {
            all: self.calendar.everyone(),
            running,
            ready,
            senders,
            links,
            sides,
            reaching,
            reaching_api,
            is_quiet,
            has_changed,
        }
    }

    /// Records the present faults, and checks that no post is overdue.
    pub fn audit_faults(&mut self) {
        let now = self.now;
        let network = self.network();
        // Long after an event the truth changes only at a full hour, and each post is checked when it comes.
        self.audit.due = if now < self.changed + MAX_DELAY_SECS { now + MINUTE } else { now - now % HOUR + HOUR };
        self.audit_changes(&network);
        self.record_mishaps();
        if self.audit.skips_alerts {
            return;
        }

        self.audit.parted.record(network.sides[0] != network.all, now);
        let silence_secs = self.audit.heartbeat.age(network.senders != 0, now);
        assert!(silence_secs <= MAX_SILENCE_SECS, "the heartbeat has stopped for {silence_secs} s");

        for at in self.all() {
            self.audit.without_api[at].record(!includes(network.reaching_api, at), now);
            self.audit_machine(at, &network);
        }
        self.audit_servers(&network);
        self.audit_upgrades(&network);
        self.audit_stop_post(&network);
    }

    /// Checks that a heartbeat is in time, and restarts the clock for the next one.
    pub fn audit_heartbeat(&mut self) {
        let silence_secs = self.audit.heartbeat.age(!self.audit.skips_alerts, self.now);
        assert!(silence_secs <= MAX_SILENCE_SECS, "the heartbeat comes after {silence_secs} s");
        self.audit.heartbeat = Debt::default();
        self.audit.heartbeat.age(true, self.now);
    }

    /// Checks that each line of a post is true.
    pub fn audit_post(&mut self, sender: usize, post: &Post) {
        self.audit_faults();
        self.log("ALERT", post.text.replace('\n', " | "));
        if self.audit.skips_alerts {
            return;
        }
        let now = self.now;
        let audit = &mut self.audit;

        let was_cut_off = audit.machines[sender].offline.was_true_since(now - HOUR)
            && audit.machines.iter().any(|record| record.had(Matter::Missing, now - MAX_AGE_SECS));
        assert!(!post.items.is_empty() || was_cut_off, "the sender was not cut off");

        if post.items.iter().any(|item| item.news == News::Reminder) {
            let may_not_know =
                audit.disturbed >= audit.reminded || audit.parted.was_true_since(audit.reminded - MAX_AGE_SECS);
            assert!(
                now + MAX_DELAY_SECS >= audit.reminded + DAY || may_not_know,
                "two reminders in one day: at {} and {now}",
                audit.reminded
            );
            audit.reminded = now;
        }

        for item in &post.items {
            let is_bare = item.text.split('\'').any(|it| it.starts_with(INSTALL_NOW) && !it.contains("--only"));
            assert!(!is_bare, "advice that risks all machines: {item:?}");
            *self.audit.lines.entry(item.news).or_default() += 1;
            let is_true =
                self.audit_machine_line(sender, item).unwrap_or_else(|| self.audit_upgrade_line(sender, item));
            assert!(is_true, "an alert that is not true: {item:?}");
        }
    }

    /// Checks that the machines have caught up in the last periods, which have had no new fault.
    pub fn audit_calm(&self) {
        let good = self.releases.iter().rev().filter(|(_, (quality, _))| *quality == Quality::Good);
        let good = good.map(|(version, _)| version).nth(self.needed_windows() - 1).expect("a release");
        // A storm is too short for the upgrade of servers without a spare.
        let must_wait = self.calendar.is_storm && self.calendar.servers.len() == 2;

        for at in self.living().filter(|at| !must_wait && self.calendar.sleeper != Some(*at)) {
            let version = self.machines[at].image.as_ref().expect("an image");
            assert!(version >= good, "{} has only {version}", NAMES[at]);
        }
    }

    /// Offers a good release. Each machine must run it within two windows, or else by the command of a post.
    pub fn audit_progress(&mut self) {
        self.suffer(Incident::Release(Quality::Good));
        self.pass_with_owner(LAST_PERIODS * self.calendar.period_secs);

        let good = self.releases.keys().next_back().cloned();
        let lacking = |world: &World| Vec::from_iter(world.living().filter(|at| world.machines[*at].image != good));
        loop {
            let before = lacking(self);
            if before.is_empty() {
                break;
            }

            let command = before.iter().find_map(|at| self.advised_command(*at));
            self.type_command(&command.unwrap_or_else(|| panic!("{before:?} lack a release, without a post")));
            assert_ne!(lacking(self), before, "the command has not worked");

            // A command takes one machine. The next window takes the others, or a post says what they wait for.
            if lacking(self).iter().any(|at| self.advised_command(*at).is_none()) {
                self.pass(self.calendar.period_secs);
            }
        }
        self.pass(3 * HOUR);
    }

    fn living(&self) -> impl Iterator<Item = usize> {
        self.all().filter(|at| !self.machines[*at].disk.is_dead)
    }

    /// Checks that every living machine has the last edit, and prints the totals of the run.
    pub fn audit_end(&self) {
        let edit = self.edits.last().expect("an edit");
        let has_dead_server = self.servers().any(|at| self.machines[at].disk.is_dead);

        for at in self.living() {
            let name = NAMES[at];
            let system = self.machines[at].system();
            assert_eq!(system.active.keys, edit.keys, "the logins of {name}");
            if !has_dead_server {
                assert_eq!(&system.active.values, &edit.values, "{name}");
                assert_eq!(self.build(at), edit.values.build, "{name}");
            }
        }

        let Audit { upgrades, lines, max_delay_secs, .. } = &self.audit;
        upgrades.check_end(self.living().count() == self.calendar.size);
        eprintln!(
            "seed {}: {} of {} releases tried, {} rollbacks, {} edits, {} bad changes, {} posts with \
             {lines:?}, the slowest after {max_delay_secs} s",
            self.seed,
            upgrades.tried.len(),
            self.releases.len() - 1,
            upgrades.rollbacks.len(),
            self.edits.len(),
            self.audit.changes.victims.len(),
            self.inbox.posts,
        );
    }
}
