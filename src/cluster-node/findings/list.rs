//! The findings of one node, and the verdict of its health check.

use std::collections::btree_map::{BTreeMap, Entry};
use std::ops::Deref;

use serde::{Deserialize, Serialize};

use crate::finding::{Finding, short_key};
use crate::kind::Kind;

/// The findings of one node: first the errors, then the others. Each has a unique pair of kind and key.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(from = "Json", into = "Json")]
pub struct Findings(Vec<Finding>);

impl Findings {
    pub fn push(&mut self, finding: Finding) {
        self.extend([finding]);
    }

    /// Those that fail the health check.
    pub fn errors(&self) -> impl Iterator<Item = &Finding> {
        self.iter().filter(|finding| finding.is_error())
    }

    /// Those that are shown as warnings.
    pub fn warnings(&self) -> impl Iterator<Item = &Finding> {
        self.iter().filter(|finding| finding.is_warning())
    }

    /// Whether other findings may be missing, because the report or the configuration could not be read.
    pub fn is_partial(&self) -> bool {
        self.errors().any(|error| matches!(error.kind, Kind::Agent | Kind::InvalidConfig))
    }

    /// The first error, if all errors are steps that are under way.
    pub fn waiting(&self) -> Option<&Finding> {
        if self.errors().all(|error| error.is_waiting) { self.errors().next() } else { None }
    }

    /// Why the node is not healthy, as one line; `None` if it is.
    pub fn problem(&self) -> Option<String> {
        let first = self.errors().next()?;
        if let Some(prefix) = heading(first) {
            return Some(format!("{prefix}{first}"));
        }

        let prefix = if first.kind == Kind::Storage { "unable to use the disk" } else { "this machine is not healthy" };
        let all: Vec<String> = self.errors().filter(|it| heading(it).is_none()).map(Finding::to_string).collect();
        Some(format!("{prefix}: {}", all.join("; also: ")))
    }
}

/// The prefix of the health check's message, for an error that may be the cause of the later ones, and so is shown
/// alone. `None` for an independent error of the host.
fn heading(error: &Finding) -> Option<&'static str> {
    match error.kind {
        Kind::Agent | Kind::InvalidConfig => Some(""),
        // With a key, only some tunnels are down. An empty key means that no tunnel works.
        Kind::Tunnel if !error.key.is_empty() => Some("unable to reach the whole mesh: "),
        Kind::Mesh | Kind::Membership | Kind::Tunnel => Some("unable to reach the mesh: "),
        Kind::Firewall => Some("unable to apply firewall.allow: "),
        Kind::K3s => Some("unable to run pods: "),
        _ => None,
    }
}

impl FromIterator<Finding> for Findings {
    /// Drops repetitions, and numbers different findings that have one key.
    fn from_iter<T: IntoIterator<Item = Finding>>(all: T) -> Findings {
        let mut list = Vec::new();
        let mut messages = BTreeMap::new();
        for finding in all {
            let message = finding.to_string();
            for number in 1_usize.. {
                let key =
                    if number == 1 { finding.key.clone() } else { short_key(&format!("{}-{number}", finding.key)) };
                match messages.entry((finding.kind.clone(), key.clone())) {
                    Entry::Occupied(taken) if *taken.get() == message => break,
                    Entry::Occupied(_) => {}
                    Entry::Vacant(free) => {
                        free.insert(message);
                        list.push(Finding { key, ..finding });
                        break;
                    }
                }
            }
        }

        list.sort_by_key(|finding| !finding.is_error());
        Findings(list)
    }
}

impl Extend<Finding> for Findings {
    fn extend<T: IntoIterator<Item = Finding>>(&mut self, more: T) {
        *self = self.0.drain(..).chain(more).collect();
    }
}

impl Deref for Findings {
    type Target = [Finding];

    fn deref(&self) -> &[Finding] {
        &self.0
    }
}

/// The released keys `trouble` and `warnings` repeat the messages.
#[derive(Default, Deserialize, Serialize)]
#[serde(default)]
struct Json {
    #[serde(skip_serializing_if = "Vec::is_empty")]
    trouble: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    warnings: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    findings: Vec<Finding>,
}

impl From<Findings> for Json {
    fn from(all: Findings) -> Json {
        let trouble = all.errors().map(Finding::to_string).collect();
        Json { trouble, warnings: all.warnings().map(Finding::to_string).collect(), findings: all.0 }
    }
}

impl From<Json> for Findings {
    fn from(json: Json) -> Findings {
        Findings(json.findings)
    }
}

#[cfg(test)]
mod tests {
    use super::{Finding, Findings, Kind};

    #[test]
    fn only_errors_fail_the_check_and_no_finding_hides_another() {
        let mut all = Findings::from_iter([Finding::warning(Kind::Workload, "down", "down", "")]);
        assert_eq!(all.problem(), None);

        all.extend(["a: tab", "a: colon", "a: tab"].map(|message| Finding::error(Kind::Config, "a", message, "")));
        all.push(Finding::error(Kind::Mesh, "no-wg0", "no wg0", ""));
        assert_eq!(all.problem().unwrap(), "this machine is not healthy: a: tab; also: a: colon");
        assert_eq!(all.iter().map(|it| it.key.as_str()).collect::<Vec<_>>(), ["a", "a-2", "no-wg0", "down"]);

        all.extend(["a: colon", "a: quote"].map(|message| Finding::error(Kind::Config, "a", message, "")));
        assert_eq!(all.errors().map(|it| it.key.as_str()).collect::<Vec<_>>(), ["a", "a-2", "no-wg0", "a-3"]);
    }

    #[test]
    fn the_released_keys_are_written() {
        let all = Findings::from_iter([
            Finding::error(Kind::Mesh, "a", "a", "b"),
            Finding::warning(Kind::Mesh, "c", "c", ""),
        ]);
        let json = serde_json::to_string(&all).unwrap();
        assert!(json.starts_with(r#"{"trouble":["a; b"],"warnings":["c"],"findings":[{"#), "{json}");
    }
}
