//! Says what the unit k3s waits for while it starts, and when that has taken too long.

use std::time::Duration;

use base::UnixTime;
use base::duration::format_secs;
use k3s_policy::condition::Condition;
use k3s_policy::log::with_last_error;
use node::state::node_restore;
use node::{Paths, clock, supervisor};
use units::control::UnitStatus;
use units::unit::UnitState;
use upkeep::judge::K3S_TIMEOUT;

/// The time that kubelet gets to make the node Ready, once k3s is up.
const READY_TIMEOUT: Duration = Duration::from_secs(120);

/// A start of the unit k3s.
pub(super) struct Startup {
    /// What it waits for.
    step: String,
    /// Whether k3s has reported readiness.
    is_up: bool,
    elapsed: Duration,
    timeout: Duration,
}

impl Startup {
    /// The last start; `None` if PID 1 does not try to run k3s.
    pub fn read(paths: &Paths) -> Option<Startup> {
        let unit = supervisor::units().into_iter().find(|unit| unit.name == "k3s")?;
        let startup = Startup::of(&unit, clock::clocks().unix())?;

        // A download of volumes may take days, and has its own finding.
        Some(if node_restore::holds_k3s(paths) { Startup { timeout: Duration::MAX, ..startup } } else { startup })
    }

    fn of(unit: &UnitStatus, now: UnixTime) -> Option<Startup> {
        let step = match unit.state {
            UnitState::Up => "waiting for kubelet",
            UnitState::Starting => unit.status.as_deref().unwrap_or("waiting for k3s"),
            UnitState::Waiting | UnitState::Backoff => unit.why.as_deref().unwrap_or("waiting for k3s"),
            _ => return None,
        };
        let is_up = unit.state == UnitState::Up;
        let timeout = if is_up { READY_TIMEOUT } else { K3S_TIMEOUT };
        Some(Startup { step: step.to_owned(), is_up, elapsed: now.since(UnixTime::from_millis(unit.since)), timeout })
    }

    /// The state of a node that has joined before, and is not Ready by the `answer` of Kubernetes.
    pub fn later_condition(self, answer: Condition, log: &[String]) -> Condition {
        if self.elapsed < self.timeout {
            return Condition { starting: Some(self.step), ..answer };
        }
        // A running k3s logs many errors that have nothing to do with the state of its node.
        if self.is_up {
            return answer;
        }
        Condition { why: answer.why.map(|why| with_last_error(why, log)), ..answer }
    }

    /// The state of a node on which kubelet has never had credentials. `log` has the last lines of the unit.
    pub fn first_condition(self, log: &[String]) -> Condition {
        let Startup { step, elapsed, timeout, .. } = self;
        let step = with_last_error(step, log);

        if elapsed < timeout {
            return Condition::first_start(step);
        }
        Condition::not_ready(format!("k3s has not come up in {}: {step}", format_secs(elapsed.as_secs())))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::{Condition, Startup, UnixTime};

    fn startup(state: &str, seconds: u64) -> Option<Startup> {
        let unit = json!({
            "name": "k3s", "description": "", "since": 0, "restarts": 0, "state": state, "history": [],
            "status": "k3s agent at 10.42.0.7",
        });
        Startup::of(&serde_json::from_value(unit).unwrap(), UnixTime::from_secs(seconds))
    }

    fn first_condition(state: &str, seconds: u64, log: &[&str]) -> Option<Condition> {
        Some(startup(state, seconds)?.first_condition(&Vec::from_iter(log.iter().map(ToString::to_string))))
    }

    #[test]
    fn a_first_start_becomes_a_finding_with_the_last_error() {
        let log = ["level=error earlier run", "node-agent: info: K3S: started", "level=error 401", "level=info retry"];

        let early = first_condition("starting", 479, &log[..2]).unwrap();
        assert_eq!(early.text(), "starting; k3s agent at 10.42.0.7");
        assert_eq!(early.finding(), None);

        let late = first_condition("starting", 480, &log).unwrap().finding().unwrap();
        let cause = "k3s has not come up in 8m: k3s agent at 10.42.0.7; its log says: level=error 401";
        assert!(late.text.ends_with(cause), "{late}");
        assert!(!late.is_waiting);
    }

    #[test]
    fn a_later_start_that_takes_too_long_quotes_the_last_error() {
        let answer = Condition::not_ready("kubelet is silent".to_owned());
        let log = ["level=error 401".to_owned()];
        let condition = |state, seconds| startup(state, seconds).unwrap().later_condition(answer.clone(), &log);

        assert_eq!(condition("starting", 479).starting.unwrap(), "k3s agent at 10.42.0.7");
        assert_eq!(condition("starting", 480).why.unwrap(), "kubelet is silent; its log says: level=error 401");
        assert_eq!(condition("up", 480), answer);
    }

    #[test]
    fn a_unit_that_is_skipped_does_not_start() {
        assert_eq!(first_condition("skipped", 480, &[]), None);
    }
}
