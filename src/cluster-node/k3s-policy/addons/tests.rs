//! Tests a server's decisions about the add-ons: as k3s deploys them, as owners change them, and after a drain.

use std::collections::BTreeSet;
use std::time::Duration;

use serde_json::{Value, from_value, json};

use super::{Addons, COREDNS, EVICTION_DELAY, MANIFEST_ANNOTATION, Metadata, Node, Pod, Schedule, TRAEFIK};

const DOUBLE_COREDNS: &str = "several nodes can run CoreDNS: giving it two replicas";
const DOUBLE_TRAEFIK: &str = "several nodes can run Traefik: giving it two replicas";
const HALVE_TRAEFIK: &str = "k3s's Traefik needs no second replica: deleting its HelmChartConfig";

/// One living member for each letter. The letter is also its address.
fn members(names: &str) -> BTreeSet<String> {
    names.chars().map(String::from).collect()
}

/// One Ready node for each letter. The letter is its name and its address.
fn nodes(names: &str) -> Vec<Node> {
    let node = |name| {
        let status = json!({
            "conditions": [{"type": "Ready", "status": "True"}],
            "addresses": [{"type": "InternalIP", "address": name}],
            "allocatable": {"pods": "110"},
            "nodeInfo": {"kubeletVersion": "v1.34.3+k3s1"},
        });
        from_value(json!({"metadata": {"name": name}, "status": status})).unwrap()
    };
    names.chars().map(node).collect()
}

/// The nodes `a` and `b`, of which `b` has this taint.
fn tainted(key: &str) -> Vec<Node> {
    let mut nodes = nodes("ab");
    nodes[1].spec.taints = from_value(json!([{"key": key, "effect": "NoSchedule"}])).unwrap();
    nodes
}

/// Records that `manager` has written these fields of the `spec`.
fn write(object: &mut Metadata, manager: &str, fields: &Value) {
    object.managed_fields.push(from_value(json!({"manager": manager, "fieldsV1": {"f:spec": fields}})).unwrap());
}

/// The add-ons as k3s deploys them. CoreDNS is the first Deployment, and Traefik the second.
fn bundled() -> Addons {
    let metadata = |name: &str, manager: &str, fields: Value| {
        let fields = json!([{"manager": manager, "fieldsV1": {"f:spec": fields}}]);
        json!({"name": name, "annotations": {MANIFEST_ANNOTATION: name}, "managedFields": fields})
    };
    let deployment = |name: &str, manager: &str| {
        let metadata = metadata(name, manager, json!({"f:replicas": {}, "f:template": {"f:spec": {}}}));
        json!({"metadata": metadata, "spec": {"replicas": 1, "selector": {"matchLabels": {"app": name}}}})
    };
    Addons {
        deployments: from_value(json!([deployment(COREDNS, "deploy@a"), deployment(TRAEFIK, "helm")])).unwrap(),
        charts: from_value(json!([{"metadata": metadata(TRAEFIK, "deploy@a", json!({"f:valuesContent": {}}))}]))
            .unwrap(),
        ..Addons::default()
    }
}

fn configure_traefik(addons: &mut Addons, manager: &str) {
    addons.configs = from_value(json!([{"metadata": {"name": TRAEFIK}}])).unwrap();
    write(&mut addons.configs[0].metadata, manager, &json!({"f:valuesContent": {}}));
}

/// The add-ons after a server has given each a second replica.
fn doubled() -> Addons {
    let mut addons = bundled();
    for deployment in &mut addons.deployments {
        deployment.spec.replicas = 2;
    }
    write(&mut addons.deployments[0].metadata, "clusteros", &json!({"f:replicas": {}}));
    configure_traefik(&mut addons, "clusteros");
    addons
}

/// The pods of an add-on, one for each letter of `nodes`.
fn replicas(addon: &str, nodes: &str) -> Vec<Pod> {
    let pod = |(index, node)| {
        let owners = json!([{"uid": addon, "controller": true}]);
        let metadata = json!({"name": format!("{addon}-{index}"), "labels": {"app": addon}, "ownerReferences": owners});
        let status = json!({"conditions": [{"type": "Ready", "status": "True"}]});
        from_value(json!({"metadata": metadata, "spec": {"nodeName": node}, "status": status})).unwrap()
    };
    nodes.chars().enumerate().map(pod).collect()
}

/// The log lines of the changes that a server makes. Only the members `a` and `b` are alive, so a node `z` is down.
fn chores(addons: &Addons, nodes: Vec<Node>, pods: Vec<Pod>) -> Vec<String> {
    addons.chores(nodes, pods, &members("ab"), EVICTION_DELAY).into_iter().map(|chore| chore.text).collect()
}

#[test]
fn a_second_replica_needs_a_second_node_that_can_run_it() {
    assert_eq!(chores(&bundled(), nodes("ab"), Vec::new()), [DOUBLE_COREDNS, DOUBLE_TRAEFIK]);
    let planned = chores(&doubled(), nodes("ab"), Vec::new());
    assert!(planned.is_empty(), "{planned:?}");

    let mut old = nodes("ab");
    old[1].status.node_info.kubelet_version = "v1.25.16+k3s4".to_owned();
    for nodes in [nodes("a"), nodes("az"), tainted("gpu"), old] {
        let planned = chores(&bundled(), nodes, Vec::new());
        assert!(planned.is_empty(), "{planned:?}");
    }
}

#[test]
fn only_a_node_that_is_gone_for_good_takes_the_second_replica_away() {
    for nodes in [nodes("a"), tainted("gpu")] {
        let expected = ["only one node can run CoreDNS: removing its second replica", HALVE_TRAEFIK];
        assert_eq!(chores(&doubled(), nodes, Vec::new()), expected);
    }
    for nodes in [nodes("az"), tainted("node.kubernetes.io/unschedulable")] {
        let planned = chores(&doubled(), nodes, replicas(COREDNS, "aa"));
        assert!(planned.is_empty(), "{planned:?}");
    }
}

#[test]
fn a_deployment_that_the_owner_has_changed_stays_as_it_is() {
    for (manager, fields, is_owners) in [
        ("kubectl", json!({"f:replicas": {}}), true),
        ("kubectl-edit", json!({"f:template": {"f:spec": {}}}), true),
        ("kubectl-rollout", json!({"f:template": {"f:metadata": {}}}), false),
        ("deploy@b", json!({"f:template": {"f:spec": {}}}), false),
    ] {
        for (mut addons, names) in [(bundled(), "ab"), (doubled(), "a")] {
            for deployment in &mut addons.deployments {
                write(&mut deployment.metadata, manager, &fields);
            }

            assert_eq!(chores(&addons, nodes(names), Vec::new()).len(), if is_owners { 0 } else { 2 }, "{manager}");
        }
    }
}

#[test]
fn an_addon_that_the_owner_has_configured_or_replaced_stays_as_it_is() {
    let chores_after = |change: fn(&mut Addons)| {
        let mut addons = bundled();
        change(&mut addons);
        chores(&addons, nodes("ab"), Vec::new())
    };
    fn autoscale(addons: &mut Addons) {
        let target = json!({"kind": "Deployment", "name": COREDNS});
        addons.autoscalers = from_value(json!([{"spec": {"scaleTargetRef": target}}])).unwrap();
    }
    fn persist(addons: &mut Addons) {
        let volumes = json!([{"name": "data", "persistentVolumeClaim": {"claimName": "traefik"}}]);
        let spec = json!({"volumes": volumes, "containers": [{"volumeMounts": [{"name": "data"}]}]});
        addons.deployments[1].spec.template.spec = from_value(spec).unwrap();
    }

    assert_eq!(chores_after(autoscale), [DOUBLE_TRAEFIK]);
    assert_eq!(chores_after(|it| it.deployments[0].metadata.annotations.clear()), [DOUBLE_TRAEFIK]);
    assert_eq!(chores_after(|it| it.deployments[0].spec.replicas = 3), [DOUBLE_TRAEFIK]);
    assert_eq!(chores_after(persist), [DOUBLE_COREDNS]);
    assert_eq!(chores_after(|it| configure_traefik(it, "deploy@a")), [DOUBLE_COREDNS]);
    assert_eq!(
        chores_after(|it| write(&mut it.charts[0].metadata, "kubectl-edit", &json!({"f:set": {}}))),
        [DOUBLE_COREDNS]
    );
    assert_eq!(chores_after(|it| it.charts.clear()), [DOUBLE_COREDNS]);
    assert!(Addons::default().are_absent());
    assert!(!bundled().are_absent());
}

#[test]
fn our_values_for_traefik_are_removed_if_the_owner_adds_values_or_disables_it() {
    for manager in ["kubectl-client-side-apply", "deploy@a"] {
        let mut addons = doubled();
        write(&mut addons.configs[0].metadata, manager, &json!({"f:values": {}}));
        let text = chores(&addons, nodes("ab"), Vec::new()).concat();
        assert!(text.ends_with("removing those of node-agent"), "{text}");
    }

    let disabled = Addons { configs: doubled().configs, ..Addons::default() };
    assert!(!disabled.are_absent());
    assert_eq!(chores(&disabled, nodes("ab"), Vec::new()), [HALVE_TRAEFIK]);
}

#[test]
fn the_failure_policy_of_the_chart_is_copied_to_its_config() {
    let written = |addons: &mut Addons| {
        addons.charts[0].spec.failure_policy = "retry".to_owned();
        let chore = addons.chores(nodes("ab"), Vec::new(), &members("ab"), EVICTION_DELAY).pop()?;
        Some(chore.request.body?["spec"]["failurePolicy"].clone())
    };
    assert_eq!(written(&mut bundled()), Some(json!("retry")));

    // An earlier version has left the policy to the API's default.
    let mut addons = doubled();
    addons.configs[0].spec.failure_policy = "reinstall".to_owned();
    assert_eq!(written(&mut addons), Some(json!("retry")));
    write(&mut addons.configs[0].metadata, "kubectl-edit", &json!({"f:failurePolicy": {}}));
    assert_eq!(written(&mut addons), None);
}

#[test]
fn replicas_on_one_node_are_separated_while_both_serve() {
    let pods = [replicas(COREDNS, "ab"), replicas(TRAEFIK, "bb")].concat();
    assert_eq!(chores(&doubled(), nodes("ab"), pods.clone()), ["b runs both replicas of traefik: moving /traefik-1"]);
    assert!(doubled().chores(nodes("ab"), pods, &members("ab"), EVICTION_DELAY / 2).is_empty());

    // Nothing is evicted if a replica is not ready, is terminating or is of another revision, or if there is a third.
    let changes: [fn(&mut Vec<Pod>); 4] = [
        |pods| pods[0].status.conditions.clear(),
        |pods| pods[0].metadata.deletion_timestamp = Some(String::new()),
        |pods| pods[0].metadata.owner_references[0].uid = "another revision".to_owned(),
        |pods| pods.extend(replicas(COREDNS, "b")),
    ];
    for change in changes {
        let mut pods = replicas(COREDNS, "aa");
        change(&mut pods);
        let planned = chores(&doubled(), nodes("ab"), pods);
        assert!(planned.is_empty(), "{planned:?}");
    }
}

#[test]
fn the_interval_of_checks_grows_until_a_member_joins() {
    let mut schedule = Schedule::default();
    // The seconds at which a check is due, if the schedule is asked every 5 s.
    let mut due_times = |times: std::ops::Range<u64>, alive: &str| {
        let times = times.step_by(5).filter(|secs| schedule.due(Duration::from_secs(*secs), &members(alive)).is_some());
        Vec::from_iter(times)
    };

    assert_eq!(due_times(0..3000, "a")[..5], [15, 30, 45, 60, 80]);
    assert_eq!(due_times(3000..9000, "a").len(), 10);
    assert_eq!(due_times(9000..9035, "ab"), [9015, 9030]);
}
