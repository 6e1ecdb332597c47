//! The steward is the part of a server that repairs the placement of pods by itself. It takes the pods of a dead node
//! out of their Services, replaces those pods earlier than Kubernetes would, takes a returned node back into service,
//! and spreads the pods after one node has run them all. Several servers may do so at once. A pod with data is never
//! replaced or moved: its node may only be cut off, and still write.
//!
//! A short default toleration would also move pods early. But Kubernetes would then delete the pods without a controller
//! in every slow reboot, and after a power cut give all pods to the node that boots first.

mod spread;
#[cfg(test)]
mod tests;
mod withdrawal;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::drain::objects::{EndpointSlice, Node, Pod, ReplicaSet, Service, Toleration};
use super::drain::placement;
use super::drain::requests::{self, Chore};
use super::drain::{Method, View, removal};
use spread::Spread;

/// The taint with which Kubernetes gives up the pods and the volumes of a node that is not Ready.
pub const OUT_OF_SERVICE: &str = "node.kubernetes.io/out-of-service";
/// The value of that taint which lets a server remove it again.
pub const UNTIL_READY: &str = "until-ready";
/// The taint of a node whose kubelet is silent.
const UNREACHABLE: &str = "node.kubernetes.io/unreachable";
/// How long a pod tolerates that taint unless its owner says otherwise. Kubernetes then deletes the pod by itself.
const DEFAULT_TOLERATION: Duration = Duration::from_secs(300);
/// After this time Kubernetes itself has marked the pods of a dead node as not ready.
const WITHDRAWAL_TIMEOUT: Duration = Duration::from_secs(60);
/// The interval between rounds while the pods of a dead node wait for their replacement.
pub const URGENT_INTERVAL: Duration = Duration::from_secs(5);
/// The interval between rounds while other work is pending.
pub(crate) const BUSY_INTERVAL: Duration = Duration::from_secs(15);
/// The interval between rounds while no member comes or goes.
pub const REST_INTERVAL: Duration = Duration::from_secs(600);

/// Reads the objects that only some pods need. `None` means that the API has not answered.
pub trait Lookup {
    /// The ReplicaSet that controls `pod`.
    fn replica_set(&self, pod: &Pod) -> Option<ReplicaSet>;
}

/// The state of one server. Times count from the start of its `node-agent`.
#[derive(Debug, Default)]
pub struct Steward {
    /// The mesh addresses of the living members.
    alive: BTreeSet<String>,
    /// When each member was lost, by mesh address. Only members that this server has seen alive are listed: after a
    /// power cut, a member that it has not seen yet may just be booting.
    lost: BTreeMap<String, Duration>,
    /// The lost members whose pods are still in their Services.
    unwithdrawn: BTreeSet<String>,
    /// When a member last came or went.
    last_change: Duration,
    next_round: Duration,
    spread: Spread,
}

impl Steward {
    /// Takes the mesh addresses of the living members. Returns whether the caller has to call [`Steward::look`] now.
    pub fn is_due(&mut self, now: Duration, alive: BTreeSet<String>) -> bool {
        self.lost.extend(self.alive.difference(&alive).map(|address| (address.clone(), now)));
        self.lost.retain(|address, since| !alive.contains(address) && now < *since + DEFAULT_TOLERATION);
        self.unwithdrawn.extend(self.alive.difference(&alive).cloned());
        self.unwithdrawn
            .retain(|address| self.lost.get(address).is_some_and(|since| now < *since + WITHDRAWAL_TIMEOUT));

        let is_due = alive != self.alive || now >= self.next_round;
        if is_due {
            // This interval applies if the API does not answer.
            self.next_round = now + if self.lost.is_empty() { BUSY_INTERVAL } else { URGENT_INTERVAL };
        }
        if alive != self.alive {
            self.alive = alive;
            self.last_change = now;
        }
        is_due
    }

    /// Whether the caller has to perform [`Steward::withdrawals`] before the round, which lists all pods and is slower.
    pub fn must_withdraw(&self) -> bool {
        !self.unwithdrawn.is_empty()
    }

    /// The chores that take the pods of the lost members out of their Services. `own` is the name of this server's Node.
    pub fn withdrawals(&self, own: &str, nodes: &[Node], services: &[Service], slices: &[EndpointSlice]) -> Vec<Chore> {
        let (dead, living) = withdrawal::dead_and_living(own, &self.unwithdrawn, &self.alive, nodes);
        withdrawal::chores(&dead, &living, nodes, services, slices)
    }

    /// Records that the chores of [`Steward::withdrawals`] have succeeded. They are not repeated: if the node is alive
    /// after all, its kubelet marks the pods as ready again, and the server must not undo that.
    pub fn record_withdrawal(&mut self) {
        self.unwithdrawn.clear();
    }

    /// Records that a chore of the round at `now` has failed.
    pub fn record_failure(&mut self, now: Duration) {
        self.next_round = self.next_round.min(now + URGENT_INTERVAL);
    }

    /// Performs a round: returns the changes to make for a fresh view. `started` is when this server's `node-agent`
    /// started, in the API's time format. `server_arguments` are the owner's arguments for the API server.
    pub fn look(
        &mut self,
        now: Duration,
        mut view: View,
        started: &str,
        server_arguments: &str,
        lookup: &impl Lookup,
    ) -> Vec<Chore> {
        let away = view.nodes.iter().filter(|node| !node.has_address_in(&self.alive));
        view.away = away.filter_map(|node| Some(node.mesh_address()?.to_owned())).collect();

        let since_change = now.saturating_sub(self.last_change);
        let mut chores = self.spread.advance(since_change, &view, started);
        let mut interval = if self.spread.is_pending(since_change) { BUSY_INTERVAL } else { REST_INTERVAL };

        // If the owner has configured the API server's default toleration, pods are left to Kubernetes.
        let may_replace_pods = !server_arguments.contains("default-unreachable-toleration-seconds");
        let is_only_node_back = is_first_back(&view, started);
        for node in &view.nodes {
            let name = node.name();
            if node.has_address_in(&self.alive) && node.taint(OUT_OF_SERVICE) == Some(UNTIL_READY) {
                interval = interval.min(BUSY_INTERVAL);
                if node.is_ready() {
                    let text = format!("{name} is Ready again: removing its taint {OUT_OF_SERVICE}");
                    chores.push(Chore { request: requests::untaint(node, OUT_OF_SERVICE), text });
                }
            }

            let is_lost = node.mesh_address().is_some_and(|address| self.lost.contains_key(address));
            // A node that this server has never seen alive has no time of loss, so the last change of the members
            // stands in for it.
            let is_dead = is_lost || (node.has_address_in(&view.away) && since_change < DEFAULT_TOLERATION);
            if !is_dead || !may_replace_pods {
                continue;
            }

            let is_stranded = |pod: &&Pod| pod.spec.node_name == name && pod.is_replaceable() && has_default_delay(pod);
            for pod in view.pods.iter().filter(is_stranded) {
                // A pod is replaced only once Kubernetes has tainted its node, too. Kubernetes withholds the taint if
                // most nodes are silent, because the fault is then likely in the network.
                let is_silent = node.taint(UNREACHABLE).is_some();
                interval = interval.min(if is_silent { BUSY_INTERVAL } else { URGENT_INTERVAL });

                // After a power cut, the first node that is back must not get the pods of those that still boot.
                let may_be_booting = !is_lost && is_only_node_back;
                if is_silent && !may_be_booting && !has_own_delay(pod, lookup) && can_run_elsewhere(pod, &view) {
                    chores.push(replacement(pod, node));
                }
            }
        }

        self.next_round = now + if self.must_withdraw() { URGENT_INTERVAL } else { interval };
        chores
    }
}

/// Whether at most one node for ordinary pods is back after a power cut. A pod that has been running since before
/// `started` on a node that is up shows that there was no power cut.
fn is_first_back(view: &View, started: &str) -> bool {
    let is_up = |node: &Node| node.is_ready() && !node.has_address_in(&view.away);
    let nodes_up = view.nodes.iter().filter(|node| is_up(node) && !node.is_dedicated()).count();
    let has_survived = |pod: &Pod| pod.runs_since_before(started) && view.node_of(pod).is_some_and(is_up);
    nodes_up <= 1 && !view.pods.iter().any(has_survived)
}

/// Whether a living node suits the pod. Free capacity is not checked: a Pending replacement is no worse than a pod on a
/// dead node.
fn can_run_elsewhere(pod: &Pod, view: &View) -> bool {
    view.nodes.iter().any(|node| view.takes_pods(node) && placement::suits(pod, node))
}

fn replacement(pod: &Pod, node: &Node) -> Chore {
    Chore {
        request: requests::remove(&removal(pod, Method::Delete), node),
        text: format!("{} does not answer: replacing its pod {}", node.name(), pod.name()),
    }
}

fn has_default_delay(pod: &Pod) -> bool {
    let default = Some(DEFAULT_TOLERATION.as_secs().cast_signed());
    pod.spec.tolerations.iter().any(|it| it.key == UNREACHABLE && it.toleration_seconds == default)
}

/// Whether the owner has set the toleration of an unreachable node explicitly. Only the ReplicaSet's template tells: in
/// the pod, an explicit 300 s looks exactly like the API's default.
fn has_own_delay(pod: &Pod, lookup: &impl Lookup) -> bool {
    let is_delay = |it: &Toleration| it.key == UNREACHABLE && ["", "NoExecute"].contains(&it.effect.as_str());
    // `managedFields` lists tolerations only if the template has some, so for most pods the ReplicaSet need not be
    // read.
    let has_tolerations = pod.metadata.managed_fields.iter().any(|entry| entry.fields.spec.tolerations.is_some());
    if !has_tolerations {
        return false;
    }

    // Without an answer of the API, the pod is left alone.
    let Some(replica_set) = lookup.replica_set(pod) else { return true };
    replica_set.spec.template.spec.tolerations.iter().any(is_delay)
}
