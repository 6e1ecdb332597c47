//! Helpers for tests with more than two nodes: a router between them, and an insider, which has the cluster's
//! key but no node's identity.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket};
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use clusteros_init::network::wg::Links;
use serde_json::{Value, json};

use crate::namespaces::{block_on, receive};
use crate::running_node::{Process, RunningNode, gossipd};
use kit::network::Namespace;
use kit::{EVENTUALLY, wait_until, within};

/// The cluster's key.
pub const KEY: [u8; 32] = {
    let mut key = [0; 32];
    let mut n = 0;
    while n < 32 {
        key[n] = n as u8 + 1;
        n += 1;
    }
    key
};

/// The router to which all nodes are connected.
pub struct Router(Namespace);

impl Router {
    pub fn new() -> Router {
        let router = Namespace::new();
        router.enter(|| fs::write("/proc/sys/net/ipv4/ip_forward", "1")).expect("a router");
        Router(router)
    }

    /// The router's own network.
    pub fn namespace(&self) -> &Namespace {
        &self.0
    }

    /// The address of the node with this number. Each node has a /30 of its own, in which the router's address is one
    /// lower.
    pub fn address(number: u8) -> Ipv4Addr {
        Ipv4Addr::new(198, 51, 100, 4 * number + 2)
    }

    /// Deletes the interface of the node with this number.
    pub fn unplug(&self, number: u8) {
        self.0.enter(|| {
            block_on(async {
                let links = Links::open().expect("rtnetlink");
                let port = links.find(&format!("port{number}")).await.expect("links").expect("a wire");
                links.delete(port.index).await.expect("no wire");
            });
        });
    }

    /// Sets firewall rules in the format of iptables-restore.
    pub fn rule(&self, rules: &str) -> io::Result<()> {
        let mut command = Command::new("iptables-restore");
        command.stdin(Stdio::piped()).stderr(Stdio::piped());
        let mut child = self.0.enter(|| command.spawn())?;
        let text = format!("*filter\n:FORWARD ACCEPT [0:0]\n{rules}COMMIT\n");
        child.stdin.take().expect("its input").write_all(text.as_bytes())?;
        let output = child.wait_with_output()?;
        let stderr_error = || io::Error::other(String::from_utf8_lossy(&output.stderr).trim().to_owned());
        if output.status.success() { Ok(()) } else { Err(stderr_error()) }
    }

    /// Connects `namespace` to the router, and so to all other nodes.
    pub fn plug(&self, namespace: &Namespace, number: u8) {
        let port = format!("port{number}");
        let gateway = Ipv4Addr::new(198, 51, 100, 4 * number + 1);

        self.0.connect(&port, namespace, "wire");
        self.0.run(&format!("ip address add {gateway}/30 dev {port}"));
        namespace.run(&format!("ip address add {}/30 dev wire", Router::address(number)));
        namespace.run(&format!("ip route add default via {gateway}"));
    }
}

/// Runs gossip members with arbitrary tags.
pub struct Insider {
    root: PathBuf,
    namespace: Namespace,
    address: Ipv4Addr,
    members: Vec<Process>,
    /// The port of its first member.
    pub port: u16,
}

impl Insider {
    /// An insider on the network, which has no member yet.
    pub fn new(router: &Router, number: u8) -> Insider {
        let namespace = Namespace::new();
        router.plug(&namespace, number);
        Insider {
            root: kit::directory("insider"),
            namespace,
            address: Router::address(number),
            members: Vec::new(),
            port: 8000,
        }
    }

    /// Joins the nodes at `to` as a member called `name`, with these tags and this key.
    pub fn join(&mut self, name: &str, tags: &BTreeMap<String, String>, key: &str, to: &[Ipv4Addr]) {
        let port = self.port + u16::try_from(self.members.len()).expect("few");
        let configuration = json!({
            "node_name": name,
            "bind": format!("{}:{port}", self.address),
            "encrypt_key": key,
            "retry_join": to.iter().map(|to| format!("{to}:7946")).collect::<Vec<_>>(),
            "retry_interval": "1s",
            "rpc_addr": format!("127.0.0.1:{}", port + 1000),
            "tags": tags,
            "profile": "lan",
        });
        let path = self.root.join(format!("{port}.json"));
        fs::write(&path, configuration.to_string()).expect("a configuration");
        let log = File::create(self.root.join(format!("{port}.log"))).expect("a log");
        let mut command: Command = gossipd(&path);
        command.stdin(Stdio::null()).stdout(log.try_clone().expect("a log")).stderr(log);
        self.members.push(Process(self.namespace.enter(|| command.spawn().expect("gossipd"))));
    }

    /// Makes the member that joined last leave the cluster.
    #[track_caller]
    pub fn leave(&mut self) {
        let mut member = self.members.pop().expect("a member");
        member.signal(libc::SIGINT);
        wait_until("it has left", EVENTUALLY, || member.0.try_wait().expect("its status").is_some());
    }

    /// The logs of the insider's members.
    pub fn log(&self) -> String {
        let all = fs::read_dir(&self.root).expect("the directory").map(|entry| entry.expect("a file").path());
        all.filter(|path| path.extension().is_some_and(|end| end == "log"))
            .map(|path| kit::read(path).unwrap_or_default())
            .collect()
    }
}

impl Drop for Insider {
    fn drop(&mut self) {
        self.members.clear();
        let _ = fs::remove_dir_all(&self.root);
    }
}

/// Sends ten packets a second from one node to another, which returns them. Counts the lost ones.
pub struct Traffic {
    /// Ends the thread that returns the packets.
    over: Arc<AtomicBool>,
    /// Dropping it ends the thread that sends.
    stop: mpsc::Sender<()>,
    sender: JoinHandle<(u32, u32)>,
    echo: JoinHandle<()>,
}

impl Traffic {
    /// Sends between the mesh addresses of `from` and `to`.
    pub fn begin(from: &RunningNode, to: &RunningNode) -> Traffic {
        Traffic::by(from, to, |running| running.node.address.into())
    }

    /// Sends between the addresses that `address_of` returns for each node.
    pub fn by(from: &RunningNode, to: &RunningNode, address_of: fn(&RunningNode) -> IpAddr) -> Traffic {
        let over = Arc::new(AtomicBool::new(false));
        let (stop, stopped) = mpsc::channel();
        let bind = |running: &RunningNode, timeout_ms: u64| {
            let at = SocketAddr::from((address_of(running), 0));
            let bound = running.node.namespace.enter(|| UdpSocket::bind(at));
            let socket = bound.unwrap_or_else(|error| panic!("{at}: {error}; {}\n{}", report(running), running.log()));
            socket.set_read_timeout(Some(Duration::from_millis(timeout_ms))).expect("a timeout");
            socket
        };
        let sink = bind(to, 200);
        let source = bind(from, 3000);
        source.connect(sink.local_addr().expect("an address")).expect("a destination");

        let ended = Arc::clone(&over);
        let echo = thread::spawn(move || {
            let mut text = [0; 8];
            while !ended.load(Ordering::Relaxed) {
                if let Ok((length, peer)) = sink.recv_from(&mut text) {
                    let _ = sink.send_to(&text[..length], peer);
                }
            }
        });

        let sender = thread::spawn(move || {
            let mut sent = 0_u32;
            let mut lost = 0;
            loop {
                let next = Instant::now() + Duration::from_millis(100);
                sent += 1;
                let mut text = [0; 8];
                let is_answered =
                    source.send(&sent.to_be_bytes()).is_ok() && receive(|| source.recv(&mut text)).is_ok();
                if !is_answered {
                    lost += 1;
                }
                let pause = next.saturating_duration_since(Instant::now());
                if stopped.recv_timeout(pause) != Err(mpsc::RecvTimeoutError::Timeout) {
                    return (sent, lost);
                }
            }
        });
        Traffic { stop, over, echo, sender }
    }

    /// Stops sending. Returns the number of packets, and of those without an answer within 3 s.
    pub fn end(self) -> (u32, u32) {
        // The thread still waits for the last answer.
        drop(self.stop);
        let counts = self.sender.join().expect("the source");
        self.over.store(true, Ordering::Relaxed);
        self.echo.join().expect("the sink");
        counts
    }
}

/// The output of `node-agent peers --json`.
pub fn report(running: &RunningNode) -> Value {
    serde_json::from_str(&running.cli(&["peers", "--json"]).1).unwrap_or_default()
}

/// The entry for the member called `name` in that output.
pub fn peer(running: &RunningNode, name: &str) -> Value {
    let report = report(running);
    let found = report["peers"].as_array().and_then(|all| all.iter().find(|peer| peer["name"] == name));
    found.cloned().unwrap_or_default()
}

/// For a failure message: each node's peer entry for the other, and the logs of their agents.
pub fn between(from: &RunningNode, to: &RunningNode) -> String {
    let side = |running: &RunningNode, other: &RunningNode| {
        let held = running.node.dump().peers.into_iter().find(|peer| peer.key == other.node.key);
        format!("{} has {held:?}\n{}", running.node.interface, running.log())
    };
    format!("{}{}", side(from, to), side(to, from))
}

/// Waits until each of `running_nodes` has a tunnel to each other.
#[track_caller]
pub fn await_connected(running_nodes: &[&RunningNode]) {
    for running in running_nodes {
        for other in running_nodes.iter().filter(|other| other.node.interface != running.node.interface) {
            let is_connected = || peer(running, &other.node.interface)["connected"] == true;
            assert!(within(EVENTUALLY, is_connected), "no tunnel after {EVENTUALLY:?}: {}", between(running, other));
        }
    }
}
