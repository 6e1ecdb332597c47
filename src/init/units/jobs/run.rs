//! Tells from a job's state and history whether its last run has ended, or was cut off by a shutdown.

use crate::unit::UnitState::{self, Backoff, Done, Failed, Off, Skipped, Starting, Stopping, Stuck, Up, Waiting};

/// The progress of the last run of a job.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Run {
    /// No run is in progress or requested.
    #[default]
    Idle,
    /// A run is requested, and its process is not started yet.
    Requested,
    /// A run is in progress, or waits for a retry.
    Running,
    /// The node shuts down, and the last run has not reached its end.
    CutOff,
    /// The node shuts down, and the last run has ended by itself.
    EndedBeforeShutdown,
}

impl Run {
    /// `history` has the last states of the job, oldest first. `is_pending`: a request for it is not completed yet.
    pub fn of(state: UnitState, history: &[UnitState], is_pending: bool, shuts_down: bool) -> Run {
        if shuts_down {
            // A run that ends by itself during a shutdown goes straight to `off`. One that is stopped goes by `stopping`.
            let after_start = history.rsplit(|state| *state == Starting).next().unwrap_or_default();
            let has_ended = after_start == [Off] || after_start.iter().any(|state| matches!(state, Done | Failed));
            return if has_ended { Run::EndedBeforeShutdown } else { Run::CutOff };
        }
        match state {
            Off | Done | Failed | Skipped if !is_pending => Run::Idle,
            Off | Done | Failed | Skipped | Waiting => Run::Requested,
            Starting | Up | Stopping | Stuck | Backoff => Run::Running,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shutdown_cuts_off_only_a_run_that_had_not_ended() {
        for (history, expected) in [
            (&[Waiting, Starting][..], Run::CutOff),
            (&[Starting, Done, Waiting, Starting, Stopping, Off], Run::CutOff),
            (&[Starting, Backoff, Off], Run::CutOff),
            (&[Starting, Off], Run::EndedBeforeShutdown),
            (&[Starting, Done, Off], Run::EndedBeforeShutdown),
            (&[Starting, Stopping, Failed], Run::EndedBeforeShutdown),
        ] {
            assert_eq!(Run::of(history[history.len() - 1], history, false, true), expected, "{history:?}");
        }

        assert_eq!(Run::of(Off, &[Starting, Stopping, Off], false, false), Run::Idle, "a stop by hand ends the run");
        assert_eq!(Run::of(Done, &[Starting, Done], true, false), Run::Requested);
    }
}
