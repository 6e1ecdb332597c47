//! Takes the pods of a lost node out of their Services, a minute before Kubernetes would. If the node lives, its kubelet
//! undoes that within ten seconds. The Node is never marked, because its taint would start the deletion of its pods.

use std::collections::{BTreeMap, BTreeSet};

use crate::drain::objects::{ETCD_LABEL, EndpointSlice, Node, Service};
use crate::drain::requests::{self, Chore};

/// The names of Nodes.
type Names<'a> = BTreeSet<&'a str>;

/// The nodes whose pods the server `own` may mark, and those on whose pods it may rely. `lost` and `alive` are mesh
/// addresses.
pub(super) fn dead_and_living<'a>(
    own: &str,
    lost: &BTreeSet<String>,
    alive: &BTreeSet<String>,
    nodes: &'a [Node],
) -> (Names<'a>, Names<'a>) {
    if is_in_minority(alive, nodes) {
        return Default::default();
    }

    let names = |addresses| Names::from_iter(nodes.iter().filter(|it| it.has_address_in(addresses)).map(Node::name));
    let mut living = names(alive);
    // A server that is cut off from gossip loses the others one by one, while they already mark its pods. So it leaves
    // the Services that rely on its own pods to another server.
    if servers(nodes).any(|node| node.name() != own && node.is_ready() && node.has_address_in(alive)) {
        living.remove(own);
    }
    (names(lost), living)
}

/// Marks the pods on the `dead` nodes. A false suspicion must cost no request, so a pod stays ready unless a `living`
/// node serves each of its Services.
pub(super) fn chores(
    dead: &Names<'_>,
    living: &Names<'_>,
    services: &[Service],
    slices: &[EndpointSlice],
) -> Vec<Chore> {
    let endpoints = || slices.iter().flat_map(EndpointSlice::serving);
    let mut served: BTreeSet<_> =
        endpoints().filter(|(_, it)| living.contains(&*it.node_name)).map(|(service, _)| service).collect();
    // With this policy a node passes its requests to no other node.
    for Service { metadata, spec, .. } in services {
        if spec.internal_traffic_policy == "Local" || spec.external_traffic_policy == "Local" {
            served.remove(&(&metadata.namespace, Some(&metadata.name)));
        }
    }

    let mut pods = BTreeMap::new();
    for (service, endpoint) in endpoints().filter(|(_, it)| dead.contains(&*it.node_name)) {
        let target = &endpoint.target_ref;
        let is_spare = pods.entry((&endpoint.node_name, &target.namespace, &target.name)).or_insert(true);
        // No other pod answers for a name such as `db-0.db`.
        *is_spare &= target.kind == "Pod" && endpoint.hostname.is_empty() && served.contains(&service);
    }

    pods.retain(|_, is_spare| *is_spare);
    let mut pods = Vec::from_iter(pods.into_keys());
    // Only a few requests run at once, and all apps depend on CoreDNS and Traefik.
    pods.sort_by_key(|(_, namespace, _)| *namespace != "kube-system");
    Vec::from_iter(pods.into_iter().map(|(node, namespace, name)| Chore {
        request: requests::mark_not_ready(namespace, name),
        text: format!("{node} does not answer: sending no more requests to its pod {namespace}/{name}"),
    }))
}

/// The API answers, so most servers live. If gossip denies that, the fault is this server's, and the others withdraw its
/// pods. Both together would leave a Service with none.
fn is_in_minority(alive: &BTreeSet<String>, nodes: &[Node]) -> bool {
    let away = servers(nodes).filter(|node| !node.has_address_in(alive)).count();
    away > 0 && away * 2 >= servers(nodes).count()
}

fn servers(nodes: &[Node]) -> impl Iterator<Item = &Node> {
    nodes.iter().filter(|node| node.metadata.labels.contains_key(ETCD_LABEL))
}
