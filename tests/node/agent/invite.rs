//! Tests `node-agent invite` while gossip does not run, and the join key in the configuration of a new node.

use std::process::Command;

use crate::{KEY, KEYRING, Node, YAML};

/// The key that replaces [`KEY`] in a rotation.
const ROTATED: &str = "Hx4dHBsaGRgXFhUUExIREA8ODQwLCgkIBwYFBAMCAQA=";
const SEEDS: &str = "var/lib/cluster-os/seeds";

/// Runs `invite --env` on `node`. Returns the printed variables, and stderr.
#[track_caller]
fn invited(node: &Node) -> (String, String) {
    let result = node.run(&["invite", "--env"], &[]);
    assert_eq!(result.code, Some(0), "{}", result.err);
    (result.out, result.err)
}

/// The value of the variable `name` in lines of the form `NAME=value`.
fn value(variables: &str, name: &str) -> String {
    let found = variables.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix('='));
    found.unwrap_or_else(|| panic!("no {name} in {variables}")).to_owned()
}

/// Creates a node whose cluster key has been rotated. Returns the node and its join key.
#[track_caller]
fn rotated(name: &str) -> (Node, String) {
    let node = Node::new(name);
    assert_eq!(node.init(&[]).code, Some(0));
    node.write(KEYRING, &format!("[\"{ROTATED}\", \"{KEY}\"]"));
    let key = value(&invited(&node).0, "CLUSTER_AUTH_KEY");
    (node, key)
}

#[test]
fn without_gossip_the_stored_addresses_are_named() {
    let node = Node::new("invite-seeds");
    assert_eq!(
        node.init(&[("NODE_JOIN", "node2 10.0.0.3:7000 fd00::4 lan"), ("NODE_BOOTSTRAP", "true")]).code,
        Some(0)
    );

    let expected = format!(
        "CLUSTER_AUTH_KEY={KEY}\nNODE_JOIN=10.0.0.1:7946,node2:7946,10.0.0.3:7000,[fd00::4]:7946,lan\n\
         NODE_SUBNET=10.42.0.0/16\nSERF_BIND_PORT=7946\nWIREGUARD_PORT=51820\n"
    );
    assert_eq!(invited(&node), (expected.clone(), String::new()));

    node.write("variables", &expected);
    for script in ["env -i $(cat variables) /usr/bin/env", "set -a; . ./variables; /usr/bin/env"] {
        let output = Command::new("sh").args(["-c", script]).current_dir(node.path("")).output().expect("a shell");
        let seen = String::from_utf8_lossy(&output.stdout);
        assert!(expected.lines().all(|line| seen.lines().any(|set| set == line)), "{script}: {seen}");
    }

    node.write(SEEDS, &(5..10).map(|host| format!("10.0.0.{host}:7946\n")).collect::<String>());
    assert_eq!(value(&invited(&node).0, "NODE_JOIN"), "10.0.0.1:7946,10.0.0.5:7946,10.0.0.6:7946,10.0.0.7:7946,lan");
}

#[test]
fn a_join_key_gives_the_key_in_use_and_is_passed_on() {
    let (node, key) = rotated("invite-rotated");
    let new = Node::new("invite-new");

    let yaml = node.run(&["invite"], &[]).out;
    assert!(yaml.contains(&format!("\n  auth_key: {key}\n")), "{yaml}");

    new.write(YAML, &yaml);
    assert_eq!(new.run(&["config"], &[]).code, Some(0));

    let result = new.run(&["init"], &[("NODE_NAME", "node2"), ("NODE_ADVERTISE", "10.0.0.2")]);
    assert_eq!(result.code, Some(0), "{}", result.err);
    assert!(!result.err.contains(&key), "{}", result.err);
    assert_eq!(serde_json::from_str::<Vec<String>>(&new.text(KEYRING)).expect("JSON"), [ROTATED]);
    assert_eq!(value(&invited(&new).0, "CLUSTER_AUTH_KEY"), key);
}

#[test]
fn a_damaged_join_key_is_refused_and_not_shown() {
    let (_node, key) = rotated("invite-whole");
    let new = Node::new("invite-cut");
    let cut = &key[..80];
    let cause = "the join key is cut off or mistyped; copy the whole word again from 'node-agent invite' on a node of the \
                 cluster; correct it and start the node again\n";

    let result = new.init(&[("CLUSTER_AUTH_KEY", cut)]);
    let expected = format!("node-agent: error: unable to use the environment: CLUSTER_AUTH_KEY: {cause}");
    assert_eq!((result.code, result.err), (Some(78), expected));

    new.write(YAML, &format!("cluster:\n  auth_key: {cut}\n"));
    let result = new.run(&["config"], &[]);
    let expected = format!("node-agent: error: unable to use /{YAML}: line 2: cluster.auth_key: {cause}");
    assert_eq!((result.code, result.err), (Some(78), expected));
    assert!(!new.path(KEYRING).exists());
}

#[test]
fn invite_env_warns_of_keys_that_no_variable_sets() {
    let node = Node::new("invite-lacks");
    node.write(YAML, "firewall: {allow: [22]}\nk3s: {server: {disable: [traefik]}}\n");
    assert_eq!(node.init(&[("NODE_K3S_ENABLED", "true")]).code, Some(0));
    let (variables, err) = invited(&node);
    assert!(variables.ends_with("NODE_K3S_ENABLED=true\nNODE_ROLES=agent\n"), "{variables}");
    let expected = "node-agent: warning: no variable sets these keys of node.yaml: k3s.server, firewall; 'node-agent invite' \
                    without --env has them\n";
    assert_eq!(err, expected);
    assert_eq!(node.run(&["invite"], &[]).err, "");
}

#[test]
fn a_token_that_k3s_has_rotated_alone_is_noticed() {
    let node = Node::new("invite-token");
    assert_eq!(node.init(&[("NODE_K3S_ENABLED", "true"), ("NODE_BOOTSTRAP", "true")]).code, Some(0));
    node.write("var/lib/rancher/k3s/server/token", &format!("K10{}::server:rotated\n", "ab".repeat(32)));
    let (_, err) = invited(&node);
    assert!(err.contains("after 'k3s token rotate' name the new token in k3s.token_file"), "{err}");

    node.write("var/token", "rotated\n");
    node.write(YAML, &(node.text(YAML) + "k3s: {token_file: /var/token}\n"));
    let (variables, err) = invited(&node);
    assert!(err.is_empty(), "{err}");
    assert!(value(&variables, "CLUSTER_AUTH_KEY").starts_with("clusteros1."), "{err}");
}

#[test]
fn no_invitation_is_printed_that_would_not_join() {
    let node = Node::new("invite-refused");
    let assert_refused = |code: i32, cause: &str| {
        let result = node.run(&["invite"], &[]);
        assert!(result.err.contains(cause), "{}", result.err);
        assert_eq!((result.code, result.out.as_str()), (Some(code), ""));
    };

    assert_refused(78, "keyring: no such file; run 'node-agent init' first");
    node.write(YAML, &format!("discovery: {{encrypt_key: {KEY}}}\n"));
    assert_eq!(node.init(&[("CLUSTER_AUTH_KEY", ""), ("NODE_K3S_ENABLED", "true")]).code, Some(0));
    assert_refused(1, "the cluster runs k3s, and this node does not have its token");

    node.write(KEYRING, "[]");
    assert_refused(78, "keyring: not a list of keys in base64; run the command on another node");

    let report = r#"{"version": 1, "gossip": {}, "asking": [], "peers": [], "expelled_by": "node2",
        "self": {"name": "node1", "node_id": "x", "address": "10.42.0.1", "key": "", "interface": "wg0", "mode": "kernel"}}"#;
    node.write("run/cluster-os/peers.json", report);
    assert_refused(1, "this node was expelled from the cluster; run the command on another node");
}
