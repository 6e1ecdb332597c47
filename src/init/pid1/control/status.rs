//! Writes the status document `/run/cluster-os/status.json` after each change, and prints the status table on SIGUSR1.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::path::Path;
use std::time::{Duration, SystemTime};

use super::status_file::StatusFile;
use crate::children::cgroup::Cgroups;
use crate::common::{PROGRAM, clock, logger};
use base::Time;
use sys::file::safe_directory;
use sys::process;
use units::control::{Change, Status, Usage, status};
use units::unit::Machine;

/// The minimum time between two writes. Changes within that time are written together.
const MIN_WRITE_INTERVAL: Duration = Duration::from_millis(100);
/// The minimum time between two writes if a client waits, per unit of the table. A write takes about that long, so a
/// flood of requests gets at most half of PID 1's time.
const PROMPT_INTERVAL_PER_UNIT: Duration = Duration::from_micros(20);
/// The delay before a change that no request caused is written: a unit that is restarted passes several states within a
/// few milliseconds. There is no delay after an exit that starts no process.
const DEBOUNCE: Duration = Duration::from_millis(10);
/// The pause after a first failed write. It doubles with each further failure. A change is written without this pause.
const MIN_RETRY_DELAY: Duration = Duration::from_millis(500);
/// The maximum pause between two attempts.
const MAX_RETRY_DELAY: Duration = Duration::from_secs(60);

/// The status document, and when to write it.
#[derive(Default)]
pub struct StatusWriter {
    /// `None` without a runtime directory.
    file: Option<StatusFile>,
    /// Set after a failed write, which was logged: when to try again at the latest.
    retry: Option<Time>,
    pause: Duration,
    /// The node's part of the document.
    pub node: status::Node,
    /// The hash of the state that was last written.
    written: u64,
    /// The hash of `Machine::stamp` and of the node at the last check. It is cheap to compute, and tells whether
    /// anything may have changed.
    stamp: u64,
    /// The number of requests at the last check.
    requests: u64,
    /// Until this time, a client probably waits for the outcome of its request.
    awaited_until: Time,
    /// The minimum time between two writes for which a client waits.
    prompt_interval: Duration,
    /// When the first change came that is not written yet.
    first_change: Option<Time>,
    /// No other change is expected soon.
    skips_debounce: bool,
    /// When the document was last written.
    last: Option<Time>,
    /// When to write the document next.
    due: Option<Time>,
    /// Set if a request for the status is not answered yet; true if the table is also to be printed.
    pub asked: Option<bool>,
    /// When a request for the status was last answered.
    pub answered: Option<Time>,
}

impl StatusWriter {
    /// Creates the writer of `DIRECTORY/status.json`. `node` is the node's part of the document.
    pub fn new(directory: Option<&Path>, node: status::Node) -> StatusWriter {
        let [time_zone, time_zone_directory] = ["TZ", "TZDIR"].map(|name| std::env::var(name).ok());
        let node = status::Node {
            program: PROGRAM.to_owned(),
            pid: process::own_pid(),
            time_zone,
            time_zone_directory,
            ..node
        };
        StatusWriter { file: directory.map(StatusFile::new), pause: MIN_RETRY_DELAY, node, ..StatusWriter::default() }
    }

    /// Records a successful reload of the unit table. Returns the new generation.
    pub fn reloaded(&mut self, changes: Vec<Change>) -> u64 {
        let table = &mut self.node.table;
        table.generation = table.generation.saturating_add(1);
        table.ended = table.ended.saturating_add(1);
        table.mistakes = 0;
        table.error = None;
        table.changes = changes;
        table.generation
    }

    /// Records a failed reload: its reason, and the number of errors in the files.
    pub fn not_reloaded(&mut self, error: String, mistakes: usize) {
        let table = &mut self.node.table;
        table.ended = table.ended.saturating_add(1);
        table.mistakes = u64::try_from(mistakes).unwrap_or(u64::MAX);
        table.error = Some(error);
    }

    /// Changes the directory of the document.
    pub fn write_to(&mut self, directory: &Path) {
        self.file = Some(StatusFile::new(directory));
    }

    /// Plans a write of the document, because its file is missing.
    pub fn write_again(&mut self, now: Time) {
        self.file.iter_mut().for_each(StatusFile::forget_reserve);
        self.retry = Some(now);
        self.pause = MIN_RETRY_DELAY;
    }

    /// Whether the last write failed and is to be repeated now.
    pub fn is_retried(&self, now: Time) -> bool {
        self.retry.is_some_and(|retry| retry <= now)
    }

    /// When to call [`StatusWriter::refresh`] at the latest.
    pub fn deadline(&self) -> Option<Time> {
        let answer = self.asked.map(|_| self.answer_due());
        answer.into_iter().chain(self.due).min()
    }

    /// Answers a request for the status, and writes the document if something has changed. Answers and writes are each
    /// at least 100 ms apart, unless a client waits. `is_busy` says that more changes follow at once, which delays the
    /// write.
    pub fn refresh(&mut self, now: Time, machine: &Machine, cgroups: &Cgroups, is_busy: bool) {
        let units = u32::try_from(machine.table().units.len()).unwrap_or(u32::MAX);
        self.prompt_interval = PROMPT_INTERVAL_PER_UNIT.saturating_mul(units);
        if machine.request_counts().count() != self.requests || self.node.table.reading {
            self.awaited_until = now + MIN_WRITE_INTERVAL;
        }

        if let Some(print) = self.asked
            && self.answer_due() <= now
        {
            self.asked = None;
            self.answered = Some(now);
            // The resource usage of units is read for a request, not at every change.
            let usage = |name: &str| cgroups.usage(name);
            self.stamp = self.hashed(machine.stamp());
            self.requests = machine.request_counts().count();
            self.first_change = None;
            self.skips_debounce = false;
            self.write(now, machine, &usage, self.hashed(machine.digest()), print);
        }

        if self.file.is_none() {
            return;
        }

        let stamp = self.hashed(machine.stamp());
        let requests = machine.request_counts().count();
        let due = if stamp != self.stamp {
            let first_change = *self.first_change.get_or_insert(now);
            let has_new_request = requests != self.requests;
            let earliest = match machine.goal() {
                _ if has_new_request => first_change,
                // During a shutdown there is no hurry: the node is gone before its document is read, or a process waits
                // for the node to exit.
                Some(_) => first_change + MIN_WRITE_INTERVAL,
                None if is_busy => first_change + MIN_WRITE_INTERVAL,
                None if self.skips_debounce => first_change,
                None => first_change + DEBOUNCE,
            };
            let interval = if first_change < self.awaited_until { self.prompt_interval } else { MIN_WRITE_INTERVAL };
            self.last.map_or(earliest, |last| earliest.max(last + interval))
        } else if let Some(retry) = self.retry {
            retry
        } else {
            self.due = None;
            return;
        };

        if due > now {
            self.due = Some(due);
            return;
        }

        self.stamp = stamp;
        self.requests = requests;
        self.first_change = None;
        self.skips_debounce = false;

        let state_hash = self.hashed(machine.digest());
        if state_hash != self.written || self.retry.is_some() {
            self.write(now, machine, &|_| None, state_hash, false);
        } else {
            self.due = None;
        }
    }

    /// Removes the delay for the last change, because no other change is expected soon.
    pub fn skip_debounce(&mut self) {
        self.skips_debounce = true;
    }

    /// Requests the status: the next [`StatusWriter::refresh`] writes the document even without a change, and prints
    /// the table unless `quiet`. Repeated requests are answered together, so they do not fill the log.
    pub fn ask(&mut self, quiet: bool) {
        let prints_table = !quiet || self.asked == Some(true);
        self.asked = Some(prints_table);
    }

    /// When the next request may be answered.
    fn answer_due(&self) -> Time {
        let is_quiet = self.asked == Some(false);
        let interval = if is_quiet { self.prompt_interval } else { MIN_WRITE_INTERVAL };
        self.answered.map_or(Time::ZERO, |answered| answered + interval)
    }

    /// A hash of everything that counts as a change. Texts that only change with time are not included.
    fn hashed(&self, machine: u64) -> u64 {
        let mut hash = DefaultHasher::new();
        (machine, &self.node.table, &self.node.renewals).hash(&mut hash);
        hash.finish()
    }

    /// Writes the document, with the resource usage of the units, and prints the table if `print` is set.
    fn write(
        &mut self,
        now: Time,
        machine: &Machine,
        usage: &dyn Fn(&str) -> Option<Usage>,
        state_hash: u64,
        print: bool,
    ) {
        let node = status::Node { requests: machine.request_counts().clone(), ..self.node.clone() };
        let views = machine.views(now);
        let goal = machine.goal();
        let wall_clock_millis = wall_clock_millis(now);

        if print {
            logger::text(&Status::new(&views, goal, now, wall_clock_millis, &node).table());
        }

        self.due = None;
        self.last = Some(now);
        self.written = state_hash;

        let Some(file) = &mut self.file else { return };
        let written = file.replace(&Status::text(&views, goal, now, wall_clock_millis, &node, usage));
        if let Err(error) = &written
            && self.retry.is_none()
        {
            log::warn!(
                "unable to write {}: {}; trying again",
                safe_directory::display_path(file.path()).display(),
                logger::cause(error)
            );
        }

        if written.is_ok() {
            self.pause = MIN_RETRY_DELAY;
            self.retry = None;
        } else {
            self.pause = MAX_RETRY_DELAY.min(self.pause.saturating_mul(2));
            self.retry = Some(now + self.pause);
        }
        self.due = self.retry;
    }
}

/// The Unix time at `now`, the beginning of the turn, in milliseconds. The turn may have taken long since.
fn wall_clock_millis(now: Time) -> u64 {
    let today = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    let then = today.saturating_sub(clock::time().since(now));
    u64::try_from(then.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::common::clock;
    use base::Time;

    #[test]
    fn the_wall_clock_time_is_that_of_the_start_of_the_turn() {
        let now = clock::time();
        let earlier = wall_clock_millis(Time::from_nanos(now.nanos() - 5_000_000_000));
        // A second of tolerance: the thread may be held up between the two clocks.
        let elapsed_millis = wall_clock_millis(now) - earlier;
        assert!((4_000..6_000).contains(&elapsed_millis), "{elapsed_millis:?}");
    }
}
