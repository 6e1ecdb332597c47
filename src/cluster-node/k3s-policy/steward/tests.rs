//! Tests a server's decisions when a node dies, when it returns, and after the whole cluster was off.

use std::time::Duration;

use serde_json::{Value, from_value, json};

use super::{EndpointSlice, Lookup, OUT_OF_SERVICE, Pod, ReplicaSet, Steward, UNREACHABLE, UNTIL_READY, View};
use crate::drain::objects::ETCD_LABEL;

/// Times before, at and after the start of the server.
const BEFORE: &str = "2026-01-01T00:00:00Z";
const STARTED: &str = "2026-01-02T00:00:00Z";
const AFTER: &str = "2026-01-02T00:01:00Z";

fn condition(is_ready: bool) -> Value {
    json!([{"type": "Ready", "status": if is_ready { "True" } else { "Unknown" }}])
}

/// A pod of the Deployment that is named by the first letter of `name`.
fn pod(name: &str, node: &str, since: &str) -> Pod {
    let owner = json!({"kind": "ReplicaSet", "uid": name[..1], "controller": true});
    from_value(json!({
        "metadata": {"name": name, "uid": name, "ownerReferences": [owner]},
        "spec": {"nodeName": node, "tolerations": [{"key": UNREACHABLE, "tolerationSeconds": 300}]},
        "status": {"conditions": condition(true), "containerStatuses": [{"state": {"running": {"startedAt": since}}}]},
    }))
    .unwrap()
}

/// The nodes `a`, `b` and `c`. Those in `silent` have Kubernetes's taint.
fn view(silent: &str, pods: &[Pod]) -> View {
    let node = |name: &str| {
        let mut taints = Vec::new();
        if silent.contains(name) {
            taints.push(json!({"key": UNREACHABLE, "effect": "NoExecute"}));
        }
        let status = json!({
            "conditions": condition(taints.is_empty()),
            "addresses": [{"type": "ExternalIP", "address": "shared"}, {"type": "InternalIP", "address": name}],
            "allocatable": {"pods": "110"},
        });
        let metadata = json!({"name": name, "creationTimestamp": BEFORE});
        from_value(json!({"metadata": metadata, "spec": {"taints": taints}, "status": status})).unwrap()
    };
    View { nodes: ["a", "b", "c"].map(node).into(), pods: pods.to_vec(), ..View::default() }
}

fn drained(index: usize, mut view: View) -> View {
    view.nodes[index].spec.unschedulable = true;
    view.nodes[index].metadata.annotations.insert("clusteros-drain".to_owned(), String::new());
    view
}

/// A fake API. The name of a ReplicaSet is a JSON text with the tolerations of its template.
struct FakeApi;

impl Lookup for FakeApi {
    fn replica_set(&self, pod: &Pod) -> Option<ReplicaSet> {
        let tolerations: Value = serde_json::from_str(&pod.controller()?.name).ok()?;
        from_value(json!({"spec": {"template": {"spec": {"tolerations": tolerations}}}})).ok()
    }
}

/// Runs a round at `secs`, with one letter in `alive` for each living node. Returns the names of the pods or taints
/// that the chores concern, separated by spaces; `None` if no round is due.
fn tick(steward: &mut Steward, secs: u64, alive: &str, view: View) -> Option<String> {
    let now = Duration::from_secs(secs);
    let is_due = steward.is_due(now, alive.chars().map(String::from).collect());
    steward.record_withdrawal();
    if !is_due {
        return None;
    }

    let chores = steward.look(now, view, STARTED, "", &FakeApi);
    Some(chores.iter().filter_map(|chore| chore.text.rsplit('/').next()).collect::<Vec<_>>().join(" "))
}

/// A server that has seen all three nodes alive.
fn at_rest() -> Steward {
    let mut steward = Steward::default();
    tick(&mut steward, 0, "abc", view("", &[]));
    steward
}

#[test]
fn a_pod_is_replaced_when_gossip_and_kubernetes_have_lost_its_node() {
    let steward = &mut at_rest();
    let pods = [pod("w1", "b", BEFORE), pod("w2", "c", BEFORE)];

    assert_eq!(tick(steward, 595, "abc", view("", &pods)), None);
    assert_eq!(tick(steward, 600, "abc", view("b", &pods)).unwrap(), "");
    assert_eq!(tick(steward, 605, "ac", view("", &pods)).unwrap(), "");

    // The API does not answer in this round.
    assert!(steward.is_due(Duration::from_secs(610), steward.alive.clone()));
    assert_eq!(tick(steward, 615, "ac", view("b", &pods)).unwrap(), "w1");
    assert_eq!(tick(steward, 630, "ac", view("b", &pods[1..])).unwrap(), "");

    let owners = "default-unreachable-toleration-seconds=300";
    let planned = steward.look(Duration::from_secs(630), view("b", &pods), STARTED, owners, &FakeApi);
    assert!(planned.is_empty(), "{planned:?}");
    assert_eq!(tick(steward, 1000, "ac", view("b", &pods[1..])), None);
}

#[test]
fn only_the_first_node_after_a_power_cut_waits_for_nodes_that_it_has_not_seen() {
    // The columns: the nodes that gossip shows, those that Kubernetes has tainted, when the pod on `a` started, and the
    // pod that is replaced.
    for (alive, silent, own_since, expected) in
        [("a", "bc", AFTER, ""), ("ac", "b", AFTER, "w1"), ("a", "bc", BEFORE, "w1")]
    {
        let steward = &mut Steward::default();
        let pods = [pod("w1", "b", BEFORE), pod("w2", "a", own_since)];
        assert_eq!(tick(steward, 5, alive, view("", &pods)).unwrap(), "");
        assert_eq!(tick(steward, 10, alive, view(silent, &pods)).unwrap(), expected, "{alive} {own_since}");
    }
}

#[test]
fn a_server_that_outlives_all_agents_gives_their_pods_back() {
    let steward = &mut at_rest();
    let before = [pod("w1", "b", BEFORE), pod("x1", "a", BEFORE), pod("y1", "c", BEFORE)];
    assert_eq!(tick(steward, 5, "a", view("", &before)).unwrap(), "");
    assert_eq!(tick(steward, 60, "a", view("bc", &before)).unwrap(), "w1 y1");

    let after = [pod("w2", "a", AFTER), before[1].clone(), pod("y2", "a", AFTER)];
    // The nodes are Ready a moment before they lose their taints.
    let mut tainted = view("bc", &after);
    for node in &mut tainted.nodes {
        node.status.conditions = from_value(condition(true)).unwrap();
    }
    assert_eq!(tick(steward, 7200, "abc", tainted).unwrap(), "");
    assert_eq!(tick(steward, 7215, "abc", view("", &after)).unwrap(), "w2 y2");
}

#[test]
fn a_node_that_dies_in_its_drain_loses_its_pods_too() {
    let view = drained(1, view("b", &[pod("w1", "b", BEFORE)]));
    assert_eq!(tick(&mut at_rest(), 5, "ac", view).unwrap(), "w1");
}

#[test]
fn a_pod_with_data_or_its_own_toleration_is_not_replaced() {
    fn mount(pod: &mut Pod, path: &str) {
        pod.spec.volumes = from_value(json!([{"name": "v", "hostPath": {"path": path, "type": "File"}}])).unwrap();
        pod.spec.containers = from_value(json!([{"volumeMounts": [{"name": "v"}]}])).unwrap();
    }
    fn own_tolerations(pod: &mut Pod, template: &Value) {
        pod.metadata.managed_fields = from_value(json!([{"fieldsV1": {"f:spec": {"f:tolerations": {}}}}])).unwrap();
        pod.metadata.owner_references[0].name = template.to_string();
    }

    let is_replaced = |change: fn(&mut Pod)| {
        let mut pod = pod("w1", "b", BEFORE);
        change(&mut pod);
        tick(&mut at_rest(), 5, "ac", view("b", &[pod])).unwrap() == "w1"
    };

    assert!(!is_replaced(|pod| pod.metadata.owner_references.clear()));
    assert!(!is_replaced(|pod| pod.metadata.owner_references[0].kind = "StatefulSet".to_owned()));
    assert!(!is_replaced(|pod| pod.spec.tolerations[0].toleration_seconds = Some(600)));
    assert!(!is_replaced(|pod| pod.spec.tolerations[0].toleration_seconds = None));

    assert!(!is_replaced(|pod| own_tolerations(pod, &json!([{"key": "gpu"}, {"key": UNREACHABLE}]))));
    assert!(!is_replaced(|pod| own_tolerations(pod, &json!("unreadable"))));
    assert!(is_replaced(|pod| own_tolerations(pod, &json!([{"key": "CriticalAddonsOnly"}]))));
    assert!(is_replaced(|pod| own_tolerations(pod, &json!([{"key": UNREACHABLE, "effect": "NoSchedule"}]))));

    assert!(!is_replaced(|pod| mount(pod, "/srv/app.db")));
    assert!(!is_replaced(|pod| mount(pod, "/system")));
    assert!(is_replaced(|pod| mount(pod, "/etc/localtime")));
    assert!(is_replaced(|pod| mount(pod, "/usr/share/zoneinfo/Europe/Berlin")));
}

#[test]
fn a_pod_with_a_writable_volume_of_any_type_is_not_replaced() {
    let writes = json!({"volumeMounts": [{"name": "v"}]});
    let cases = [
        ("persistentVolumeClaim", json!({"claimName": "c"}), &writes, ""),
        ("persistentVolumeClaim", json!({"claimName": "c"}), &json!({"volumeDevices": [{"name": "v"}]}), ""),
        ("nfs", json!({"server": "nas", "path": "/"}), &writes, ""),
        ("iscsi", json!({"lun": 0, "portals": ["nas"]}), &writes, ""),
        ("csi", json!({"driver": "smb.csi.k8s.io"}), &writes, ""),
        ("aFutureType", json!({}), &writes, ""),
        ("persistentVolumeClaim", json!({"claimName": "c", "readOnly": true}), &writes, "w1"),
        ("csi", json!({"driver": "secrets-store.csi.k8s.io", "readOnly": true}), &writes, "w1"),
        ("nfs", json!({}), &json!({"volumeMounts": [{"name": "v", "readOnly": true}]}), "w1"),
        ("configMap", json!({"name": "c", "defaultMode": 420}), &writes, "w1"),
        ("emptyDir", json!({}), &writes, "w1"),
    ];

    for (kind, source, container, expected) in cases {
        let mut pod = pod("w1", "b", BEFORE);
        pod.spec.volumes = from_value(json!([{"name": "v", kind: source}])).unwrap();
        pod.spec.containers = from_value(json!([container])).unwrap();
        assert_eq!(tick(&mut at_rest(), 5, "ac", view("b", &[pod])).unwrap(), expected, "{kind} {source} {container}");
    }
}

/// The pods that the server `a` marks as not ready. The first `servers` nodes are servers. Each Service is written as
/// the list of its pods, and the last letter of a pod's name is its node. A pod whose name starts with a capital letter
/// has a DNS name. The Services `ia ib` and `ea eb` have the traffic policy `Local`.
fn withdrawn(steward: &mut Steward, secs: u64, alive: &str, servers: usize, services: &[&str]) -> String {
    let slice = |pods: &&str| -> EndpointSlice {
        let endpoints = Vec::from_iter(pods.split(' ').map(|pod| {
            let hostname = if pod.starts_with(char::is_uppercase) { pod } else { "" };
            let target = json!({"kind": "Pod", "name": pod});
            json!({"hostname": hostname, "nodeName": pod[1..], "conditions": {"ready": true}, "targetRef": target})
        }));
        from_value(json!({"metadata": {"labels": {"kubernetes.io/service-name": pods}}, "endpoints": endpoints}))
            .unwrap()
    };
    let mut nodes = view("", &[]).nodes;
    for node in &mut nodes[..servers] {
        node.metadata.labels.insert(ETCD_LABEL.to_owned(), "true".to_owned());
    }

    steward.is_due(Duration::from_secs(secs), alive.chars().map(String::from).collect());
    let local = [("ia ib", "internalTrafficPolicy"), ("ea eb", "externalTrafficPolicy")]
        .map(|(name, policy)| from_value(json!({"metadata": {"name": name}, "spec": {policy: "Local"}})).unwrap());
    let chores = steward.withdrawals("a", &nodes, &local, &Vec::from_iter(services.iter().map(slice)));
    chores.iter().filter_map(|chore| chore.text.rsplit('/').next()).collect::<Vec<_>>().join(" ")
}

#[test]
fn a_lost_pod_leaves_its_services_only_if_living_nodes_serve_them_all() {
    assert_eq!(withdrawn(&mut at_rest(), 5, "ac", 3, &["wb wc", "xb", "yb yc", "yb", "Db Dc"]), "wb");
    assert_eq!(withdrawn(&mut at_rest(), 5, "a", 1, &["wb wc", "xa xb xc"]), "xb xc");
}

#[test]
fn a_pod_stays_in_a_service_with_the_traffic_policy_local() {
    assert_eq!(withdrawn(&mut at_rest(), 5, "ac", 1, &["ia ib", "ea eb", "wa wb"]), "wb");
}

#[test]
fn a_server_relies_on_its_own_pods_only_if_no_other_server_can_act() {
    assert_eq!(withdrawn(&mut at_rest(), 5, "ac", 3, &["wa wb", "xb xc"]), "xb");
    assert_eq!(withdrawn(&mut at_rest(), 5, "ac", 1, &["wa wb", "xb xc"]), "wb xb");
}

#[test]
fn the_endpoints_of_a_lost_server_do_not_wait_for_a_controller_manager() {
    let slice = |(name, manager): (&str, &str)| -> EndpointSlice {
        let endpoints = ["c", "b"].map(|node| {
            let target = json!({"kind": "Pod", "name": format!("w{node}")});
            json!({"nodeName": node, "conditions": {"ready": true}, "targetRef": target})
        });
        let labels = json!({"kubernetes.io/service-name": name, "endpointslice.kubernetes.io/managed-by": manager});
        from_value(json!({"metadata": {"name": name, "labels": labels}, "endpoints": endpoints})).unwrap()
    };
    let controller = "endpointslice-controller.k8s.io";
    let slices = [("web", controller), ("peers", controller), ("own", "owner")].map(slice);
    let peers = json!({"metadata": {"name": "peers"}, "spec": {"publishNotReadyAddresses": true}});

    let patches = |servers: usize| {
        let mut steward = at_rest();
        let mut nodes = view("", &[]).nodes;
        for node in &mut nodes[..servers] {
            node.metadata.labels.insert(ETCD_LABEL.to_owned(), "true".to_owned());
        }
        steward.is_due(Duration::from_secs(5), ["a", "c"].map(String::from).into());
        let chores = steward.withdrawals("a", &nodes, &[from_value(peers.clone()).unwrap()], &slices);
        Vec::from_iter(chores.into_iter().map(|chore| chore.request))
    };

    assert_eq!(patches(1).len(), 1, "for a lost agent only the pod is patched, and no EndpointSlice");
    let [pod, slice] = &patches(3)[..] else { panic!("{:?}", patches(3)) };
    assert!(pod.path.contains("/pods/wb/status?"), "{pod:?} {slice:?}");
    assert!(slice.path.contains("/endpointslices/web?"), "{pod:?} {slice:?}");

    let operations = slice.body.as_ref().unwrap().to_string();
    assert!(operations.contains("/endpoints/1/conditions/ready"), "{slice:?}");
    assert!(!operations.contains("/endpoints/0/"), "{slice:?}");
}

#[test]
fn a_server_that_has_lost_most_servers_withdraws_nothing() {
    assert_eq!(withdrawn(&mut at_rest(), 5, "a", 3, &["wa wb"]), "");
    assert_eq!(withdrawn(&mut at_rest(), 5, "ac", 2, &["wb wc"]), "");
}

#[test]
fn a_withdrawal_is_tried_for_a_minute_and_succeeds_once_for_each_loss() {
    let steward = &mut at_rest();
    let web = ["wa wb"];
    assert_eq!([5, 60, 65].map(|secs| withdrawn(steward, secs, "ac", 1, &web)), ["wb", "wb", ""]);
    assert_eq!([(70, "abc"), (75, "ac")].map(|(secs, alive)| withdrawn(steward, secs, alive, 1, &web)), ["", "wb"]);
    steward.record_withdrawal();
    assert_eq!(withdrawn(steward, 80, "ac", 1, &web), "");
}

#[test]
fn only_an_until_ready_taint_is_removed_when_its_node_is_back() {
    for (value, alive, silent, expected) in [
        (UNTIL_READY, "abc", "", "out-of-service"),
        (UNTIL_READY, "abc", "b", ""),
        (UNTIL_READY, "ac", "", ""),
        ("nodeshutdown", "abc", "", ""),
    ] {
        let mut view = view(silent, &[]);
        let taint = json!({"key": OUT_OF_SERVICE, "value": value, "effect": "NoExecute"});
        view.nodes[1].spec.taints.push(from_value(taint).unwrap());
        assert_eq!(tick(&mut Steward::default(), 0, alive, view).unwrap(), expected);
    }
}

#[test]
fn pods_are_spread_once_after_all_nodes_were_off() {
    let crowd = |since| ["w1", "w2", "w3", "x1", "y1"].map(|name| pod(name, "a", since));
    let steward = &mut Steward::default();
    let mut pods = crowd(AFTER);
    assert_eq!(tick(steward, 0, "ab", view("", &pods)).unwrap(), "");
    assert_eq!(tick(steward, 20, "abc", view("", &crowd(BEFORE))).unwrap(), "");
    assert_eq!(tick(steward, 40, "abc", view("", &pods)).unwrap(), "w2 y1");

    pods[1] = pod("w4", "b", AFTER);
    pods[4] = pod("y2", "c", AFTER);
    let ready = std::mem::take(&mut pods[1].status.conditions);
    assert_eq!(tick(steward, 60, "abc", view("", &pods)).unwrap(), "");

    pods[1].status.conditions = ready;
    assert_eq!(tick(steward, 80, "abc", view("", &pods)).unwrap(), "w3");

    pods[2] = pod("w5", "c", AFTER);
    assert_eq!(tick(steward, 100, "abc", view("", &pods)).unwrap(), "");
    assert_eq!(tick(steward, 700, "abc", view("", &crowd(AFTER))).unwrap(), "");

    // One node returns after an hour and gets a new pod. The other does not return.
    let steward = &mut Steward::default();
    let pods = [&crowd(AFTER)[..], &[pod("z1", "b", AFTER)]].concat();
    for (secs, alive, silent) in [(0, "a", "bc"), (3000, "a", "bc"), (3600, "ab", "c")] {
        assert_eq!(tick(steward, secs, alive, view(silent, &crowd(AFTER))).unwrap(), "");
    }
    assert_eq!(tick(steward, 3900, "ab", view("c", &pods)).unwrap(), "w2 x1");
    assert_eq!(tick(steward, 3905, "a", view("c", &pods)).unwrap(), "");
}

#[test]
fn a_rolling_restart_is_followed_by_no_eviction() {
    let crowd = |node, since| ["x1", "y1"].map(|name| pod(name, node, since));
    let steward = &mut Steward::default();
    let drained = drained(1, view("", &crowd("a", AFTER)));
    for (secs, view) in [(0, view("", &crowd("b", BEFORE))), (20, drained), (700, view("", &crowd("a", AFTER)))] {
        assert_eq!(tick(steward, secs, "abc", view).unwrap(), "");
    }
}

#[test]
fn a_rolling_restart_needs_no_look_between_its_drains() {
    let steward = &mut Steward::default();
    let old = ["x1", "y1"].map(|name| pod(name, "b", BEFORE));
    let new = ["x2", "y2"].map(|name| pod(name, "a", AFTER));
    for (secs, view) in [(0, drained(0, view("", &old))), (15, drained(1, view("", &new))), (700, view("", &new))] {
        assert_eq!(tick(steward, secs, "abc", view).unwrap(), "");
    }
}

#[test]
fn a_spare_that_is_off_does_not_turn_a_reboot_into_an_outage() {
    let steward = &mut at_rest();
    let old = [pod("w1", "b", AFTER), pod("x1", "a", AFTER)];
    let new = [pod("w2", "a", AFTER), old[1].clone()];

    for (secs, alive, view) in [
        (5, "ab", view("c", &old)),
        (5000, "ab", view("c", &old)),
        (5100, "a", drained(1, view("bc", &new))),
        (5200, "ab", view("c", &new)),
        (5800, "ab", view("c", &new)),
    ] {
        assert_eq!(tick(steward, secs, alive, view).unwrap(), "");
    }
}

#[test]
fn the_first_agent_of_a_tainted_server_does_not_get_every_pod() {
    let steward = &mut Steward::default();
    let old = [pod("w1", "b", AFTER), pod("x1", "c", BEFORE)];
    let new = [old[0].clone(), pod("x2", "b", AFTER)];
    let looks = [(60, "ab", "c", &old), (420, "ab", "c", &new), (3600, "abc", "", &new)];

    let moved = looks.map(|(secs, alive, silent, pods)| {
        let mut view = view(silent, pods);
        view.nodes[0].spec.taints = from_value(json!([{"key": "CriticalAddonsOnly", "effect": "NoExecute"}])).unwrap();
        tick(steward, secs, alive, view).unwrap()
    });

    assert_eq!(moved, ["", "", "x2"]);
}
