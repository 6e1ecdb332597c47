//! The requests that a stopping node sends to the API on behalf of its kubelet. They say that its remaining pods take
//! no more requests, and that its terminating pods have ended.

use std::collections::BTreeSet;

use serde_json::json;

use super::objects::{EndpointSlice, Metadata, Pod};
use super::requests::{mark_not_ready, pod_path};
use crate::api::Request;

/// The requests that mark the pods of `node` as not ready. A pod keeps its traffic if no other node serves its
/// Service, because other pods may need it while they stop.
pub fn withdrawals(slices: &[EndpointSlice], node: &str) -> Vec<Request> {
    let ready = || slices.iter().flat_map(EndpointSlice::serving);
    let served_elsewhere: BTreeSet<_> =
        ready().filter(|(_, it)| it.node_name != node).map(|(service, _)| service).collect();
    let here = ready().filter(|(service, it)| it.node_name == node && served_elsewhere.contains(service));
    let targets = here.map(|(_, it)| &it.target_ref).filter(|target| target.kind == "Pod");
    let pods: BTreeSet<_> = targets.map(|target| (&target.namespace, &target.name)).collect();
    pods.into_iter().map(|(namespace, name)| mark_not_ready(namespace, name)).collect()
}

/// The requests that complete the deletion of the terminating ones among `pods`, whose containers must have ended.
pub fn deletions(pods: &[Pod]) -> Vec<Request> {
    pods.iter().filter(|pod| pod.is_terminating()).map(deletion).collect()
}

fn deletion(pod: &Pod) -> Request {
    let Metadata { namespace, name, uid, .. } = &pod.metadata;
    Request::delete(pod_path(namespace, name), json!({"gracePeriodSeconds": 0, "preconditions": {"uid": uid}}))
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::{EndpointSlice, mark_not_ready, withdrawals};

    #[test]
    fn a_pod_leaves_only_a_service_that_another_node_serves() {
        let slice = |(service, node, ready): (&str, &str, bool)| -> EndpointSlice {
            let target = json!({"kind": "Pod", "namespace": "d", "name": format!("{service}-{node}")});
            let endpoint = json!({"nodeName": node, "conditions": {"ready": ready}, "targetRef": target});
            let metadata = json!({"labels": {"kubernetes.io/service-name": service}});
            from_value(json!({"metadata": metadata, "endpoints": [endpoint]})).unwrap()
        };
        let mut slices =
            [("web", "a", true), ("web", "b", true), ("db", "a", true), ("db", "b", false)].map(slice).to_vec();
        slices.push(from_value(json!({"endpoints": null})).unwrap());

        assert_eq!(withdrawals(&slices, "a"), [mark_not_ready("d", "web-a")]);
    }
}
