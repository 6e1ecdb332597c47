//! What a drain has done with each pod, and how that is reported.

use std::collections::BTreeMap;

/// The number of pods that a report names for each fate.
const MAX_SHOWN_PODS: usize = 8;

/// Why a pod is not evicted.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Obstacle {
    /// It has this volume, whose data is on this node.
    LocalVolume(String),
    /// No controller would create it again.
    NoController,
    /// Its replacement would run on this node again.
    Returns,
    /// Other nodes take pods, but none of them fits this pod.
    NoFit,
    /// No other node is up, Ready and schedulable.
    NoOtherNode,
}

/// What has become of a pod.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fate {
    /// Its replacement runs on another Ready node.
    Moved,
    /// Its replacement starts on another Ready node.
    Starting,
    /// The pod was evicted. This node cannot list the pods of other nodes, so it does not know where the replacement
    /// runs.
    Evicted,
    /// It was evicted, and no other node has a replacement.
    Waiting,
    /// It was not evicted.
    Stays(Obstacle),
    /// Its eviction has not succeeded in time, for this reason.
    Blocked(String),
}

/// The result of a drain. Pods are named `NAMESPACE/NAME`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Outcome {
    /// Whether the cluster has no other node, so that nothing was done.
    pub is_alone: bool,
    /// Why the drain has given up.
    pub error: Option<String>,
    /// The fate of each pod, except for finished and static pods, and those of DaemonSets.
    pub pods: Vec<(String, Fate)>,
    /// The pods that are still terminating on this node.
    pub terminating: Vec<String>,
    /// The pods that were deleted because their eviction was refused to the end.
    pub deleted: Vec<String>,
    /// The removed pods that had an `emptyDir` or an ephemeral volume.
    pub scratch: Vec<String>,
}

impl Outcome {
    /// Whether the drain has done all that it can, so that a reboot breaks no PodDisruptionBudget.
    pub fn allows_reboot(&self) -> bool {
        self.error.is_none() && !self.pods.iter().any(|(_, fate)| matches!(fate, Fate::Blocked(_)))
    }

    /// Whether no pod depends on this node any more, as far as the node can tell.
    pub fn is_complete(&self) -> bool {
        let has_left = |fate: &Fate| matches!(fate, Fate::Moved | Fate::Starting | Fate::Evicted);
        self.error.is_none() && self.pods.iter().all(|(_, fate)| has_left(fate))
    }

    /// One line about the pods of `node`. What needs the owner's attention comes first.
    pub fn text(&self, node: &str) -> String {
        if self.is_alone {
            return format!("no other node accepts pods: those of {node} stay");
        }

        let mut by_fate: BTreeMap<&Fate, Vec<String>> = BTreeMap::new();
        for (name, fate) in &self.pods {
            by_fate.entry(fate).or_default().push(name.clone());
        }
        let mut parts: Vec<String> = self.error.iter().cloned().collect();
        parts.extend(by_fate.iter().rev().map(|(fate, pods)| format!("{}: {}", heading(fate), names(pods))));

        let lists = [
            ("deleted, because their eviction was refused to the end", &self.deleted),
            ("lost their emptyDir or ephemeral volumes", &self.scratch),
            ("still ending here", &self.terminating),
        ];
        for (heading, pods) in lists {
            if !pods.is_empty() {
                parts.push(format!("{heading}: {}", names(pods)));
            }
        }

        let text = match (self.is_complete(), parts.is_empty()) {
            (_, true) => format!("{node} has no pods to move"),
            (true, false) => format!("drained {node}; {}", parts.join("; ")),
            (false, false) => format!("unable to move all pods of {node} to other nodes: {}", parts.join("; ")),
        };
        base::text::printable(&text)
    }
}

fn heading(fate: &Fate) -> String {
    let stay = |why: &str| format!("left here ({why})");
    match fate {
        Fate::Moved => "moved".to_owned(),
        Fate::Starting => "starting on other nodes".to_owned(),
        Fate::Evicted => "evicted".to_owned(),
        Fate::Waiting => "evicted, and waiting for a node".to_owned(),
        Fate::Stays(Obstacle::LocalVolume(volume)) => stay(&format!("local volume {volume}")),
        Fate::Stays(Obstacle::NoController) => stay("no controller"),
        Fate::Stays(Obstacle::Returns) => stay("a replacement would run here again"),
        Fate::Stays(Obstacle::NoFit) => stay("no other node fits their selectors, tolerations, ports and requests"),
        Fate::Stays(Obstacle::NoOtherNode) => stay("no other node is Ready and schedulable"),
        Fate::Blocked(cause) => stay(cause),
    }
}

/// The first few names of pods.
pub fn names(pods: &[String]) -> String {
    let shown = pods.iter().take(MAX_SHOWN_PODS).map(String::as_str).collect::<Vec<_>>().join(", ");
    match pods.len().saturating_sub(MAX_SHOWN_PODS) {
        0 => shown,
        more => format!("{shown} and {more} more"),
    }
}
