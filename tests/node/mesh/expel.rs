//! Tests `node-agent expel`: one command permanently removes a node that was stolen, lost or sold.
//!
//! Tags: host, guest-slow

use std::fs;
use std::net::TcpStream;
use std::process::Command;

use serde_json::Value;

use crate::insider::start_three_nodes;
use crate::namespaces::{Node, no_wireguard};
use crate::repair::pair;
use crate::router::{Router, Traffic, await_connected, peer};
use crate::running_node::{Process, RunningNode, SETTLE_TIMEOUT};
use kit::need;
use kit::{EVENTUALLY, api_server, wait_until, within, write_program};

/// The contents of a file in the node's `/var/lib/cluster-os`.
fn state_file(running: &RunningNode, file: &str) -> String {
    kit::read(running.node.root.join("var/lib/cluster-os").join(file)).unwrap_or_default()
}

/// Runs `node-agent expel`. Returns its exit code, its output and its errors.
fn expel(by: &RunningNode, name: &str) -> (Option<i32>, Value, String) {
    let (code, out, err) = by.cli(&["expel", name, "--json"]);
    (code, serde_json::from_str(&out).unwrap_or_default(), err)
}

/// Runs `node-agent expel` on a k3s server with a fake API, and returns its output. The API records its requests, and
/// fails unless `code` is 0. The command must exit with `code` too.
#[track_caller]
fn expel_with_k3s(by: &RunningNode, name: &str, code: i32) -> Value {
    let [program, credentials] = ["bin/k3s", "etc/rancher/k3s/k3s.yaml"].map(|file| by.node.root.join(file));
    for file in [&program, &credentials] {
        fs::create_dir_all(file.parent().expect("a directory")).expect("a directory");
    }
    fs::write(&credentials, kit::kubeconfig("admin")).expect("credentials");
    write_program(&program, kit::fake_k3s(&format!(r#"answer() {{ echo "$@" >>"$0.told"; exit {code}; }}"#)));
    let _api = by.node.namespace.enter(|| {
        let server = Process(Command::new(api_server()).arg(&program).arg("api").spawn().expect("api-server"));
        wait_until("the API listens", EVENTUALLY, || TcpStream::connect("127.0.0.1:6443").is_ok());
        server
    });

    let path = format!("{}:/usr/bin:/bin", program.parent().expect("a directory").display());
    let output = by.node.namespace.enter(|| {
        let mut command = by.node.command(&["expel", name, "--json"]);
        command
            .env("PATH", path)
            .env("NODE_K3S_ENABLED", "true")
            .env("NODE_ROLES", "server")
            .output()
            .expect("node-agent")
    });
    assert_eq!(output.status.code(), Some(code), "{}", String::from_utf8_lossy(&output.stderr));
    let told = kit::read(program.with_extension("told")).expect("its requests");
    assert!(told.contains(&format!("DELETE /api/v1/nodes/{name}\n")), "{told}");
    serde_json::from_slice(&output.stdout).expect("JSON")
}

#[test]
fn a_stolen_node_is_out_for_good() {
    need!(no_wireguard());
    let router = Router::new();
    let mut running_nodes = start_three_nodes(&router, Node::new());
    let names: Vec<String> = running_nodes.iter().map(|running| running.node.interface.clone()).collect();
    await_connected(&running_nodes.iter().collect::<Vec<_>>());
    let old = state_file(&running_nodes[0], "keyring");
    let traffic = Traffic::begin(&running_nodes[0], &running_nodes[1]);

    for (name, why) in
        [(&names[0], "it is this node; "), (&"absent".to_owned(), "no member has had that name or node id; ")]
    {
        let (code, _, err) = expel(&running_nodes[0], name);
        assert_eq!(code, Some(1), "{err}");
        assert!(err.starts_with(&format!("node-agent: error: unable to expel {name}: {why}")), "{err}");
    }
    assert_eq!(state_file(&running_nodes[0], "keyring"), old);

    assert_eq!(expel_with_k3s(&running_nodes[0], &names[2], 1)["kubernetes"], "by hand");
    let done = expel_with_k3s(&running_nodes[0], &names[2], 0);
    assert_eq!(done["kubernetes"], "deleted");
    assert_eq!(done["k3s"]["holds"][0]["what"], "token", "{done}");
    assert_eq!(done["k3s"]["api_port"], "closed", "{done}");
    assert_eq!(done["expelled"], names[2]);
    assert_eq!(done["nodes"].as_array().map(Vec::len), Some(2));
    let key = done["key"].as_str().expect("a key");

    // The remaining nodes have only the new key. The stolen node has only the old one, and reports that it was
    // expelled.
    let new = state_file(&running_nodes[0], "keyring");
    assert_eq!(state_file(&running_nodes[1], "keyring"), new.clone());
    assert_eq!(state_file(&running_nodes[2], "keyring"), old.clone());
    assert!(!new.contains(old.split('"').nth(1).expect("a key")), "{new}");
    wait_until("its tunnels are closed", SETTLE_TIMEOUT, || {
        running_nodes[..2].iter().all(|running| running.node.dump().peers.len() == 1)
    });

    // The command has waited for the new records only in its own node's gossip, so this node may show them later.
    let list = || running_nodes[1].cli(&["keys", "list"]).1;
    let is_new = |list: String| list.contains(&format!("\n{key}  2 of 2          2\n")) && list.lines().count() == 2;
    assert!(within(SETTLE_TIMEOUT, || is_new(list())), "{}", list());

    let message = format!("{} has expelled this node: ", names[0]);
    wait_until("its status says so", SETTLE_TIMEOUT, || running_nodes[2].cli(&["status"]).1.contains(&message));
    kit::assert_contains(running_nodes[2].cli(&["status", "--check"]).2, &message);
    assert_ne!(running_nodes[2].cli(&["join", &Router::address(1).to_string()]).0, Some(0));

    let (sent, lost) = traffic.end();
    assert!(sent > 10, "{lost} of {sent}");
    assert_eq!(lost, 0, "{lost} of {sent}");

    // Even with the new key the stolen node is refused: by nodes that have restarted, and by one that has lost
    // its list of expelled nodes and its statements. A running agent would write those files again.
    running_nodes[1].agent.end();
    fs::write(running_nodes[2].node.root.join("var/lib/cluster-os/keyring"), &new).expect("the new key");
    fs::remove_file(running_nodes[1].node.root.join("var/lib/cluster-os/expelled")).expect("the list");
    fs::remove_file(running_nodes[1].node.root.join("var/lib/cluster-os/membership.json")).expect("the statements");
    for running in &mut running_nodes {
        running.restart_gossip();
        running.restart_agent();
    }

    wait_until("it is a member again", EVENTUALLY, || {
        running_nodes[2].cli(&["join", &Router::address(1).to_string()]);
        peer(&running_nodes[0], &names[2])["status"] == "alive"
    });
    for running in &running_nodes[..2] {
        wait_until("it is refused", SETTLE_TIMEOUT, || {
            let peer = peer(running, &names[2]);
            peer["verified"] == false && peer["reason"].as_str().is_some_and(|why| why.contains("was expelled"))
        });
    }

    // A node obeys the first statement that it gets, but writes the list only when it has recovered all of them.
    wait_until("the list is restored", SETTLE_TIMEOUT, || {
        let listed = state_file(&running_nodes[1], "expelled");
        listed.contains(&names[2]) && listed == state_file(&running_nodes[0], "expelled")
    });
    wait_until("they have each other alone", SETTLE_TIMEOUT, || {
        running_nodes[..2].iter().all(|running| running.node.dump().peers.len() == 1)
    });

    // The expelled node has proved that it has the new key, so the cluster rotates the key again.
    wait_until("another key", SETTLE_TIMEOUT, || {
        state_file(&running_nodes[0], "keyring") != new
            && state_file(&running_nodes[0], "keyring") == state_file(&running_nodes[1], "keyring")
    });
    assert_eq!(state_file(&running_nodes[2], "keyring"), new);
}

#[test]
fn the_address_of_a_node_that_was_expelled_is_not_asked_any_more() {
    need!(no_wireguard());

    let (one, two) = pair();
    let seed = "192.0.2.2:7946\n";
    wait_until("its address is kept", SETTLE_TIMEOUT, || state_file(&one, "seeds") == seed);

    let (code, _, err) = expel(&one, &two.node.interface);
    assert_eq!(code, Some(0), "{err}");

    // No other node is left. The last known addresses are kept, except that of the expelled node.
    wait_until("its address is gone", SETTLE_TIMEOUT, || state_file(&one, "seeds").is_empty());
    wait_until("it is not asked", SETTLE_TIMEOUT, || {
        let status = one.cli(&["status"]).1;
        status.contains("\nalone ") && !status.contains("asking")
    });
}
