//! Tests errors that keep k3s from starting. Each must be one clear line, with exit code 78 (or 1 if a retry may help),
//! and must change no file.
//!
//! Tags: host, guest-slow

use super::{IGNORED_FINDINGS, Sandbox, files};
use kit::need;

/// Runs k3s, which must exit with 78 and change no file. Returns its error lines.
fn refused(sandbox: &Sandbox) -> Vec<String> {
    refused_with(sandbox, 78)
}

/// Like [`refused`], with another exit code.
#[track_caller]
fn refused_with(sandbox: &Sandbox, code: i32) -> Vec<String> {
    let before = files(&sandbox.root);
    let result = sandbox.run(&["k3s"]);
    assert_eq!(result.code, Some(code), "{}", result.err);
    kit::assert_eq_large(&files(&sandbox.root), &before);
    result.err.lines().filter_map(|line| line.strip_prefix("node-agent: error: ")).map(str::to_owned).collect()
}

#[test]
fn without_the_mesh_nothing_is_changed() {
    need!(kit::no_namespaces());
    let mut sandbox = Sandbox::new("no-wg0", &[("NODE_BOOTSTRAP", "true")]);
    sandbox.wg0 = false;
    assert_eq!(
        refused_with(&sandbox, 1),
        ["unable to start k3s: wg0: there is no wg0; start the unit wg0 first ('node-agent wg0'), and look at \
             'initctl logs wg0'"]
    );
}

#[test]
fn a_server_whose_etcd_knows_another_address() {
    need!(kit::no_namespaces());

    let mut sandbox = Sandbox::new("moved", &[("NODE_BOOTSTRAP", "true")]);
    assert_eq!(sandbox.run(&["k3s"]).code, Some(0));
    let address = sandbox.text("var/lib/cluster-os/k3s-address");
    kit::assert_contains(sandbox.text("etc/rancher/k3s/config.yaml"), &format!("node-ip: \"{}\"", address.trim()));

    sandbox.write("var/lib/cluster-os/k3s-address", "10.42.0.9\n");
    sandbox.write("var/lib/rancher/k3s/server/db/etcd/member/wal/0.wal", "");

    let result = refused(&sandbox);
    let line = format!(
        "unable to start k3s: node-ip: this node's mesh address is {}, and its etcd knows it by 10.42.0.9; where ",
        address.trim()
    );
    assert_eq!(result.len(), 1, "{result:?}");
    assert!(result[0].starts_with(&line), "{result:?}");

    // Tests both remedies that the error names.
    sandbox.set("NODE_K3S_IGNORE", &format!("{IGNORED_FINDINGS} node-ip"));
    assert_eq!(sandbox.run(&["k3s"]).code, Some(0));
    assert_eq!(sandbox.text("var/lib/cluster-os/k3s-address"), address);

    sandbox.write("var/lib/cluster-os/k3s-address", "10.42.0.9\n");
    sandbox.set("NODE_K3S_IGNORE", IGNORED_FINDINGS);
    std::fs::remove_dir_all(sandbox.path("var/lib/rancher/k3s/server/db")).expect("away");
    assert_eq!(sandbox.run(&["k3s"]).code, Some(0));
    assert_eq!(sandbox.text("var/lib/cluster-os/k3s-address"), address);
}

#[test]
fn an_unknown_requirement_in_node_k3s_ignore_is_refused() {
    need!(kit::no_namespaces());
    let mut sandbox = Sandbox::new("ignore", &[("NODE_BOOTSTRAP", "true")]);
    sandbox.set("NODE_K3S_IGNORE", "kmgs");
    assert_eq!(
        refused(&sandbox),
        [
            "unable to start k3s: NODE_K3S_IGNORE: kmgs is not a requirement; did you mean kmsg?; correct it and start the node again"
        ]
    );
}

#[test]
fn a_misspelt_key_in_node_yaml() {
    need!(kit::no_namespaces());

    let sandbox = Sandbox::new("key", &[("NODE_BOOTSTRAP", "true")]);
    let yaml = sandbox.text("etc/cluster-os/node.yaml");
    sandbox.write(
        "etc/cluster-os/node.yaml",
        &format!("{yaml}k3s:\n  server:\n    disabel: [traefik]\n    cluster-cidr: 10.42.0.0/17\n  ignore: [kmgs]\n"),
    );

    assert_eq!(
        refused(&sandbox),
        [
            "unable to start k3s: k3s.server.disabel: k3s has no such key; did you mean disable?; k3s.server.cluster-cidr: \
             10.42.0.0/17 overlaps the mesh, 10.42.0.0/16; k3s.ignore in node.yaml: kmgs is not a requirement; did you mean \
             kmsg?; correct it and start the node again"
        ]
    );
}

#[test]
fn two_roles_at_once() {
    need!(kit::no_namespaces());
    let sandbox = Sandbox::new("roles", &[("NODE_BOOTSTRAP", "true"), ("NODE_ROLES", "compute,worker")]);
    assert_eq!(
        refused(&sandbox),
        [
            "unable to start k3s: NODE_ROLES says worker, and NODE_BOOTSTRAP that this is the first server; correct it and \
             start the node again"
        ]
    );
}

#[test]
fn a_foreign_configuration_is_left_alone() {
    need!(kit::no_namespaces());
    let sandbox = Sandbox::new("theirs", &[("NODE_BOOTSTRAP", "true")]);
    sandbox.write("etc/rancher/k3s/config.yaml", "token: mine\n");
    let result = sandbox.run(&["k3s"]);
    assert_eq!(result.code, Some(78), "{}", result.err);
    assert!(
        result.err.contains(
            "config.yaml: node-agent did not write it; copy its settings to k3s.server or k3s.agent in node.yaml"
        ),
        "{}",
        result.err
    );
    assert_eq!(sandbox.text("etc/rancher/k3s/config.yaml"), "token: mine\n");
}

#[test]
fn a_disabled_or_missing_k3s_is_logged_and_exits_with_0() {
    need!(kit::no_namespaces());

    let mut sandbox = Sandbox::new("off", &[("NODE_K3S_ENABLED", "no")]);
    for arguments in [&["k3s"][..], &["k3s", "--check"]] {
        let result = sandbox.run(arguments);
        assert_eq!(result.code, Some(0), "{}", result.err);
        kit::assert_contains(format!("{}{}", result.out, result.err), "NODE_K3S_ENABLED is false\n");
    }

    sandbox.set("NODE_K3S_ENABLED", "true");
    std::fs::remove_file(sandbox.path("bin/k3s")).expect("taken away");
    let result = sandbox.run(&["k3s"]);
    assert_eq!(
        (result.code, result.err.as_str()),
        (Some(0), "node-agent: info: K3S: skipped: there is no k3s in PATH\n")
    );
}

#[test]
fn the_check_option_changes_no_file() {
    need!(kit::no_namespaces());

    let mut sandbox = Sandbox::new("check", &[("NODE_BOOTSTRAP", "true")]);
    let before = files(&sandbox.root);

    let result = sandbox.run(&["k3s", "--check"]);
    assert_eq!(result.code, Some(0), "{}", result.err);
    assert!(result.out.contains("\nwg0               must    fine     wg0 is up with 10.42."), "{}", result.out);

    let result = sandbox.run(&["k3s", "--check", "--json"]);
    let json: serde_json::Value = serde_json::from_str(&result.out).expect("JSON");
    let findings = json["findings"].as_array().expect("findings");
    assert_eq!(findings.len(), 33);
    assert_eq!(json["role"].as_str(), Some("server"));
    kit::assert_eq_large(&files(&sandbox.root), &before);

    sandbox.wg0 = false;
    let result = sandbox.run(&["k3s", "--check"]);
    assert_eq!(result.code, Some(1), "{}", result.err);
    assert!(result.out.contains("\nwg0               must    CANNOT   there is no wg0\n"), "{}", result.out);
}

#[test]
fn values_that_cannot_work() {
    need!(kit::no_namespaces());
    let sandbox = Sandbox::new("values", &[("NODE_BOOTSTRAP", "true")]);
    let values = "flannel-backend: host-gw, https-listen-port: 7443, node-label: [node-role.kubernetes.io/worker=true]";
    sandbox.write("etc/cluster-os/node.yaml", &format!("k3s: {{server: {{{values}}}}}"));
    let check = sandbox.run(&["k3s", "--check"]);
    assert_eq!(check.code, Some(78), "{}", check.err);
    assert_eq!(check.err.matches(" k3s.server.").count(), 3, "{}", check.err);
    assert!(check.err.contains(&refused(&sandbox)[0]), "{}", check.err);
    // An existing cluster of one node keeps starting.
    sandbox.write("var/lib/rancher/k3s/server/db/etcd/member/wal/0.wal", "");
    assert_eq!(sandbox.run(&["k3s", "--check"]).code, Some(78));
    assert_eq!(sandbox.run(&["k3s"]).code, Some(0));
}

#[test]
fn a_node_that_kubernetes_knows_by_another_name() {
    need!(kit::no_namespaces());

    let mut sandbox = Sandbox::new("renamed", &[("NODE_BOOTSTRAP", "true")]);
    let certificate = "var/lib/rancher/k3s/agent/client-kubelet.crt";
    sandbox.write(certificate, include_str!("client-kubelet.crt"));
    sandbox.write("etc/rancher/node/password", "secret");
    assert_eq!(sandbox.run(&["k3s"]).code, Some(0));

    sandbox.write("etc/cluster-os/node.yaml", "k3s: {server: {with-node-id: true}}");
    kit::assert_contains(refused(&sandbox).concat(), "remove with-node-id");

    sandbox.write("etc/cluster-os/node.yaml", "k3s: {server: {with-node-id: false}}");
    sandbox.set("NODE_NAME", "kitchen");
    assert_eq!(sandbox.run(&["init"]).code, Some(0));
    let error = refused(&sandbox).concat();
    assert!(error.contains("knows this node as node1"), "{error}");
    assert!(error.contains(&format!("rm /{certificate}")), "{error}");

    std::fs::remove_file(sandbox.path(certificate)).expect("removed");
    assert_eq!(sandbox.run(&["k3s"]).code, Some(0));

    // With `with-node-id` the name ends in an id. After a reboot only the data directory has that id.
    let rebooted = Sandbox::new("node-id", &[("NODE_BOOTSTRAP", "true")]);
    rebooted.write("etc/cluster-os/node.yaml", "k3s: {server: {with-node-id: true}}");
    rebooted.write(certificate, include_str!("client-kubelet-with-id.crt"));
    rebooted.write("var/lib/rancher/k3s/node/password", "secret");
    rebooted.write("var/lib/rancher/k3s/node/id", "0123abcd\n");
    let result = rebooted.run(&["k3s"]);
    assert_eq!(result.code, Some(0), "{}", result.err);
}

#[test]
fn the_ranges_of_a_cluster_do_not_move() {
    need!(kit::no_namespaces());

    let config = "etc/rancher/k3s/config.yaml";
    // The ranges are recorded in two files. A machine loses config.yaml at each boot, and an older version has not
    // written `clusteros-ranges`.
    for (name, lost) in [("ranges", config), ("older-ranges", "var/lib/rancher/k3s/clusteros-ranges")] {
        let mut sandbox = Sandbox::new(name, &[("NODE_BOOTSTRAP", "true")]);
        assert_eq!(sandbox.run(&["k3s"]).code, Some(0));

        sandbox.write("var/lib/rancher/k3s/server/db/etcd/member/wal/0.wal", "");
        std::fs::remove_file(sandbox.path(lost)).expect("removed");
        sandbox.set("NODE_SUBNET", "10.77.0.0/16");
        sandbox.set("NODE_K3S_IGNORE", &format!("{IGNORED_FINDINGS} node-ip"));

        assert_eq!(sandbox.run(&["init"]).code, Some(0));
        assert_eq!(sandbox.run(&["k3s"]).code, Some(0));
        assert!(sandbox.text(config).contains("cluster-cidr: \"10.44.0.0/16\""), "{}", sandbox.text(config));
        kit::assert_contains(sandbox.run(&["invite"]).out, "10.44.0.0/16");

        sandbox.write("etc/cluster-os/node.yaml", "k3s: {server: {service-cidr: 10.50.0.0/16}}");
        kit::assert_contains(&refused(&sandbox)[0], "service-cidr: this cluster has 10.43.0.0/16");

        // A restored snapshot may really have other ranges.
        sandbox.set("NODE_K3S_IGNORE", &format!("{IGNORED_FINDINGS} node-ip ranges"));
        assert_eq!(sandbox.run(&["k3s"]).code, Some(0));
        assert!(sandbox.text(config).contains("10.50.0.0/16"), "{}", sandbox.text(config));
    }
}
