//! Builds findings, and decides whether their fixes are permitted and have not failed already.

use std::collections::BTreeMap;

use super::advice::Lack;
use crate::{Facts, Finding, Fix, Need, State};

/// Fixes that have failed, with their errors. They are not tried again.
pub type Failures = BTreeMap<Fix, base::Error>;

#[derive(Clone, Copy, Debug)]
pub struct Checker<'a> {
    pub facts: &'a Facts,
    pub failed: &'a Failures,
}

/// One check: the value of [`Finding::item`], the name of the requirement, and its importance.
#[derive(Clone, Copy, Debug)]
pub(super) struct Check(pub(super) u8, pub(super) &'static str, pub(super) Need);

impl Check {
    /// The requirement is met; `seen` is the evidence.
    pub(super) fn fine(self, seen: impl Into<String>) -> Finding {
        self.finding(State::Fine, seen.into(), Vec::new(), None)
    }

    /// The requirement does not exist here, or another finding covers it; `seen` says why.
    pub(super) fn moot(self, seen: impl Into<String>) -> Finding {
        self.finding(State::Moot, seen.into(), Vec::new(), None)
    }

    /// The requirement is not met, and only the operator can follow the `remedy`.
    pub(super) fn cannot(self, seen: impl Into<String>, remedy: impl Into<String>) -> Finding {
        self.finding(State::Cannot, seen.into(), Vec::new(), Some(remedy.into()))
    }

    fn finding(self, state: State, seen: String, fixes: Vec<Fix>, remedy: Option<String>) -> Finding {
        Finding { item: self.0, name: self.1, need: self.2, state, seen, fixes, remedy }
    }
}

impl Checker<'_> {
    /// The remedy for `lack` on this node.
    pub(super) fn remedy(&self, lack: Lack<'_>) -> String {
        self.facts.kind.remedy(lack)
    }

    /// A finding whose requirement `fixes` will meet. If one of them is impossible, the operator has to follow the
    /// remedy.
    pub(super) fn todo(&self, check: Check, seen: &str, fixes: Vec<Fix>, remedy: impl Into<String>) -> Finding {
        let refusal = fixes.iter().find_map(|fix| match (self.failed.get(fix), self.facts.permits(fix)) {
            (Some(cause), _) => Some(format!("unable to {fix}: {cause}")),
            (None, Err(missing)) => Some(format!("to {fix} {missing}")),
            (None, Ok(())) => None,
        });
        match refusal {
            Some(refusal) => check.cannot(format!("{seen}; {refusal}"), remedy),
            None => check.finding(State::ToDo, seen.to_owned(), fixes, None),
        }
    }

    /// The first fix that is possible and has not failed yet.
    pub(super) fn first_of(&self, fixes: impl IntoIterator<Item = Fix>) -> Option<Fix> {
        fixes.into_iter().find(|fix| !self.failed.contains_key(fix) && self.facts.permits(fix).is_ok())
    }

    /// A finding whose requirement is met by starting k3s with this setting. Its state is `Fine` if k3s has the setting
    /// already.
    pub(super) fn require_argument(&self, check: Check, seen: &str, key: &'static str, value: String) -> Finding {
        if self.facts.has_argument(key, &value) {
            return check.fine(format!("{seen}; k3s is told {key}: {value}"));
        }
        self.todo(check, seen, vec![Fix::Argument { key, value }], "")
    }
}
