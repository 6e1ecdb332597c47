//! Predicts whether the scheduler can put a pod on a node. Topology spread constraints are left out: the drain also
//! checks where each replacement has landed.

use std::collections::BTreeMap;

use super::objects::{Container, LabelSelector, Map, Node, NodeAffinity, NodeTerm, Pod, PodTerm, Requirement, Taint};

/// A pod, and the node that it runs on or is expected to run on.
pub(crate) type Placed<'a> = (&'a Pod, &'a Node);

/// Whether `node` can run a replacement of `pod` besides the pods `placed`. Volumes are not checked.
pub(crate) fn fits(pod: &Pod, node: &Node, placed: &[Placed<'_>]) -> bool {
    let neighbours = || placed.iter().filter(|(_, other)| other.name() == node.name()).map(|(pod, _)| *pod);
    let shares_host_port = |other: &Pod| host_ports(pod).any(|port| host_ports(other).any(|taken| taken == port));
    suits(pod, node)
        && !neighbours().any(shares_host_port)
        && has_capacity(pod, node, neighbours())
        && meets_pod_affinity(pod, node, placed)
}

/// Whether the taints and labels of `node` allow `pod`.
pub(crate) fn suits(pod: &Pod, node: &Node) -> bool {
    node.spec.taints.iter().all(|taint| taint.effect == "PreferNoSchedule" || tolerates(pod, taint))
        && has_labels(&node.metadata.labels, &pod.spec.node_selector)
        && admits(&pod.spec.affinity.node_affinity, node)
}

/// Whether the scheduler may put the pod on a cordoned node.
pub(super) fn tolerates_cordon(pod: &Pod) -> bool {
    let key = "node.kubernetes.io/unschedulable".to_owned();
    tolerates(pod, &Taint { key, value: String::new(), effect: "NoSchedule".to_owned() })
}

fn tolerates(pod: &Pod, taint: &Taint) -> bool {
    pod.spec.tolerations.iter().any(|toleration| {
        (toleration.effect.is_empty() || toleration.effect == taint.effect)
            && (toleration.key.is_empty() || toleration.key == taint.key)
            && (toleration.operator == "Exists" || toleration.value == taint.value)
    })
}

fn has_labels(labels: &Map, wanted: &Map) -> bool {
    wanted.iter().all(|(key, value)| labels.get(key) == Some(value))
}

/// Whether the node affinity of a pod or a volume allows `node`.
pub(crate) fn admits(affinity: &NodeAffinity, node: &Node) -> bool {
    let Some(selector) = &affinity.required else { return true };
    selector.node_selector_terms.iter().any(|term| term_matches(term, node))
}

/// Whether `node` matches one term of a node affinity. A term without requirements matches no node. The only field that
/// a term may name is the node's name.
fn term_matches(term: &NodeTerm, node: &Node) -> bool {
    let has_requirements = !term.match_expressions.is_empty() || !term.match_fields.is_empty();
    has_requirements
        && term.match_expressions.iter().all(|it| holds(it, node.metadata.labels.get(&it.key)))
        && term.match_fields.iter().all(|it| holds(it, Some(&node.metadata.name)))
}

fn holds(requirement: &Requirement, value: Option<&String>) -> bool {
    let is_listed = value.is_some_and(|value| requirement.values.contains(value));
    let number = |text: Option<&String>| text?.parse::<i64>().ok();
    let numbers = number(value).zip(number(requirement.values.first()));
    match requirement.operator.as_str() {
        "In" => is_listed,
        "NotIn" => !is_listed,
        "Exists" => value.is_some(),
        "DoesNotExist" => value.is_none(),
        "Gt" => numbers.is_some_and(|(value, limit)| value > limit),
        "Lt" => numbers.is_some_and(|(value, limit)| value < limit),
        _ => false,
    }
}

fn host_ports(pod: &Pod) -> impl Iterator<Item = (u16, &str)> {
    let ports = pod.spec.containers.iter().flat_map(|container| &container.ports);
    ports.filter(|port| port.host_port != 0).map(|port| (port.host_port, port.protocol.as_str()))
}

fn has_capacity<'a>(pod: &Pod, node: &Node, neighbours: impl Iterator<Item = &'a Pod>) -> bool {
    let neighbour_requests: Vec<_> = neighbours.map(requests).collect();
    requests(pod).into_iter().filter(|(_, wanted)| *wanted > 0).all(|(resource, wanted)| {
        let taken: u128 = neighbour_requests.iter().filter_map(|other| other.get(resource)).sum();
        taken + wanted <= node.status.allocatable.get(resource).map_or(0, |text| thousandths(text))
    })
}

/// What the pod needs of each resource, in thousandths. Containers and sidecars run together, so their requests add up.
/// Any other init container runs alone, so its request counts only if it exceeds that sum.
fn requests(pod: &Pod) -> BTreeMap<&str, u128> {
    let (sidecars, alone): (Vec<&Container>, Vec<&Container>) =
        pod.spec.init_containers.iter().partition(|container| container.restart_policy == "Always");
    // A pod also takes one of the node's allocatable `pods`.
    let mut all = BTreeMap::from([("pods", 1000)]);
    for (resource, text) in pod.spec.containers.iter().chain(sidecars).flat_map(|it| &it.resources.requests) {
        *all.entry(resource.as_str()).or_default() += thousandths(text);
    }
    for (resource, text) in alone.into_iter().flat_map(|it| &it.resources.requests) {
        let sum = all.entry(resource.as_str()).or_default();
        *sum = thousandths(text).max(*sum);
    }
    all
}

/// Parses a quantity such as `250m`, `1536Mi` or `1e3` into thousandths of its unit. The API writes quantities without
/// a decimal point.
pub(crate) fn thousandths(quantity: &str) -> u128 {
    let digit_count = quantity.find(|c: char| !c.is_ascii_digit()).unwrap_or(quantity.len());
    let (digits, suffix) = quantity.split_at(digit_count);
    let number = digits.parse::<u128>().unwrap_or(0);

    // The limit keeps sums from overflowing.
    number.saturating_mul(thousandths_of_suffix(suffix)).min(1 << 96)
}

/// The thousandths in a quantity of 1 with this suffix; 0 if the suffix is unknown.
fn thousandths_of_suffix(suffix: &str) -> u128 {
    for (power, binary) in (0..).zip(["", "Ki", "Mi", "Gi", "Ti", "Pi", "Ei"]) {
        if suffix == binary {
            return 1000 * 1024_u128.pow(power);
        }
    }
    for (power, decimal) in (0..).zip(["m", "", "k", "M", "G", "T", "P"]) {
        if suffix == decimal {
            return 1000_u128.pow(power);
        }
    }

    let Some(exponent) = suffix.strip_prefix('e') else { return 0 };
    let Ok(power) = exponent.parse::<u32>() else { return 0 };
    1000 * 10_u128.pow(power.min(18))
}

fn meets_pod_affinity(pod: &Pod, node: &Node, placed: &[Placed<'_>]) -> bool {
    let is_repelled = placed.iter().any(|(other, at)| repels(pod, other, node, at) || repels(other, pod, node, at));
    !is_repelled && pod.spec.affinity.pod_affinity.required.iter().all(|term| meets_term(term, pod, node, placed))
}

/// Whether both nodes are in the same topology domain of `term`.
fn is_near(term: &PodTerm, node: &Node, other: &Node) -> bool {
    let domain = node.metadata.labels.get(&term.topology_key);
    domain.is_some() && domain == other.metadata.labels.get(&term.topology_key)
}

/// Whether the anti-affinity of `owner` forbids that it and `other` run on these two nodes.
fn repels(owner: &Pod, other: &Pod, node: &Node, other_node: &Node) -> bool {
    let terms = &owner.spec.affinity.pod_anti_affinity.required;
    terms.iter().any(|term| is_near(term, node, other_node) && selects(term, owner, other))
}

/// Whether `node` satisfies one term of the affinity of `pod`.
fn meets_term(term: &PodTerm, pod: &Pod, node: &Node, placed: &[Placed<'_>]) -> bool {
    let mut partners = placed.iter().filter(|(other, _)| selects(term, pod, other)).peekable();
    // The first pod of a group that selects itself may run anywhere.
    if partners.peek().is_none() {
        return selects(term, pod, pod);
    }
    partners.any(|(_, at)| is_near(term, node, at))
}

/// Whether a term of the pod `owner` selects `other`. A selector of namespaces is taken to match all of them.
fn selects(term: &PodTerm, owner: &Pod, other: &Pod) -> bool {
    let namespace = &other.metadata.namespace;
    let labels = &other.metadata.labels;
    let is_in_scope = term.namespace_selector.is_some()
        || term.namespaces.contains(namespace)
        || (term.namespaces.is_empty() && *namespace == owner.metadata.namespace);
    is_in_scope && term.label_selector.as_ref().is_some_and(|selector| matches(selector, labels))
}

pub(crate) fn matches(selector: &LabelSelector, labels: &Map) -> bool {
    has_labels(labels, &selector.match_labels)
        && selector.match_expressions.iter().all(|it| holds(it, labels.get(&it.key)))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, from_value, json};

    use super::{Node, Pod, fits, thousandths};

    const REQUIRED: &str = "requiredDuringSchedulingIgnoredDuringExecution";

    fn pod(app: &str, spec: &Value) -> Pod {
        from_value(json!({"metadata": {"namespace": "d", "labels": {"app": app}}, "spec": spec})).unwrap()
    }

    fn node(taints: &Value) -> Node {
        let metadata = json!({"name": "b", "labels": {"host": "b", "cores": "4"}});
        let status = json!({"allocatable": {"pods": "110", "cpu": "2", "memory": "1Gi"}});
        from_value(json!({"metadata": metadata, "spec": {"taints": taints}, "status": status})).unwrap()
    }

    #[test]
    fn taints_need_a_toleration() {
        let taint = |effect: &str| node(&json!([{"key": "gpu", "value": "a", "effect": effect}]));
        assert!(fits(&pod("web", &json!({})), &taint("PreferNoSchedule"), &[]));

        for (toleration, expected) in [
            (json!({"key": "other", "operator": "Exists"}), false),
            (json!({"key": "gpu", "value": "b"}), false),
            (json!({"key": "gpu", "value": "a", "effect": "NoExecute"}), false),
            (json!({"key": "gpu", "value": "a"}), true),
            (json!({"operator": "Exists"}), true),
        ] {
            let pod = pod("web", &json!({"tolerations": [toleration]}));
            assert_eq!(fits(&pod, &taint("NoSchedule"), &[]), expected, "{toleration}");
        }
    }

    #[test]
    fn selectors_affinity_ports_and_resources_count() {
        let term = |kind: &str, key: &str, operator: &str, value: &str| {
            let term = json!({kind: [{"key": key, "operator": operator, "values": [value]}]});
            json!({"affinity": {"nodeAffinity": {REQUIRED: {"nodeSelectorTerms": [{}, term]}}}})
        };
        let near = |kind: &str, app: &str| {
            let term = json!({"topologyKey": "host", "labelSelector": {"matchLabels": {"app": app}}});
            json!({"affinity": {kind: {REQUIRED: [term]}}})
        };
        let wants = |resource: &str, amount: &str| json!([{"resources": {"requests": {resource: amount}}}]);
        let port = |number: u16| json!({"containers": [{"ports": [{"hostPort": number, "protocol": "TCP"}]}]});

        let node = node(&json!([]));
        let neighbours = [pod("db", &json!({"containers": wants("cpu", "1500m")})), pod("proxy", &port(80))];
        let placed: Vec<_> = neighbours.iter().map(|pod| (pod, &node)).collect();

        for (spec, expected) in [
            (json!({"nodeSelector": {"host": "b"}}), true),
            (json!({"nodeSelector": {"host": "a"}}), false),
            (term("matchExpressions", "host", "In", "a"), false),
            (term("matchExpressions", "zone", "NotIn", "a"), true),
            (term("matchExpressions", "cores", "Gt", "3"), true),
            (term("matchExpressions", "cores", "Lt", "4"), false),
            (term("matchFields", "metadata.name", "In", "b"), true),
            (near("podAntiAffinity", "db"), false),
            (near("podAntiAffinity", "web"), true),
            (near("podAffinity", "db"), true),
            (near("podAffinity", "web"), true),
            (near("podAffinity", "cache"), false),
            (port(80), false),
            (port(81), true),
            (json!({"containers": wants("cpu", "500m")}), true),
            (json!({"containers": wants("cpu", "501m")}), false),
            (json!({"containers": wants("cpu", "500m"), "initContainers": wants("cpu", "400m")}), true),
            (json!({"initContainers": wants("memory", "1025Mi")}), false),
            (json!({"containers": wants("nvidia.com/gpu", "1")}), false),
        ] {
            assert_eq!(fits(&pod("web", &spec), &node, &placed), expected, "{spec}");
        }

        // The anti-affinity of a pod that is there already counts, too.
        assert!(!fits(&pod("web", &json!({})), &node, &[(&pod("db", &near("podAntiAffinity", "web")), &node)]));
    }

    #[test]
    fn quantities_have_units() {
        assert_eq!(
            ["250m", "2", "1Ki", "3k", "1e3", ""].map(thousandths),
            [250, 2000, 1_024_000, 3_000_000, 1_000_000, 0]
        );
    }
}
