//! What a node answers to a poll: those of its findings that are posted.

use serde::{Deserialize, Serialize};

use crate::summary::Summary;
use findings::{Finding, Findings, Kind, Severity};

/// The limit of the findings of one node. Workloads come last, so they are dropped first.
pub(super) const MAX_FINDINGS: usize = 200;
/// A sender of 0.2.0 posts this much of a problem.
const MAX_PROBLEM_CHARS: usize = 250;

/// What a node says about itself.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default)]
pub struct Health {
    /// Why it is not healthy. Nodes of 0.2.0 and before have no finding for that.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub problem: Option<String>,
    /// What its owner should hear of, the errors first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub findings: Vec<Finding>,
    /// The total number of findings, if some of them were sent before this answer, in separate datagrams.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub total: Option<usize>,
    /// Whether findings may be missing. The absence of a finding then does not show that its fault has ended.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_partial: bool,
    /// The kinds for which it has inspected Kubernetes; `None` if it has no k3s.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub inspected: Option<Vec<Kind>>,
}

impl Health {
    /// The answer of a node with these findings.
    pub fn new(all: &Findings, mut inspected: Option<Vec<Kind>>) -> Health {
        let problem = all.problem().map(|problem| problem.chars().take(MAX_PROBLEM_CHARS).collect());

        // A finding beyond the limit is dropped, and must not look as if it had ended. So its kind counts as not
        // inspected, or the whole answer as partial.
        let mut is_partial = all.is_partial();
        for Finding { kind, .. } in all.iter().filter(|it| it.severity > Severity::Note).skip(MAX_FINDINGS) {
            if let Some(kinds) = &mut inspected {
                kinds.retain(|it| it != kind);
            }
            is_partial |= !kind.is_of_kubernetes();
        }
        Health { problem, findings: posted(all), total: None, is_partial, inspected }
    }

    pub(super) fn runs_no_pods(&self) -> bool {
        self.findings.iter().any(|finding| finding.kind == Kind::K3s && finding.is_error())
    }

    /// Whether `finding` only repeats that a file system of this node takes no writes.
    pub(super) fn is_due_to_storage(&self, finding: &Finding) -> bool {
        let mut causes = self.findings.iter().filter(|cause| cause.kind == Kind::Storage);
        match finding.kind {
            Kind::DiskFull => causes.any(|cause| cause.key == finding.key),
            // The node cannot store its statements.
            Kind::Membership => finding.key.starts_with("unable-to-write") && causes.any(Finding::is_error),
            _ => false,
        }
    }

    /// Adds the findings that arrived before this answer. Skips duplicates, which a repeated answer causes.
    pub(super) fn with(mut self, ahead: Vec<Finding>) -> Health {
        let Some(total) = self.total.take() else { return self };
        for finding in ahead {
            if !self.findings.iter().any(|known| known.kind == finding.kind && known.key == finding.key) {
                self.findings.push(finding);
            }
        }

        // If the count differs from the announced total, findings may be missing.
        self.is_partial |= self.findings.len() != total;
        self
    }

    /// All findings of the node. A `problem` without an error, as in a summary that was cut, becomes one.
    pub(super) fn all(&self) -> impl Iterator<Item = Finding> {
        let has_error = self.findings.iter().any(Finding::is_error);
        let unhealthy = match &self.problem {
            Some(problem) if !has_error => {
                Some(Finding::error(Kind::Unhealthy, "", problem, "run 'node-agent status' there"))
            }
            _ => None,
        };
        unhealthy.into_iter().chain(self.findings.iter().cloned()).map(Finding::sanitized)
    }
}

/// The findings that can cause a post: warnings and errors, up to [`MAX_FINDINGS`].
fn posted(all: &[Finding]) -> Vec<Finding> {
    all.iter().filter(|it| it.severity > Severity::Note).take(MAX_FINDINGS).cloned().map(Finding::sanitized).collect()
}

impl From<Summary> for Health {
    fn from(summary: Summary) -> Health {
        let Summary { healthy, problem, findings, .. } = summary.sanitized();
        let problem = if healthy == Some(true) { None } else { problem };
        Health { problem, findings: posted(&findings), is_partial: true, ..Health::default() }
    }
}
