//! Derives Supervisor's events from PID 1's status documents. A document has the last transitions of each unit. So a
//! state is reported even if it has begun and ended between two documents.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::control::{Process, State};
use crate::plan::{Plan, Program};
use crate::server::Level;
use base::signal;
use units::control::Status;
use units::control::status::HistoryEntry;
use units::unit::{ExitReason, UnitState, shell_status};

/// The periods of the ticks, in seconds.
pub const TICK_SECONDS: [u64; 3] = [5, 60, 3600];

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    /// Its type, such as `TICK_5`.
    pub name: String,
    /// The text after its header.
    pub payload: String,
    /// The line that supervisord logs for it.
    pub line: Option<(Level, String)>,
    /// After the exit of a program: the status of the container, if a listener ends it for this event.
    pub exit_status: Option<u8>,
}

impl Event {
    /// An event that is not logged.
    pub fn new(name: &str, payload: String) -> Event {
        Event { name: name.to_owned(), payload, line: None, exit_status: None }
    }
}

/// Whether a listener for `kind` gets events of the type `name`.
pub fn is_kind_of(name: &str, kind: &str) -> bool {
    kind == "EVENT" || name.strip_prefix(kind).is_some_and(|rest| rest.is_empty() || rest.starts_with('_'))
}

/// The ticks between two Unix times in seconds.
pub fn ticks(before: u64, now: u64) -> impl Iterator<Item = Event> {
    let due = TICK_SECONDS.into_iter().filter(move |period| before / period != now / period);
    due.map(move |period| Event::new(&format!("TICK_{period}"), format!("when:{}", now - now % period)))
}

/// The time from `status` until the next program has run for `startsecs`. The caller needs a timer for that moment,
/// because PID 1 writes no document then.
pub fn next_running(plan: &Plan, status: &Status) -> Option<Duration> {
    let processes = plan.programs.iter().filter_map(|program| Process::find(program, status));
    let missing = processes.filter(|process| process.unit.state == UnitState::Up).map(|process| process.missing_ms());
    missing.filter(|ms| *ms > 0).min().map(Duration::from_millis)
}

/// Remembers what has been reported.
#[derive(Default)]
pub struct Observer {
    groups: BTreeSet<String>,
    /// Whether PID 1 shuts down; `None` before the first document.
    is_stopping: Option<bool>,
    /// The last run of each unit. The key is the name and the time of the first start, which tells the unit from an
    /// earlier one of that name.
    runs: BTreeMap<(String, u64), Run>,
}

impl Observer {
    /// The events since the last call, in their order.
    pub fn observe(&mut self, plan: &Plan, status: &Status) -> Vec<Event> {
        let programs = || plan.programs.iter().filter(|program| program.priority.is_some());
        let groups: BTreeSet<String> = programs().map(|program| program.group.clone()).collect();
        let of_group = |name, group| Event::new(name, format!("groupname:{group}\n"));
        let removed = self.groups.difference(&groups).map(|group| of_group("PROCESS_GROUP_REMOVED", group));
        let added = groups.difference(&self.groups).map(|group| of_group("PROCESS_GROUP_ADDED", group));
        let mut events: Vec<Event> = removed.chain(added).collect();
        self.groups = groups;

        let is_stopping = status.goal.is_some();
        if self.is_stopping != Some(is_stopping) {
            let name = if is_stopping { "SUPERVISOR_STATE_CHANGE_STOPPING" } else { "SUPERVISOR_STATE_CHANGE_RUNNING" };
            let line = match status.shutdown_signal.as_deref() {
                _ if !is_stopping => Some((Level::Info, format!("supervisord started with pid {}", status.pid))),
                Some(signal @ ("TERM" | "INT" | "QUIT")) => {
                    Some((Level::Warn, format!("received SIG{signal} indicating exit request")))
                }
                _ => None,
            };
            events.push(Event { line, ..Event::new(name, String::new()) });
            self.is_stopping = Some(is_stopping);
        }

        let mut changes = Vec::new();
        let mut former = std::mem::take(&mut self.runs);
        for process in programs().filter_map(|program| Process::find(program, status)) {
            let Some(first_start) = process.unit.first_start_us else { continue };
            let key = (process.unit.name.clone(), first_start);
            let mut run = former.remove(&key).unwrap_or_default();
            run.collect_changes(process, status.written, &mut changes);
            self.runs.insert(key, run);
        }
        changes.sort_by_key(|(at, _)| *at);
        events.extend(changes.into_iter().map(|(_, event)| event));
        events
    }
}

/// The last known start of a program. Its times are in milliseconds.
#[derive(Default)]
struct Run {
    /// Counts from 1.
    number: u32,
    started: u64,
    pid: i32,
    reported: Vec<State>,
    /// The last reported state, also of an earlier run.
    state: Option<State>,
    /// The failed starts in a row.
    tries: u32,
}

/// Whether `entry` follows an exit that was not requested.
fn is_exit(entry: &HistoryEntry) -> bool {
    matches!(entry.state, UnitState::Backoff | UnitState::Failed | UnitState::Done)
}

impl Run {
    /// Adds the unreported changes of `process` to `changes`, each with its time.
    fn collect_changes(&mut self, process: Process<'_>, now: u64, changes: &mut Vec<(u64, Event)>) {
        let unit = process.unit;
        // The history is split at each start. The last part is run number `restarts + 1`.
        let runs: Vec<_> = unit.history.chunk_by(|_, next| next.state != UnitState::Starting).collect();
        for (index, entries) in runs.iter().enumerate() {
            let later = &runs[index + 1..];
            let number = unit.restarts.saturating_add(1).saturating_sub(later.len() as u32);
            if number > self.number && entries[0].state == UnitState::Starting {
                *self = Run { number, started: entries[0].at, state: self.state, tries: self.tries, ..Run::default() };
            }
            if number != self.number || number == 0 {
                continue;
            }

            let current_pid = if later.is_empty() { unit.pid } else { None };
            let recorded_pid = entries.iter().find_map(|entry| entry.pid);
            if let Some(pid) = recorded_pid.or(current_pid) {
                self.pid = pid;
            }

            // The status says only whether the last start has failed. After a later exit, that is unknown for this run.
            let has_later_exit = later.iter().copied().flatten().any(is_exit);
            let has_failed = if has_later_exit { None } else { Some(unit.failed_starts.is_some()) };
            // The status has the last two exits. A later run that is still going on has none yet.
            let is_running = unit.pid.is_some() || unit.state == UnitState::Starting;
            let is_last_exit = later.is_empty() || (later.len() == 1 && is_running);
            let exit = if is_last_exit { unit.last_exit } else { unit.previous_exit };
            for (at, state) in self.states(process.program, entries, has_failed, now) {
                if !self.reported.contains(&state) {
                    changes.push((at, self.report(process.program, state, exit)));
                }
            }
        }
    }

    /// The states of this run so far, each with its time. `has_failed` says whether PID 1 counts its start as failed;
    /// it is `None` if the status has that verdict only for a later run.
    fn states(
        &self,
        program: &Program,
        entries: &[HistoryEntry],
        has_failed: Option<bool>,
        now: u64,
    ) -> Vec<(u64, State)> {
        let is_idle = |entry: &&HistoryEntry| matches!(entry.state, UnitState::Off | UnitState::Waiting);
        let is_stop = |entry: &HistoryEntry| entry.state == UnitState::Stopping && entry.pid.is_some();
        let end = entries.iter().find(|entry| is_exit(entry) || is_stop(entry) || is_idle(entry));
        let idle = entries.iter().find(is_idle);
        let running_at = self.started + u64::from(program.start_seconds) * 1000;
        let was_up = entries.iter().any(|entry| entry.state == UnitState::Up);
        let ran_until = end.map_or(now, |end| end.at);
        let has_lasted = self.reported.contains(&State::Running) || (was_up && ran_until >= running_at);
        let is_failed_start = has_failed.unwrap_or(!has_lasted);

        let mut states = vec![(self.started, State::Starting)];
        match end {
            // The start has failed.
            Some(end) if (is_exit(end) && is_failed_start) || self.reported.contains(&State::Backoff) => {
                states.push((end.at, State::Backoff));
                match (end.state, idle) {
                    (UnitState::Failed, _) => states.push((end.at, State::Fatal)),
                    (_, Some(idle)) if idle.state == UnitState::Off => states.push((idle.at, State::Stopped)),
                    _ => {}
                }
            }
            // The program has exited by itself, after a successful start.
            Some(end) if !is_stop(end) && !self.reported.contains(&State::Stopping) => {
                states.extend([(running_at.min(end.at), State::Running), (end.at, State::Exited)]);
            }
            // The program still runs, or was stopped on request.
            _ => {
                if has_lasted {
                    states.push((running_at, State::Running));
                }
                states.extend(end.map(|end| (end.at, State::Stopping)));
                states.extend(idle.map(|idle| (idle.at, State::Stopped)));
            }
        }
        states
    }

    /// Records that `program` has entered `state`, and returns the event.
    fn report(&mut self, program: &Program, state: State, exit: Option<ExitReason>) -> Event {
        let from = self.state.replace(state).unwrap_or(State::Stopped).name();
        self.reported.push(state);
        self.tries = match state {
            State::Backoff => self.tries.saturating_add(1),
            State::Starting => self.tries,
            _ => 0,
        };

        let Program { name, group, exit_codes, start_seconds, .. } = program;
        let has_ended = matches!(state, State::Exited | State::Fatal);
        // If a listener ends the container for this event, the container fails even after exit 0.
        let exit_status = if has_ended { Some(exit.map_or(0, shell_status).max(1)) } else { None };
        let (exit, is_expected) = match exit {
            Some(ExitReason::Code(code)) => (format!("exit status {code}"), exit_codes.contains(&code)),
            Some(ExitReason::Signal { signal, .. }) => (format!("terminated by SIG{}", signal::name(signal)), false),
            other => (other.unwrap_or(ExitReason::Lost).notation(), false),
        };

        let details = match state {
            State::Starting | State::Backoff => format!(" tries:{}", self.tries),
            State::Exited => format!(" expected:{} pid:{}", u8::from(is_expected), self.pid),
            State::Running | State::Stopping | State::Stopped => format!(" pid:{}", self.pid),
            State::Fatal => String::new(),
        };

        let line = match state {
            // PID 1 may have reaped the process before a status had its pid.
            State::Starting if self.pid == 0 => (Level::Info, format!("spawned: '{name}'")),
            State::Starting => (Level::Info, format!("spawned: '{name}' with pid {}", self.pid)),
            State::Running => {
                let reason = format!("process has stayed up for > than {start_seconds} seconds (startsecs)");
                (Level::Info, format!("success: {name} entered RUNNING state, {reason}"))
            }
            State::Exited if is_expected => (Level::Info, format!("exited: {name} ({exit}; expected)")),
            State::Exited | State::Backoff => (Level::Warn, format!("exited: {name} ({exit}; not expected)")),
            State::Stopping => (Level::Info, format!("waiting for {name} to stop")),
            State::Stopped => {
                (if is_expected { Level::Info } else { Level::Warn }, format!("stopped: {name} ({exit})"))
            }
            State::Fatal => {
                (Level::Info, format!("gave up: {name} entered FATAL state, too many start retries too quickly"))
            }
        };

        let payload = format!("processname:{name} groupname:{group} from_state:{from}{details}");
        Event { name: format!("PROCESS_STATE_{}", state.name()), payload, line: Some(line), exit_status }
    }
}
