//! The findings about the nodes, ports and budgets of Kubernetes.

use std::collections::BTreeSet;

use super::drain::objects::{Budget, Claim, Node, Pod, Service, Volume};
use super::drain::outcome::names;
use super::drain::placement::{admits, matches};
use super::inspection::focus::{Focus, Selection};
use super::rename::split_id;
use super::steward::{OUT_OF_SERVICE, UNTIL_READY};
use findings::{Finding, Kind, Severity};

/// The label of the pods that ServiceLB creates for a Service.
const SERVICE_LB_LABEL: &str = "svccontroller.k3s.cattle.io/svcname";

/// What a node has read of the cluster. A list is empty if the node may not read it.
#[derive(Debug, Default)]
pub struct Objects {
    pub nodes: Vec<Node>,
    /// All pods, or at least those of [`suspects`] and of the last [`port_users`].
    pub pods: Vec<Pod>,
    pub services: Vec<Service>,
    pub budgets: Vec<Budget>,
    /// The PersistentVolumes, if a pod waits for its node and this node may read them.
    pub volumes: Option<Vec<Volume>>,
}

/// The members of the mesh.
#[derive(Debug, Default)]
pub struct Members {
    /// The names of all, in lower case.
    pub names: BTreeSet<String>,
    /// The mesh addresses of those that are alive.
    pub alive: BTreeSet<String>,
    /// Their addresses outside the mesh, which a Node need not list.
    pub outer: BTreeSet<String>,
}

impl Members {
    fn has_name_of(&self, node: &Node) -> bool {
        self.names.contains(node.name()) || split_id(node.name()).is_some_and(|(stem, _)| self.names.contains(stem))
    }

    /// Whether gossip shows the member of `node` as dead. Kubernetes takes about a minute longer to notice.
    pub(crate) fn has_lost(&self, node: &Node) -> bool {
        self.has_name_of(node) && !node.has_address_in(&self.alive)
    }
}

/// A port that a node needs for itself.
#[derive(Clone, Copy, Debug)]
pub struct OwnPort {
    /// `TCP` or `UDP`.
    pub protocol: &'static str,
    pub number: u16,
    /// What listens there.
    pub user: &'static str,
}

/// All findings, the most urgent first.
pub fn of(objects: &Objects, members: &Members, ports: &[OwnPort]) -> Vec<Finding> {
    let mut all = Vec::new();

    for node in &objects.nodes {
        match without_member(node, members) {
            None => all.extend(waiting_pods(node, objects, members)),
            message => all.extend(keyed_warning("no-member", node.name(), message)),
        }
        all.extend(keyed_warning("taint", node.name(), still_out_of_service(node)));
    }
    for port in ports {
        let name = format!("{}-{}", port.protocol, port.number);
        all.extend(keyed_warning("port", &name, claimed_port(objects, members, port)));
    }
    for budget in strict_budgets(objects) {
        all.extend(keyed_warning("budget", &budget, budget_warning(std::slice::from_ref(&budget))));
    }
    all
}

/// The finding for `message`, if there is one. Its key is `topic/name`.
fn keyed_warning(topic: &str, name: &str, message: Option<String>) -> Option<Finding> {
    let message = message?;
    Some(Finding::from_message(Severity::Warning, Kind::Kubernetes, format!("{topic}/{name}"), message))
}

/// The pods that the warnings need to read: those on dead nodes, and those covered by a PodDisruptionBudget that allows
/// no eviction at present.
pub fn suspects(objects: &Objects, members: &Members) -> Focus {
    let mut focus = Focus::new();
    for node in objects.nodes.iter().filter(|node| members.has_lost(node)) {
        focus.insert(Selection::Node(node.name().to_owned()));
    }
    for Budget { metadata, spec, status } in &objects.budgets {
        if status.disruptions_allowed == 0
            && let Some(selector) = &spec.selector
        {
            focus.insert(Selection::Labelled(metadata.namespace.clone(), selector.match_labels.clone()));
        }
    }
    focus
}

/// The pods that ask for one of `ports`.
pub fn port_users(objects: &Objects, ports: &[OwnPort]) -> Focus {
    let users = objects.pods.iter().filter(|pod| ports.iter().any(|port| uses(pod, port)));
    users.map(|pod| Selection::Labelled(pod.metadata.namespace.clone(), pod.metadata.labels.clone())).collect()
}

/// Whether `pod` occupies the port `own` on its node. This also covers a pod in the host's network, for which the API
/// fills in `hostPort`. The pods of ServiceLB are skipped, since their Service is reported instead.
fn uses(pod: &Pod, own: &OwnPort) -> bool {
    let mut ports = pod.spec.containers.iter().chain(&pod.spec.init_containers).flat_map(|it| &it.ports);
    !pod.is_finished()
        && !pod.metadata.labels.contains_key(SERVICE_LB_LABEL)
        && ports.any(|port| port.host_port == own.number && port.protocol == own.protocol)
}

/// Whether the warnings need [`Objects::volumes`].
pub fn needs_volumes(objects: &Objects, members: &Members) -> bool {
    let mut waiting = objects.nodes.iter().flat_map(|node| pods_waiting_for(node, &objects.pods, members));
    waiting.any(|pod| pod.claims().next().is_some())
}

fn pods_waiting_for<'a>(node: &Node, pods: &'a [Pod], members: &Members) -> Vec<&'a Pod> {
    if node.is_ready() || node.has_address_in(&members.alive) || node.taint(OUT_OF_SERVICE).is_some() {
        return Vec::new();
    }
    pods.iter().filter(|pod| pod.spec.node_name == node.name() && waits_for_its_node(pod)).collect()
}

/// The warnings about the pods that wait for `node`: one for those that a taint frees, and one for the others.
fn waiting_pods(node: &Node, objects: &Objects, members: &Members) -> Vec<Finding> {
    let name = node.name();
    let waiting = pods_waiting_for(node, &objects.pods, members);
    let lacks_volumes = objects.volumes.is_none() && waiting.iter().any(|pod| pod.claims().next().is_some());
    let (bound, free): (Vec<&Pod>, Vec<&Pod>) =
        waiting.into_iter().partition(|pod| pod.claims().any(|claim| is_only_on(node, &claim, objects)));
    let listed = |pods: Vec<&Pod>| names(&Vec::from_iter(pods.into_iter().map(Pod::name)));

    let mut all = Vec::new();
    if !free.is_empty() {
        let text = format!("stateful pods wait for {name}, which does not answer: {}", listed(free));
        let remedy = if lacks_volumes {
            "'node-agent status' on a server says whether they can run elsewhere".to_owned()
        } else {
            format!(
                "if {name} is really off, free them on a server: k3s kubectl taint node {name} \
                 {OUT_OF_SERVICE}={UNTIL_READY}:NoExecute"
            )
        };
        all.push(Finding::warning(Kind::Kubernetes, format!("waiting/{name}"), text, remedy));
    }
    if !bound.is_empty() {
        let text = format!("pods wait for their volumes on {name}, which does not answer: {}", listed(bound));
        let remedy = format!("start {name}; if it is gone for good, follow 'A node lost its disk' in the manual");
        all.push(Finding::warning(Kind::Kubernetes, format!("volumes/{name}"), text, remedy));
    }
    all
}

/// Whether no other node than `node` can use the volume of `claim`.
fn is_only_on(node: &Node, claim: &Claim, objects: &Objects) -> bool {
    let is_claimed = |volume: &&Volume| {
        volume.spec.claim_ref.as_ref().is_some_and(|it| it.namespace == claim.namespace && it.name == claim.name)
    };
    objects.volumes.iter().flatten().filter(is_claimed).any(|volume| {
        let affinity = &volume.spec.node_affinity;
        let mut users = objects.nodes.iter().filter(|it| admits(affinity, it)).map(Node::name);
        users.next() == Some(node.name()) && users.next().is_none()
    })
}

/// Whether Kubernetes cannot replace `pod` while its node is dead.
fn waits_for_its_node(pod: &Pod) -> bool {
    // A volume that is attached to the dead node also holds up the replacement of a Deployment's pod.
    let is_replica_with_claim = pod.is_controlled_by("ReplicaSet") && pod.claims().next().is_some();
    let may_write_data = pod.has_data() && !pod.is_finished() && !pod.belongs_to_node();
    pod.is_controlled_by("StatefulSet") || is_replica_with_claim || may_write_data
}

fn still_out_of_service(node: &Node) -> Option<String> {
    if node.taint(OUT_OF_SERVICE)? == UNTIL_READY || !node.is_ready() {
        return None;
    }

    let name = node.name();
    Some(format!(
        "{name} is Ready, but a taint keeps all pods away; on a server: k3s kubectl taint node {name} {OUT_OF_SERVICE}-"
    ))
}

fn without_member(node: &Node, members: &Members) -> Option<String> {
    let name = node.name();
    let has_member = members.has_name_of(node) || (node.is_ready() && node.has_address_in(&members.alive));
    // A Node that is already being deleted gets no warning: deleting it again would only hang. The removal reports what
    // blocks that deletion.
    if has_member || node.metadata.deletion_timestamp.is_some() {
        return None;
    }

    Some(format!(
        "Kubernetes has a Node {name}, but the cluster has no such member; if it is gone for good, on a server: \
         k3s kubectl delete node {name}"
    ))
}

/// Whether `service` takes the port `own` on the nodes.
fn takes_port(service: &Service, own: &OwnPort, nodes: &[Node], members: &Members) -> bool {
    let Service { spec, status, .. } = service;
    let addresses = || nodes.iter().flat_map(|node| &node.status.addresses).map(|it| &it.address).chain(&members.outer);

    // The Service's port matters only on an address of a node. MetalLB, for example, gives a Service an address of its
    // own, on which any port is free.
    let ingress = &status.load_balancer.ingress;
    let mut given = ingress.iter().map(|it| &it.ip).chain(&spec.external_ips);
    // A LoadBalancer that has no address yet counts, because ServiceLB gives it those of the nodes.
    let is_on_nodes =
        (spec.kind == "LoadBalancer" && ingress.is_empty()) || given.any(|ip| addresses().any(|it| it == ip));

    let mut ports = spec.ports.iter().filter(|port| port.protocol == own.protocol);
    ports.any(|port| port.node_port == own.number || (is_on_nodes && port.port == own.number))
}

fn claimed_port(objects: &Objects, members: &Members, own: &OwnPort) -> Option<String> {
    let &OwnPort { protocol, number, user } = own;
    let services = objects.services.iter().filter(|service| takes_port(service, own, &objects.nodes, members));
    let pods = objects.pods.iter().filter(|pod| uses(pod, own));

    let service_names = services.map(|service| format!("Service {}", service.metadata.qualified_name()));
    let all: Vec<String> = service_names.chain(pods.map(|pod| format!("pod {}", pod.name()))).collect();
    if all.is_empty() {
        return None;
    }
    Some(format!("the nodes need {protocol} port {number} for {user}; choose another port for {}", names(&all)))
}

/// The PodDisruptionBudgets that allow no eviction even if all their pods are healthy. A budget that covers only the
/// pods of an operator such as Longhorn does not count, because the operator lifts it when their node is cordoned. A
/// single node is never drained.
pub fn strict_budgets(Objects { nodes, pods, budgets, .. }: &Objects) -> Vec<String> {
    if nodes.len() <= 1 {
        return Vec::new();
    }
    budgets.iter().filter(|budget| is_strict(budget, pods)).map(|budget| budget.metadata.qualified_name()).collect()
}

fn is_strict(budget: &Budget, pods: &[Pod]) -> bool {
    let (finished, live): (Vec<&Pod>, Vec<&Pod>) =
        pods.iter().filter(|pod| covers(budget, pod)).partition(|pod| pod.is_finished());
    // If `minAvailable` is a number, Kubernetes's `expectedPods` counts every pod with the labels, including finished
    // pods. Otherwise it counts the replicas of their controllers.
    let surplus = if budget.spec.min_available.is_number() { finished.len() } else { 0 };
    let expected = budget.status.expected_pods.saturating_sub(surplus);

    let needs_every_pod = expected > 0 && budget.status.desired_healthy >= expected;
    needs_every_pod && live.into_iter().any(is_without_operator)
}

fn covers(budget: &Budget, pod: &Pod) -> bool {
    pod.metadata.namespace == budget.metadata.namespace
        && budget.spec.selector.as_ref().is_some_and(|selector| matches(selector, &pod.metadata.labels))
}

/// Whether `pod` has no controller, or is a replica of a Deployment or a StatefulSet.
fn is_without_operator(pod: &Pod) -> bool {
    pod.controller().is_none() || ["ReplicaSet", "StatefulSet"].iter().any(|kind| pod.is_controlled_by(kind))
}

/// The warning about the result of [`strict_budgets`].
pub fn budget_warning(budgets: &[String]) -> Option<String> {
    if budgets.is_empty() {
        return None;
    }
    Some(format!(
        "a PodDisruptionBudget that never allows an eviction stops a rolling upgrade: {}; add a replica, or give \
         the budget 'maxUnavailable: 1'",
        names(budgets)
    ))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, from_value, json};

    use super::{Members, Node, OUT_OF_SERVICE, Objects, OwnPort, SERVICE_LB_LABEL, of, strict_budgets};

    fn node(name: &str, is_ready: bool) -> Node {
        let conditions = json!([{"type": "Ready", "status": if is_ready { "True" } else { "Unknown" }}]);
        let status = json!({"conditions": conditions, "addresses": [{"type": "InternalIP", "address": name}]});
        from_value(json!({"metadata": {"name": name}, "status": status})).unwrap()
    }

    fn metadata(owner: &str, label: &str) -> Value {
        json!({"namespace": "d", "name": "x", "labels": {label: "1"}, "ownerReferences": [{"kind": owner, "controller": true}]})
    }

    /// The members are `a` to `e`. One has the address `L` in its LAN.
    fn warnings(objects: &Objects, alive: &str) -> String {
        let [names, alive, outer] = ["abcde", alive, "L"].map(|names| names.chars().map(String::from).collect());
        of(objects, &Members { names, alive, outer }, &[OwnPort { protocol: "UDP", number: 51820, user: "WireGuard" }])
            .iter()
            .map(ToString::to_string)
            .collect::<Vec<_>>()
            .join("\n")
    }

    #[test]
    fn only_the_pods_of_a_node_that_gossip_has_lost_are_to_be_freed() {
        let pods = from_value(json!([{"metadata": metadata("StatefulSet", ""), "spec": {"nodeName": "b"}}])).unwrap();
        let mut objects = Objects { nodes: vec![node("b", false)], pods, ..Objects::default() };
        let text = warnings(&objects, "a");
        assert!(text.contains("wait for b, which does not answer: d/x; "), "{text}");
        assert_eq!(warnings(&objects, "ab"), "");

        objects.nodes = vec![node("b", true)];
        objects.nodes[0].spec.taints = from_value(json!([{"key": OUT_OF_SERVICE, "effect": "NoExecute"}])).unwrap();
        let text = warnings(&objects, "ab");
        assert!(text.ends_with("out-of-service-"), "{text}");
    }

    #[test]
    fn a_deployment_pod_is_reported_as_waiting_only_with_a_claim_on_a_dead_member() {
        let claim = json!([{"persistentVolumeClaim": {"claimName": "data"}}]);
        for (name, volumes, waits) in [("b", &claim, true), ("b", &json!([]), false), ("expelled", &claim, false)] {
            let pod = json!({"metadata": metadata("ReplicaSet", ""), "spec": {"nodeName": name, "volumes": volumes}});
            let objects = Objects {
                nodes: vec![node(name, false)],
                pods: vec![from_value(pod).unwrap()],
                volumes: Some(Vec::new()),
                ..Objects::default()
            };
            assert_eq!(warnings(&objects, "a").contains("kubectl taint"), waits, "{name} {volumes}");
        }
    }

    #[test]
    fn no_taint_is_advised_for_a_pod_whose_volume_is_on_the_dead_node() {
        let spec = json!({"nodeName": "b", "volumes": [{"persistentVolumeClaim": {"claimName": "data"}}]});
        let pod = json!({"metadata": metadata("StatefulSet", ""), "spec": spec});
        let volume_on = |nodes: &[&str]| {
            let term = json!({"matchFields": [{"key": "metadata.name", "operator": "In", "values": nodes}]});
            let affinity = json!({"required": {"nodeSelectorTerms": [term]}});
            let spec = json!({"claimRef": {"namespace": "d", "name": "data"}, "nodeAffinity": affinity});
            vec![from_value(json!({"spec": spec})).unwrap()]
        };

        for (volumes, end) in [
            (Some(volume_on(&["b"])), "follow 'A node lost its disk' in the manual"),
            (Some(volume_on(&["a", "b"])), ":NoExecute"),
            (None, "says whether they can run elsewhere"),
        ] {
            let nodes = vec![node("a", true), node("b", false)];
            let objects =
                Objects { nodes, pods: vec![from_value(pod.clone()).unwrap()], volumes, ..Objects::default() };

            let text = warnings(&objects, "a");
            assert!(text.ends_with(end), "{text}");
            assert_eq!(text.lines().count(), 1, "{text}");
        }
    }

    #[test]
    fn a_node_needs_a_member() {
        for (name, is_named) in [("b", false), ("b-0123abcd", false), ("b-2", true), ("old", true)] {
            let text = warnings(&Objects { nodes: vec![node(name, false)], ..Objects::default() }, "a");
            assert_eq!(text.ends_with(&format!("delete node {name}")), is_named, "{text}");
        }
    }

    #[test]
    fn a_port_counts_on_the_addresses_of_nodes() {
        let ports = |key: &str, protocol: &str| json!([{key: 51820, "protocol": protocol}]);
        let balancer = json!({"type": "LoadBalancer", "ports": ports("port", "UDP")});
        for (spec, ingress, is_named) in [
            (&balancer, json!([]), true),
            (&balancer, json!([{"ip": "a"}]), true),
            (&balancer, json!([{"ip": "L"}]), true),
            (&balancer, json!([{"ip": "other"}]), false),
            (&json!({"type": "LoadBalancer", "ports": ports("port", "TCP")}), json!([]), false),
            (&json!({"ports": ports("port", "UDP")}), json!([]), false),
            (&json!({"ports": ports("port", "UDP"), "externalIPs": ["a"]}), json!([]), true),
            (&json!({"ports": ports("nodePort", "UDP")}), json!([]), true),
        ] {
            let status = json!({"loadBalancer": {"ingress": ingress}});
            let services = from_value(json!([{"metadata": metadata("", ""), "spec": spec, "status": status}])).unwrap();
            let text = warnings(&Objects { nodes: vec![node("a", true)], services, ..Objects::default() }, "a");
            assert_eq!(text.ends_with("for Service d/x"), is_named, "{spec} {ingress}");
        }

        for (label, is_named) in [("app", true), (SERVICE_LB_LABEL, false)] {
            let spec = json!({"containers": [{"ports": ports("hostPort", "UDP")}]});
            let pods = from_value(json!([{"metadata": metadata("", label), "spec": spec}])).unwrap();
            assert_eq!(warnings(&Objects { pods, ..Objects::default() }, "a").ends_with("for pod d/x"), is_named);
        }
    }

    #[test]
    fn a_budget_is_strict_if_it_needs_all_its_pods() {
        // The budget selects the label `web`, and expects two pods. The columns: the pod's controller and label, the
        // budget's `desiredHealthy`, the number of nodes, and the number of strict budgets.
        for (owner, label, desired, nodes, expected) in [
            ("ReplicaSet", "web", 2, 2, 1),
            ("StatefulSet", "web", 3, 2, 1),
            ("ReplicaSet", "web", 1, 2, 0),
            ("ReplicaSet", "web", 2, 1, 0),
            ("ReplicaSet", "db", 2, 2, 0),
            ("InstanceManager", "web", 2, 2, 0),
        ] {
            let budget = json!({
                "metadata": metadata("", ""),
                "spec": {"selector": {"matchLabels": {"web": "1"}}},
                "status": {"expectedPods": 2, "desiredHealthy": desired},
            });
            let objects = Objects {
                nodes: vec![Node::default(); nodes],
                pods: from_value(json!([{"metadata": metadata(owner, label)}])).unwrap(),
                budgets: vec![from_value(budget).unwrap()],
                ..Objects::default()
            };

            assert_eq!(strict_budgets(&objects).len(), expected, "{owner} {label} {desired} {nodes}");
        }
    }
}
