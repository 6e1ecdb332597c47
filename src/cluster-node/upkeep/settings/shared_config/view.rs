//! What a machine's agent knows about cluster.yaml, for the commands, the status and the alerts.

use serde::{Deserialize, Serialize};

use super::history::Refusal;
use crate::lease;
use findings::{Finding, Kind, Severity};

/// A peer's version that this machine does not take.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct Rival {
    /// The name of the peer.
    pub node: String,
    pub version: String,
    pub refusal: Refusal,
}

/// Why the newest version is not applied.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub enum Obstacle {
    /// It waits for its turn.
    Turn,
    /// This machine tries it now.
    Trial,
    /// The image is on trial.
    TrialBoot,
    /// The maintenance lease was refused.
    Lease(lease::Obstacle),
    /// It cannot be tried now, for this cause.
    Postponed(String),
    /// A trial has failed, here or on another machine, as this text says.
    Stopped(String),
    /// It has these mistakes together with this machine's node.yaml.
    Mistakes(String),
}

/// The content of `/run/appliance/config/cluster-view.json`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub struct View {
    /// The name of the newest version and what holds it up, unless it is applied.
    pub pending: Option<(String, Obstacle)>,
    /// The peers that have not reported the newest version as applied, and may yet stop it.
    #[serde(default)]
    pub undecided: Vec<String>,
    /// The refused versions of peers.
    pub rivals: Vec<Rival>,
    /// The living peers that have not answered for a long time.
    pub silent: Vec<String>,
    /// Whether the versions are of a cluster that this machine has left.
    pub has_moved: bool,
    /// Whether the keys of a repair file count.
    pub is_repaired: bool,
}

/// The most names in one message.
const MAX_NAMES: usize = 5;

pub(super) fn listed(names: impl Iterator<Item = String>) -> Option<String> {
    let names: Vec<String> = names.collect();
    if names.is_empty() {
        return None;
    }
    let more = if names.len() > MAX_NAMES { " and others" } else { "" };
    Some(names.iter().take(MAX_NAMES).cloned().collect::<Vec<_>>().join(", ") + more)
}

impl View {
    fn rivals_that(&self, is_meant: impl Fn(&Refusal) -> bool) -> Option<String> {
        listed(self.rivals.iter().filter(|it| is_meant(&it.refusal)).map(|it| format!("{} on {}", it.version, it.node)))
    }

    /// The text about concurrent versions, if there are any.
    pub fn conflict(&self) -> Option<String> {
        let rivals = self.rivals_that(|refusal| matches!(refusal, Refusal::Concurrent { .. }))?;
        Some(format!(
            "cluster.yaml has concurrent versions: this machine's, and {rivals}; compare 'node-agent config export' \
             on both, and sign the right file with 'node-agent config edit --all'"
        ))
    }

    /// The text about versions whose signer may not log in here, if there are any.
    pub fn distrust(&self) -> Option<String> {
        let rivals = self.rivals_that(|refusal| matches!(refusal, Refusal::Untrusted { .. }))?;
        Some(format!(
            "this machine refuses cluster.yaml {rivals}: its signer may not log in here, or it is outdated; on the \
             machine that has the right file, sign it with a key that may log in on both, by \
             'node-agent config edit --all'"
        ))
    }

    /// Why the newest version is not applied here.
    fn delay(&self) -> Option<Finding> {
        let (version, obstacle) = self.pending.as_ref()?;
        let text = |rest: &str| format!("cluster.yaml {version} {rest}");
        let note = |rest: &str| Finding::from_message(Severity::Note, Kind::SharedConfig, "waiting", text(rest));
        let blocked = |rest: &str| Finding::from_message(Severity::Warning, Kind::SharedConfig, "blocked", text(rest));

        Some(match obstacle {
            Obstacle::Turn => note("is not applied yet: the machines take turns"),
            Obstacle::Trial => note("is on trial here: the machine keeps it if its checks pass"),
            Obstacle::TrialBoot => note("waits until the image is marked good"),
            Obstacle::Lease(cause @ lease::Obstacle::Quorum) => blocked(&format!("waits: {cause}")),
            Obstacle::Lease(cause) => note(&format!("waits while {cause}")),
            Obstacle::Postponed(cause) => blocked(&format!("is tried again later: {cause}")),
            Obstacle::Stopped(stop) => {
                let text = format!("cluster.yaml was rolled back, and no further machine tries it: {stop}");
                failed_version("stopped", text, "save it unchanged there for another try").cluster_wide()
            }
            Obstacle::Mistakes(mistakes) => {
                let text = text(&format!("does not go with this node.yaml: {mistakes}"));
                failed_version("cluster.yaml", text, "override it in node.yaml")
            }
        })
    }

    /// What is wrong with cluster.yaml here, or holds it up.
    pub fn findings(&self) -> Vec<Finding> {
        let warning = |kind: Kind, key: &str, text: String| Finding::from_message(Severity::Warning, kind, key, text);
        let mut findings = Vec::new();

        if let Some(text) = self.conflict() {
            findings.push(warning(Kind::Config, "concurrent", text).cluster_wide());
        }
        if let Some(text) = self.distrust() {
            findings.push(warning(Kind::Config, "refused", text).cluster_wide());
        }
        findings.extend(self.delay());

        if let Some(rivals) = self.rivals_that(|refusal| matches!(refusal, Refusal::Invalid | Refusal::OtherCluster)) {
            let text = format!("cluster.yaml {rivals} is invalid, or of another cluster; it is ignored");
            findings.push(warning(Kind::SharedConfig, "invalid", text).cluster_wide());
        }
        if let Some(names) = listed(self.silent.iter().cloned()) {
            let text = format!(
                "no answer about cluster.yaml from {names}; a machine with an older image needs an upgrade to take it"
            );
            findings.push(warning(Kind::SharedConfig, "silent", text).with_peers(self.silent.clone()).cluster_wide());
        }

        if self.has_moved {
            let text = "cluster.yaml is of this machine's former cluster";
            let remedy = "it stays until 'node-agent config edit --all' replaces it";
            findings.push(Finding::warning(Kind::SharedConfig, "moved", text, remedy));
        }
        if self.is_repaired {
            let text = "the SSH keys of a repair file replace those of cluster.yaml, until one of them signs the next \
                        version with 'node-agent config edit --all'";
            findings.push(Finding::warning(Kind::SharedConfig, "repaired", text, ""));
        }
        findings
    }
}

/// The finding about a version that has failed. `alternative` is the remedy besides a correction.
fn failed_version(key: &str, text: String, alternative: &str) -> Finding {
    let remedy = format!("correct it with 'node-agent config edit --all', or {alternative}");
    Finding::warning(Kind::Rollback, key, text, remedy)
}
