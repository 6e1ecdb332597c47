//! What the removal of a node reads from Kubernetes's objects, and its requests.

use std::time::Duration;

use serde_json::json;

use super::objects::{Node, Pod, Volume};
use super::placement::admits;
use super::requests::{node_path, patch_node};
use crate::api::Request;
use crate::certificates::parse_api_time;
use crate::removal::messages::LocalVolume;
use crate::removal::{Registration, is_of_k3s};
use base::UnixTime;

/// k3s completes the deletion of a Node within this time, also if its controllers first move to another server.
const DELETION_TIMEOUT: Duration = Duration::from_secs(60);

/// The facts about `node` on which a removal decides.
pub fn registration(node: &Node, now: UnixTime) -> Registration {
    // The difference counts in both directions: the server that has recorded the deletion may have a clock that is
    // ahead.
    let is_overdue = |time: UnixTime| now.since(time).max(time.since(now)) > DELETION_TIMEOUT;
    let deleted = node.metadata.deletion_timestamp.as_deref();
    Registration {
        name: node.name().to_owned(),
        addresses: node.ipv4_addresses(),
        is_ready: node.is_ready(),
        is_terminating: deleted.is_some(),
        is_overdue: deleted.and_then(parse_api_time).is_some_and(is_overdue),
        finalizers: node.metadata.finalizers.clone(),
    }
}

/// Deletes `node`, unless it has changed since it was read: a reinstalled machine may have taken it over.
pub fn delete(node: &Node) -> Request {
    let preconditions = json!({"uid": node.metadata.uid, "resourceVersion": node.metadata.resource_version});
    Request::delete(node_path(node.name()), json!({"preconditions": preconditions}))
}

/// Deletes the Node `name`; `None` if no Node can have that name. A member chooses its own name, so the name is
/// checked: otherwise it could point the request at another path of the API.
pub fn delete_named(name: &str) -> Option<Request> {
    let is_valid = name.starts_with(|first: char| first.is_ascii_alphanumeric())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-.".contains(&byte));
    is_valid.then(|| Request::delete(node_path(name), json!({})))
}

/// The requests that complete the deletion of a Node that has left etcd, in place of k3s. The first deletes the Node's
/// password, which would make k3s refuse a new node with that name. The second removes k3s's finalizers.
pub fn finalize(node: &Node) -> [Request; 2] {
    let secret = format!("/api/v1/namespaces/kube-system/secrets/{}.node-password.k3s", node.name());
    let others = Vec::from_iter(node.metadata.finalizers.iter().filter(|name| !is_of_k3s(name)));
    let metadata = json!({"resourceVersion": node.metadata.resource_version, "finalizers": others});
    [Request::delete(secret, json!({})), patch_node(node, json!({"metadata": metadata}))]
}

pub fn volumes() -> Request {
    Request::get("/api/v1/persistentvolumes")
}

/// The `volumes` and the host paths whose data is on the nodes `leaving`, which run `pods`.
pub fn lost_volumes(volumes: &[Volume], leaving: &[&Node], staying: &[&Node], pods: &[Pod]) -> Vec<LocalVolume> {
    let mut lost: Vec<_> = volumes.iter().filter_map(|volume| lost_volume(volume, leaving, staying, pods)).collect();
    for pod in pods.iter().filter(|pod| !pod.belongs_to_node() && !pod.is_finished()) {
        if let Some(path) = pod.writable_host_path() {
            let name = format!("hostPath of {}", pod.name());
            lost.push(LocalVolume { name, claim: None, path: Some(path.to_owned()), is_unpinned: true });
        }
    }
    lost
}

/// `None` unless the data of `volume` is on one of the nodes `leaving`, which run `pods`.
fn lost_volume(volume: &Volume, leaving: &[&Node], staying: &[&Node], pods: &[Pod]) -> Option<LocalVolume> {
    let Volume { metadata, spec } = volume;
    let fits = |nodes: &[&Node]| nodes.iter().any(|node| admits(&spec.node_affinity, node));
    let claim = spec.claim_ref.as_ref().map(|claim| format!("{}/{}", claim.namespace, claim.name));
    let path = spec.host_path.as_ref().or(spec.local.as_ref()).map(|source| source.path.clone());

    // A hostPath volume need not name its node. Its data is where its pod runs.
    let mut claims_of_pods =
        pods.iter().flat_map(Pod::claims).map(|claim| format!("{}/{}", claim.namespace, claim.name));
    let is_used_by_leaving_pod = path.is_some() && claims_of_pods.any(|used| Some(used) == claim);
    let is_lost = is_used_by_leaving_pod || (fits(leaving) && !fits(staying));
    is_lost.then(|| LocalVolume { name: metadata.name.clone(), claim, path, is_unpinned: fits(staying) })
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::{delete_named, finalize};

    #[test]
    fn a_name_cannot_delete_anything_but_its_node() {
        assert_eq!(delete_named("pc-1.lan").unwrap().path, "/api/v1/nodes/pc-1.lan");
        for name in ["", "..", "a/../../namespaces/default", "a?labelSelector=", "a b", "%2e"] {
            assert_eq!(delete_named(name), None, "{name}");
        }
    }

    #[test]
    fn the_finalizer_of_another_controller_stays() {
        let finalizers = ["wrangler.cattle.io/node", "wrangler.cattle.io/managed-etcd-controller", "example.com/disks"];
        let node = from_value(json!({"metadata": {"name": "a", "finalizers": finalizers}})).unwrap();
        let [secret, patch] = finalize(&node);
        assert!(secret.path.ends_with("/secrets/a.node-password.k3s"), "{}", secret.path);
        assert_eq!(patch.body.unwrap()["metadata"]["finalizers"], json!(["example.com/disks"]));
    }
}
