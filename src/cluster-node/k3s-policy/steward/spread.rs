//! Spreads the pods once after an outage, if one node has ended up with nearly all of them. That happens to a node that
//! has stayed up while the other nodes were off, or that came back long before them. Kubernetes itself never moves a
//! running pod.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::drain::objects::{Node, Pod};
use crate::drain::placement::{self, Placed};
use crate::drain::requests::{self, Chore};
use crate::drain::{Method, View, removal};

/// How long the server waits for all nodes, before it spreads the pods over those that are back.
const RETURN_TIMEOUT: Duration = Duration::from_secs(300);
/// The server moves no pod later than this after a member came or went.
const SPREAD_TIMEOUT: Duration = Duration::from_secs(900);
/// A node that runs at least this share of the movable pods has to give some away.
const CROWDED_PERCENT: usize = 80;

/// Kubernetes and the steward remove these taints some seconds after a node is Ready again.
const ABSENCE_TAINTS: [&str; 3] =
    ["node.kubernetes.io/unreachable", "node.kubernetes.io/not-ready", "node.kubernetes.io/out-of-service"];

#[derive(Debug, Default)]
pub(super) struct Spread {
    phase: Phase,
    /// The uids of the pods from before an outage. They are where the owner has left them, so they stay.
    settled: BTreeSet<String>,
    /// The names of the nodes that took pods in the last round.
    serving: BTreeSet<String>,
    /// The names of the nodes that have been off for long while the cluster worked. Their absence does not count as an
    /// outage.
    spares: BTreeSet<String>,
}

#[derive(Debug, Default)]
enum Phase {
    /// This server has started, and waits for the nodes.
    #[default]
    Waiting,
    /// The nodes are back, and show pods from before this server's start. Either only this server has restarted, or
    /// kubelet has not yet replaced the status from before a power cut.
    Unconfirmed,
    /// This server has been alone, and waits for the nodes.
    Deserted,
    /// Evicts the pods with these uids.
    Moving(BTreeSet<String>),
    Done,
}

impl Spread {
    /// Whether [`Spread::advance`] has to be called again soon.
    pub(super) fn is_pending(&self, since_change: Duration) -> bool {
        !matches!(self.phase, Phase::Done) && since_change < SPREAD_TIMEOUT
    }

    /// The next evictions. `since_change` is the time since a member came or went.
    pub(super) fn advance(&mut self, since_change: Duration, view: &View, started: &str) -> Vec<Chore> {
        let is_new_cluster = view.nodes.iter().all(|node| node.metadata.creation_timestamp.as_str() >= started);
        let is_at_rest = matches!(self.phase, Phase::Done) && since_change >= SPREAD_TIMEOUT;
        let is_spare = |node: &Node| is_off(view, node) && (is_at_rest || self.spares.contains(node.name()));
        self.spares = names(view, is_spare);
        let in_use: Vec<&Node> = view.nodes.iter().filter(|node| !self.spares.contains(node.name())).collect();
        let has_new_drain = view.nodes.iter().any(|node| is_drained(node) && self.serving.contains(node.name()));
        self.serving = names(view, |node| view.takes_pods(node));

        match self.phase {
            _ if is_deserted(view, &in_use) => self.phase = Phase::Deserted,
            Phase::Waiting if is_new_cluster => self.phase = Phase::Done,
            // A rolling restart has reached its next node.
            Phase::Waiting | Phase::Unconfirmed if has_new_drain => self.phase = Phase::Done,
            Phase::Waiting | Phase::Unconfirmed | Phase::Deserted if are_back(since_change, view) => {
                self.phase = self.plan(since_change, view, started);
            }
            _ => {}
        }

        // While all nodes in use are Ready, remember the pods that exist, so that a later spread leaves them alone.
        // Rounds are rare at rest, but one runs as soon as gossip loses a node. Kubernetes then still shows that node
        // as Ready and has moved no pod, so that round records the pods from just before the outage.
        if matches!(self.phase, Phase::Done) && in_use.iter().all(|node| node.is_ready() && !is_drained(node)) {
            self.settled = view.pods.iter().map(|pod| pod.metadata.uid.clone()).collect();
        }

        let Phase::Moving(uids) = &self.phase else { return Vec::new() };
        let mut remaining = movable(view);
        remaining.retain(|pod| uids.contains(&pod.metadata.uid));
        if remaining.is_empty() || since_change >= SPREAD_TIMEOUT {
            self.phase = Phase::Done;
            return Vec::new();
        }

        // A Deployment moves one replica at a time, and only while its other replicas serve.
        let mut controllers = BTreeSet::new();
        let mut chores = Vec::new();
        for pod in remaining {
            if !may_move(pod, view) {
                continue;
            }
            let is_first_of_controller = controllers.insert(pod.controller().map(|owner| owner.uid.clone()));
            if is_first_of_controller && let Some(node) = view.node_of(pod) {
                chores.push(eviction(pod, node));
            }
        }
        chores
    }

    /// Chooses the pods to move.
    fn plan(&self, since_change: Duration, view: &View, started: &str) -> Phase {
        let all = movable(view);
        let targets = target_count(view).max(1);
        let pods_on =
            |node: &Node| all.iter().copied().filter(|pod| pod.spec.node_name == node.name()).collect::<Vec<_>>();
        let crowd = view.nodes.iter().map(pods_on).find(|pods| pods.len() * 100 >= all.len() * CROWDED_PERCENT);
        let Some(crowd) = crowd else { return Phase::Done };
        // Pods from before this server's start suggest that there was no outage, unless this server has seen one.
        if !matches!(self.phase, Phase::Deserted) && crowd.iter().any(|pod| pod.runs_since_before(started)) {
            return if since_change < RETURN_TIMEOUT { Phase::Unconfirmed } else { Phase::Done };
        }

        // With `targets` nodes, the crowded node keeps one pod in every `targets`. The API lists pods by name, so the
        // node keeps its share of each Deployment.
        let (to_keep, to_move): (Vec<_>, Vec<_>) =
            crowd.iter().enumerate().partition(|(index, _)| index % targets == 0);
        // A settled pod never moves. For each one in `to_move`, a pod of `to_keep` moves instead.
        let uids = to_move.into_iter().chain(to_keep).map(|(_, pod)| pod.metadata.uid.clone());
        let newcomers = uids.filter(|uid| !self.settled.contains(uid));
        let fair_share = crowd.len().div_ceil(targets);
        Phase::Moving(newcomers.take(crowd.len() - fair_share).collect())
    }
}

/// Whether `pod` may be evicted now. A serving pod has to wait while a sibling is still starting.
fn may_move(pod: &Pod, view: &View) -> bool {
    let is_starting = |other: &Pod| other.is_replaceable() && !other.is_serving();
    !pod.is_serving() || !view.pods.iter().any(|other| other.is_sibling(pod) && is_starting(other))
}

fn eviction(pod: &Pod, node: &Node) -> Chore {
    let text = format!("{} got all pods while the other nodes were off: moving {}", node.name(), pod.name());
    Chore { request: requests::remove(&removal(pod, Method::Evict), node), text }
}

fn is_drained(node: &Node) -> bool {
    requests::is_cordoned_by_drain(node, false)
}

/// The pods without data that another node can run.
fn movable(view: &View) -> Vec<&Pod> {
    let running = view.pods.iter().filter(|pod| !pod.is_finished());
    let placed: Vec<Placed<'_>> = running.filter_map(|pod| Some((pod, view.node_of(pod)?))).collect();
    placed.iter().filter(|(pod, own)| is_movable(pod, own, view, &placed)).map(|(pod, _)| *pod).collect()
}

/// Whether `pod`, which runs on `own`, has no data and fits on another node.
fn is_movable(pod: &Pod, own: &Node, view: &View, placed: &[Placed<'_>]) -> bool {
    let mut others = view.nodes.iter().filter(|node| node.name() != own.name() && view.takes_pods(node));
    pod.is_replaceable()
        && view.takes_pods(own)
        && pod.claims().next().is_none()
        && !pod.has_scratch_volume()
        && others.any(|node| placement::fits(pod, node, placed))
}

fn names(view: &View, selects: impl Fn(&Node) -> bool) -> BTreeSet<String> {
    view.nodes.iter().filter(|node| selects(node)).map(|node| node.name().to_owned()).collect()
}

fn is_off(view: &View, node: &Node) -> bool {
    !node.is_ready() && node.has_address_in(&view.away)
}

/// Whether all `nodes` but one are off. The planned reboot of one of two nodes, which follows a drain, does not count.
fn is_deserted(view: &View, nodes: &[&Node]) -> bool {
    let off: Vec<_> = nodes.iter().filter(|node| is_off(view, node)).collect();
    let is_one_left = off.len() + 1 == nodes.len();
    let is_outage = off.len() > 1 || off.iter().any(|node| !is_drained(node));
    is_one_left && is_outage
}

/// Whether `node` can receive pods now.
fn is_target(view: &View, node: &Node) -> bool {
    view.takes_pods(node) && !node.spec.taints.iter().any(|taint| ABSENCE_TAINTS.contains(&taint.key.as_str()))
}

fn target_count(view: &View) -> usize {
    view.nodes.iter().filter(|node| is_target(view, node) && !node.is_dedicated()).count()
}

/// Whether all nodes are back, or some are and the others are late.
fn are_back(since_change: Duration, view: &View) -> bool {
    let is_cordoned_by_owner = |node: &Node| node.spec.unschedulable && !is_drained(node);
    let are_all_back = view.nodes.iter().all(|node| is_target(view, node) || is_cordoned_by_owner(node));
    let are_others_late = since_change >= RETURN_TIMEOUT && target_count(view) > 1;
    are_all_back || are_others_late
}
