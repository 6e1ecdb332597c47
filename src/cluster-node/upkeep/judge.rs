//! The verdict of every trial: of an image, of settings, of a k3s binary, and of a restart of k3s. A change has passed
//! when the node has worked for a while without a break. It has failed if the node does not work at the deadline, or if
//! k3s keeps crashing. [`checks`](crate::checks) says what has to work, and each change has its own way back.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use base::Time;

/// The time that k3s gets to work again. It is shorter than the maintenance lease.
pub const K3S_TIMEOUT: Duration = Duration::from_secs(480);
/// How long a node with k3s must work. Kubernetes shows a Node as Ready for 50 s after its kubelet has ended.
pub const K3S_STEADY_TIME: Duration = Duration::from_secs(60);
/// A k3s that keeps crashing for this long has failed, without a wait for the deadline.
const CRASHING_TIME: Duration = Duration::from_secs(60);

/// What one observation shows of the node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sight {
    /// Everything works that did before the change.
    Working,
    /// Something does not.
    Broken,
    /// k3s has failed, or keeps restarting.
    Crashing,
    /// k3s runs, and the checks were not repeated.
    Unchecked,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    Open,
    Passed,
    /// A later observation may still pass, for a change that has no way back.
    Failed,
}

/// The state of one trial.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct Judge {
    #[serde(with = "base::time::seconds")]
    pub deadline: Time,
    #[serde(default, with = "base::time::seconds")]
    good_since: Option<Time>,
    #[serde(default, with = "base::time::seconds")]
    restarting_since: Option<Time>,
}

impl Judge {
    pub fn until(deadline: Time) -> Judge {
        Judge { deadline, good_since: None, restarting_since: None }
    }

    /// Restarts the time for which the node must work without a break, as when k3s has a new process.
    pub fn interrupt(&mut self) {
        self.good_since = None;
    }

    /// Records an observation, and returns the verdict. The node must work for `steady`, which may last beyond the
    /// deadline.
    pub fn look(&mut self, now: Time, sight: Sight, steady: Duration) -> Verdict {
        self.restarting_since = if sight == Sight::Crashing { self.restarting_since.or(Some(now)) } else { None };
        self.good_since = match sight {
            Sight::Working => self.good_since.or(Some(now)),
            Sight::Unchecked => self.good_since,
            Sight::Broken | Sight::Crashing => None,
        };

        let keeps_crashing = self.restarting_since.is_some_and(|since| now.since(since) >= CRASHING_TIME);
        match self.good_since {
            Some(since) if sight == Sight::Working && now.since(since) >= steady => Verdict::Passed,
            None if keeps_crashing || now >= self.deadline => Verdict::Failed,
            _ => Verdict::Open,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Sight::{Broken, Crashing, Unchecked, Working};
    use super::Verdict::{Failed, Open, Passed};
    use super::{Judge, K3S_STEADY_TIME, Time};

    #[test]
    fn a_change_passes_when_it_works_steadily_and_fails_at_its_deadline_or_by_crashes() {
        for looks in [
            [(0, Working, Open), (59, Working, Open), (60, Working, Passed)],
            [(0, Working, Open), (30, Broken, Open), (60, Working, Open)],
            [(0, Working, Open), (60, Unchecked, Open), (61, Working, Passed)],
            [(0, Unchecked, Open), (479, Broken, Open), (480, Unchecked, Failed)],
            [(470, Working, Open), (500, Working, Open), (510, Broken, Failed)],
            [(0, Crashing, Open), (59, Crashing, Open), (60, Crashing, Failed)],
            [(0, Crashing, Open), (30, Broken, Open), (60, Crashing, Open)],
            [(480, Broken, Failed), (900, Working, Open), (960, Working, Passed)],
        ] {
            let mut judge = Judge::until(Time::from_secs(480));
            for (secs, sight, verdict) in looks {
                assert_eq!(judge.look(Time::from_secs(secs), sight, K3S_STEADY_TIME), verdict, "{looks:?}");
            }
        }
    }
}
