//! Tests the virtual IP with real agents on a switch, whose router is the client. Threads stand in for kubelet, the API
//! and a Service. `tests/kubernetes/failover.sh` has the real ones.
//!
//! Tags: host, guest-slow

use std::fs;
use std::io::{Read, Write};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::os::unix::fs::symlink;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{JoinHandle, sleep};
use std::time::{Duration, Instant};

use nix::ifaddrs::getifaddrs;
use serde_json::Value;

use crate::lan::Switch;
use crate::namespaces::{Node, no_wireguard};
use crate::router::await_connected;
use crate::running_node::{Gossip, RunningNode, SETTLE_TIMEOUT};
use kit::need;
use kit::network::Namespace;
use kit::{EVENTUALLY, wait_until, within};

const ADDRESS: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 50);
const ROUTER: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 254);
/// The start of a TLS ClientHello, which the client sends on every connection.
const HELLO: [u8; 6] = [22, 3, 1, 0, 1, 1];
const PAUSE: Duration = Duration::from_millis(50);

/// A TCP server that answers each request with one text, until it is dropped.
struct Server {
    must_stop: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl Server {
    #[track_caller]
    fn start(node: &Node, port: u16, answer: &str) -> Server {
        let listener = node.namespace.bind(|| TcpListener::bind((Ipv4Addr::UNSPECIFIED, port)));
        listener.set_nonblocking(true).expect("a listener");
        let must_stop = Arc::new(AtomicBool::new(false));
        let answer = answer.to_owned();
        let stop_requested = Arc::clone(&must_stop);
        let thread = std::thread::spawn(move || {
            while !stop_requested.load(Ordering::Relaxed) {
                while let Ok((mut stream, _)) = listener.accept() {
                    // A client that sends nothing must not block the next one.
                    stream.set_read_timeout(Some(Duration::from_secs(5))).expect("a timeout");
                    drop(stream.read(&mut [0; 100]).and_then(|_| stream.write_all(answer.as_bytes())));
                }
                sleep(PAUSE);
            }
        });
        Server { must_stop, thread: Some(thread) }
    }

    fn kubelet(node: &Node) -> Server {
        Server::start(node, 10248, "HTTP/1.0 200 OK\r\n\r\nok")
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.must_stop.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            drop(thread.join());
        }
    }
}

struct Site {
    switch: Switch,
    nodes: Vec<RunningNode>,
    _services: Vec<Server>,
}

impl Site {
    /// Starts a cluster whose nodes have these roles, and no kubelet. Port 80 answers with the number of the node.
    fn start(roles: &[&str]) -> Site {
        let switch = Switch::new(ROUTER);
        let mut services = Vec::new();
        // Otherwise the bridge changes its MAC address with its ports.
        ip(&switch.0, "link set switch address 02:00:00:00:00:fe");

        let mut nodes = Vec::new();
        for (number, role) in (0_u8..).zip(roles) {
            let mut node = Node::new();
            node.join = "192.0.2.1";
            switch.plug(&node, number, Ipv4Addr::new(192, 0, 2, number + 1), ROUTER);
            // A node calls itself a server only if it has a k3s and a database.
            for directory in ["bin", "var/lib/rancher/k3s/server/db/etcd/member/wal"] {
                fs::create_dir_all(node.root.join(directory)).expect("a directory");
            }
            symlink("/bin/false", node.root.join("bin/k3s")).expect("a program");
            services.push(Server::start(&node, 80, &number.to_string()));
            let settings = format!(
                "virtual_ip: {ADDRESS}\nroles: {{k3s: true, enabled: [{role}]}}\nfirewall: {{allow: [80, 6443]}}\n"
            );
            nodes.push(RunningNode::start_with(node, "", Gossip::Ours, &settings));
        }
        await_connected(&Vec::from_iter(&nodes));
        Site { switch, nodes, _services: services }
    }

    /// What the client gets from a port of the virtual IP.
    fn ask(&self, port: u16) -> Option<String> {
        sleep(PAUSE);
        let mut stream = self.switch.0.enter(|| TcpStream::connect_timeout(&(ADDRESS, port).into(), 5 * PAUSE)).ok()?;
        // This limits one attempt: the address may move to another node before the answer.
        stream.set_read_timeout(Some(Duration::from_secs(5))).ok()?;
        stream.write_all(&HELLO).ok()?;
        std::io::read_to_string(stream).ok()
    }

    /// The nodes whose kernel has the address.
    fn holders(&self) -> Vec<usize> {
        sleep(PAUSE);
        let has_it = || {
            let mut all = getifaddrs().expect("addresses").filter_map(|it| Some(it.address?.as_sockaddr_in()?.ip()));
            all.any(|address| address == ADDRESS)
        };
        (0..self.nodes.len()).filter(|at| self.nodes[*at].node.namespace.enter(has_it)).collect()
    }

    /// Waits until only the node `at` has the address, and answers the client.
    #[track_caller]
    fn expect_holder(&self, at: usize, event: &str) {
        let started = Instant::now();
        let serves = || self.holders() == [at] && self.ask(80) == Some(at.to_string());
        assert!(within(SETTLE_TIMEOUT, serves), "{event}: held by {:?}\n{}", self.holders(), self.nodes[at].log());
        eprintln!("{event}: node {at} answers after {:.1?}", started.elapsed());
    }

    /// Waits until a command of the node `at` prints `text`.
    #[track_caller]
    fn expect_output(&self, at: usize, command: &[&str], text: &str) {
        let prints = || {
            sleep(5 * PAUSE);
            self.nodes[at].cli(command).1.contains(text)
        };
        assert!(within(EVENTUALLY, prints), "no {text:?} in {:?}", self.nodes[at].cli(command));
    }
}

#[track_caller]
fn ip(namespace: &Namespace, arguments: &str) {
    let status = namespace.enter(|| Command::new("ip").args(arguments.split(' ')).status());
    assert!(status.expect("ip").success(), "ip {arguments}");
}

#[test]
fn the_address_outlasts_a_hang_a_lost_carrier_a_partition_and_an_exit() {
    need!(no_wireguard());
    let site = Site::start(&["server", "agent"]);
    let _kubelet = Server::kubelet(&site.nodes[0].node);
    site.expect_holder(0, "only one kubelet runs");
    let _kubelet = Server::kubelet(&site.nodes[1].node);
    fs::create_dir_all(site.nodes[1].node.root.join("var/log/pods/kube-system_svclb-web-x_1")).expect("a directory");
    site.expect_holder(1, "only one node has ServiceLB");

    let name = &site.nodes[1].node.interface;
    site.expect_output(0, &["status"], &format!("virtual ip {ADDRESS}, held by {name}\n"));
    site.expect_output(1, &["metrics"], &format!("virtual_ip_held{{address=\"{ADDRESS}\"}} 1\n"));

    site.nodes[1].agent.signal(libc::SIGSTOP);
    site.expect_holder(0, "a hang");
    site.expect_output(1, &["metrics"], &format!("virtual_ip_held{{address=\"{ADDRESS}\"}} 0\n"));
    site.nodes[1].agent.signal(libc::SIGCONT);
    site.expect_holder(1, "the end of the hang");

    ip(&site.switch.0, "link set port1 down");
    site.expect_holder(0, "a lost carrier");
    ip(&site.switch.0, "link set port1 up");
    site.expect_holder(1, "the carrier is back");

    ip(&site.switch.0, "link set port1 nomaster");
    wait_until("a holder on each side", EVENTUALLY, || site.holders() == [0, 1]);
    wait_until("the client follows", SETTLE_TIMEOUT, || site.ask(80).as_deref() == Some("0"));
    ip(&site.switch.0, "link set port1 master switch");
    site.expect_holder(1, "a healed partition");

    site.nodes[1].agent.signal(libc::SIGTERM);
    site.expect_holder(0, "an exit");
}

#[test]
fn an_agent_forwards_the_api_until_it_is_drained_or_expelled() {
    need!(no_wireguard());
    let site = Site::start(&["server", "server", "agent"]);
    let _kubelet = Server::kubelet(&site.nodes[2].node);
    site.expect_holder(2, "only one kubelet runs");
    // One server accepts connections and never answers. The agent must forward to the other.
    for (hung, working) in [(0, 1), (1, 0)] {
        let _hung = site.nodes[hung].node.namespace.bind(|| TcpListener::bind("0.0.0.0:6443"));
        let _api = Server::start(&site.nodes[working].node, 6443, "the API");
        wait_until("the API answers", EVENTUALLY, || site.ask(6443).as_deref() == Some("the API"));
    }
    let _unlisted = Server::start(&site.nodes[2].node, 81, "closed by the firewall");
    assert_eq!(site.ask(81), None);

    let invitation = site.nodes[2].cli(&["invite", "--env"]).1;
    assert_eq!(
        Vec::from_iter(invitation.lines().filter(|line| line.contains("192.0.2.50"))),
        ["NODE_VIRTUAL_IP=192.0.2.50"]
    );
    site.expect_output(2, &["invite"], &format!("\n    virtual_ip: \"{ADDRESS}\"\n"));

    let kubelet = Server::kubelet(&site.nodes[0].node);
    let credentials = site.nodes[2].node.root.join("var/lib/rancher/k3s/agent");
    fs::create_dir(&credentials).expect("a directory");
    fs::write(credentials.join("kubelet.kubeconfig"), "").expect("a file");
    let mut drain = site.nodes[2].node.command(&["k3s", "--drain"]);
    site.nodes[2].node.namespace.enter(|| drain.env("CLUSTEROS_STOP_USEC", "3000000").output()).expect("a drain");
    site.expect_holder(0, "a drain without an API");
    site.nodes[2].cli(&["k3s", "--uncordon"]);
    assert!(!site.nodes[2].node.root.join("run/cluster-os/virtual-ip-handover").exists());
    drop(kubelet);
    site.expect_holder(2, "the end of a kubelet");

    let _kubelet = Server::kubelet(&site.nodes[0].node);
    let expelled = site.nodes[0].cli(&["expel", &site.nodes[2].node.interface]);
    assert_eq!(expelled.0, Some(0), "{expelled:?}");
    site.expect_holder(0, "an expulsion");
}

#[test]
fn a_foreign_host_keeps_the_address_and_no_node_announces_it() {
    need!(no_wireguard());
    let site = Site::start(&["agent"]);
    site.expect_holder(0, "the start");
    ip(&site.switch.0, "address add 192.0.2.50/24 dev switch");
    site.expect_output(0, &["status"], "the host with the MAC address 02:00:00:00:00:fe uses the virtual IP");
    assert!(site.nodes[0].has_finding("uses the virtual IP"));
    wait_until("the node yields", SETTLE_TIMEOUT, || site.holders().is_empty());
    ip(&site.switch.0, "address delete 192.0.2.50/24 dev switch");
    site.expect_holder(0, "the foreign host is gone");

    // With a new lease and no route, the virtual IP is the first address of the host.
    let RunningNode { node, agent, .. } = &site.nodes[0];
    agent.signal(libc::SIGSTOP);
    ip(&node.namespace, "address add 198.51.100.7/24 dev wire");
    ip(&node.namespace, "address delete 192.0.2.1/24 dev wire");
    assert!(node.run(&["init"]).status.success());
    let gossip = kit::read(node.root.join("run/cluster-os/serf.json")).expect("serf.json");
    let advertised = serde_json::from_str::<Value>(&gossip).expect("JSON")["advertise"].to_string();
    assert!(advertised.contains("198.51.100.7"), "{advertised}");
    assert!(!gossip.contains("192.0.2.50"), "{advertised}");
    agent.signal(libc::SIGCONT);
    site.expect_output(0, &["status"], "not in the network of any connected interface");

    ip(&node.namespace, "address add 192.0.2.50/24 dev wire");
    site.expect_output(0, &["status"], "it is this host's own address on wire");
    assert_eq!(site.holders(), [0]);
}
