//! A newcomer with one ordinary mistake joins two good nodes, or an owner stops a node. The status must blame
//! the node that has the fault, and no other.

use std::any::Any;
use std::net::{TcpListener, UdpSocket};
use std::thread;

use serde_json::Value;

use crate::internet::nft;
use crate::machine::site::Site;
use crate::machine::{Machine, Plan, await_connected, eventually, no_machines};
use kit::{EVENTUALLY, need, wait_until};

const NODE_YAML: &str = "etc/cluster-os/node.yaml";
const RESTART: &str = "initctl restart identity wg0 gossip node-agent";
/// How many clusters run at once.
const PARALLEL_CLUSTERS: usize = 4;

/// A fake k3s whose server refuses it until `/run/token` exists. Until then it has no credentials, but keeps running.
const REFUSED_K3S: &str = r#"
api_server() { exec /shared/api-server "$@"; }
start() {
    until [ -e /run/token ]; do
        echo 'level=error msg="failed to retrieve configuration from server: 401 Unauthorized"'
        sleep 2
    done
    write_data "$1" CA
    serve "$1"
}
"#;
const K3S_UNIT: &str = r#"
[unit.k3s]
exec = ["k3s", "agent"]
ready = "notify"
"#;

#[derive(Clone, Copy, Debug)]
enum Mistake {
    /// node.yaml has the second text in place of the first.
    Setting(&'static str, &'static str),
    /// Another program has this port.
    TakenTcpPort(u16),
    TakenUdpPort(u16),
    /// The host's firewall drops the incoming packets that match.
    Firewall(&'static str),
    /// Another program has an interface `wg0`.
    Interface,
    K3sToken,
}

/// A mistake, a text that the newcomer's status must then contain, and a text that the status of the first good node
/// must contain.
type Case = (Mistake, &'static str, &'static str);

const CASES: [Case; 15] = [
    (Mistake::Setting("auth_key: '", "auth_key: 'typo"), "is its cluster key the same?", "uses a key that this node"),
    (Mistake::Setting("cluster:", "#cluster:"), "CLUSTER_AUTH_KEY is not set", ""),
    (Mistake::Setting("discovery: {", "discovery: ["), "node.yaml", ""),
    (Mistake::K3sToken, "401 Unauthorized", ""),
    (Mistake::Setting("113.1]", "113.9]"), "unable to join 203.0.113.9", ""),
    (Mistake::Setting("[203.0.113.1]", "['203.0.113.1:7947']"), "asking 203.0.113.1:7947", ""),
    (Mistake::TakenTcpPort(7946), "has its port 7946", ""),
    (Mistake::TakenUdpPort(7946), "has its port 7946", ""),
    (Mistake::TakenUdpPort(51820), "51820", "no path to n3"),
    (Mistake::Setting("node_name: n3", "node_name: n2"), "has the same name as this one", ""),
    (Mistake::Setting("discovery:", "networking: {subnet: 10.77.0.0/16}\ndiscovery:"), "set the same", "1 refused"),
    (Mistake::Firewall("udp dport 51820"), "is UDP port 51820 of this node open?", "no path to n3"),
    (Mistake::Firewall("udp dport 7946"), "open the port of gossip for UDP", ""),
    (Mistake::Interface, "is there already", "no path to n3"),
    (
        Mistake::Setting("discovery: {", "discovery: {bind_addr: 203.0.113.77, "),
        "not have the address 203.0.113.77",
        "",
    ),
];

/// A node with a mistake.
struct Newcomer {
    machine: Machine,
    mistake: Mistake,
    good_settings: String,
    /// The socket of the program that has taken a port.
    socket: Option<Box<dyn Any + Send>>,
}

impl Newcomer {
    #[track_caller]
    fn start(site: &Site, mistake: Mistake) -> Newcomer {
        let mut plan = site.plan(3).container();
        let good_settings = plan.node_yaml.clone();

        let mut socket: Option<Box<dyn Any + Send>> = None;
        match mistake {
            Mistake::Setting(right, wrong) => {
                assert!(good_settings.contains(right), "{good_settings}");
                plan.node_yaml = good_settings.replace(right, wrong);
            }
            Mistake::TakenTcpPort(port) => {
                socket = Some(Box::new(plan.namespace.bind(|| TcpListener::bind(("0.0.0.0", port)))));
            }
            Mistake::TakenUdpPort(port) => {
                socket = Some(Box::new(plan.namespace.bind(|| UdpSocket::bind(("0.0.0.0", port)))));
            }
            Mistake::Firewall(packets) => {
                let chain = format!("chain input {{ type filter hook input priority -300; {packets} drop; }}");
                nft(&plan.namespace, &format!("table inet own {{ {chain}; }}"));
            }
            Mistake::Interface => {
                plan.namespace.run("ip link add wg0 type bridge");
            }
            Mistake::K3sToken => plan = with_refused_k3s(site, plan),
        }
        Newcomer { machine: plan.start(), mistake, good_settings, socket }
    }

    /// Undoes the mistake, and restarts the node if the advice says so.
    fn correct(&mut self) {
        let machine = &self.machine;
        match self.mistake {
            Mistake::Setting(..) => {
                std::fs::write(machine.path(NODE_YAML), &self.good_settings).expect("node.yaml");
                machine.run(RESTART);
            }
            Mistake::TakenTcpPort(_) | Mistake::TakenUdpPort(_) => self.socket = None,
            Mistake::Firewall(_) => drop(nft(&machine.namespace, "delete table inet own")),
            Mistake::Interface => drop(machine.run("ip link delete wg0 && initctl restart wg0")),
            Mistake::K3sToken => drop(machine.run("touch /run/token")),
        }
    }
}

fn with_refused_k3s(site: &Site, plan: Plan) -> Plan {
    kit::write_program(site.shared.join("k3s"), kit::fake_k3s(REFUSED_K3S));
    let plan = plan.k3s("/shared/k3s").at_boot("rm var/lib/rancher/k3s/agent/kubelet.kubeconfig");
    plan.units(K3S_UNIT).settings("roles: {k3s: true, enabled: [agent]}")
}

/// Starts `N` containers, and waits until they are connected and healthy.
fn containers<const N: usize>(site: &Site) -> [Machine; N] {
    let machines = std::array::from_fn(|index| site.plan(index as u8 + 1).container().start());
    await_connected(&machines);
    for machine in &machines {
        eventually("it is healthy", || machine.shell("node-agent status --check").0 == Some(0));
    }
    machines
}

fn says(machine: &Machine, text: &str) -> bool {
    machine.shell("node-agent status 2>&1").1.contains(text)
}

fn has_no_finding(machine: &Machine) -> bool {
    let status = serde_json::from_str::<Value>(&machine.shell("node-agent status --json").1);
    status.is_ok_and(|status| status["findings"].is_null())
}

/// Adds a newcomer with the mistake to two good nodes, checks the status of all three, and corrects the mistake.
fn check((mistake, cause, notice): Case) {
    let site = Site::new();
    let [first, second] = containers(&site);

    let mut newcomer = Newcomer::start(&site, mistake);
    eventually(&format!("{mistake:?}: the status says {cause:?}"), || {
        let is_noticed = says(&newcomer.machine, cause) && says(&first, notice);
        for good in [&first, &second] {
            let (code, _, error) = good.shell("node-agent status --check");
            assert_eq!(code, Some(0), "{mistake:?}: {} fails its check: {error}", good.name);
        }
        is_noticed
    });

    newcomer.correct();
    let all = [first, second, newcomer.machine];
    await_connected(&all);
    eventually(&format!("{mistake:?}: no finding is left"), || all.iter().all(has_no_finding));
}

/// Tags: long
#[test]
fn a_mistake_is_named_on_its_node_fails_no_other_and_leaves_no_trace() {
    need!(no_machines());

    thread::scope(|scope| {
        for lane in 0..PARALLEL_CLUSTERS {
            scope.spawn(move || CASES.into_iter().skip(lane).step_by(PARALLEL_CLUSTERS).for_each(check));
        }
    });
}

#[test]
fn a_newcomer_without_its_interface_fails_no_other_node() {
    need!(no_machines());
    check((Mistake::Interface, "is there already", "no path to n3"));
}

/// Tags: long
#[test]
fn a_k3s_that_never_comes_up_is_first_starting_and_then_wrong() {
    need!(no_machines());
    let site = Site::new();
    let [first] = containers(&site);

    let newcomer = Newcomer::start(&site, Mistake::K3sToken).machine;

    eventually("nodes shows the wait", || {
        let nodes = first.shell("node-agent nodes").1;
        nodes.contains("\nn3    starting ") && nodes.contains("401 Unauthorized")
    });
    assert!(says(&newcomer, "\nkubernetes starting; "), "{}", newcomer.status());
    assert!(has_no_finding(&newcomer), "{}", newcomer.status());

    wait_until("the limit has passed", EVENTUALLY, || {
        thread::sleep(std::time::Duration::from_secs(5));
        says(&newcomer, "\nwrong      in Kubernetes this node is not ready; k3s has not come up in ")
    });
    newcomer.await_finding("401 Unauthorized");
    assert_eq!(newcomer.shell("node-agent status --check").0, Some(1));
}

#[test]
fn a_node_that_was_stopped_or_has_left_says_so() {
    need!(no_machines());
    let site = Site::new();
    let [first, second] = containers(&site);

    second.run("initctl stop node-agent --wait");
    let (code, _, error) = second.shell("node-agent status --check");
    assert_eq!(code, Some(1));
    assert!(error.contains("node-agent does not run"), "{error}");
    second.run("initctl start node-agent --wait");

    second.run("node-agent leave");
    assert!(says(&second, "this node has left the cluster"), "{}", second.status());
    eventually("the other node knows", || says(&first, "when it left"));
    for command in ["status --check", "invite", "nodes", "keys rotate", "guest add laptop", "expel n1"] {
        let (code, _, error) = second.shell(&format!("node-agent {command}"));
        assert_eq!(code, Some(1), "{command}: {error}");
        assert!(error.contains("this node has left the cluster"), "{command}: {error}");
    }

    let is_out = || {
        let status = second.shell("node-agent status").1;
        second.shell("initctl status gossip").1.contains("done") && status.contains("this node has left the cluster")
    };
    assert_eq!(second.shell("node-agent join 127.0.0.1:1").0, Some(1));
    eventually("a failed join leaves it out", is_out);
    second.shell("initctl reboot");
    eventually("it starts again", || second.boots().len() == 2);
    eventually("a reboot leaves it out", is_out);
    second.run("initctl restart node-agent --wait");

    let status = second.run("node-agent status");
    let (_, remedy) = status.split_once("to return, type: ").expect("a remedy");
    second.run(remedy.lines().next().expect("a command"));
    await_connected(&[first, second]);
}

#[test]
fn a_node_that_has_left_joins_again() {
    need!(no_machines());
    let site = Site::new();
    let [first, second] = containers(&site);

    let printed = second.run(&format!("node-agent leave >/dev/null && node-agent join --json {}", first.address));

    assert_eq!(serde_json::from_str::<Value>(&printed).expect("JSON")["answered"], 1);
    await_connected(&[first, second]);
}

#[test]
fn a_node_that_has_left_shuts_down_without_an_error() {
    need!(no_machines());
    let site = Site::new();
    let [_first, second] = containers(&site);
    second.run("node-agent leave");
    eventually("gossip is done", || second.shell("initctl status gossip").1.contains("done"));

    second.shell("initctl reboot");
    eventually("it starts again", || second.boots().len() == 2);

    let console = second.console();
    assert!(!console.contains("unable to leave"), "{console}");
}

#[test]
fn a_member_whose_name_another_host_has_taken_is_named() {
    need!(no_machines());
    let site = Site::new();
    let [first, second] = containers(&site);
    let info: Value = serde_json::from_str(&second.run("node-agent info --json")).expect("JSON");
    let id = info["node_id"].as_str().expect("an id");

    second.run("node-agent leave");
    let _namesake = Newcomer::start(&site, Mistake::Setting("node_name: n3", "node_name: n2"));

    eventually("the cluster names the member", || {
        first.shell("node-agent nodes").1.contains(&format!("gone for good, type: node-agent remove {id}"))
    });
}
