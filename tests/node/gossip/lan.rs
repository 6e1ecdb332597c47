//! A network of namespaces with configurable faults.
//!
//! Every host has two interfaces. The one for gossip leads to one of two bridges, which are joined by a veth pair. The
//! one for the RPC loses no packet, so each agent's view can be read at any time.

use std::io::Write;
use std::process::{Command, Stdio};
use std::sync::Arc;

use crate::cluster::Host;
use kit::network::Namespace;

/// The netem options for gossip packets to a host: 20 % are lost, and 2 % are duplicated. The delay is normally
/// distributed around 100 ms, with a deviation of 50 ms. But 25 % are not delayed, and so overtake earlier ones.
const NETEM_OPTIONS: &str = "limit 10000 delay 100ms 50ms distribution normal loss 20% duplicate 2% reorder 25% 50%";

/// The network. Its bridges are in the namespace of the test, and remain until the machine shuts down.
pub struct Lan {
    number: usize,
    hosts: Vec<Arc<Namespace>>,
}

impl Lan {
    /// Creates a network with this many hosts, attached alternately to the two bridges. `number` must be unique.
    pub fn new(number: usize, hosts: usize) -> Lan {
        let lan = Lan { number, hosts: Vec::from_iter((0..hosts).map(|_| Arc::new(Namespace::new()))) };

        let mut batch = String::new();
        // Gossip uses the bridges `near` and `far`, and the RPC uses `ask`.
        for switch in ["near", "far", "ask"] {
            batch += &format!("link add {switch}{number} up type bridge\n");
        }
        batch += &format!("address add 10.{number}.1.254/24 dev ask{number}\n");
        // A veth pair joins `near` and `far`. Its ends are `wire` and, spelled backwards, `eriw`.
        batch += &format!("link add wire{number} type veth peer name eriw{number}\n");
        batch +=
            &format!("link set wire{number} master near{number} up\nlink set eriw{number} master far{number} up\n");
        run(&["ip", "-batch", "-"], &batch);

        let own = Namespace::current();
        for (index, host) in lan.hosts.iter().enumerate() {
            let side = if index % 2 == 0 { "near" } else { "far" };
            for (net, link, switch) in [(0, "gossip", side), (1, "rpc", "ask")] {
                let port = format!("{link}{number}x{index}");
                own.connect(&port, host, link);
                own.run(&format!("ip link set {port} master {switch}{number}"));
                host.run(&format!("ip address add 10.{number}.{net}.{}/24 dev {link}", index + 1));
            }
        }
        lan
    }

    /// The name of the bridge port that leads to a host.
    fn port(&self, host: usize) -> String {
        format!("gossip{}x{host}", self.number)
    }

    /// The addresses and the network namespace of a host.
    pub fn host(&self, host: usize) -> Host {
        Host {
            gossip: format!("10.{}.0.{}:7946", self.number, host + 1),
            rpc: format!("10.{}.1.{}:7373", self.number, host + 1),
            namespace: Some(Arc::clone(&self.hosts[host])),
        }
    }

    /// Starts the faults: from now on packets from the switches to the hosts are lost, delayed,
    /// duplicated and reordered.
    pub fn start_faults(&self) {
        let batch: String = (0..self.hosts.len())
            .map(|host| format!("qdisc add dev {} root netem {NETEM_OPTIONS}\n", self.port(host)))
            .collect();
        run(&["tc", "-batch", "-"], &batch);
    }

    /// The number of all gossip packets, and of the lost ones.
    pub fn lost(&self) -> (u64, u64) {
        let batch: String = (0..self.hosts.len()).map(|host| format!("qdisc show dev {}\n", self.port(host))).collect();
        // A line of the output: Sent 1824 bytes 12 pkt (dropped 3, overlimits 0 requeues 0)
        let output = run(&["tc", "-s", "-batch", "-"], &batch);
        let sum_between = |before: &str, after: &str| -> u64 {
            let parts = output.split(before).skip(1).filter_map(|part| part.split(after).next());
            parts.map(|number| number.parse::<u64>().unwrap_or_else(|_| panic!("{output}"))).sum()
        };
        let sent = sum_between(" bytes ", " pkt");
        let dropped = sum_between("(dropped ", ",");
        (sent + dropped, dropped)
    }

    /// Partitions the network between the two bridges, or heals it.
    pub fn set_partitioned(&self, partitioned: bool) {
        run(&["ip", "link", "set", &format!("wire{}", self.number), if partitioned { "down" } else { "up" }], "");
    }
}

/// Runs a command of iproute2 with this input, and returns its output. The command must succeed.
#[track_caller]
fn run(argv: &[&str], input: &str) -> String {
    let mut command = Command::new(argv[0]);
    command.args(&argv[1..]).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().expect("iproute2");
    child.stdin.take().expect("a pipe").write_all(input.as_bytes()).expect("it reads");
    let output = child.wait_with_output().expect("it ends");
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{argv:?}: {error}\n{input}");
    String::from_utf8_lossy_owned(output.stdout)
}
