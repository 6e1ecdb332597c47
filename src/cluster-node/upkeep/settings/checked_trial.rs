//! Judges a change of settings while the machine holds the maintenance lease for it. The change is good if the checks
//! that have passed before it pass again, for a while. The agent may restart with the change, so this is part of the
//! [`State`](super::change::State).

use std::collections::BTreeSet;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::difference::Effect;
use super::shared_config::stop::Stop;
use crate::checks::{Check, Results};
use crate::judge::{self, Judge, K3S_STEADY_TIME, K3S_TIMEOUT, Sight};
use crate::k3s_binary::Switch;
use base::Time;

/// The time for a change that does not restart k3s, and how long all checks must pass after it.
const TIMEOUT: Duration = Duration::from_secs(180);
const STEADY_TIME: Duration = Duration::from_secs(10);
/// The longest time for the download of a k3s, the drain, and the trial of the unit `k3s-binary`.
const SWITCH_TIMEOUT: Duration = Duration::from_secs(3600);

/// What works on the machine now.
#[derive(Clone, Debug)]
pub struct Examination {
    /// The checks.
    pub results: Results,
    /// The text of the finding about the unit `k3s`, if that has failed or keeps restarting.
    pub k3s_failure: Option<String>,
    /// How far the unit `k3s-binary` is.
    pub switch: Switch,
}

/// What a [`CheckedTrial`] judges.
#[derive(Clone, PartialEq, Eq, Deserialize, Serialize)]
pub enum Subject {
    /// A version of cluster.yaml. Its failure leads to this stop.
    Shared(Stop),
    /// A node.yaml, with the previous file if the machine may safely go back to that.
    Own(Option<Vec<u8>>),
    /// The former settings, after a trial has failed. If they work, the failure was not caused by another computer, and
    /// this stop is recorded.
    Rollback(Option<Stop>),
}

/// Why a change is not good.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct Problem {
    /// What does not work.
    pub text: String,
    /// Whether a computer that is off would explain it.
    pub may_be_external: bool,
}

impl Problem {
    fn not_applied() -> Problem {
        Problem::own("the unit node-yaml or node-agent has not applied it in time")
    }

    fn own(text: &str) -> Problem {
        Problem { text: text.to_owned(), may_be_external: false }
    }
}

/// How a [`CheckedTrial`] ends.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// Everything works as before.
    Good,
    /// The change has failed.
    Bad(Problem),
    /// The new k3s cannot be tried yet, for this cause.
    Postponed(String),
}

/// What the next boot needs to resume the trial of a node.yaml.
#[derive(PartialEq, Eq, Deserialize, Serialize)]
pub struct Unproven {
    /// The node.yaml that is on trial.
    pub(super) content: Vec<u8>,
    #[serde(rename = "probation")]
    pub(super) checked_trial: CheckedTrial,
}

/// A trial whose verdict comes from the machine's checks, and not from the owner's confirmation.
#[derive(Clone, PartialEq, Eq, Deserialize, Serialize)]
pub struct CheckedTrial {
    pub subject: Subject,
    /// The checks that have passed before it.
    pub checks: BTreeSet<Check>,
    #[serde(flatten)]
    judge: Judge,
    #[serde(with = "base::time::seconds")]
    began: Time,
    effects: BTreeSet<Effect>,
    had_k3s_failed: bool,
    problem: Problem,
}

impl CheckedTrial {
    /// Begins to judge a change with these `effects`, on a machine that was like `before`.
    pub fn new(now: Time, subject: Subject, effects: BTreeSet<Effect>, before: &Examination) -> CheckedTrial {
        let trial = CheckedTrial {
            subject: subject.clone(),
            checks: before.results.passed(),
            judge: Judge::until(now),
            began: now,
            effects,
            had_k3s_failed: before.k3s_failure.is_some(),
            problem: Problem::not_applied(),
        };
        trial.continued(now, subject)
    }

    /// Begins again for another subject, with the same checks.
    #[must_use]
    pub fn continued(self, now: Time, subject: Subject) -> CheckedTrial {
        let restarts_k3s = self.effects.contains(&Effect::K3s) || self.effects.contains(&Effect::K3sBinary);
        let deadline = now + if restarts_k3s { K3S_TIMEOUT } else { TIMEOUT };
        CheckedTrial { subject, judge: Judge::until(deadline), began: now, ..self }
    }

    /// The time at which the trial fails, unless it has passed by then.
    pub fn deadline(&self) -> Time {
        self.judge.deadline
    }

    /// Begins again after a reboot. The same power cut may have hit other computers, so their checks no longer count.
    pub(super) fn rebooted(mut self, now: Time) -> CheckedTrial {
        self.checks.retain(|check| !check.depends_on_others());
        let subject = self.subject.clone();
        CheckedTrial { problem: Problem::not_applied(), ..self }.continued(now, subject)
    }

    /// Whether the change, and so its rollback, restarts k3s even without another binary.
    pub(super) fn has_k3s_settings(&self) -> bool {
        self.effects.contains(&Effect::K3s)
    }

    /// The verdict, if there is one. An `examination` must have been made after the units have got the change.
    pub fn judge(&mut self, now: Time, examination: Option<&Examination>) -> Option<Verdict> {
        // The unit `node-yaml` rolls back at this time, whatever the checks say.
        if now >= self.deadline() {
            return Some(Verdict::Bad(self.problem.clone()));
        }
        let Examination { results, k3s_failure, switch } = examination?;

        let changes_binary = self.effects.contains(&Effect::K3sBinary);
        match switch {
            _ if !changes_binary => {}
            Switch::Done => {}
            Switch::Failed(cause) => return Some(Verdict::Bad(Problem::own(cause))),
            // The trial goes on: k3s has restarted with the other new settings, and they need a verdict before a second
            // machine gets them.
            Switch::Postponed(_) if self.has_k3s_settings() => {}
            Switch::Postponed(cause) => return Some(Verdict::Postponed(cause.clone())),
            Switch::Running => {
                self.problem = Problem::own("the switch to the new k3s has not ended within an hour");
                self.judge = Judge::until((now + K3S_TIMEOUT).min(self.began + SWITCH_TIMEOUT));
                return None;
            }
        }

        let may_have_broken_k3s = !self.had_k3s_failed && self.has_k3s_settings();
        let k3s_failure = if may_have_broken_k3s { k3s_failure.as_deref() } else { None };
        let regression = results
            .regressions(&self.checks)
            .next()
            .map(|(check, finding)| Problem { text: finding.text.clone(), may_be_external: check.may_fail_anyway() });
        let sight = if let Some(failure) = k3s_failure {
            self.problem = Problem::own(failure);
            Sight::Crashing
        } else if let Some(problem) = regression {
            self.problem = problem;
            Sight::Broken
        } else {
            Sight::Working
        };

        let steady = if self.has_k3s_settings() { K3S_STEADY_TIME } else { STEADY_TIME };
        match (self.judge.look(now, sight, steady), switch) {
            (judge::Verdict::Open, _) => None,
            (judge::Verdict::Failed, _) => Some(Verdict::Bad(self.problem.clone())),
            (judge::Verdict::Passed, Switch::Postponed(cause)) if changes_binary => {
                Some(Verdict::Postponed(cause.clone()))
            }
            (judge::Verdict::Passed, _) => Some(Verdict::Good),
        }
    }
}
