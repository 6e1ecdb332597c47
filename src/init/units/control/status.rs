//! The status document: PID 1 writes it to `/run/cluster-os/status.json`, all other programs read it.
//!
//! Its times are milliseconds of Unix time, computed back from the time of writing. They stay consistent if the clock
//! was set in the meantime.

use std::path::Path;

use serde::{Deserialize, Deserializer};

use super::json::{Json, list, name, objects};
use super::{ReexecCounts, Reload, Usage};
use crate::unit::{ExitReason, Goal, Operation, Reason, RequestCounts, Transition, UnitState, UnitView};
use base::Time;

/// The version of the document. It is incremented when a member changes its meaning or is removed, not when one is
/// added.
pub const VERSION: u32 = 1;

/// The runtime directory of PID 1, which contains the document. If several PID 1s share `/run`, each further one uses a
/// subdirectory of it whose name is a number.
pub const RUNTIME_DIR: &str = "/run/cluster-os";
/// At a reload, a `when` that names an unset variable holds if this directory has a file with the name of the variable.
/// So a unit can turn on other units, depending on its own configuration.
pub const SWITCH_DIR: &str = "/run/cluster-os/switches";
/// The runtime directory if [`RUNTIME_DIR`] belongs to another user: this prefix, then the uid of PID 1.
pub const USER_RUNTIME_DIR_PREFIX: &str = "/run/cluster-os-";
/// The prefixes that replace [`USER_RUNTIME_DIR_PREFIX`] if PID 1 may not write to `/run`. Docker, Podman and Kubernetes
/// mount a writable `/dev/shm` also in a container with a read-only root.
pub const FALLBACK_RUNTIME_DIR_PREFIXES: [&str; 2] = ["/dev/shm/cluster-os-", "/tmp/cluster-os-"];
/// The directory of the notify sockets, relative to the runtime directory.
pub const NOTIFY_DIR: &str = "notify";
/// The file on which PID 1 holds a lock as long as it runs, relative to the runtime directory.
pub const LOCK_FILE: &str = "notify/lock";
/// The file in the runtime directory on which `node-agent start` holds a flock, also under another init.
pub const AGENT_LOCK_FILE: &str = "agent.lock";

/// The space that is reserved for each unit in the text of the document, so that the buffer rarely has to grow.
const USUAL_UNIT_BYTES: usize = 640;

/// The start of the name of the private directory of `initctl run`, in which PID 1 then finds its table.
pub const PRIVATE_DIR_PREFIX: &str = "initctl-run-";
/// The places for that directory, in their order. `/dev/shm` is writable for any uid under a read-only root, but it is
/// small, and all containers of a pod share it.
pub const PRIVATE_DIR_PARENTS: [&str; 3] = ["/run", "/tmp", "/dev/shm"];

/// Whether `directory` has the name of a private directory. PID 1 removes such a directory at its exit.
pub fn is_private_directory(directory: &Path) -> bool {
    directory.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(PRIVATE_DIR_PREFIX.as_bytes()))
}

/// Parses the name of the subdirectory of a further PID 1: a number from 2 on.
pub fn number_of(name: &str) -> Option<u32> {
    name.parse().ok().filter(|number: &u32| *number > 1 && number.to_string() == name)
}

/// The data of the document that does not belong to a unit.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Node {
    /// Program and version, such as `clusteros-init 0.1.0`.
    pub program: String,
    /// PID 1's pid in its own pid namespace: 1 unless it runs as a subreaper.
    pub pid: i32,
    /// When PID 1 started.
    pub started: Time,
    /// Counts of the requests to PID 1.
    pub requests: RequestCounts,
    /// The state and the result of the last reload of the unit table.
    pub table: Reload,
    /// Counts of the re-execs of PID 1.
    pub renewals: ReexecCounts,
    /// Whether it holds [`LOCK_FILE`].
    pub locks: bool,
    /// `TZ` in PID 1's environment.
    pub time_zone: Option<String>,
    /// `TZDIR` in PID 1's environment.
    pub time_zone_directory: Option<String>,
    /// [`Status::shutdown_signal`].
    pub shutdown_signal: Option<String>,
    /// [`Status::logd_idle_since`].
    pub logd_idle_since: Option<u64>,
}

/// The document.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
pub struct Status {
    pub version: u32,
    /// Program and version, such as `clusteros-init 0.1.0`.
    pub program: String,
    /// PID 1's pid in its own pid namespace.
    pub pid: i32,
    /// The generation of the running unit table.
    pub generation: u64,
    /// `running` or `stopping`.
    pub phase: String,
    /// The goal of the shutdown: `exit`, `power-off`, `reboot` or `halt`; `None` while running.
    pub goal: Option<String>,
    /// When PID 1 started.
    pub started: u64,
    /// The uptime of the kernel when PID 1 started, in milliseconds.
    pub booted_ms: Option<u64>,
    /// When the document was written.
    pub written: u64,
    /// Counts of the requests to PID 1.
    #[serde(default)]
    pub requests: RequestCounts,
    /// The state and the result of the last reload of the unit table.
    #[serde(default)]
    pub table: Reload,
    /// Counts of the re-execs of PID 1, on request and after a crash.
    #[serde(default)]
    pub renewals: ReexecCounts,
    /// [`LOCK_FILE`] if PID 1 holds this lock as long as it runs. Earlier versions do not lock it.
    pub lock: Option<String>,
    /// `TZ` in PID 1's environment. Without it the zone of the node is that of `/etc/localtime`.
    pub time_zone: Option<String>,
    /// `TZDIR` in PID 1's environment.
    pub time_zone_directory: Option<String>,
    /// The name of the signal that has begun the shutdown, such as `TERM`.
    pub shutdown_signal: Option<String>,
    /// When `logd` last made progress, if that was long ago and lines waited at the last request for the status. The
    /// lines may have arrived just before, so `logd` is stalled only if a later document has the same value.
    pub logd_idle_since: Option<u64>,
    /// The units in the order of the table. Requests refer to a unit by its index.
    pub units: Vec<UnitStatus>,
}

/// One unit in the document.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
pub struct UnitStatus {
    pub name: String,
    /// Its description; empty if it has none.
    pub description: String,
    pub state: UnitState,
    /// The reason for the state as a text for people, if there is one to report.
    pub why: Option<String>,
    /// Why the unit is off, stopping, in backoff or failed, as a value. `None` also for a reason of a later version.
    #[serde(default, deserialize_with = "known_reason")]
    pub reason: Option<Reason>,
    /// The pid of its main process.
    pub pid: Option<i32>,
    /// When it entered the state.
    pub since: u64,
    /// When the state ends by itself, if it does.
    pub until: Option<u64>,
    /// `schedule`, if it is a job that is not disabled.
    pub schedule: Option<String>,
    /// `catch-up` of a job, if it is true.
    pub catch_up: Option<bool>,
    /// `time-zone` of a job.
    pub time_zone: Option<String>,
    /// True for a job that has given up: its schedule does not start it again until a request has started it.
    pub gave_up: Option<bool>,
    /// True for a job that waits for a unit that is down.
    pub blocked: Option<bool>,
    /// When a job last started.
    pub last_start: Option<u64>,
    /// When the last successful run of a job ended.
    pub last_success: Option<u64>,
    /// When a job starts next. PID 1 does not know it; `initctl` adds it.
    pub next_start: Option<u64>,
    /// The number of starts after the first.
    pub restarts: u32,
    /// For a unit with `supervisor` whose last unrequested exit was a failed start: the number of those in a row.
    pub failed_starts: Option<u32>,
    /// For a unit with `supervisor`: the exit before `last_exit`.
    pub previous_exit: Option<ExitReason>,
    /// How its main process last exited.
    pub last_exit: Option<ExitReason>,
    /// Milliseconds from the last start to ready.
    pub ready_ms: Option<u64>,
    /// The number of probes of its `health` that have failed in a row, if it has `health` and is up.
    pub failed_probes: Option<u32>,
    /// The text of its last `STATUS=` notification.
    pub status: Option<String>,
    /// Why the last `stop` command of a unit without a main process has failed.
    pub stop_failed: Option<String>,
    /// The number of requests for the unit, including refused ones.
    #[serde(default)]
    pub requests: u64,
    /// Why the last request was refused, if it was.
    pub refusal: Option<String>,
    /// The request that is not completed yet.
    pub pending: Option<Operation>,
    /// The units that it needs. A `?` at the end marks an optional one: the unit also starts if that one is skipped or
    /// off.
    #[serde(default)]
    pub needs: Vec<String>,
    /// The units to which it is bound.
    #[serde(default)]
    pub binds: Vec<String>,
    /// The units that it wants.
    #[serde(default)]
    pub wants: Vec<String>,
    /// Microseconds from the start of PID 1 until the unit first waited for its dependencies.
    pub first_waiting_us: Option<u64>,
    /// Microseconds from the start of PID 1 until the first start of the unit.
    pub first_start_us: Option<u64>,
    /// Microseconds from the start of PID 1 until the unit was first ready or done.
    pub first_ready_us: Option<u64>,
    /// Its resource usage, if it has a cgroup and the document was written on request.
    pub usage: Option<Usage>,
    /// Its last state changes, oldest first.
    #[serde(default)]
    pub history: Vec<HistoryEntry>,
}

/// A state change in the history of a unit.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
pub struct HistoryEntry {
    /// When the unit entered the state.
    pub at: u64,
    /// The state that the unit entered.
    pub state: UnitState,
    /// The pid of its main process at that time, if known.
    pub pid: Option<i32>,
    /// The reason, if there was one to report.
    pub why: Option<String>,
}

impl Status {
    /// Creates the document. `goal`: how the node ends, if it is shutting down. `wall` is the Unix time at `now`, in
    /// milliseconds.
    pub fn new(views: &[UnitView<'_>], goal: Option<Goal>, now: Time, wall: u64, node: &Node) -> Status {
        Status {
            version: VERSION,
            program: node.program.clone(),
            pid: node.pid,
            generation: node.table.generation,
            phase: if goal.is_none() { "running" } else { "stopping" }.to_owned(),
            goal: goal.map(|goal| goal.word().to_owned()),
            started: unix_millis(node.started, now, wall),
            booted_ms: Some(millis(node.started.since(Time::ZERO))),
            written: wall,
            requests: node.requests.clone(),
            table: node.table.clone(),
            renewals: node.renewals.clone(),
            lock: node.locks.then(|| LOCK_FILE.to_owned()),
            time_zone: node.time_zone.clone(),
            time_zone_directory: node.time_zone_directory.clone(),
            shutdown_signal: node.shutdown_signal.clone(),
            logd_idle_since: node.logd_idle_since,
            units: views.iter().map(|view| UnitStatus::new(view, node.started, now, wall)).collect(),
        }
    }

    /// The document as JSON, with the usage of each unit. The units are converted one at a time: as values, all of them
    /// need several times the memory of their text.
    pub fn text(
        views: &[UnitView<'_>],
        goal: Option<Goal>,
        now: Time,
        wall: u64,
        node: &Node,
        usage: &dyn Fn(&str) -> Option<Usage>,
    ) -> String {
        let unit = |view| {
            let unit = UnitStatus::new(view, node.started, now, wall);
            UnitStatus { usage: usage(&unit.name), ..unit }
        };
        Status::new(&[], goal, now, wall, node).with_units(views.iter().map(unit))
    }

    /// The document as JSON, one unit a line, with a newline at the end.
    pub fn to_json(&self) -> String {
        self.with_units(self.units.iter())
    }

    /// Writes all members of the document, with `units` instead of its own.
    fn with_units(&self, units: impl Iterator<Item = impl Json>) -> String {
        let mut text = String::with_capacity((units.size_hint().0 + 1) * USUAL_UNIT_BYTES);
        text.push('{');
        let mut member = |key: &str, value: &dyn Json| {
            name(key, &mut text);
            value.write(&mut text);
        };

        member("version", &self.version);
        member("program", &self.program);
        member("pid", &self.pid);
        member("generation", &self.generation);
        member("phase", &self.phase);
        member("goal", &self.goal);
        member("started", &self.started);
        member("booted_ms", &self.booted_ms);
        member("written", &self.written);
        member("requests", &self.requests);
        member("table", &self.table);
        member("renewals", &self.renewals);

        let optional = [
            ("lock", &self.lock),
            ("time_zone", &self.time_zone),
            ("time_zone_directory", &self.time_zone_directory),
            ("shutdown_signal", &self.shutdown_signal),
        ];
        for (key, value) in optional.into_iter().filter(|(_, value)| value.is_some()) {
            member(key, value);
        }
        if let Some(time) = &self.logd_idle_since {
            member("logd_idle_since", time);
        }

        name("units", &mut text);
        list(units, "\n", &mut text);
        text + "}\n"
    }
}

objects! {
    RequestCounts { taken, refused, refusal, }
    UnitStatus {
        name,
        description,
        state,
        why,
        reason if is_some,
        pid,
        since,
        until,
        schedule if is_some,
        catch_up if is_some,
        time_zone if is_some,
        gave_up if is_some,
        blocked if is_some,
        last_start if is_some,
        last_success if is_some,
        next_start if is_some,
        restarts,
        failed_starts if is_some,
        previous_exit if is_some,
        last_exit,
        ready_ms,
        failed_probes if is_some,
        status,
        stop_failed if is_some,
        requests,
        refusal,
        pending,
        needs,
        binds,
        wants,
        first_waiting_us,
        first_start_us,
        first_ready_us,
        usage if is_some,
        history,
    }
    // There are many of these entries, so absent members are left out.
    HistoryEntry { at, state, pid if is_some, why if is_some, }
}

impl UnitStatus {
    /// Converts the state of one unit to its form in the document.
    fn new(view: &UnitView<'_>, started: Time, now: Time, wall: u64) -> UnitStatus {
        let firsts = view.history.milestones();
        let micros_after_start = |first: Option<Time>| first.map(|first| micros(first.since(started)));
        UnitStatus {
            name: view.name.to_owned(),
            description: view.description.to_owned(),
            state: view.state,
            why: view.why.clone(),
            reason: view.reason,
            pid: view.pid.map(|pid| pid.0),
            since: unix_millis(view.since, now, wall),
            until: view.until.map(|until| unix_millis(until, now, wall)),
            schedule: view.schedule.map(str::to_owned),
            catch_up: (view.schedule.is_some() && view.catch_up).then_some(true),
            time_zone: view.schedule.and(view.time_zone).map(str::to_owned),
            gave_up: view.gave_up.then_some(true),
            blocked: view.blocked.then_some(true),
            last_start: view.schedule.and(view.started).map(|started| unix_millis(started, now, wall)),
            last_success: view.schedule.and(view.history.last_success).map(|ended| unix_millis(ended, now, wall)),
            next_start: None,
            restarts: view.restarts,
            failed_starts: (view.history.failed_starts > 0).then_some(view.history.failed_starts),
            previous_exit: view.history.previous_exit,
            last_exit: view.last_exit,
            ready_ms: view.ready_after.map(millis),
            failed_probes: view.failed_probes,
            status: view.status.map(str::to_owned),
            stop_failed: view.stop_failed.map(str::to_owned),
            requests: view.requests.taken.saturating_add(view.requests.refused),
            refusal: view.requests.refusal.clone(),
            pending: view.pending,
            needs: view.dependencies.needs().collect(),
            binds: view.dependencies.binds().map(str::to_owned).collect(),
            wants: view.dependencies.wants().map(str::to_owned).collect(),
            first_waiting_us: micros_after_start(firsts.waiting),
            first_start_us: micros_after_start(firsts.starting),
            first_ready_us: micros_after_start(firsts.ready),
            usage: None,
            history: view.history.transitions().map(|one| HistoryEntry::new(one, now, wall)).collect(),
        }
    }

    /// Whether the unit is in its intended state: up, done or skipped; for a job also off, or while it runs or is
    /// about to.
    pub fn settled(&self) -> bool {
        match self.state {
            UnitState::Up | UnitState::Done | UnitState::Skipped => true,
            UnitState::Off | UnitState::Waiting | UnitState::Starting | UnitState::Stopping => {
                self.schedule.is_some() && self.blocked.is_none()
            }
            UnitState::Backoff | UnitState::Stuck | UnitState::Failed => false,
        }
    }

    /// Whether the unit is in its intended state, and the last probe of its `health` has not failed.
    pub fn well(&self) -> bool {
        self.settled() && self.failed_probes.is_none_or(|failed| failed == 0)
    }

    /// Whether it is disabled, by the table or on request. A job that waits for its time is not.
    pub fn off(&self) -> bool {
        self.state == UnitState::Off && self.schedule.is_none()
    }
}

impl HistoryEntry {
    fn new(transition: &Transition, now: Time, wall: u64) -> HistoryEntry {
        HistoryEntry {
            at: unix_millis(transition.at, now, wall),
            state: transition.state,
            pid: transition.pid.map(|pid| pid.0),
            why: transition.why.as_deref().map(str::to_owned),
        }
    }
}

/// Reads a reason. One that a newer PID 1 has added is `None`, so that the rest of the document stays readable.
fn known_reason<'de, D: Deserializer<'de>>(from: D) -> Result<Option<Reason>, D::Error> {
    Ok(Option::<String>::deserialize(from)?.and_then(|word| Reason::named(&word)))
}

/// Converts `then` to Unix time in milliseconds, given that `now` is `wall`.
fn unix_millis(then: Time, now: Time, wall: u64) -> u64 {
    // `then` may be before or after `now`. `since` saturates, so one of the two spans is zero.
    wall.saturating_add(millis(then.since(now))).saturating_sub(millis(now.since(then)))
}

fn micros(span: std::time::Duration) -> u64 {
    u64::try_from(span.as_micros()).unwrap_or(u64::MAX)
}

fn millis(span: std::time::Duration) -> u64 {
    u64::try_from(span.as_millis()).unwrap_or(u64::MAX)
}
