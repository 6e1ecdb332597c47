//! What the [`Keeper`] reports: how far the switch is, and the finding for the status. Nothing here changes it.

use super::{Failure, Keeper};
use crate::k3s_binary::choice::Choice;
use crate::k3s_binary::trial::Phase;
use crate::k3s_binary::{ARCHITECTURE, Action, Facts, Switch};
use config::k3s_binary::{K3sBinary, KEY};
use findings::{Finding, Kind, Severity, key_of};

impl Failure {
    /// Whether [`Action::Judge`] has objected or the lease was refused, as opposed to a fault of this machine or of the
    /// binary.
    fn is_objection(&self) -> bool {
        matches!(self.action, Action::Judge(_) | Action::TakeLease)
    }
}

impl Keeper {
    /// The text for a trial that has failed, once it is known whether the machine goes back.
    fn trial_failure(&self, facts: &Facts) -> Option<String> {
        if self.is_trying(facts) {
            return None;
        }

        let text = match &self.trial()?.phase {
            Phase::Running => return None,
            Phase::Failed(cause) => {
                format!("{cause}. The previous k3s is back; see 'initctl logs k3s', and name another one in {KEY}")
            }
            Phase::Stuck(text) | Phase::Withdrawn(text) => text.clone(),
        };
        Some(format!("the new k3s has failed its trial: {text}"))
    }

    /// How far the machine is with the wanted binary, after [`Keeper::next`] for these facts.
    pub fn switch(&self, facts: &Facts) -> Switch {
        if self.is_trying(facts) || facts.must_restart {
            return Switch::Running;
        }

        let is_about_wanted = self.trial().map(|trial| trial.binary) == self.wanted().map(|binary| binary.sha256);
        match (self.trial_failure(facts), &self.failure) {
            (Some(text), _) if is_about_wanted => Switch::Failed(text),
            _ if self.pending(facts).is_none() => Switch::Done,
            (_, Some(failure)) => failure.verdict.clone(),
            _ => Switch::Running,
        }
    }

    /// Like [`Keeper::switch`], for a binary from the image's list. A patch release counts as done, since no change of
    /// the settings waits for it.
    pub fn listed_switch(&self, facts: &Facts, choice: &Choice) -> Switch {
        match choice {
            Choice::Stay | Choice::Patch(_) | Choice::Held(_) => Switch::Done,
            Choice::Lacking(lack) => Switch::Postponed(lack.to_string()),
            Choice::Needed(_) => self.switch(facts),
        }
    }

    /// Like [`Keeper::problem`], for a binary from the list. A machine that lacks only a patch release is healthy.
    pub fn listed_problem(&self, facts: &Facts, choice: &Choice) -> Option<Finding> {
        match (choice, &self.failure) {
            (Choice::Lacking(lack), _) if facts.has_run && !facts.has_program => {
                Some(lack.clone().with_severity(Severity::Error))
            }
            (Choice::Lacking(lack), _) => Some(lack.clone()),
            _ if self.trial.is_some() => self.problem(facts),
            (Choice::Held(cause), _) => {
                let message = format!("the new k3s waits: {cause}");
                Some(Finding::from_message(Severity::Note, Kind::K3sBinary, "the-new-k3s-waits", message))
            }
            (Choice::Stay, None) => None,
            (Choice::Patch(_), Some(failure)) => {
                let is_waiting = failure.is_objection() && matches!(failure.verdict, Switch::Postponed(_));
                let severity = if is_waiting { Severity::Note } else { Severity::Warning };
                Some(failure.finding.clone().with_severity(severity))
            }
            _ => self.problem(facts),
        }
    }

    /// The problem that the status shows. Without a program `k3s` a machine is unhealthy, which stops a rollout.
    pub fn problem(&self, facts: &Facts) -> Option<Finding> {
        let progress_severity = if facts.has_program { Severity::Note } else { Severity::Error };
        let step =
            |key: &str, text: &str| Some(Finding::new(progress_severity, Kind::K3sBinary, key, text, "").waiting());

        // A failed trial is an error only if the failed binary is still selected. A machine that runs its previous k3s
        // again does its job.
        let is_stuck = self.selected_trial(facts).is_some();
        match (&self.failure, self.trial_failure(facts)) {
            (Some(failure), None) if failure.is_objection() && facts.has_program => {
                return Some(failure.finding.clone().with_severity(Severity::Warning));
            }
            (Some(failure), _) => return Some(failure.finding.clone()),
            (None, Some(message)) => {
                let severity = if is_stuck { Severity::Error } else { Severity::Warning };
                let key = "the-new-k3s-has-failed-its-trial";
                return Some(Finding::from_message(severity, Kind::K3sBinary, key, message));
            }
            _ if self.is_trying(facts) => return step("the-new-k3s-is-on-trial", "the new k3s is on trial"),
            _ => {}
        }

        let is_unnamed = self.named == K3sBinary::Unnamed;
        match self.wanted() {
            None if is_unnamed && facts.has_program && facts.selected.is_none() => None,
            _ if !facts.has_tools => {
                let severity =
                    if facts.has_run || self.wanted().is_some() { Severity::Error } else { Severity::Warning };
                let text = "this image lacks the tools for k3s";
                let remedy = "upgrade to a release, or to a build with --k3s-tools";
                Some(Finding::new(severity, Kind::K3sBinary, "this-image-lacks-the-tools-for-k3s", text, remedy))
            }
            None if is_unnamed && (facts.has_program || !facts.has_run) => Some(unnamed_finding(Severity::Warning)),
            None => Some(unnamed_finding(Severity::Error)),
            Some(wanted) if facts.selected == Some(wanted.sha256) => None,
            Some(wanted) if !facts.stored.contains(&wanted.sha256) => {
                let key = key_of(format!("k3s-is-being-fetched-from-a-peer-or-from {}", wanted.source));
                let message = format!("k3s is being fetched from a peer, or from {}", wanted.source);
                Some(Finding::from_message(progress_severity, Kind::K3sBinary, key, message).waiting())
            }
            Some(_) if !facts.is_confirmed => step(
                "the-new-k3s-waits-for-node-agent-config-confirm",
                "the new k3s waits for 'node-agent config confirm'",
            ),
            Some(_) => {
                let start = if facts.has_program { "after the drain of this node" } else { "now" };
                let key = "the-new-k3s-is-verified-and-starts-after-the-drain-of-this-node";
                step(key, &format!("the new k3s is verified, and starts {start}"))
            }
        }
    }
}

/// The finding that node.yaml names no binary for this machine.
fn unnamed_finding(severity: Severity) -> Finding {
    let key = format!("node.yaml-names-no-k3s-for-{ARCHITECTURE}");
    let text = format!("node.yaml names no k3s for {ARCHITECTURE}");
    let remedy = format!("add {KEY} with 'node-agent config edit'");
    Finding::new(severity, Kind::K3sBinary, key, text, remedy)
}
