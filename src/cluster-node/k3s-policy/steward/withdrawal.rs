//! Takes the pods of a lost node out of their Services, a minute before Kubernetes would. If the node lives, its kubelet
//! undoes that within ten seconds. The Node is never marked, because its taint would start the deletion of its pods.

use std::collections::{BTreeMap, BTreeSet};

use crate::drain::objects::{ETCD_LABEL, EndpointSlice, Node};
use crate::drain::requests::{self, Chore};

/// Marks the pods on the nodes with the mesh addresses `lost`. A false suspicion must cost no request, so a pod stays
/// ready unless a living node serves each of its Services.
pub(super) fn chores(
    lost: &BTreeSet<String>,
    alive: &BTreeSet<String>,
    nodes: &[Node],
    slices: &[EndpointSlice],
) -> Vec<Chore> {
    if is_in_minority(alive, nodes) {
        return Vec::new();
    }

    let names = |addresses| BTreeSet::from_iter(nodes.iter().filter(|it| it.has_address_in(addresses)).map(Node::name));
    let (dead, living) = (names(lost), names(alive));
    let endpoints = || slices.iter().flat_map(EndpointSlice::serving);
    let served: BTreeSet<_> =
        endpoints().filter(|(_, it)| living.contains(&*it.node_name)).map(|(service, _)| service).collect();

    let mut pods = BTreeMap::new();
    for (service, endpoint) in endpoints().filter(|(_, it)| dead.contains(&*it.node_name)) {
        let target = &endpoint.target_ref;
        let is_spare = pods.entry((&endpoint.node_name, &target.namespace, &target.name)).or_insert(true);
        // No other pod answers for a name such as `db-0.db`.
        *is_spare &= target.kind == "Pod" && endpoint.hostname.is_empty() && served.contains(&service);
    }

    pods.retain(|_, is_spare| *is_spare);
    Vec::from_iter(pods.into_keys().map(|(node, namespace, name)| Chore {
        request: requests::mark_not_ready(namespace, name),
        text: format!("{node} does not answer: sending no more requests to its pod {namespace}/{name}"),
    }))
}

/// The API answers, so most servers live. If gossip denies that, the fault is this server's, and the others withdraw its
/// pods. Both together would leave a Service with none.
fn is_in_minority(alive: &BTreeSet<String>, nodes: &[Node]) -> bool {
    let servers = || nodes.iter().filter(|node| node.metadata.labels.contains_key(ETCD_LABEL));
    let away = servers().filter(|node| !node.has_address_in(alive)).count();
    away > 0 && away * 2 >= servers().count()
}
