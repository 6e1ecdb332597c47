//! The re-exec of PID 1: the trial run of the new program, the counters, and the limit for restarts after a crash.

use std::time::Duration;

use serde::Deserialize;

use super::json::objects;
use crate::unit::{ExitReason, SpawnError, messages};
use base::Time;

/// The timeout for the trial run of a new program. It only reads the snapshot and creates no process, which takes
/// milliseconds.
pub const TRIAL_RUN_TIMEOUT: Duration = Duration::from_secs(10);

/// Faults older than this, counted from the newest one, are ignored.
const FAULT_WINDOW: Duration = Duration::from_secs(300);
/// PID 1 restarts itself after up to this many faults within `FAULT_WINDOW`; one more is too many.
const MAX_FAULTS: usize = 3;

/// Counters of the re-execs of PID 1.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Deserialize)]
pub struct ReexecCounts {
    /// The number of re-execs on request.
    pub done: u64,
    /// The number of refused requests.
    pub refused: u64,
    /// Why the last request was refused; `None` if it was not.
    pub refusal: Option<String>,
    /// The number of restarts after a fault of PID 1.
    pub broken: u64,
}

objects! {
    ReexecCounts { done, refused, refusal, broken, }
}

/// A trial run of a new program, which checks that the program can continue from our snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TrialRun {
    /// The pid of the trial run.
    pub pid: i32,
    /// The deadline.
    until: Time,
    /// True after the deadline has passed.
    late: bool,
    /// Why the program could not be executed.
    not_run: Option<String>,
}

impl TrialRun {
    /// A trial run by the process `pid`, with a deadline [`TRIAL_RUN_TIMEOUT`] after `now`.
    pub fn new(pid: i32, now: Time) -> TrialRun {
        TrialRun { pid, until: now + TRIAL_RUN_TIMEOUT, late: false, not_run: None }
    }

    /// When to call [`TrialRun::is_late`]; `None` after the deadline has passed.
    pub fn deadline(&self) -> Option<Time> {
        (!self.late).then_some(self.until)
    }

    /// Returns true once, at the first call after the deadline: the caller then kills the process.
    pub fn is_late(&mut self, now: Time) -> bool {
        let late = !self.late && now >= self.until;
        self.late |= late;
        late
    }

    /// Records that the program could not be executed.
    pub fn not_run(&mut self, error: &SpawnError) {
        self.not_run = Some(messages::errno_text(error.errno));
    }

    /// The result of the trial run, from the exit of the process and its output `answer`.
    ///
    /// # Errors
    /// The reason why the new program cannot continue.
    pub fn ended(&self, how: ExitReason, answer: &str) -> Result<(), String> {
        match (&self.not_run, self.late, answer.split_once(' ')) {
            (Some(cause), _, _) => Err(format!("it could not be run: {cause}")),
            (None, true, _) => {
                Err(format!("it did not answer within {}", messages::format_duration(TRIAL_RUN_TIMEOUT)))
            }
            (None, false, Some((YES, _))) if how == ExitReason::Code(0) => Ok(()),
            (None, false, Some((NO, why))) => Err(why.to_owned()),
            (None, false, _) => Err(format!("it does not know what it was asked: it {}", messages::describe_exit(how))),
        }
    }
}

const YES: &str = "yes";
const NO: &str = "no";

/// The output of a trial run: `result` is the version of the program, or the reason why it cannot continue.
pub fn answer(result: Result<&str, &str>) -> String {
    match result {
        Ok(version) => format!("{YES} {version}"),
        Err(why) => format!("{NO} {why}"),
    }
}

/// Whether PID 1 must not restart itself after the newest of `faults`. They are times in nanoseconds, newest first; 0
/// is an empty entry.
pub fn too_many_faults(faults: &[u64]) -> bool {
    let Some(newest) = faults.first() else { return false };
    let newest = Time::from_nanos(*newest);
    let times = faults.iter().filter(|nanos| **nanos > 0).map(|nanos| Time::from_nanos(*nanos));
    times.filter(|time| newest.since(*time) < FAULT_WINDOW).count() > MAX_FAULTS
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::unit::{Errno, ExitReason, SpawnError};
    use base::Time;

    fn at(second: u64) -> Time {
        Time::from_nanos(second * 1_000_000_000)
    }

    #[test]
    fn a_trial_succeeds_only_with_a_yes_and_exit_status_0() {
        let trial = TrialRun::new(7, at(1));
        let kill = ExitReason::Signal { signal: base::signal::Signal(libc::SIGKILL), core: false };

        for (how, output, expected) in [
            (ExitReason::Code(0), answer(Ok("clusteros-init 2.0")), Ok(())),
            (ExitReason::Code(1), answer(Err("it is of version 2")), Err("it is of version 2")),
            (ExitReason::Code(0), answer(Err("no")), Err("no")),
            (ExitReason::Code(0), String::new(), Err("it does not know what it was asked: it exited with status 0")),
            (ExitReason::Code(64), "yes".into(), Err("it does not know what it was asked: it exited with status 64")),
            (kill, answer(Ok("x")), Err("it does not know what it was asked: it was killed by SIGKILL")),
        ] {
            assert_eq!(trial.ended(how, &output), expected.map_err(str::to_owned), "{output}");
        }
    }

    #[test]
    fn a_late_or_failed_trial_counts_as_a_refusal() {
        let mut trial = TrialRun::new(7, at(1));
        assert_eq!(trial.deadline(), Some(at(11)));
        assert!(!trial.is_late(at(10)));
        assert!(trial.is_late(at(11)));
        assert!(!trial.is_late(at(12)));
        assert_eq!(trial.deadline(), None);
        let yes = answer(Ok("x"));
        assert_eq!(trial.ended(ExitReason::Code(0), &yes), Err("it did not answer within 10 s".to_owned()));
        trial.not_run(&SpawnError::exec(Errno(2)));
        let message = trial.ended(ExitReason::Code(127), &yes);
        assert_eq!(message, Err("it could not be run: no such file or directory".to_owned()));
    }

    #[test]
    fn the_fourth_fault_in_five_minutes_is_one_too_many() {
        let nanos = |seconds: [u64; 4]| seconds.map(|second| at(second).nanos());
        assert!(!too_many_faults(&[]));
        assert!(!too_many_faults(&nanos([9, 0, 0, 0])));
        assert!(!too_many_faults(&nanos([9, 8, 7, 0])));
        assert!(too_many_faults(&nanos([9, 8, 7, 6])));
        assert!(too_many_faults(&nanos([305, 8, 7, 6])));
        assert!(!too_many_faults(&nanos([306, 8, 7, 6])));
    }
}
