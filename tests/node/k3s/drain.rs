//! Tests a node's use of the Kubernetes API: the node's `Ready` condition, and the comparison of its settings with
//! those of other servers. `tests/kubernetes` tests the drain.
//!
//! Tags: host, guest-slow

use std::time::{Duration, Instant};

use serde_json::{Value, json};

use crate::{Sandbox, start};
use kit::need;

/// A server on which k3s has run, and whose kubectl is a stand-in.
fn server(name: &str) -> Sandbox {
    let mut sandbox =
        Sandbox::new(&format!("drain-{name}"), &[("NODE_BOOTSTRAP", "true"), ("NODE_K3S_ENABLED", "true")]);
    sandbox.write("etc/rancher/k3s/k3s.yaml", "");
    sandbox.set("STAND_IN_KUBECTL", &sandbox.path("kubectl").display().to_string());
    sandbox
}

/// A server with a shorter `disable` list redeploys the components that the others disable. k3s does not check for
/// that.
#[test]
fn servers_that_leave_out_different_parts_are_named() {
    need!("drain::servers_that_leave_out_different_parts", kit::no_namespaces());
    let sandbox = server("packaged");
    let yaml = sandbox.text("etc/cluster-os/node.yaml");
    sandbox.write("etc/cluster-os/node.yaml", &format!("{yaml}k3s:\n  server:\n    disable: [traefik]\n"));
    sandbox.write("kubectl.args", "node1|[\"server\"]\nnode2|[\"server\",\"--disable\",\"coredns\"]\n");
    let result = sandbox.run(&["k3s", "--uncordon"]);
    assert_eq!(result.code, Some(0), "{}", result.err);
    let line = "node-agent: warning: node2 has disable: [coredns], and this server disable: [traefik]; ";
    assert!(result.err.starts_with(line), "{}", result.err);
}

#[test]
fn the_status_has_the_state_in_kubernetes() {
    need!("drain::the_status_has_the_state", kit::no_namespaces());
    let sandbox = server("state");
    let state = || {
        let result = sandbox.run(&["status", "--json"]);
        let document: Value =
            serde_json::from_str(&result.out).unwrap_or_else(|_| panic!("{}{}", result.out, result.err));
        document["kubernetes"].clone()
    };
    sandbox.write("run/cluster-os/peers.json", &start::peers("10.42.0.7"));
    // k3s has not started yet.
    assert_eq!(state(), Value::Null);
    sandbox.write("var/lib/rancher/k3s/agent/kubelet.kubeconfig", "");
    sandbox.write("kubectl.node", "True|KubeletReady: kubelet is posting ready status\n");
    assert_eq!(state(), json!({"ready": true}));
    sandbox.write("kubectl.node", "False|KubeletNotReady: cni plugin not initialized\n");
    assert_eq!(state(), json!({"ready": false, "why": "KubeletNotReady: cni plugin not initialized"}));
    // Health checks are frequent, and kubectl takes much CPU time. Only the answer "ready" is cached.
    let asked = || sandbox.text("kubectl").lines().count();
    let before = asked();
    sandbox.write("kubectl.node", "True|KubeletReady: kubelet is posting ready status\n");
    (0..3).for_each(|_| drop(sandbox.run(&["status", "--check"])));
    assert_eq!(asked(), before + 1);
    sandbox.write("kubectl.node", "False|KubeletNotReady: cni plugin not initialized\n");
    assert_eq!((state()["ready"].as_bool(), asked()), (Some(false), before + 2));
    let result = sandbox.run(&["status", "--check"]);
    assert_eq!((result.code, asked()), (Some(1), before + 3), "{}", result.err);
    sandbox.write("kubectl.node", "True|KubeletReady: \ttrue MemoryPressure Ready");
    assert_eq!(state(), json!({"ready": true, "pressure": ["MemoryPressure"], "cordoned": true}));
    // PID 1 reports that an operator has stopped k3s, or k3s-pods and with it k3s.
    for unit in ["k3s", "k3s-pods"] {
        let answer =
            format!("#!/bin/sh\n[ \"$2\" != {unit}.service ] || {{ echo inactive && exit 3; }}\necho activating\n");
        kit::write_program(sandbox.path("bin/initctl"), answer);
        assert_eq!(state(), json!({"ready": null, "off": true}), "{unit}");
    }
    std::fs::remove_file(sandbox.path("bin/initctl")).expect("taken away");
    // kubectl hangs: its stand-in reads a FIFO that has no writer.
    let pipe = sandbox.path("kubectl.node");
    std::fs::remove_file(&pipe).expect("taken away");
    nix::unistd::mkfifo(&pipe, nix::sys::stat::Mode::S_IRWXU).expect("a pipe");
    let began = Instant::now();
    assert_eq!(state(), json!({"ready": null, "why": "kubectl get was not done in time"}));
    assert!(began.elapsed() < kit::SOON + Duration::from_secs(5), "{:?}", began.elapsed());
}
