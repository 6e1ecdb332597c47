//! The requests that read nodes, pods and workloads, and those of a drain.

use serde_json::json;

use super::objects::{Claim, Metadata, Node, Pod, VolumeClaim, WorkloadKind};
use super::{Method, Removal};
use crate::api::{FIELD_MANAGER, Patch, Request};
use crate::version::Version;

/// The first minor version of Kubernetes with evictions in `policy/v1`.
const POLICY_V1_MINOR: u32 = 22;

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
    /// The server that removes it. Up to 0.4.1 also the coordinator of a rollout.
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
    // The annotation alone proves nothing, because it outlasts a `kubectl uncordon`. If the owner then cordons the node
    // again, the field `unschedulable` has another manager. `ancient-changes` is the manager under which the API merges
    // old entries.
    let mut writers = node.metadata.managed_fields.iter().filter(|entry| entry.fields.spec.unschedulable.is_some());
    let is_taken_over = writers.any(|entry| ![FIELD_MANAGER, "ancient-changes"].contains(&entry.manager.as_str()));
    let is_own_cordon = if Cordoner::Itself.has_marked(node) { !is_taken_over } else { has_marker };
    node.spec.unschedulable && (is_own_cordon || Cordoner::Coordinator.has_marked(node))
}

pub(crate) fn node_path(name: &str) -> String {
    format!("/api/v1/nodes/{name}")
}

pub(crate) fn pod_path(namespace: &str, name: &str) -> String {
    format!("/api/v1/namespaces/{namespace}/pods/{name}")
}

/// Reads the Node `name`.
pub fn read_node(name: &str) -> Request {
    Request::get(node_path(name))
}

pub fn nodes() -> Request {
    Request::get("/api/v1/nodes")
}

/// Lists the node `name` alone. Unlike a request for the object, this succeeds if the node has not registered yet.
pub fn node(name: &str) -> Request {
    Request::get(format!("/api/v1/nodes?fieldSelector=metadata.name%3D{name}"))
}

pub fn pods() -> Request {
    Request::get("/api/v1/pods")
}

pub fn pods_of(node: &str) -> Request {
    Request::get(format!("/api/v1/pods?fieldSelector=spec.nodeName%3D{node}"))
}

pub fn services() -> Request {
    Request::get("/api/v1/services")
}

pub fn endpoint_slices() -> Request {
    Request::get("/apis/discovery.k8s.io/v1/endpointslices")
}

pub fn budgets() -> Request {
    Request::get("/apis/policy/v1/poddisruptionbudgets")
}

pub fn volumes() -> Request {
    Request::get("/api/v1/persistentvolumes")
}

pub fn namespaces() -> Request {
    Request::get("/api/v1/namespaces")
}

pub fn workloads(kind: WorkloadKind) -> Request {
    let group = if kind == WorkloadKind::CronJob { "batch" } else { "apps" };
    Request::get(format!("/apis/{group}/v1/{}s", kind.word()))
}

pub fn jobs() -> Request {
    Request::get("/apis/batch/v1/jobs")
}

/// Removes the `NoExecute` taint `key` from `node`. The request fails if the taint's position has changed since the
/// node was read.
pub fn untaint(node: &Node, key: &str) -> Request {
    let mut operations = Vec::new();
    // The last taint goes first, so that a removal does not shift the indices of the others.
    for (index, taint) in node.spec.taints.iter().enumerate().rev() {
        if taint.key == key && taint.effect == "NoExecute" {
            let path = format!("/spec/taints/{index}");
            operations.push(json!({"op": "test", "path": format!("{path}/key"), "value": key}));
            operations.push(json!({"op": "remove", "path": path}));
        }
    }
    Request::patch(Patch::Json, &node_path(node.name()), operations.into())
}

/// Marks a pod as not ready. It is a patch, so it does not conflict with the same request of another server, and
/// kubelet's credentials allow it too.
pub fn mark_not_ready(namespace: &str, name: &str) -> Request {
    let patch = json!({"status": {"conditions": [{"type": "Ready", "status": "False"}]}});
    Request::patch(Patch::Strategic, &format!("{}/status", pod_path(namespace, name)), patch)
}

/// Marks endpoints of an EndpointSlice as not ready. Each is given by its index and the name of its pod. The request
/// fails if the controller has moved an endpoint to another index meanwhile.
pub(crate) fn mark_endpoints(slice: &Metadata, endpoints: &[(usize, &str)]) -> Request {
    let operations = endpoints.iter().flat_map(|(index, pod)| {
        let path = |field: &str| format!("/endpoints/{index}/{field}");
        [
            json!({"op": "test", "path": path("targetRef/name"), "value": pod}),
            json!({"op": "add", "path": path("conditions/ready"), "value": false}),
            json!({"op": "add", "path": path("conditions/serving"), "value": false}),
        ]
    });
    let path = format!("/apis/discovery.k8s.io/v1/namespaces/{}/endpointslices/{}", slice.namespace, slice.name);
    Request::patch(Patch::Json, &path, operations.collect())
}

/// Reads the ReplicaSet that controls `pod`.
pub fn replica_set(pod: &Pod) -> Option<Request> {
    Some(Request::get(format!(
        "/apis/apps/v1/namespaces/{}/replicasets/{}",
        pod.metadata.namespace,
        pod.controller()?.name
    )))
}

pub fn claim(Claim { namespace, name }: &Claim) -> Request {
    Request::get(format!("/api/v1/namespaces/{namespace}/persistentvolumeclaims/{name}"))
}

/// Reads the PersistentVolume of a claim; `None` if the claim is not bound.
pub fn volume(claim: &VolumeClaim) -> Option<Request> {
    let name = &claim.spec.volume_name;
    (!name.is_empty()).then(|| Request::get(format!("/api/v1/persistentvolumes/{name}")))
}

pub(crate) fn patch_node(node: &Node, patch: serde_json::Value) -> Request {
    Request::patch(Patch::Merge, &node_path(node.name()), patch)
}

/// Cordons `node`, unless it has changed since it was read: its owner may have cordoned it meanwhile. The answer
/// is the changed node.
pub fn cordon(node: &Node, by: Cordoner) -> Request {
    let metadata =
        json!({"resourceVersion": node.metadata.resource_version, "annotations": {by.annotation(): "cordoned"}});
    patch_node(node, json!({"metadata": metadata, "spec": {"unschedulable": true}}))
}

/// Removes the annotations of a drain, and with `uncordon` also the cordon; `None` if there is nothing to remove.
pub fn release(node: &Node, uncordon: bool) -> Option<Request> {
    let is_marked = Cordoner::Itself.has_marked(node) || Cordoner::Coordinator.has_marked(node);
    if !uncordon && !is_marked {
        return None;
    }

    let [own, coordinator] = [Cordoner::Itself, Cordoner::Coordinator].map(Cordoner::annotation);
    let metadata = json!({"annotations": {own: null, coordinator: null}});
    let spec = if uncordon { json!({"unschedulable": null}) } else { json!({}) };
    Some(patch_node(node, json!({"metadata": metadata, "spec": spec})))
}

/// Evicts or deletes a pod of `node`.
pub fn remove(removal: &Removal, node: &Node) -> Request {
    let Removal { namespace, name, uid, method, grace_period } = removal;
    let seconds = grace_period.map(|time| time.as_secs());
    let path = pod_path(namespace, name);
    if *method == Method::Delete {
        return Request::delete(path, json!({"gracePeriodSeconds": seconds}));
    }

    // kubelet's version stands in for that of the API, which is at least as new.
    let is_old = Version::parse(&node.status.node_info.kubelet_version).is_some_and(|it| it.minor < POLICY_V1_MINOR);
    let eviction = json!({
        "apiVersion": if is_old { "policy/v1beta1" } else { "policy/v1" },
        "kind": "Eviction",
        "metadata": {"namespace": namespace, "name": name},
        // The uid protects the replacement, to which a StatefulSet gives the same name.
        "deleteOptions": {"preconditions": {"uid": uid}, "gracePeriodSeconds": seconds},
    });

    let query = if *method == Method::DryRun { "?dryRun=All" } else { "" };
    Request::post(format!("{path}/eviction{query}"), eviction)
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
        assert_eq!(request.body.unwrap()["spec"], json!({}));
    }
}
