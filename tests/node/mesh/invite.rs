//! Tests `node-agent invite` with real nodes. A new node gets only the invitation, a node name and an interface name.

use std::fs::{self, File};
use std::process::{Command, Stdio};

use clusteros_init::network::wg::Links;
use serde_json::Value;

use crate::namespaces::{Node, block_on, no_wireguard};
use crate::router::Router;
use crate::running_node::{Process, gossipd};
use kit::need;
use kit::{EVENTUALLY, wait_until, within};

const KEY: &str = "AQIDBAUGBwgJCgsMDQ4PEBESExQVFhcYGRobHB0eHyA=";
/// The token that HKDF derives from [`KEY`], computed by Python's hmac.
const TOKEN: &str = "cc53bde388c8dce1dd8e1d2720ac19759a8feea2fe6b3541dd08cc758fd45c59";
/// The preflight checks whose repair would change the host outside the test's namespaces.
const IGNORED: &str = "cgroup-v2 cgroup-namespace controllers evacuated kernel-sysctls inotify modules pids";

/// A running node that is configured only by the given `node.yaml` and environment variables.
struct InvitedNode {
    /// Declared first, so that the processes end before the files of the node are removed.
    processes: Vec<Process>,
    node: Node,
    variables: Vec<(String, String)>,
}

impl InvitedNode {
    /// Starts the node with this number on an empty disk. `variables` has lines of `NAME=VALUE`.
    #[track_caller]
    fn start(router: &Router, number: u8, yaml: &str, variables: &str) -> InvitedNode {
        let node = Node::new();
        router.plug(&node.namespace, number);
        for directory in ["var", "run"] {
            fs::remove_dir_all(node.root.join(directory)).expect("an empty disk");
        }
        // The control sockets of all nodes are in one directory, so each interface needs its own name.
        let networking = format!("networking:\n  interface: {}\n", node.interface);
        let yaml = if yaml.is_empty() { networking } else { yaml.replace("networking:\n", &networking) };
        fs::write(node.root.join("etc/cluster-os/node.yaml"), yaml).expect("node.yaml");

        let k3s = node.root.join("bin/k3s");
        fs::create_dir(node.root.join("bin")).expect("a directory");
        kit::write_program(k3s, kit::fake_k3s(r#"start() { echo "$1" >"$0.role"; }"#));

        let own = format!("NODE_NAME=node{number}\nPATH={}/bin:/usr/sbin:/usr/bin:/sbin:/bin\n", node.root.display());
        let lines = own.lines().chain(variables.lines()).map(|line| line.split_once('=').expect("a variable"));
        let variables = lines.map(|(name, value)| (name.to_owned(), value.to_owned())).collect();

        let mut invited = InvitedNode { processes: Vec::new(), node, variables };
        invited.run(&["init"]);
        let info: Value = serde_json::from_str(&invited.run(&["info", "--json"])).expect("JSON");
        invited.node.address = info["address"].as_str().expect("an address").parse().expect("an address");

        invited.spawn(invited.command(&["wg0"]));
        let link = || block_on(async { Links::open()?.find(&invited.node.interface).await }).expect("links");
        wait_until("the interface", EVENTUALLY, || invited.node.namespace.enter(link).is_some_and(|link| link.up));
        invited.spawn(gossipd(&invited.node.root.join("run/cluster-os/serf.json")));
        invited.spawn(invited.command(&["start"]));
        invited
    }

    /// `node-agent` in a mount namespace of its own, which `node-agent k3s` changes.
    fn command(&self, arguments: &[&str]) -> Command {
        let mut command = self.node.command_through(&["unshare", "--mount", "--propagation", "private"], arguments);
        command.env_clear().envs(self.variables.iter().cloned()).env("NODE_K3S_IGNORE", IGNORED);
        command
    }

    fn spawn(&mut self, mut command: Command) {
        let log = File::options().append(true).create(true).open(self.node.root.join("log")).expect("a log");
        command.stdin(Stdio::null()).stdout(log.try_clone().expect("a log")).stderr(log);
        self.processes.push(Process(self.node.namespace.enter(|| command.spawn().expect("a process"))));
    }

    /// Runs a command that must succeed, and returns its stdout.
    #[track_caller]
    fn run(&self, arguments: &[&str]) -> String {
        let output = self.node.namespace.enter(|| self.command(arguments).output().expect("node-agent"));
        assert!(output.status.success(), "{arguments:?}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).expect("text")
    }

    fn text(&self, path: &str) -> String {
        kit::read(self.node.root.join(path)).unwrap_or_default()
    }

    /// Waits until both nodes have the other as a peer, and a packet has passed their tunnel.
    #[track_caller]
    fn await_tunnel(&self, other: &InvitedNode) {
        for (one, two) in [(self, other), (other, self)] {
            let has_peer = || one.text("run/cluster-os/peers.json").contains(&format!("\"{}\"", two.node.address));
            assert!(within(EVENTUALLY, has_peer), "no peer: {}", one.text("log"));
        }
        assert!(within(EVENTUALLY, || self.node.reaches(&other.node)), "no tunnel: {}", self.text("log"));
    }

    /// Starts k3s, and returns its role and its token.
    fn start_k3s(&self) -> (String, String) {
        self.run(&["k3s"]);
        (self.text("bin/k3s.role").trim().to_owned(), self.text("run/cluster-os/k3s-token"))
    }
}

#[test]
fn after_a_rotation_an_invitation_joins_the_mesh_and_k3s() {
    need!(no_wireguard());
    let router = Router::new();
    let variables = format!(
        "CLUSTER_AUTH_KEY={KEY}\nNODE_BOOTSTRAP=true\nNODE_K3S_ENABLED=true\nNODE_SUBNET=10.77.0.0/16\nSERF_BIND_PORT=7000\n\
         WIREGUARD_PORT=51000\n"
    );
    let first = InvitedNode::start(&router, 1, "", &variables);
    assert_eq!(first.start_k3s(), ("server".to_owned(), TOKEN.to_owned()));
    let before = first.run(&["invite"]);
    assert!(before.contains(KEY), "{before}");
    let second = InvitedNode::start(&router, 2, &before, "");
    second.await_tunnel(&first);

    first.run(&["keys", "rotate"]);
    let yaml = first.run(&["invite"]);
    assert!(yaml.contains("clusteros1."), "{yaml}");
    assert!(!yaml.contains(KEY), "{yaml}");
    let mut third = InvitedNode::start(&router, 3, &yaml, "");
    third.await_tunnel(&first);
    third.await_tunnel(&second);

    // The inviting node has joined by an invitation itself, and is switched off before the new one boots.
    let variables = third.run(&["invite", "--env"]);
    let targets = [3, 1, 2].map(|number| format!("{}:7000", Router::address(number))).join(",");
    assert!(variables.contains(&format!("\nNODE_JOIN={targets}\n")), "{variables}");
    assert_eq!(third.start_k3s(), ("agent".to_owned(), TOKEN.to_owned()));
    third.processes.clear();
    let fourth = InvitedNode::start(&router, 4, "", &variables);
    fourth.await_tunnel(&first);
    assert_eq!(fourth.start_k3s(), ("agent".to_owned(), TOKEN.to_owned()));

    let join_key = variables.lines().find_map(|line| line.strip_prefix("CLUSTER_AUTH_KEY=")).expect("a key");
    for invited in [&first, &third, &fourth] {
        assert!(
            [join_key, KEY, TOKEN].iter().all(|secret| !invited.text("log").contains(secret)),
            "{}",
            invited.text("log")
        );
    }
    let dead = format!("{}:7000", Router::address(3));
    wait_until("an invitation without the dead node", EVENTUALLY, || !first.run(&["invite"]).contains(&dead));
}
