//! The unit table after all checks. [`Unit`] holds every key of a unit, with defaults filled in.

pub mod attributes;
pub(crate) mod builtin_units;
pub mod cgroup;
pub(crate) mod dependency_index;
pub(crate) mod dependency_names;
pub mod difference;
pub(crate) mod give_up;
pub(crate) mod graph;
pub(crate) mod log;
pub mod node_secrets;
pub(crate) mod readiness;
pub(crate) mod signal_forwarding;
pub(crate) mod supervisor;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::named_enum::named;
use super::{Attributes, GiveUp, Health, Log, Ready, Supervisor};
use base::signal::Signal;
use cgroup::Knob;
pub use give_up::Backoff;

/// The unit table of a node of a cluster, for nodes that have no table of their own.
pub const SHIPPED_TABLE: &str = include_str!("../../../../../rootfs/etc/cluster-os/units.toml");

/// The index of a unit in its table.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct UnitId(pub u16);

impl UnitId {
    /// The index into `Table::units`.
    pub fn index(self) -> usize {
        usize::from(self.0)
    }
}

/// All units, in the order of the files. Names are unique, all references are resolved, and there is no cycle.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Table {
    /// The units; a [`UnitId`] is an index into this.
    pub units: Vec<Unit>,
}

/// The index of each unit, by name.
pub(super) type Index<'a> = BTreeMap<&'a str, usize>;

impl Table {
    /// The index of each of its units, by name.
    pub(super) fn index(&self) -> Index<'_> {
        self.units.iter().map(|unit| unit.name.as_str()).zip(0..).collect()
    }
}

/// A unit. Keys that are not in the table have their default.
#[derive(Clone, Debug, PartialEq)]
pub struct Unit {
    /// The name in the table: lower-case letters, digits, `-`, `_`, `.`; at most 64 bytes.
    pub name: String,
    pub kind: Kind,
    /// `exec`: program and arguments; never empty.
    pub exec: Vec<String>,
    /// `needs`: units that must be ready or done before this one starts. With a trailing `?` a skipped one counts, too.
    pub needs: Vec<Need>,
    /// `binds`: as `needs`. This unit also stops before them, and restarts after them.
    pub binds: Vec<UnitId>,
    /// `wants`: this unit starts after they have settled, or after 30 s.
    pub wants: Vec<UnitId>,
    /// `when`: conditions. If one does not hold, the unit is skipped.
    pub when: When,
    pub ready: Ready,
    pub health: Option<Health>,
    pub restart: Restart,
    pub backoff: Backoff,
    /// `give-up`; `None`: the unit is always restarted.
    pub give_up: Option<GiveUp>,
    /// `permanent-exit`: exits after which the unit is not restarted.
    pub permanent_exit: Vec<ExitRule>,
    /// `success-exit`: exits that count as success beside exit 0. `None`: [`CLEAN_EXIT_SIGNALS`] for a service, no
    /// others for a oneshot.
    pub success_exit: Option<Vec<ExitRule>>,
    /// `start-timeout`: from exec to ready; `None` for no limit.
    pub start_timeout: Option<Duration>,
    /// `stop-timeout`: the timeout of the `stop` command, and again from the stop signal to SIGKILL.
    pub stop_timeout: Duration,
    /// `stop-timeout = "runtime"`: in a shutdown, the time until SIGKILL depends on who has asked for it.
    pub follows_runtime: bool,
    /// `stop-signal`; SIGCONT follows it.
    pub stop_signal: Signal,
    /// `reload-signal`: the signal that `initctl reload UNIT` sends to the main process.
    pub reload_signal: Option<Signal>,
    /// `stop`: a command that runs before the stop signal. It also runs when a unit that is done is stopped.
    pub stop: Option<Vec<String>>,
    /// `finish`: a command that runs after each exit of the main process.
    pub finish: Option<Vec<String>>,
    pub kill: Kill,
    pub notify_from: NotifyFrom,
    /// `watchdog`: a unit that is up and sends no `WATCHDOG=1` for this long gets SIGABRT.
    pub watchdog: Option<Duration>,
    /// `env`: added to PID 1's environment.
    pub env: BTreeMap<String, String>,
    /// The keys for the attributes of its processes.
    pub attributes: Attributes,
    pub log: Log,
    /// `forward`: signals to PID 1 that are forwarded to this unit while it is up.
    pub forward: Vec<Signal>,
    /// `rewrite`: replacements for some of these signals, each signal at most once.
    pub rewrite: Vec<Rewrite>,
    /// `schedule`: the times of a job, a oneshot that starts on request. [`crate::jobs`] reads them.
    pub schedule: Option<String>,
    /// `catch-up`: a run that was missed while the node was off runs once.
    pub catch_up: bool,
    /// `run-at-start`: the job also starts with the table.
    pub run_at_start: bool,
    /// `time-zone`: the zone of `schedule`; `None` for that of the node.
    pub time_zone: Option<String>,
    /// Not a key: the processes that a run leaves behind continue, as under cron. True for a job without `kill`.
    pub keeps_tasks: bool,
    /// `pid-file = false`: no process that the main process leaves behind is its daemon.
    pub is_foreground: bool,
    pub supervisor: Option<Box<Supervisor>>,
    pub enabled: bool,
    pub description: String,
    /// Not a key: this unit is the command given on the command line. Its exit shuts the node down.
    pub main: bool,
    /// Not a key: this unit starts before and stops after all others (PID 1's own `logd`).
    pub last: bool,
}

impl Unit {
    /// A unit with `exec` and every other key at its default.
    pub fn new(name: &str, exec: Vec<String>) -> Unit {
        Unit {
            name: name.to_owned(),
            kind: Kind::Service,
            exec,
            needs: Vec::new(),
            binds: Vec::new(),
            wants: Vec::new(),
            when: When::default(),
            ready: Ready::Exec,
            health: None,
            restart: Restart::Always,
            backoff: Backoff::default(),
            give_up: None,
            permanent_exit: Vec::new(),
            success_exit: None,
            start_timeout: None,
            stop_timeout: DEFAULT_STOP_TIMEOUT,
            follows_runtime: false,
            stop_signal: Signal::TERM,
            reload_signal: None,
            stop: None,
            finish: None,
            kill: Kill::Cgroup,
            notify_from: NotifyFrom::Main,
            watchdog: None,
            env: BTreeMap::new(),
            attributes: Attributes::default(),
            log: Log::default(),
            forward: Vec::new(),
            rewrite: Vec::new(),
            schedule: None,
            catch_up: false,
            run_at_start: false,
            time_zone: None,
            keeps_tasks: false,
            is_foreground: false,
            supervisor: None,
            enabled: true,
            description: String::new(),
            main: false,
            last: false,
        }
    }

    /// Whether it starts with the table, and not only on request.
    pub fn starts_automatically(&self) -> bool {
        self.enabled && (self.schedule.is_none() || self.run_at_start)
    }

    /// Whether it is a job that is not retried. Its `give-up` then counts failed runs.
    pub fn counts_failed_runs(&self) -> bool {
        self.schedule.is_some() && self.restart == Restart::Never
    }

    /// Replaces the ids of the units that it refers to. A reference is removed if `new_id` returns `None` for it.
    pub(super) fn renumber(&mut self, new_id: impl Fn(UnitId) -> Option<UnitId>) {
        self.needs = self.needs.iter().filter_map(|need| Some(Need { unit: new_id(need.unit)?, ..*need })).collect();
        for ids in [&mut self.binds, &mut self.wants] {
            *ids = ids.iter().filter_map(|id| new_id(*id)).collect();
        }
    }
}

/// One entry of `needs`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Need {
    pub unit: UnitId,
    /// Written with a trailing `?`: a skipped or disabled unit satisfies it.
    pub optional: bool,
}

named! {
    /// `type`.
    pub enum Kind {
        /// Runs until stopped.
        Service = "service",
        /// Runs to completion; exit 0 makes it `done`.
        Oneshot = "oneshot",
    }
}

named! {
    /// `restart`.
    pub enum Restart {
        /// After every exit that was not requested.
        Always = "always",
        /// After every such exit, except a success.
        OnFailure = "on-failure",
        /// Never. An exit without success leads to `failed`.
        Never = "never",
    }
}

named! {
    /// `kill`: the processes that a stop ends.
    pub enum Kill {
        /// The process group of the main process, then everything that is left in the unit's cgroup. Without cgroups,
        /// PID 1 finds those other processes by a mark that they inherit.
        Cgroup = "cgroup",
        /// The process group of the main process.
        Group = "group",
        /// Only the main process. The processes that it leaves behind run until the shutdown.
        Main = "main",
    }
}

named! {
    /// `notify-from`: the processes whose sd_notify messages count.
    pub enum NotifyFrom {
        /// Only the main process.
        Main = "main",
        /// Every process in the unit's cgroup. Without cgroups: in its process group.
        Cgroup = "cgroup",
    }
}

/// One entry of `permanent-exit` or `success-exit`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExitRule {
    /// An exit code.
    Code(u8),
    /// An exit by this signal.
    Signal(Signal),
}

/// The default of `stop-timeout`.
pub const DEFAULT_STOP_TIMEOUT: Duration = Duration::from_secs(10);

/// The signals that count as a clean exit of a service, as in systemd.
pub const CLEAN_EXIT_SIGNALS: [Signal; 4] = [Signal::TERM, Signal(libc::SIGINT), Signal::HUP, Signal(libc::SIGPIPE)];

/// `when`: conditions. All that are given must hold.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct When {
    /// This environment variable is set, and is neither empty, `0`, `false`, `no` nor `off`.
    pub env: Option<String>,
    /// This program is found in `PATH`.
    pub program: Option<String>,
    /// This path exists.
    pub path: Option<String>,
    /// PID 1 runs in a container (`true`) or on a machine of its own (`false`).
    pub container: Option<bool>,
}

/// One entry of `rewrite`: it replaces or drops a signal that is forwarded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rewrite {
    /// The signal that PID 1 gets.
    pub from: Signal,
    /// The signal that the unit gets; `None` if it gets nothing.
    pub to: Option<Signal>,
}

/// Limits in the table that the system cannot enforce.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnenforcedLimits {
    /// The units with such limits: `web, db`.
    pub units: String,
    /// Their keys: `memory-max, pids-max`.
    pub keys: String,
}

/// The limits of enabled units in `table` whose knobs are missing in `knobs`; `None` if there are none.
pub fn unenforced_limits(table: &Table, knobs: &[Knob]) -> Option<UnenforcedLimits> {
    let mut units: Vec<&str> = Vec::new();
    let mut missing: BTreeSet<Knob> = BTreeSet::new();
    for unit in table.units.iter().filter(|unit| unit.enabled) {
        let is_missing = |knob: &Knob| !knobs.contains(knob);
        let mut unenforced = unit.attributes.cgroup.iter().map(|setting| setting.knob).filter(is_missing).peekable();
        if unenforced.peek().is_some() {
            units.push(unit.name.as_str());
            missing.extend(unenforced);
        }
    }
    if units.is_empty() {
        return None;
    }

    let keys: Vec<&str> = missing.into_iter().map(Knob::word).collect();
    Some(UnenforcedLimits { units: units.join(", "), keys: keys.join(", ") })
}
