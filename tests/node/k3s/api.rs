//! Tests a node's requests to the API of Kubernetes, against `tests/kit/api-server`. `tests/kubernetes` has the real one.
//!
//! Tags: host, guest-slow

use serde_json::{Value, json};

use crate::{Sandbox, start};
use kit::{kubeconfig, need};

const KUBELET: &str = "var/lib/rancher/k3s/agent/kubelet.kubeconfig";

/// A server whose k3s runs.
fn server(name: &str) -> Sandbox {
    let mut sandbox = Sandbox::new(&format!("api-{name}"), &[("NODE_BOOTSTRAP", "true"), ("NODE_K3S_ENABLED", "true")]);
    sandbox.write("etc/rancher/k3s/k3s.yaml", &kubeconfig("admin"));
    sandbox.write("run/cluster-os/peers.json", &start::peers("10.42.0.7"));
    sandbox.serve_api();
    sandbox
}

/// The state in Kubernetes, as `node-agent status --json` reports it.
fn state(sandbox: &Sandbox) -> Value {
    let result = sandbox.run(&["status", "--json"]);
    let document: Value = serde_json::from_str(&result.out).unwrap_or_else(|_| panic!("{}{}", result.out, result.err));
    document["kubernetes"].clone()
}

/// Makes the API answer every request with a Node that has these conditions.
fn set_node(sandbox: &Sandbox, is_cordoned: bool, conditions: &Value) {
    let node = json!({"spec": {"unschedulable": is_cordoned}, "status": {"conditions": conditions}});
    sandbox.write("api.sh", &format!("echo '{node}'"));
}

/// A server with a shorter `disable` list redeploys the components that the others disable. k3s does not check for
/// that. The other server is on the second page of the list.
#[test]
fn servers_with_different_disable_lists_cause_a_warning() {
    need!(kit::no_namespaces());
    let sandbox = server("packaged");
    let yaml = sandbox.text("etc/cluster-os/node.yaml");
    sandbox.write("etc/cluster-os/node.yaml", &format!("{yaml}k3s:\n  server:\n    disable: [traefik]\n"));
    let page = |name: &str, arguments: &str, next: &str| {
        let node = json!({"metadata": {"name": name, "annotations": {"k3s.io/node-args": arguments}}});
        json!({"metadata": {"continue": next}, "items": [node]})
    };
    let first = page("node1", r#"["server"]"#, "second");
    let second = page("node2", r#"["server","--disable","coredns"]"#, "");
    sandbox
        .write("api.sh", &format!("case $2 in *continue=second) echo '{second}' ;; *limit=*) echo '{first}' ;; esac"));

    let result = sandbox.run(&["k3s", "--uncordon"]);
    assert_eq!(result.code, Some(0), "{}", result.err);
    let line = "node-agent: warning: node2 has disable: [coredns], and this server disable: [traefik]; ";
    assert!(result.err.starts_with(line), "{}", result.err);
}

#[test]
fn the_status_has_the_state_in_kubernetes() {
    need!(kit::no_namespaces());
    let sandbox = server("state");
    let ready = json!([{"type": "Ready", "status": "True"}]);
    let broken = json!([{"type": "Ready", "status": "False", "reason": "KubeletNotReady", "message": "no CNI"}]);
    // k3s has not started yet.
    assert_eq!(state(&sandbox), Value::Null);

    sandbox.write(KUBELET, &kubeconfig("kubelet"));
    set_node(&sandbox, false, &ready);
    assert_eq!(state(&sandbox), json!({"ready": true}));
    set_node(&sandbox, false, &broken);
    assert_eq!(state(&sandbox), json!({"ready": false, "why": "KubeletNotReady: no CNI"}));

    // Health checks are frequent. Only the answer "ready" is cached.
    let node_requests =
        || sandbox.text("api").lines().filter(|line| *line == "kubelet GET /api/v1/nodes/node1").count();
    let before = node_requests();
    set_node(&sandbox, false, &ready);
    (0..3).for_each(|_| drop(sandbox.run(&["status", "--check"])));
    assert_eq!(node_requests(), before + 1);
    set_node(&sandbox, false, &broken);
    assert_eq!(state(&sandbox)["ready"].as_bool(), Some(false));
    assert_eq!(node_requests(), before + 2);
    let result = sandbox.run(&["status", "--check"]);
    assert_eq!(result.code, Some(1), "{}", result.err);
    assert_eq!(node_requests(), before + 3, "{}", result.err);

    set_node(&sandbox, true, &json!([{"type": "MemoryPressure", "status": "True"}, ready[0]]));
    assert_eq!(state(&sandbox), json!({"ready": true, "pressure": ["MemoryPressure"], "cordoned": true}));

    // PID 1 reports that an operator has stopped k3s, or k3s-pods and with it k3s.
    for unit in ["k3s", "k3s-pods"] {
        let answer =
            format!("#!/bin/sh\n[ \"$2\" != {unit}.service ] || {{ echo inactive && exit 3; }}\necho activating\n");
        kit::write_program(sandbox.path("bin/initctl"), answer);
        assert_eq!(state(&sandbox), json!({"ready": null, "off": true}), "{unit}");
    }
}

#[test]
fn an_api_timeout_keeps_the_cached_ready_state() {
    need!(kit::no_namespaces());
    let sandbox = server("slow");
    sandbox.write(KUBELET, &kubeconfig("kubelet"));
    assert_eq!(state(&sandbox), json!({"ready": true}));
    // With the status 99 the fake API never answers.
    sandbox.write("api.sh", "exit 99");
    assert_eq!(state(&sandbox), json!({"ready": true}));

    // This script removes itself, so only the first of the two requests gets HTTP 429.
    sandbox.write("api.sh", r#"rm "$STAND_IN_API.sh"; printf 'HTTP/1.0 429 Too Many Requests\r\n\r\n'"#);
    let before = sandbox.text("api").lines().count();
    assert_eq!(state(&sandbox), json!({"ready": true}));
    assert_eq!(sandbox.text("api").lines().count(), before + 2);

    // An error from the API is evidence of a fault, so the cached answer "ready" no longer counts after it.
    sandbox.write("api.sh", "echo starting; exit 1");
    assert_eq!(state(&sandbox)["why"], "the API at 127.0.0.1:6443 answers with HTTP 503: starting");
    sandbox.write("api.sh", "exit 99");
    assert_eq!(state(&sandbox), json!({"ready": null, "why": "the API at 127.0.0.1:6443 has not answered in time"}));
}

#[test]
fn an_error_names_the_address_and_the_cause() {
    need!(kit::no_namespaces());
    let mut sandbox = server("errors");
    let good = kubeconfig("kubelet");
    let error_with = |sandbox: &Sandbox, credentials: &str| {
        sandbox.write(KUBELET, credentials);
        state(sandbox)["why"].as_str().unwrap_or_default().to_owned()
    };

    let closed = error_with(&sandbox, &good.replace(":6443", ":6444"));
    assert_eq!(closed.to_lowercase(), "unable to reach the api at 127.0.0.1:6444: connection refused");
    kit::assert_contains(error_with(&sandbox, ""), "kubelet.kubeconfig: it has no current context; ");

    // k3s has renewed the key, and not yet the certificate.
    let key = |text: &str| text.lines().last().expect("a key").to_owned();
    let torn = error_with(&sandbox, &good.replace(&key(&good), &key(&kubeconfig("renewed"))));
    assert!(torn.starts_with("this node's certificate for the API at 127.0.0.1:6443 is damaged, or does"), "{torn}");
    assert_eq!(error_with(&sandbox, &kubeconfig("renewed")), "");
    assert!(sandbox.text("api").starts_with("renewed GET "), "{}", sandbox.text("api"));

    sandbox.write("api.sh", r"printf 'HTTP/1.0 401 Unauthorized\r\n\r\n'");
    let refusal = error_with(&sandbox, &good);
    assert!(refusal.starts_with("the API at 127.0.0.1:6443 does not accept this node's credentials"), "{refusal}");
    sandbox.set("API_AUTHORITY", "another");
    let foreign = "the certificate of the API at 127.0.0.1:6443 is not from the CA that this node knows";
    assert_eq!(error_with(&sandbox, &good), foreign);
}

#[test]
fn a_node_with_pods_that_forwards_nothing_says_so() {
    need!(kit::no_namespaces());
    let mut sandbox = server("forwarding");
    sandbox.write(KUBELET, &kubeconfig("kubelet"));
    let api = sandbox.before.clone();

    for (link, forwards, is_reported) in [("cni0", 0, true), ("cni0", 1, false), ("other0", 0, false)] {
        sandbox.before = format!(
            "{api}ip link add {link} type veth peer name pod && echo {forwards} >/proc/sys/net/ipv4/ip_forward || exit 99\n"
        );
        let status = sandbox.run(&["status", "--json"]).out;
        assert_eq!(status.contains("net.ipv4.ip_forward to 0"), is_reported, "{link}, {forwards}: {status}");
    }
}

/// The first server's etcd answers, and the API of this one does not.
#[test]
fn only_a_server_with_the_data_of_etcd_counts_for_the_quorum() {
    need!(kit::no_namespaces());
    let mut sandbox = server("second");
    sandbox.write(KUBELET, &kubeconfig("kubelet"));
    sandbox.write("api.sh", "echo starting; exit 1");
    // 094C is the port 2380 in hexadecimal.
    sandbox.before += "ip route add unreachable 10.42.0.1 || exit 99
        setpriv --pdeathsig KILL busybox nc -ll -p 2380 -e true >/dev/null 2>&1 &
        until grep -qs ':094C ' /proc/net/tcp /proc/net/tcp6; do sleep 0.01; done\n";
    assert_eq!(state(&sandbox)["why"], "the API at 127.0.0.1:6443 answers with HTTP 503: starting");

    sandbox.write("var/lib/rancher/k3s/server/db/etcd/member/wal/0.wal", "");
    kit::assert_contains(state(&sandbox)["why"].to_string(), "etcd needs 2 of its 2 servers");
}
