//! Judges a restart of k3s for new certificates or a new address of the host. Such a restart cannot be undone, so a
//! failed trial lasts until k3s works again.

use serde::{Deserialize, Serialize};

use crate::judge::{Judge, K3S_STEADY_TIME, K3S_TIMEOUT, Sight, Verdict};
use base::Time;

/// The state of k3s at one observation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum State {
    /// The unit is up.
    Up {
        /// Its process.
        pid: i32,
        /// Whether the Node is Ready.
        is_ready: bool,
    },
    /// It stops, waits or starts.
    Starting,
    /// It has failed, or keeps restarting.
    Failing,
    /// The owner has stopped it.
    Off,
}

/// The trial of one restart.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct Trial {
    judge: Judge,
    former_pid: i32,
    was_ready: bool,
    /// The last process that was up.
    pid: i32,
    /// Whether the restart has failed.
    pub has_failed: bool,
}

impl Trial {
    /// Begins before the restart; `None` if k3s is not up, so that there is nothing to lose.
    pub fn begin(before: State, now: Time) -> Option<Trial> {
        let State::Up { pid, is_ready } = before else { return None };
        let judge = Judge::until(now + K3S_TIMEOUT);
        Some(Trial { judge, former_pid: pid, was_ready: is_ready, pid, has_failed: false })
    }

    /// The trial after this observation; `None` if it is over. `is_intact` says whether everything else that worked
    /// before the restart still works. It is called only while k3s works.
    pub fn after(mut self, state: State, now: Time, is_intact: impl FnOnce() -> bool) -> Option<Trial> {
        if let State::Up { pid, .. } = state
            && pid != self.pid
        {
            self.pid = pid;
            self.judge.interrupt();
        }

        let sight = match state {
            State::Off => return None,
            State::Failing => Sight::Crashing,
            State::Up { pid, is_ready } => {
                let has_restarted = pid != self.former_pid;
                let is_as_ready_as_before = is_ready || !self.was_ready;
                if has_restarted && is_as_ready_as_before && is_intact() { Sight::Working } else { Sight::Broken }
            }
            State::Starting => Sight::Broken,
        };
        match self.judge.look(now, sight, K3S_STEADY_TIME) {
            Verdict::Passed => None,
            Verdict::Failed => Some(Trial { has_failed: true, ..self }),
            Verdict::Open => Some(self),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::State::{Failing, Off, Starting, Up};
    use super::{Time, Trial};

    #[test]
    fn a_trial_ends_when_one_new_process_works_as_the_former_did() {
        let ready = |pid| Up { pid, is_ready: true };
        let unready = |pid| Up { pid, is_ready: false };

        // The state before the restart, the observations with their seconds, and whether the trial has then failed.
        // `None` means that no trial is left.
        for (before, looks, has_failed) in [
            (ready(1), vec![(5, ready(1)), (65, ready(1))], Some(false)),
            (ready(1), vec![(5, ready(2)), (65, ready(3))], Some(false)),
            (ready(1), vec![(5, ready(2)), (55, ready(2))], Some(false)),
            (ready(1), vec![(5, ready(2)), (65, ready(2))], None),
            (ready(1), vec![(5, unready(2)), (480, unready(2))], Some(true)),
            (unready(1), vec![(5, unready(2)), (65, unready(2))], None),
            (ready(1), vec![(5, Failing), (65, Failing), (70, Starting), (75, ready(2))], Some(true)),
            (ready(1), vec![(5, Failing), (65, Failing), (900, ready(2)), (960, ready(2))], None),
            (ready(1), vec![(5, Failing), (10, Off)], None),
            (Starting, vec![(5, Failing)], None),
        ] {
            let mut trial = Trial::begin(before, Time::ZERO);
            for (secs, state) in &looks {
                trial = trial.and_then(|trial| trial.after(*state, Time::from_secs(*secs), || true));
            }
            assert_eq!(trial.map(|trial| trial.has_failed), has_failed, "{looks:?}");
        }
    }

    #[test]
    fn a_ready_k3s_does_not_pass_while_a_check_fails() {
        let look = |trial: Option<Trial>, secs, is_intact| {
            trial.unwrap().after(Up { pid: 2, is_ready: true }, Time::from_secs(secs), || is_intact)
        };
        let begun = Trial::begin(Up { pid: 1, is_ready: true }, Time::ZERO);

        let waiting = look(look(begun, 5, false), 70, false);
        let failed = look(waiting, 480, false);
        assert_eq!([waiting, failed].map(|it| it.map(|trial| trial.has_failed)), [Some(false), Some(true)]);
        assert_eq!(look(look(failed, 490, true), 550, true), None);
    }
}
