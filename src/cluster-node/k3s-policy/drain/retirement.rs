//! What the removal of a node reads from Kubernetes's objects, and its requests.

use serde_json::json;

use super::objects::{Node, Pod, Volume};
use super::placement::admits;
use super::requests::Request;
use crate::removal::Registration;
use crate::removal::messages::LocalVolume;

/// The facts about `node` on which a removal decides.
pub fn registration(node: &Node) -> Registration {
    Registration {
        name: node.name().to_owned(),
        addresses: node.status.addresses.iter().filter_map(|it| it.address.parse().ok()).collect(),
        is_ready: node.is_ready(),
        is_terminating: node.metadata.deletion_timestamp.is_some(),
    }
}

/// Deletes `node`, unless it has changed since it was read: a reinstalled machine may have taken it over.
pub fn delete(node: &Node) -> Request {
    let preconditions = json!({"uid": node.metadata.uid, "resourceVersion": node.metadata.resource_version});
    let options = json!({"apiVersion": "v1", "kind": "DeleteOptions", "preconditions": preconditions});
    let path = format!("--raw=/api/v1/nodes/{}", node.name());
    Request { arguments: vec!["delete".to_owned(), path, "--filename=-".to_owned()], input: options.to_string() }
}

pub fn volumes() -> Request {
    Request { arguments: vec!["get".to_owned(), "--raw=/api/v1/persistentvolumes".to_owned()], input: String::new() }
}

/// The `volumes` and the host paths whose data is on the nodes `leaving`, which run `pods`.
pub fn lost_volumes(volumes: &[Volume], leaving: &[&Node], staying: &[&Node], pods: &[Pod]) -> Vec<LocalVolume> {
    let lost = |Volume { metadata, spec }: &Volume| {
        let fits = |nodes: &[&Node]| nodes.iter().any(|node| admits(&spec.node_affinity, node));
        let claim = spec.claim_ref.as_ref().map(|claim| format!("{}/{}", claim.namespace, claim.name));
        let path = spec.host_path.as_ref().or(spec.local.as_ref()).map(|source| source.path.clone());
        // A hostPath volume need not name its node. Its data is where its pod runs.
        let mut claims = pods.iter().flat_map(Pod::claims).map(|claim| format!("{}/{}", claim.namespace, claim.name));
        let is_used = path.is_some() && claims.any(|used| Some(used) == claim);
        (is_used || fits(leaving) && !fits(staying)).then(|| LocalVolume { name: metadata.name.clone(), claim, path })
    };
    let directories = pods.iter().filter(|pod| !pod.belongs_to_node() && !pod.is_finished()).filter_map(|pod| {
        let path = Some(pod.writable_host_path()?.to_owned());
        Some(LocalVolume { name: format!("hostPath of {}", pod.name()), claim: None, path })
    });
    volumes.iter().filter_map(lost).chain(directories).collect()
}
