//! Runs whole nodes without PID 1: `wg0`, `gossipd` and `node-agent start`, and the commands of an operator.
//!
//! Tags: host, guest-slow

use std::fs::{self, File};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use serde_json::{Value, json};

use crate::namespaces::{Agent, Node, no_wireguard};
use kit::need;
use kit::{EVENTUALLY, kill, wait_until};

/// The limit for the agent's reaction to an event. It is shorter than the minute after which the agent rereads gossip
/// and the device anyway: that reread would hide a lost event.
pub const SETTLE_TIMEOUT: Duration = Duration::from_secs(40);

/// A process that ends with the test.
pub struct Process(pub Child);

impl Process {
    /// Sends a signal to the process.
    pub fn signal(&self, signal: i32) {
        kill(self.0.id().cast_signed(), signal);
    }

    /// Kills the process.
    pub fn end(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.end();
    }
}

/// The gossip program of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Gossip {
    Ours,
    Serf,
}

/// A node with all its programs.
pub struct RunningNode {
    pub node: Node,
    /// The process of `node-agent wg0`.
    link: Agent,
    kind: Gossip,
    pub gossip: Process,
    pub agent: Process,
}

impl RunningNode {
    /// Starts all programs, and waits for the agent's first report. If `advertise` is empty, the node announces an
    /// address of its host.
    #[track_caller]
    pub fn start(node: Node, advertise: &str) -> RunningNode {
        RunningNode::start_with(node, advertise, Gossip::Ours, "")
    }

    /// Like [`RunningNode::start`], with this gossip program and with more lines in `networking` of its `node.yaml`.
    #[track_caller]
    pub fn start_with(node: Node, advertise: &str, kind: Gossip, networking: &str) -> RunningNode {
        fs::write(node.root.join("etc/hosts"), "127.0.0.1\tlocalhost\n").expect("hosts");
        for log in ["gossip.log", "agent.log"] {
            let _ = fs::remove_file(node.root.join(log));
        }
        configure(&node, advertise, networking);
        let (link, _) = node.up();
        let gossip = start_gossip(&node, kind);
        let agent = start_agent(&node);
        let peers = node.root.join("run/cluster-os/peers.json");
        wait_until("the agent's first report", EVENTUALLY, || peers.exists());
        RunningNode { node, link, kind, gossip, agent }
    }

    /// The processes of the node.
    pub fn pids(&self) -> impl Iterator<Item = u32> {
        self.link.pid().into_iter().chain([self.gossip.0.id(), self.agent.0.id()])
    }

    /// Kills and restarts the gossip program.
    pub fn restart_gossip(&mut self) {
        self.gossip.end();
        self.gossip = start_gossip(&self.node, self.kind);
    }

    /// Restarts programs that have ended, as PID 1 does.
    pub fn supervise(&mut self) {
        let ended = |process: &mut Process| process.0.try_wait().expect("its status").is_some();
        if ended(&mut self.gossip) {
            self.restart_gossip();
        }
        if ended(&mut self.agent) {
            self.restart_agent();
        }
    }

    /// Kills and restarts the agent. The tunnels stay. The old report is deleted, so the next
    /// one is from the new agent.
    pub fn restart_agent(&mut self) {
        self.agent.end();
        let _ = fs::remove_file(self.node.root.join("run/cluster-os/peers.json"));
        self.agent = start_agent(&self.node);
    }

    /// Changes the address of the node: gossip leaves the cluster and restarts with the new one. The tunnels stay.
    pub fn roam(&mut self, advertise: &str, networking: &str) {
        self.leave();
        self.reconfigure(advertise, networking);
    }

    /// Leaves the cluster until the next start, as gossip's stop command does at a shutdown.
    #[track_caller]
    pub fn leave(&self) {
        let output = self.try_leave();
        assert!(output.status.success(), "{output:?}");
    }

    pub fn try_leave(&self) -> std::process::Output {
        let mut leave = self.node.command(&["leave"]);
        self.node.namespace.enter(|| leave.env("CLUSTEROS_STOP", "shutdown").output()).expect("a leave")
    }

    /// Restarts gossip and the agent with another configuration, without a leave.
    pub fn reconfigure(&mut self, advertise: &str, networking: &str) {
        configure(&self.node, advertise, networking);
        self.restart_gossip();
        self.restart_agent();
    }

    /// Kills all programs at once, like a power failure.
    pub fn end(self) -> Node {
        let RunningNode { node, link, gossip, agent, .. } = self;
        // All are killed together, so that none can react to the end of another.
        drop((agent, gossip, link));
        let _ = node.run(&["wg0", "--down"]);
        let _ = fs::remove_dir_all(node.root.join("run/cluster-os"));
        node
    }

    /// Shuts the node down as PID 1 does.
    #[track_caller]
    pub fn shut_down(self) -> Node {
        self.leave();
        self.end()
    }

    /// Whether the node keeps its address and its identity in a conflict.
    pub fn is_settled(&self) -> bool {
        kit::read(self.node.root.join("var/lib/cluster-os/address.json")).is_ok_and(|it| json(&it)["settled"] == true)
    }

    pub fn has_finding(&self, text: &str) -> bool {
        crate::seen::has_finding(&self.cli(&["status", "--json"]).1, text)
    }

    /// The node's `/etc/hosts`.
    fn hosts(&self) -> String {
        kit::read(self.node.root.join("etc/hosts")).expect("hosts")
    }

    /// The log of the agent.
    pub fn log(&self) -> String {
        let path = self.node.root.join("agent.log");
        kit::seen(path.display(), fs::read_to_string(&path).expect("its log"))
    }

    /// Runs a command of the node. Returns its exit code and both outputs.
    pub fn cli(&self, arguments: &[&str]) -> (Option<i32>, String, String) {
        let output = self.node.run(arguments);
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        (output.status.code(), text(&output.stdout), text(&output.stderr))
    }

    /// Runs the health check, and returns its output as an error if it fails or names a missing tunnel. The exit code
    /// alone does not show the latter, since a broken peer is only a warning.
    pub fn check_health_and_tunnels(&self) -> Result<(), String> {
        let (code, out, err) = self.cli(&["status", "--check"]);
        let lacks_tunnel = out.contains("no path to ") || out.contains("no tunnel to ");
        if code != Some(0) || lacks_tunnel {
            return Err(format!("{code:?}: {out}{err}"));
        }
        Ok(())
    }
}

/// Writes `node.yaml`, and runs `node-agent init`.
fn configure(node: &Node, advertise: &str, networking: &str) {
    let file = node.root.join("etc/cluster-os/node.yaml");
    let advertise = if advertise.is_empty() { String::new() } else { format!("  advertise: {advertise}\n") };
    let text = format!(
        "discovery:\n  bootstrap_peers: []\n{advertise}networking:\n  interface: {}\n{networking}",
        node.interface
    );
    fs::write(file, text).expect("node.yaml");
    assert!(node.run(&["init"]).status.success());
}

/// Starts the gossip program of the node.
fn start_gossip(node: &Node, kind: Gossip) -> Process {
    let configuration = node.root.join("run/cluster-os/serf.json");
    let command = match kind {
        Gossip::Ours => match &node.programs {
            Some(programs) => released_gossipd(programs, &configuration),
            None => gossipd(&configuration),
        },
        Gossip::Serf => {
            let mut command = Command::new("serf");
            command.arg("agent").arg(format!("-config-file={}", configuration.display()));
            command
        }
    };
    start(node, command, "gossip.log")
}

/// The command that runs the gossipd in the directory `programs`. Version 0.1.0a lacks the option `-keep-joining`, and
/// always behaves as if it were given.
fn released_gossipd(programs: &Path, configuration: &Path) -> Command {
    let mut command = Command::new(programs.join("gossipd"));
    command.arg(format!("-config-file={}", configuration.display()));
    if !programs.ends_with("0.1.0a") {
        command.arg("-keep-joining");
    }
    command
}

/// Starts `node-agent start`.
fn start_agent(node: &Node) -> Process {
    start(node, node.command(&["start"]), "agent.log")
}

/// Starts a program that appends to this log.
fn start(node: &Node, mut command: Command, log: &str) -> Process {
    let log = File::options().append(true).create(true).open(node.root.join(log)).expect("a log");
    command.stdin(Stdio::null()).stdout(log.try_clone().expect("a log")).stderr(log);
    Process(node.namespace.enter(|| command.spawn().expect("a process")))
}

/// The command that runs gossipd with this configuration.
pub fn gossipd(configuration: &Path) -> Command {
    let mut command = Command::new(kit::program("gossipd"));
    // The same options as in units.toml.
    command.arg(format!("-config-file={}", configuration.display())).arg("-keep-joining");
    command
}

fn json(text: &str) -> Value {
    serde_json::from_str(text).expect("JSON")
}

/// The line of this node in `/etc/hosts`.
fn hosts_line(of: &RunningNode) -> String {
    format!("{}\t{}.mesh\n", of.node.address, of.node.interface)
}

/// Tags: host, guest
#[test]
fn a_node_joins_has_a_name_and_leaves() {
    need!(no_wireguard());
    let one = Node::new();
    let two = Node::new();
    one.namespace.wire(&two.namespace);
    let one = RunningNode::start(one, "192.0.2.1");
    let mut two = RunningNode::start(two, "192.0.2.2");

    wait_until("a node alone has its own name", EVENTUALLY, || one.hosts().contains(&hosts_line(&one)));
    let alone = one.cli(&["status"]);
    assert!(alone.1.contains("peers      0, 0 connected, 0 refused\n"), "{alone:?}");
    assert!(alone.1.contains("\nalone      no other node answers"), "{alone:?}");

    let (code, _, err) = two.cli(&["join", "192.0.2.1:1"]);
    assert_eq!(code, Some(1), "{err}");
    assert!(err.contains("unable to join 192.0.2.1:1: "), "{err}");
    assert!(err.contains("connection refused"), "{err}");
    let joined = "joined through 1 of 1; 'node-agent peers' shows the members that come in\n".to_owned();
    assert_eq!(two.cli(&["join", "192.0.2.1"]), (Some(0), joined, String::new()));

    let again = two.cli(&["join", "192.0.2.1", "192.0.2.77:1", "--json"]);
    assert_eq!(again.0, Some(0));
    assert_eq!(json(&again.1), json!({ "version": 1, "asked": 2, "answered": 1 }));

    wait_until("each has the other's name", SETTLE_TIMEOUT, || {
        one.hosts().contains(&hosts_line(&two)) && two.hosts().contains(&hosts_line(&one))
    });
    assert!(one.node.reaches(&two.node));
    assert!(two.node.reaches_by_ipv6(&one.node));

    let mesh = || json(&one.cli(&["mesh", "--json"]).1);
    wait_until("the tunnel in the picture", SETTLE_TIMEOUT, || mesh()["edges"][0]["state"] == "connected");
    assert_eq!(mesh()["nodes"][1]["ula"], two.node.ula.to_string());
    let picture = one.cli(&["mesh", "--svg"]).1;
    assert!(picture.starts_with("<svg "), "{picture}");
    let status = one.cli(&["status"]).1;
    assert!(status.contains(&format!("ipv6       {}\n", one.node.ula)), "{status}");
    assert!(status.contains(", MTU 1420\n"), "{status}");

    let (code, out, err) = two.cli(&["leave"]);
    assert_eq!((code, err.as_str()), (Some(0), "node-agent: info: left the cluster\n"), "{out}");
    assert!(out.starts_with("this node stays out, also after a reboot; "), "{out}");
    wait_until("the tunnel is closed", SETTLE_TIMEOUT, || one.node.dump().peers.is_empty());
    wait_until("the name is gone", SETTLE_TIMEOUT, || !one.hosts().contains(&hosts_line(&two)));
    assert_eq!(one.hosts().matches(".mesh\n").count(), 1, "{}", one.hosts());
    wait_until("the node that left has no names", SETTLE_TIMEOUT, || two.hosts() == "127.0.0.1\tlocalhost\n");
    wait_until("its gossip has ended", EVENTUALLY, || two.gossip.0.try_wait().expect("its status").is_some());

    let (code, out, err) = two.cli(&["leave", "--json"]);
    assert_eq!((code, json(&out)), (Some(0), json!({ "version": 1, "left": true })), "{err}");
}

#[test]
fn reverting_a_setting_still_raises_the_generation() {
    need!(no_wireguard());

    let one = Node::new();
    let two = Node::new();
    one.namespace.wire(&two.namespace);
    let mut one = RunningNode::start(one, "192.0.2.1");

    let file = one.node.root.join("etc/cluster-os/node.yaml");
    let address = one.node.root.join("var/lib/cluster-os/address.json");
    let generation = || json(&kit::read(&address).expect("its address"))["generation"].as_u64();
    let before = kit::read(&file).expect("node.yaml");
    let more = format!(
        "discovery:\n  advertise: 192.0.2.1\nnetworking:\n  interface: {}\n  endpoints: [\"203.0.113.7:51820\"]\n",
        one.node.interface
    );

    for text in [more, before] {
        let announced = generation();
        fs::write(&file, text).expect("node.yaml");
        one.restart_agent();
        wait_until("what it says is newer", SETTLE_TIMEOUT, || generation() > announced);
    }
}
