//! Draining and stopping a k3s node: the timeout of each step, the arguments for kubectl, and the parsers of its
//! output.

use std::time::Duration;

use crate::unit::stop_env::Reason;

/// Upper limit of the timeout of a drain.
const MAX_DRAIN_TIME: Duration = Duration::from_secs(20);
/// Upper limit of the timeout for listing the remaining pods.
const MAX_QUERY_TIME: Duration = Duration::from_secs(5);
/// Upper limit of the time between TERM and KILL for pods.
const MAX_GRACE_PERIOD: Duration = Duration::from_secs(10);
/// The time budget if PID 1 has given none, because an operator runs the command.
const MANUAL_TIMEOUT: Duration = Duration::from_secs(60);

/// The time that a `stop` command may take, and whether the node shuts down.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StopBudget {
    shutdown: bool,
    within: Duration,
}

impl StopBudget {
    /// Creates it from the values of [`REASON_VARIABLE`](crate::unit::stop_env::REASON_VARIABLE) and
    /// [`TIMEOUT_VARIABLE`](crate::unit::stop_env::TIMEOUT_VARIABLE). Without them, an operator has run the command.
    pub fn new(reason: Option<&str>, span: Option<&str>) -> StopBudget {
        let span = span.and_then(|text| text.parse().ok()).map(Duration::from_micros);
        StopBudget { shutdown: reason == Some(Reason::Shutdown.word()), within: span.unwrap_or(MANUAL_TIMEOUT) }
    }

    /// Whether the node shuts down.
    pub fn is_shutdown(self) -> bool {
        self.shutdown
    }

    /// The timeout of a drain. In a shutdown this command gets half of the remaining time, and uses two thirds of that:
    /// k3s and the pods have to end after it.
    pub fn drain(self) -> Duration {
        let share = if self.shutdown { self.within * 2 / 3 } else { self.within * 9 / 10 };
        share.min(MAX_DRAIN_TIME)
    }

    /// The timeout for listing the pods that a failed drain has left. It is a part of the time that
    /// [`StopBudget::drain`] leaves.
    pub fn query(self) -> Duration {
        ((self.within.saturating_sub(self.drain())) * 3 / 4).min(MAX_QUERY_TIME)
    }

    /// The time between TERM and KILL for pods.
    pub fn grace(self) -> Duration {
        (self.within / 2).min(MAX_GRACE_PERIOD)
    }
}

/// How a drain removes pods.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Removal {
    /// By the eviction API: a PodDisruptionBudget may delay an eviction until earlier pods have been replaced.
    Evicted,
    /// By deletion, which ignores PodDisruptionBudgets.
    Deleted,
}

/// The arguments for kubectl to drain `node` within this time. kubectl refuses if a pod has no controller that would
/// create it again. Once deleted, such a pod would be lost; left alone, it runs again after the next start.
pub fn drain(node: &str, removal: Removal, within: Duration) -> Vec<String> {
    let limit = format!("--timeout={}ms", within.as_millis());
    let fixed = ["drain", node, "--delete-emptydir-data", "--ignore-daemonsets"];
    let deleted = (removal == Removal::Deleted).then_some("--disable-eviction");
    fixed.into_iter().chain(deleted).map(str::to_owned).chain([limit]).collect()
}

/// The arguments for kubectl to uncordon `node`.
pub fn uncordon(node: &str) -> Vec<String> {
    ["uncordon", node].map(str::to_owned).into()
}

/// The annotation of a node that was cordoned for its upgrade.
const ANNOTATION: &str = "clusteros-upgrade";

/// The arguments for kubectl to add or remove the annotation that `node` is cordoned for its upgrade.
pub fn annotate(node: &str, on: bool) -> Vec<String> {
    let word = if on { format!("{ANNOTATION}=cordoned") } else { format!("{ANNOTATION}-") };
    ["annotate", "node", node, "--overwrite", &word].map(str::to_owned).into()
}

/// The arguments for kubectl to list the nodes, for [`annotated`].
pub fn list_annotations() -> Vec<String> {
    let lines = format!(
        "--output=jsonpath={{range .items[*]}}{{.metadata.name}}={{.metadata.annotations.{ANNOTATION}}}{{\"\\n\"}}{{end}}"
    );
    ["get", "nodes", &lines].map(str::to_owned).into()
}

/// The nodes that have the annotation, from the output of [`list_annotations`].
pub fn annotated(answer: &str) -> Vec<&str> {
    answer.lines().filter_map(|line| line.strip_suffix("=cordoned")).collect()
}

/// The arguments for kubectl to list the nodes, for [`schedulable_others`].
pub fn list_nodes() -> Vec<String> {
    let lines = "--output=jsonpath={range .items[*]}{.metadata.name}={.spec.unschedulable}{\"\\n\"}{end}";
    ["get", "nodes", lines].map(str::to_owned).into()
}

/// What a drain has done with the pods of a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DrainResult {
    /// None of them is left.
    All,
    /// The cluster has replaced all of them, and these are still terminating.
    Terminating(Vec<String>),
    /// These pods remain on the node.
    Remaining(Vec<String>),
}

/// The arguments for kubectl to list the pods of `node`, for [`drain_result`].
pub fn list_pods(node: &str) -> Vec<String> {
    let lines = "--output=jsonpath={range .items[*]}{.metadata.namespace}/{.metadata.name}|{.metadata.deletionTimestamp}|\
                 {.metadata.ownerReferences[*].kind}|{.status.phase}{\"\\n\"}{end}";
    let of_node = format!("--field-selector=spec.nodeName={node}");
    ["get", "pods", "--all-namespaces", &of_node, lines].map(str::to_owned).into()
}

/// What a drain has done, from the pods that are left on the node. DaemonSet pods and static pods belong to the node.
/// Finished ones do not count.
pub fn drain_result(answer: &str) -> DrainResult {
    let (mut terminating, mut stay) = (Vec::new(), Vec::new());
    for line in answer.lines() {
        let mut fields = line.split('|');
        let mut next = || fields.next().unwrap_or_default();
        let (name, deleted, owners, phase) = (next(), next(), next(), next());
        let is_finished = matches!(phase, "" | "Succeeded" | "Failed");
        let is_of = |kinds: &[&str]| owners.split(' ').any(|kind| kinds.contains(&kind));
        if !is_finished && !is_of(&["DaemonSet", "Node"]) {
            // A StatefulSet replaces a pod only after it has terminated.
            let list = if deleted.is_empty() || is_of(&["StatefulSet"]) { &mut stay } else { &mut terminating };
            list.push(name.to_owned());
        }
    }
    match (terminating.is_empty(), stay.is_empty()) {
        (true, true) => DrainResult::All,
        (false, true) => DrainResult::Terminating(terminating),
        (_, false) => DrainResult::Remaining(stay),
    }
}

/// The number of nodes besides `node` that are schedulable, and whether `node` is cordoned already.
pub fn schedulable_others(node: &str, answer: &str) -> (usize, bool) {
    let nodes = || answer.lines().filter_map(|line| line.split_once('='));
    let others = nodes().filter(|(name, cordoned)| *name != node && *cordoned != "true").count();
    (others, nodes().any(|(name, cordoned)| name == node && cordoned == "true"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_step_has_its_share() {
        let milliseconds = |budget: StopBudget| (budget.drain().as_millis(), budget.grace().as_millis());
        // A machine, a container, a second request, an operator's `initctl stop`, a call by hand.
        for (reason, span, expected) in [
            (Some("shutdown"), Some("30000000"), (20_000, 10_000)),
            (Some("shutdown"), Some("4500000"), (3_000, 2_250)),
            (Some("shutdown"), Some("1000000"), (666, 500)),
            (Some("stop"), Some("10000000"), (9_000, 5_000)),
            (None, None, (20_000, 10_000)),
            (None, Some("soon"), (20_000, 10_000)),
        ] {
            assert_eq!(milliseconds(StopBudget::new(reason, span)), expected, "{reason:?} {span:?}");
        }
    }

    #[test]
    fn kubectl_gets_the_timeout() {
        let command_line = drain("node1", Removal::Deleted, Duration::from_secs(3)).join(" ");
        assert!(
            command_line.starts_with("drain node1 --") && command_line.ends_with(" --timeout=3000ms"),
            "{command_line}"
        );
        assert!(!command_line.contains("--force"), "it deletes pods that no controller creates again: {command_line}");
        assert!(command_line.contains(" --disable-eviction"), "{command_line}");
        let command_line = drain("node1", Removal::Evicted, Duration::from_secs(3)).join(" ");
        assert!(!command_line.contains("eviction"), "{command_line}");
    }

    #[test]
    fn a_drain_has_three_outcomes() {
        let own = "kube-system/svclb-1||DaemonSet|Running\nkube-system/static||Node|Running\nd/job||Job|Succeeded\n";
        assert_eq!(drain_result(own), DrainResult::All);
        let terminating = format!("{own}d/web-1|2026-01-01T00:00:00Z|ReplicaSet|Running\n");
        assert_eq!(drain_result(&terminating), DrainResult::Terminating(vec!["d/web-1".to_owned()]));
        assert_eq!(
            drain_result(&terminating.replace("ReplicaSet", "StatefulSet")),
            DrainResult::Remaining(vec!["d/web-1".to_owned()])
        );
        assert_eq!(
            drain_result(&format!("{terminating}d/solo|||Running\n")),
            DrainResult::Remaining(vec!["d/solo".to_owned()])
        );
    }

    #[test]
    fn kubectl_tells_of_the_nodes() {
        assert_eq!(schedulable_others("node1", "node1=\n"), (0, false));
        assert_eq!(schedulable_others("node1", "node10=true\nnode1=\nnode2="), (1, false));
        assert_eq!(schedulable_others("node1", "node1=true\nnode2=\n"), (1, true));
        assert_eq!(annotated("node1=\nnode2=cordoned\n"), ["node2"]);
        assert!(
            list_annotations()[2].ends_with("={.metadata.annotations.clusteros-upgrade}{\"\\n\"}{end}"),
            "{}",
            list_annotations()[2]
        );
    }
}
