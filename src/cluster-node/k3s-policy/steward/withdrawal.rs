//! Takes the pods of a lost node out of their Services, a minute before Kubernetes would. It does so by marking the
//! pods as not ready. If the node is alive after all, its kubelet undoes the mark within ten seconds. The Node itself
//! is never marked as not ready: it would get a taint, which would start the deletion of its pods.
//!
//! The controller manager copies the mark into the EndpointSlices. But the controller manager may have died with a lost
//! server, and its successor needs 20 s or more. So for the pods of a server, the slices are changed here too. The
//! controller undoes that change if the pod is ready.

use std::collections::{BTreeMap, BTreeSet};

use crate::drain::objects::{EndpointSlice, Node, Service};
use crate::drain::requests::{self, Chore};

/// The label and its value on the EndpointSlices that follow the readiness of pods.
const MANAGED_BY: (&str, &str) = ("endpointslice.kubernetes.io/managed-by", "endpointslice-controller.k8s.io");

/// The names of Nodes.
type Names<'a> = BTreeSet<&'a str>;

/// Returns the dead nodes, whose pods the server `own` may mark, and the living nodes, whose pods it may count on to
/// serve instead. `lost` and `alive` are mesh addresses.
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
    // This server may itself be the one that is cut off from gossip. It then loses the other nodes one by one, while
    // the other servers already mark its pods. So it does not count on its own pods as long as another server can act.
    if servers(nodes).any(|node| node.name() != own && node.is_ready() && node.has_address_in(alive)) {
        living.remove(own);
    }
    (names(lost), living)
}

/// Marks the pods on the `dead` nodes. A false alarm must make no request fail, so a pod stays ready unless a `living`
/// node serves each of its Services.
pub(super) fn chores(
    dead: &Names<'_>,
    living: &Names<'_>,
    nodes: &[Node],
    services: &[Service],
    slices: &[EndpointSlice],
) -> Vec<Chore> {
    let endpoints = || slices.iter().flat_map(EndpointSlice::serving);
    let mut served: BTreeSet<_> =
        endpoints().filter(|(_, it)| living.contains(&*it.node_name)).map(|(service, _)| service).collect();
    // With the traffic policy `Local`, a node passes requests only to its own pods, so pods on other nodes are no
    // substitute.
    for Service { metadata, spec, .. } in services {
        if spec.internal_traffic_policy == "Local" || spec.external_traffic_policy == "Local" {
            served.remove(&(&metadata.namespace, Some(&metadata.name)));
        }
    }

    // Whether each pod on a dead node is dispensable, by its node, namespace and name.
    let mut dispensable = BTreeMap::new();
    for (service, endpoint) in endpoints().filter(|(_, it)| dead.contains(&*it.node_name)) {
        let target = &endpoint.target_ref;
        let is_dispensable = dispensable.entry((&endpoint.node_name, &target.namespace, &target.name)).or_insert(true);
        // A pod with a hostname stays: no other pod answers for a name such as `db-0.db`.
        *is_dispensable &= target.kind == "Pod" && endpoint.hostname.is_empty() && served.contains(&service);
    }

    dispensable.retain(|_, is_dispensable| *is_dispensable);
    let mut pods = Vec::from_iter(dispensable.into_keys());
    let server_names = Names::from_iter(servers(nodes).map(Node::name));
    let on_servers: BTreeSet<_> = pods
        .iter()
        .filter(|(node, ..)| server_names.contains(node.as_str()))
        .map(|(_, namespace, name)| (*namespace, *name))
        .collect();
    let edits = slices.iter().filter(|it| follows_pods(it, services)).filter_map(|it| edit(it, &on_servers));

    // The pods of `kube-system` go first: only a few requests run at once, and all apps depend on CoreDNS and Traefik.
    pods.sort_by_key(|(_, namespace, _)| *namespace != "kube-system");
    let marks = pods.into_iter().map(|(node, namespace, name)| Chore {
        request: requests::mark_not_ready(namespace, name),
        text: format!("{node} does not answer: sending no more requests to its pod {namespace}/{name}"),
    });
    marks.chain(edits).collect()
}

/// Whether the controller manager would copy a pod's mark into `slice`.
fn follows_pods(slice: &EndpointSlice, services: &[Service]) -> bool {
    let ignores_readiness = |Service { metadata, spec, .. }: &Service| {
        spec.publish_not_ready_addresses && slice.service() == (&metadata.namespace, Some(&metadata.name))
    };
    slice.metadata.labels.get(MANAGED_BY.0).is_some_and(|it| it == MANAGED_BY.1)
        && !services.iter().any(ignores_readiness)
}

/// Marks the endpoints of `pods` in `slice`, if it has any.
fn edit(slice: &EndpointSlice, pods: &BTreeSet<(&String, &String)>) -> Option<Chore> {
    let targets = slice.endpoints.iter().flatten().map(|it| &it.target_ref).enumerate();
    let marked: Vec<_> = targets
        .filter(|(_, it)| pods.contains(&(&it.namespace, &it.name)))
        .map(|(index, it)| (index, it.name.as_str()))
        .collect();

    if marked.is_empty() {
        return None;
    }
    Some(Chore {
        request: requests::mark_endpoints(&slice.metadata, &marked),
        text: format!("taking a lost server's pods out of the EndpointSlice {}", slice.metadata.qualified_name()),
    })
}

/// Whether gossip shows half of the servers or more as dead. The API answers, so most servers are in fact alive, and
/// the fault is on this server. It must then mark nothing: the other servers already mark its pods, and a Service would
/// be left without any pod.
fn is_in_minority(alive: &BTreeSet<String>, nodes: &[Node]) -> bool {
    let away = servers(nodes).filter(|node| !node.has_address_in(alive)).count();
    away > 0 && away * 2 >= servers(nodes).count()
}

fn servers(nodes: &[Node]) -> impl Iterator<Item = &Node> {
    nodes.iter().filter(|node| node.runs_etcd())
}
