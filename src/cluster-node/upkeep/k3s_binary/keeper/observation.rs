//! What this process has seen of the new k3s during its trial. This is not stored, so it begins anew after a power cut.

use std::time::Duration;

use crate::judge::{Judge, K3S_STEADY_TIME, K3S_TIMEOUT, Sight, Verdict};
use crate::k3s_binary::{Facts, Service};
use base::Time;

/// The observations of one trial. Its times count from the start of the unit.
pub(super) struct Observation {
    judge: Judge,
    /// The unit's count of starts at the last poll.
    starts: u32,
    /// The text of the last failed check.
    regression: Option<String>,
}

impl Observation {
    pub fn new(facts: &Facts) -> Observation {
        let judge = Judge::until(Time::ZERO + facts.elapsed + K3S_TIMEOUT);
        Observation { judge, starts: facts.starts, regression: None }
    }

    /// Takes the state of the unit `k3s`. Returns the cause if the trial has failed.
    pub fn judge_unit(&mut self, facts: &Facts) -> Option<String> {
        if facts.starts != self.starts {
            self.starts = facts.starts;
            self.judge.interrupt();
        }

        let (sight, cause) = match facts.service {
            Service::Down => (Sight::Crashing, "it does not start".to_owned()),
            _ if facts.keeps_restarting => (Sight::Crashing, "it keeps restarting".to_owned()),
            Service::Starting => (Sight::Broken, self.timeout_cause()),
            Service::Up => (Sight::Unchecked, self.timeout_cause()),
        };
        let verdict = self.judge.look(Time::ZERO + facts.elapsed, sight, K3S_STEADY_TIME);
        (verdict == Verdict::Failed).then_some(cause)
    }

    /// The cause that is reported if the trial fails at its deadline.
    fn timeout_cause(&self) -> String {
        let cause = self.regression.as_deref().unwrap_or("it is not ready");
        format!("after {} s, {cause}", K3S_TIMEOUT.as_secs())
    }

    /// Whether the time of the trial is over.
    pub fn is_over(&self, elapsed: Duration) -> bool {
        Time::ZERO + elapsed >= self.judge.deadline
    }

    /// Takes the result of the checks. Returns whether the trial has passed.
    pub fn judge_checks(&mut self, elapsed: Duration, regression: Option<String>) -> bool {
        let sight = if regression.is_some() { Sight::Broken } else { Sight::Working };
        if regression.is_some() {
            self.regression = regression;
        }
        self.judge.look(Time::ZERO + elapsed, sight, K3S_STEADY_TIME) == Verdict::Passed
    }
}
