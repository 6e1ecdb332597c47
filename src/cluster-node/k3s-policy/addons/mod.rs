//! Gives k3s's CoreDNS and Traefik two replicas on different nodes, unless the owner has configured them. Several
//! servers may do so at once.
//!
//! CoreDNS is changed by a patch of its Deployment. The patch lasts, because k3s applies its manifest at each start as
//! a three-way merge, which keeps the fields that the manifest lacks. Traefik is changed by a HelmChartConfig instead:
//! Helm would undo a patch, or fail on the conflict and reinstall the chart. The API's `managedFields` show which
//! client has written each field, and so what the owner has configured.

mod requests;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::time::Duration;

use crate::api::FIELD_MANAGER;
use crate::drain::objects::{Autoscaler, Deployment, HelmObject, Metadata, Node, Pod, SpecFields};
use crate::drain::placement::{self, Placed};
use crate::drain::requests::{Chore, remove};
use crate::drain::{Method, View, removal};
use crate::steward::{BUSY_INTERVAL, REST_INTERVAL};
use crate::version::Version;
use requests::{COREDNS, TRAEFIK};
pub use requests::{autoscalers, chart_configs, charts, deployments, pods};

/// The annotation in which k3s names the manifest of an object.
const MANIFEST_ANNOTATION: &str = "objectset.rio.cattle.io/owner-name";
/// The first minor version of Kubernetes with `nodeTaintsPolicy`. Without that field, a replica would stay Pending
/// during a drain.
const TAINTS_POLICY_MINOR: u32 = 26;
/// No replica is evicted sooner than this after a member came or went, or after another change.
const EVICTION_DELAY: Duration = Duration::from_secs(30);

/// When a server checks the add-ons. Checks are frequent after a change, and then become rarer only gradually, since a
/// new node needs minutes to become Ready.
#[derive(Debug, Default)]
pub struct Schedule {
    /// The mesh addresses of the living members.
    alive: BTreeSet<String>,
    last_change: Duration,
    last_round: Duration,
}

impl Schedule {
    /// Takes the mesh addresses of the living members. If a round is due, returns the time since the last change.
    pub fn due(&mut self, now: Duration, alive: &BTreeSet<String>) -> Option<Duration> {
        if *alive != self.alive {
            self.alive.clone_from(alive);
            self.record_change(now);
        }

        let since_change = now.saturating_sub(self.last_change);
        let interval = (since_change / 4).clamp(BUSY_INTERVAL, REST_INTERVAL);
        if now < self.last_round + interval {
            return None;
        }
        self.last_round = now;
        Some(since_change)
    }

    /// Records that a chore has succeeded.
    pub fn record_change(&mut self, now: Duration) {
        self.last_change = now;
        self.last_round = now;
    }
}

/// The objects of `kube-system` that configure the add-ons.
#[derive(Debug, Default)]
pub struct Addons {
    pub deployments: Vec<Deployment>,
    pub configs: Vec<HelmObject>,
    pub charts: Vec<HelmObject>,
    pub autoscalers: Vec<Autoscaler>,
}

impl Addons {
    /// Whether there is no add-on to manage: Traefik has no HelmChartConfig, and both Deployments are missing or
    /// configured by the owner. The other objects then need not be read.
    pub fn are_absent(&self) -> bool {
        self.config().is_none() && [COREDNS, TRAEFIK].iter().all(|name| self.unconfigured(name).is_none())
    }

    /// The changes to make. `nodes` are all nodes, and `pods` those of `kube-system`. `alive` has the mesh addresses of
    /// the living members, and `since_change` is the answer of [`Schedule::due`].
    pub fn chores(
        &self,
        nodes: Vec<Node>,
        pods: Vec<Pod>,
        alive: &BTreeSet<String>,
        since_change: Duration,
    ) -> Vec<Chore> {
        let away = nodes
            .iter()
            .filter(|node| !node.has_address_in(alive))
            .filter_map(|node| Some(node.mesh_address()?.to_owned()))
            .collect();
        let view = View { nodes, pods, away, ..View::default() };
        [self.coredns(&view, since_change), self.traefik(&view, since_change)].into_iter().flatten().collect()
    }

    fn coredns(&self, view: &View, since_change: Duration) -> Option<Chore> {
        let deployment = self.unconfigured(COREDNS).filter(|it| is_from_manifest(&it.metadata))?;
        let is_doubled =
            deployment.spec.replicas == 2 && is_set_by_server(&deployment.metadata, |it| it.replicas.is_some());
        if !is_doubled {
            return can_double(deployment, view).then(|| requests::double_coredns(deployment));
        }

        if has_one_host(deployment, view) {
            return Some(requests::halve_coredns(deployment));
        }
        separate(deployment, view, since_change)
    }

    fn traefik(&self, view: &View, since_change: Duration) -> Option<Chore> {
        let chart = self.charts.iter().find(|it| it.metadata.name == TRAEFIK);
        let is_bundled =
            chart.is_some_and(|it| is_from_manifest(&it.metadata) && !is_set_by_owner(&it.metadata, has_values));
        let policy = chart.map_or("", |it| &it.spec.failure_policy);
        let deployment = self.unconfigured(TRAEFIK);
        let Some(HelmObject { metadata: config, spec }) = self.config() else {
            if is_bundled && can_double(deployment?, view) {
                return Some(requests::double_traefik(policy));
            }
            return None;
        };

        if !is_set_by_server(config, |it| it.values_content.is_some()) {
            return None;
        }
        // If the owner has added values, ours are removed. Helm would merge both, and two replicas cannot share a
        // volume or an ACME account that the owner may have configured. Here k3s counts as the owner, too: it ships no
        // HelmChartConfig, so one that it applies comes from a manifest of the owner.
        if config.managed_fields.iter().any(|entry| entry.manager != FIELD_MANAGER && has_values(&entry.fields.spec)) {
            return Some(requests::yield_traefik(config));
        }
        // The HelmChartConfig needs the chart's `failurePolicy`. The API defaults a missing policy to `reinstall`, and
        // the policy of a HelmChartConfig overrides the chart's. After a failed upgrade, Helm would then uninstall
        // Traefik and its Service.
        let has_other_policy = !policy.is_empty() && spec.failure_policy != policy;
        if is_bundled && has_other_policy && !is_set_by_owner(config, |it| it.failure_policy.is_some()) {
            return Some(requests::copy_failure_policy(config, policy));
        }
        if !is_bundled || has_one_host(deployment?, view) {
            return Some(requests::halve_traefik(config));
        }
        separate(deployment?, view, since_change)
    }

    fn config(&self) -> Option<&HelmObject> {
        self.configs.iter().find(|it| it.metadata.name == TRAEFIK)
    }

    /// The Deployment `name`, unless it has a volume with data, or the owner has scaled it or changed its pods.
    fn unconfigured(&self, name: &str) -> Option<&Deployment> {
        let deployment = self.deployments.iter().find(|it| it.metadata.name == name)?;
        let mut targets = self.autoscalers.iter().map(|it| &it.spec.scale_target_ref);
        let is_edited = is_set_by_owner(&deployment.metadata, |it| it.replicas.is_some() || it.template.spec.is_some());
        let is_autoscaled = targets.any(|target| target.kind == "Deployment" && target.name == name);
        if is_edited || is_autoscaled || template(deployment).has_data() {
            return None;
        }
        Some(deployment)
    }
}

/// Whether the object comes from k3s's bundled manifest, which has the same name as the object. An owner's replacement
/// always has another file name, because k3s's option `disable` deletes the file with the bundled name.
fn is_from_manifest(object: &Metadata) -> bool {
    object.annotations.get(MANIFEST_ANNOTATION) == Some(&object.name)
}

fn has_values(fields: &SpecFields) -> bool {
    [&fields.values_content, &fields.values, &fields.values_secrets, &fields.set].iter().any(|it| it.is_some())
}

/// Whether node-agent on a server ([`FIELD_MANAGER`]) has written one of the fields that `selects` looks for.
fn is_set_by_server(object: &Metadata, selects: impl Fn(&SpecFields) -> bool) -> bool {
    object.managed_fields.iter().any(|entry| entry.manager == FIELD_MANAGER && selects(&entry.fields.spec))
}

/// Whether the owner has written one of these fields. k3s writes as `deploy@NODE`, and its charts as `helm`.
fn is_set_by_owner(object: &Metadata, selects: impl Fn(&SpecFields) -> bool) -> bool {
    let is_builtin = |manager: &str| matches!(manager.split('@').next(), Some(FIELD_MANAGER | "deploy" | "helm"));
    object.managed_fields.iter().any(|entry| !is_builtin(&entry.manager) && selects(&entry.fields.spec))
}

fn template(deployment: &Deployment) -> Pod {
    Pod { spec: deployment.spec.template.spec.clone(), ..Pod::default() }
}

/// Whether the Deployment has one replica, all nodes support `nodeTaintsPolicy`, and at least two nodes can run it.
fn can_double(deployment: &Deployment, view: &View) -> bool {
    let pod = template(deployment);
    let version = |node: &Node| Version::parse(&node.status.node_info.kubelet_version);
    deployment.spec.replicas == 1
        && view.nodes.iter().all(|node| version(node).is_some_and(|it| it.minor >= TAINTS_POLICY_MINOR))
        && view.nodes.iter().filter(|node| view.takes_pods(node) && placement::suits(&pod, node)).count() > 1
}

/// Whether exactly one node suits the Deployment's pods. A node that is only down or cordoned still counts, so that a
/// reboot causes no rollout.
fn has_one_host(deployment: &Deployment, view: &View) -> bool {
    let pod = template(deployment);
    view.nodes.iter().filter(|node| suits_when_up(&pod, node)).count() == 1
}

/// Whether `node` would suit `pod` without the taints that Kubernetes itself sets.
fn suits_when_up(pod: &Pod, node: &Node) -> bool {
    let mut node = node.clone();
    node.spec.taints.retain(|taint| !taint.key.starts_with("node.kubernetes.io/"));
    placement::suits(pod, &node)
}

/// Evicts one of two replicas that share a node, which happens while the other nodes are down. All servers choose the
/// same replica.
fn separate(deployment: &Deployment, view: &View, since_change: Duration) -> Option<Chore> {
    let running = || view.pods.iter().filter(|pod| !pod.is_finished());
    let replicas = running().filter(|pod| placement::matches(&deployment.spec.selector, &pod.metadata.labels));
    let [stays, moves] = Vec::from_iter(replicas)[..] else { return None };
    let node = view.node_of(moves)?;
    let share_node = node.name() == stays.spec.node_name;
    if !share_node || !view.takes_pods(node) {
        return None;
    }

    let placed: Vec<Placed<'_>> = running().filter_map(|pod| Some((pod, view.node_of(pod)?))).collect();
    let mut others = view.nodes.iter().filter(|other| other.name() != node.name() && view.takes_pods(other));
    let is_steady =
        since_change >= EVICTION_DELAY && stays.is_sibling(moves) && stays.is_serving() && moves.is_serving();
    if !is_steady || !others.any(|other| placement::fits(moves, other, &placed)) {
        return None;
    }

    Some(Chore {
        request: remove(&removal(moves, Method::Evict), node),
        text: format!("{} runs both replicas of {}: moving {}", node.name(), deployment.metadata.name, moves.name()),
    })
}
