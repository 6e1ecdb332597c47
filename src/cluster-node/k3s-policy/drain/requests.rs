//! The requests of a drain, as arguments for kubectl. Most use `--raw`, which saves the discovery of the API.
//! `kubectl drain` is of no use: it reads DaemonSets, which kubelet may not.

use serde_json::json;

use super::objects::{Claim, Metadata, Node, Pod, VolumeClaim, WorkloadKind};
use super::{Method, Removal};
use crate::version::Version;

/// The name under which the API records the fields that these requests set.
pub(crate) const FIELD_MANAGER: &str = "clusteros";
/// The first minor version of Kubernetes with evictions in `policy/v1`.
const POLICY_V1_MINOR: u32 = 22;

/// A call of kubectl.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Request {
    pub arguments: Vec<String>,
    pub input: String,
}

impl Request {
    /// A call without input.
    pub(crate) fn new(arguments: &[&str]) -> Request {
        Request { arguments: arguments.iter().map(|&word| word.to_owned()).collect(), input: String::new() }
    }
}

/// A change in Kubernetes.
#[derive(Debug)]
pub struct Chore {
    /// The request that makes it.
    pub request: Request,
    /// The line for the log.
    pub text: String,
}

/// Which node has cordoned a node. An annotation records that in the same write as the cordon.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cordoner {
    /// The node itself.
    Itself,
    /// The coordinator of a rollout, for a node that cannot drain itself.
    Coordinator,
}

impl Cordoner {
    fn annotation(self) -> &'static str {
        match self {
            Cordoner::Itself => "clusteros-drain",
            Cordoner::Coordinator => "clusteros-upgrade",
        }
    }

    /// Whether `node` has this annotation.
    pub fn has_marked(self, node: &Node) -> bool {
        node.metadata.annotations.contains_key(self.annotation())
    }
}

/// Whether a drain has cordoned `node`, and not its owner. `has_marker`: whether the node has the file with which
/// earlier versions recorded that.
pub fn is_cordoned_by_drain(node: &Node, has_marker: bool) -> bool {
    // The annotation outlasts a `kubectl uncordon`. After another `kubectl cordon` the field has another manager.
    let mut managers = node.metadata.managed_fields.iter().filter(|entry| entry.fields.spec.unschedulable.is_some());
    let is_taken_over = managers.any(|entry| ![FIELD_MANAGER, "ancient-changes"].contains(&entry.manager.as_str()));
    let by_itself = if Cordoner::Itself.has_marked(node) { !is_taken_over } else { has_marker };
    node.spec.unschedulable && (by_itself || Cordoner::Coordinator.has_marked(node))
}

/// Reads what the API has at `path`.
pub fn get(path: &str) -> Request {
    Request::new(&["get", &format!("--raw={path}")])
}

pub fn nodes() -> Request {
    get("/api/v1/nodes")
}

/// Lists the node `name` alone. Unlike a request for the object, this succeeds if the node has not registered yet.
pub fn node(name: &str) -> Request {
    get(&format!("/api/v1/nodes?fieldSelector=metadata.name%3D{name}"))
}

pub fn pods() -> Request {
    get("/api/v1/pods")
}

pub fn pods_of(node: &str) -> Request {
    get(&format!("/api/v1/pods?fieldSelector=spec.nodeName%3D{node}"))
}

pub fn services() -> Request {
    get("/api/v1/services")
}

pub fn endpoint_slices() -> Request {
    get("/apis/discovery.k8s.io/v1/endpointslices")
}

pub fn budgets() -> Request {
    get("/apis/policy/v1/poddisruptionbudgets")
}

pub fn namespaces() -> Request {
    get("/api/v1/namespaces")
}

pub fn workloads(kind: WorkloadKind) -> Request {
    let group = if kind == WorkloadKind::CronJob { "batch" } else { "apps" };
    get(&format!("/apis/{group}/v1/{}s", kind.word()))
}

pub fn jobs() -> Request {
    get("/apis/batch/v1/jobs")
}

/// Removes the `NoExecute` taint `key` from `node`.
pub fn untaint(node: &Node, key: &str) -> Request {
    Request::new(&["taint", "node", node.name(), &format!("{key}:NoExecute-")])
}

/// Marks a pod as not ready, with the admin's credentials. A patch does not conflict with that of another server.
pub fn mark_not_ready(namespace: &str, name: &str) -> Request {
    let patch = format!("--patch={}", json!({"status": {"conditions": [{"type": "Ready", "status": "False"}]}}));
    Request::new(&[
        "patch",
        &format!("pod/{name}"),
        &format!("--namespace={namespace}"),
        "--subresource=status",
        &patch,
    ])
}

/// Marks endpoints of an EndpointSlice as not ready. Each has its index and the name of its pod, and the request fails if
/// the controller has moved one meanwhile.
pub(crate) fn mark_endpoints(slice: &Metadata, endpoints: &[(usize, &str)]) -> Request {
    let operations = endpoints.iter().flat_map(|(index, pod)| {
        let path = |field: &str| format!("/endpoints/{index}/{field}");
        [
            json!({"op": "test", "path": path("targetRef/name"), "value": pod}),
            json!({"op": "add", "path": path("conditions/ready"), "value": false}),
            json!({"op": "add", "path": path("conditions/serving"), "value": false}),
        ]
    });
    Request::new(&[
        "patch",
        &format!("endpointslice.discovery.k8s.io/{}", slice.name),
        &format!("--namespace={}", slice.namespace),
        "--type=json",
        &format!("--patch={}", serde_json::Value::from_iter(operations)),
    ])
}

/// Reads the ReplicaSet that controls `pod`.
pub fn replica_set(pod: &Pod) -> Option<Request> {
    Some(get(&format!("/apis/apps/v1/namespaces/{}/replicasets/{}", pod.metadata.namespace, pod.controller()?.name)))
}

pub fn claim(Claim { namespace, name }: &Claim) -> Request {
    get(&format!("/api/v1/namespaces/{namespace}/persistentvolumeclaims/{name}"))
}

/// Reads the PersistentVolume of a claim; `None` if the claim is not bound.
pub fn volume(claim: &VolumeClaim) -> Option<Request> {
    let name = &claim.spec.volume_name;
    (!name.is_empty()).then(|| get(&format!("/api/v1/persistentvolumes/{name}")))
}

fn patch(node: &Node, patch: &serde_json::Value) -> Request {
    let manager = format!("--field-manager={FIELD_MANAGER}");
    let patch = format!("--patch={patch}");
    let arguments = ["patch", "node", node.name(), "--type=merge", "--output=json", &manager, &patch];
    Request { arguments: arguments.map(str::to_owned).into(), input: String::new() }
}

/// Cordons `node`, unless it has changed since it was read: its owner may have cordoned it meanwhile. The answer
/// is the changed node.
pub fn cordon(node: &Node, by: Cordoner) -> Request {
    let metadata =
        json!({"resourceVersion": node.metadata.resource_version, "annotations": {by.annotation(): "cordoned"}});
    patch(node, &json!({"metadata": metadata, "spec": {"unschedulable": true}}))
}

/// Removes the annotations of a drain, and with `uncordon` also the cordon; `None` if there is nothing to remove.
pub fn release(node: &Node, uncordon: bool) -> Option<Request> {
    let all = [Cordoner::Itself, Cordoner::Coordinator];
    let metadata = json!({"annotations": {all[0].annotation(): null, all[1].annotation(): null}});
    let spec = if uncordon { json!({"unschedulable": null}) } else { json!({}) };
    (uncordon || all.iter().any(|by| by.has_marked(node)))
        .then(|| patch(node, &json!({"metadata": metadata, "spec": spec})))
}

/// Evicts or deletes a pod of `node`.
pub fn remove(removal: &Removal, node: &Node) -> Request {
    let Removal { namespace, name, uid, method, grace_period } = removal;
    let seconds = grace_period.map(|time| time.as_secs());
    let path = format!("--raw=/api/v1/namespaces/{namespace}/pods/{name}");
    if *method == Method::Delete {
        let query = seconds.map(|seconds| format!("?gracePeriodSeconds={seconds}")).unwrap_or_default();
        return Request::new(&["delete", &(path + &query)]);
    }

    // The API is at least as new as kubelet.
    let is_old = Version::parse(&node.status.node_info.kubelet_version).is_some_and(|it| it.minor < POLICY_V1_MINOR);
    let eviction = json!({
        "apiVersion": if is_old { "policy/v1beta1" } else { "policy/v1" },
        "kind": "Eviction",
        "metadata": {"namespace": namespace, "name": name},
        // A StatefulSet gives the replacement the same name.
        "deleteOptions": {"preconditions": {"uid": uid}, "gracePeriodSeconds": seconds},
    });

    let query = if *method == Method::DryRun { "?dryRun=All" } else { "" };
    let arguments = vec!["create".to_owned(), format!("{path}/eviction{query}"), "--filename=-".to_owned()];
    Request { arguments, input: eviction.to_string() }
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::{Node, is_cordoned_by_drain, release};

    fn cordoned(annotation: &str, manager: &str) -> Node {
        let fields = json!([{"manager": manager, "fieldsV1": {"f:spec": {"f:unschedulable": {}}}}]);
        let metadata = json!({"name": "a", "annotations": {annotation: "cordoned"}, "managedFields": fields});
        from_value(json!({"metadata": metadata, "spec": {"unschedulable": true}})).unwrap()
    }

    #[test]
    fn only_the_cordon_of_a_drain_is_undone() {
        for (annotation, manager, has_marker, expected) in [
            // The power failed before the marker was written.
            ("clusteros-drain", "clusteros", false, true),
            // The owner has uncordoned the drained node, and cordoned it again.
            ("clusteros-drain", "kubectl", true, false),
            ("other", "kubectl", false, false),
            // An earlier version has drained this node: itself, or as a coordinator.
            ("other", "kubectl", true, true),
            ("clusteros-upgrade", "kubectl", false, true),
        ] {
            let node = cordoned(annotation, manager);
            assert_eq!(is_cordoned_by_drain(&node, has_marker), expected, "{annotation} {manager} {has_marker}");
        }
        assert!(!is_cordoned_by_drain(&Node::default(), true));
        assert_eq!(release(&cordoned("other", "kubectl"), false), None);
        let request = release(&cordoned("clusteros-drain", "kubectl"), false).unwrap();
        assert!(!request.arguments.concat().contains("unschedulable"));
    }
}
