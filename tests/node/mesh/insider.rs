//! Tests attacks on real nodes and their gossip: by an insider with the cluster's key but no node's identity, and by a
//! stranger without any key.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use base64::Engine;
use base64::engine::general_purpose::{STANDARD, STANDARD_NO_PAD};
use clusteros_init::mesh::address::address;
use clusteros_init::mesh::{Identity, Keyring, NodeId, Record, Subnet, WgKey};
use serde_json::Value;

use crate::namespaces::{Node, no_wireguard};
use crate::router::{Insider, KEY, Router, Traffic, await_connected, peer, report};
use crate::running_node::RunningNode;
use kit::need;
use kit::{EVENTUALLY, wait_until};

type Tags = BTreeMap<String, String>;

/// Starts three connected nodes; the first one is the victim.
#[track_caller]
pub fn start_three_nodes(router: &Router, victim: Node) -> [RunningNode; 3] {
    let mut victim = Some(victim);
    let nodes = [1, 2, 3].map(|number| {
        let node = victim.take().unwrap_or_else(Node::new);
        router.plug(&node.namespace, number);
        RunningNode::start(node, &Router::address(number).to_string())
    });
    let seed = Router::address(1).to_string();
    for node in &nodes[1..] {
        let result = node.cli(&["join", &seed]);
        assert_eq!(result.0, Some(0), "{result:?}");
    }
    await_connected(&nodes.iter().collect::<Vec<_>>());
    for node in &nodes {
        // The tag `st` says that a node is settled: it keeps its address in a conflict.
        wait_until("it is settled", EVENTUALLY, || tags(node).contains_key("st"));
    }
    nodes
}

/// The tags of the node in gossip.
pub fn tags(running: &RunningNode) -> Tags {
    let file = kit::read(running.node.root.join("run/cluster-os/serf.json")).expect("serf.json");
    let file: Value = serde_json::from_str(&file).expect("JSON");
    serde_json::from_value(file["tags"].clone()).expect("tags")
}

/// A new identity whose id is smaller than `than` if `smaller`, and larger otherwise.
fn forge_identity(seed: &mut u64, than: &NodeId, smaller: bool) -> Identity {
    loop {
        *seed += 1;
        let mut bytes = [0x5a; 32];
        bytes[..8].copy_from_slice(&seed.to_be_bytes());
        let identity = Identity::from_seed(&bytes);
        if (identity.node_id() < than) == smaller {
            return identity;
        }
    }
}

/// A valid record for `name`, with the first address of its id.
pub fn record(identity: &Identity, name: &str) -> Record {
    Record {
        node_id: identity.node_id().clone(),
        name: name.to_owned(),
        key: identity.wireguard_key(),
        address: address(identity.node_id(), Subnet::DEFAULT, 0),
        port: 51820,
        generation: 1_900_000_000,
        keys: keyring().fingerprints(),
        settled: false,
        boot_id: None,
        mtu: None,
        endpoints: Vec::new(),
        first: None,
    }
}

pub fn keyring() -> Keyring {
    Keyring::new([&KEY[..]])
}

/// A member that must be rejected, and the reasons that the victim and the other nodes must report.
struct Attempt {
    name: &'static str,
    tags: Tags,
    victim: &'static str,
    others: &'static str,
}

impl Attempt {
    /// An attempt for which the victim and the other nodes must report the same reason.
    fn with_one_reason(name: &'static str, tags: Tags, reason: &'static str) -> Attempt {
        Attempt { name, tags, victim: reason, others: reason }
    }
}

/// All members that must be refused.
fn attempts(victim: &RunningNode) -> Vec<Attempt> {
    let copied = tags(victim);
    let id: NodeId = copied["id"].parse().expect("an id");
    let mut seed = 0;
    let mut attempts = Vec::new();

    // The tags of a new identity, whose id is smaller or larger than the victim's, with a changed record.
    let mut forged_tags = |smaller: bool, name: &'static str, change: &dyn Fn(&mut Record)| {
        let identity = forge_identity(&mut seed, &id, smaller);
        let mut record = record(&identity, name);
        change(&mut record);
        record.tags(&identity, &keyring())
    };

    attempts.push(Attempt::with_one_reason("copied", copied.clone(), "it carries the record of "));

    let mut altered = copied.clone();
    altered.insert("ip".to_owned(), "10.42.99.99".to_owned());
    attempts.push(Attempt::with_one_reason("altered", altered, "its record was not signed by node "));
    attempts.push(Attempt::with_one_reason("bare", Tags::new(), "it carries no signed record yet"));

    let mut unsigned = forged_tags(true, "unsigned", &|_| {});
    unsigned.remove("sig");
    attempts.push(Attempt::with_one_reason("unsigned", unsigned, "its record has no tag \"sig\""));

    let mut badly = forged_tags(true, "badly", &|_| {});
    badly.insert("sig".to_owned(), STANDARD_NO_PAD.encode([7; 64]));
    attempts.push(Attempt::with_one_reason("badly", badly, "its record was not signed by node "));

    let mut foreign = forged_tags(true, "foreign", &|_| {});
    foreign.insert("mac".to_owned(), copied["mac"].clone());
    attempts.push(Attempt::with_one_reason("foreign", foreign, "its record was not made with this cluster's key"));

    let at: Ipv4Addr = victim.node.address;
    for (smaller, name) in [(true, "small-thief"), (false, "large-thief")] {
        let tags = forged_tags(smaller, name, &|record| {
            record.address = at;
            record.settled = true;
        });
        attempts.push(Attempt { name, tags, victim: "is this node's own", others: "is held by member " });
    }

    let stolen = victim.node.key;
    let tags = forged_tags(true, "key-thief", &|record| record.key = stolen);
    attempts.push(Attempt {
        name: "key-thief",
        tags,
        victim: "it carries this node's own identity",
        others: "its WireGuard key is held by member ",
    });

    let mut low = [0; 32];
    low[0] = 1;
    for (name, key) in [("zero", [0; 32]), ("low", low)] {
        let tags = forged_tags(true, name, &|record| record.key = WgKey(key));
        attempts.push(Attempt::with_one_reason(name, tags, "its WireGuard key is a zero or low-order point"));
    }

    let tags =
        forged_tags(true, "looped", &|record| record.endpoints = vec!["10.42.7.7:51820".parse().expect("an endpoint")]);
    attempts.push(Attempt::with_one_reason("looped", tags, "its endpoint 10.42.7.7 is inside the mesh"));
    let tags = forged_tags(true, "outside", &|record| record.address = Ipv4Addr::new(10, 43, 0, 1));
    attempts.push(Attempt::with_one_reason("outside", tags, "its mesh address 10.43.0.1 is no host of 10.42.0.0/16"));
    attempts
}

#[test]
fn the_clusters_key_alone_gives_no_access_to_a_member() {
    need!(no_wireguard());
    let router = Router::new();
    let running_nodes = start_three_nodes(&router, Node::new());
    let [victim, others @ ..] = &running_nodes;
    let mut insider = Insider::new(&router, 4);
    let all = [1, 2, 3].map(Router::address);
    let key = STANDARD.encode(KEY);
    let before = peer(&others[0], &victim.node.interface);
    let traffic = [Traffic::begin(&others[0], victim), Traffic::begin(&others[1], victim)];

    let attempts = attempts(victim);
    for attempt in &attempts {
        insider.join(attempt.name, &attempt.tags, &key, &all);
    }
    for attempt in &attempts {
        for (running, expected) in
            [(victim, attempt.victim), (&others[0], attempt.others), (&others[1], attempt.others)]
        {
            let what = format!("{} says of {}: {expected}", running.node.interface, attempt.name);
            let holds =
                || peer(running, attempt.name)["reason"].as_str().is_some_and(|reason| reason.contains(expected));
            if !kit::within(EVENTUALLY, holds) {
                panic!("{what}: {:?}", peer(running, attempt.name));
            }
        }
    }

    // The insider uses the victim's name: first with the victim's record, then with a record of another identity.
    let name = victim.node.interface.as_str();
    let mut seed = 1000;
    let mine = forge_identity(&mut seed, &tags(victim)["id"].parse().expect("an id"), true);
    insider.join(name, &tags(victim), &key, &all);
    insider.join(name, &record(&mine, name).tags(&mine, &keyring()), &key, &all);

    let gossip = |running: &RunningNode| kit::read(running.node.root.join("gossip.log")).expect("a log");
    for running in &others[..] {
        wait_until("every other node names the second one of that name", EVENTUALLY, || {
            gossip(running).contains(&format!("Name conflict for '{name}'"))
        });
    }
    wait_until("the victim says that another node has its name", EVENTUALLY, || {
        gossip(victim).contains("Node name conflicts with another node at ")
    });
    // Both impostors must quit. Each also logs this text as a warning, so only the errors are counted.
    let have_quit = || insider.log().matches("[ERR] serf: minority in name conflict resolution, quitting").count() == 2;
    if !kit::within(EVENTUALLY, have_quit) {
        let log = insider.log();
        let votes: Vec<&str> =
            log.lines().filter(|line| line.contains("conflict") || line.contains("whose name")).collect();
        panic!("the nodes that took a name do not give up: {votes:#?}");
    }

    for traffic in traffic {
        let (sent, lost) = traffic.end();
        assert_eq!(lost, 0, "of {sent} packets");
        assert!(sent > 10, "{sent} packets are no traffic");
    }

    let after = peer(&others[0], name);
    for fact in ["node_id", "address", "key", "endpoint", "verified", "connected"] {
        assert_eq!(after[fact], before[fact], "{fact}: {before} {after}");
    }
    let own = &report(victim)["self"];
    assert_eq!(&own["address"], &Value::from(victim.node.address.to_string()));
    assert_eq!(&own["name"], &Value::from(name));
    for running in &running_nodes {
        assert_eq!(running.node.dump().peers.len(), 2, "{:?}", running.node.dump());
    }
}

#[test]
fn without_the_clusters_key_nothing_gets_in() {
    need!(no_wireguard());

    let router = Router::new();
    let running_nodes = start_three_nodes(&router, Node::new());
    let [victim, other, _] = &running_nodes;
    let traffic = Traffic::begin(other, victim);
    let mut insider = Insider::new(&router, 4);

    insider.join("stranger", &tags(victim), &STANDARD.encode([9; 32]), &[Router::address(1)]);
    let gossip = || kit::read(victim.node.root.join("gossip.log")).expect("a log");
    wait_until("gossip says that it refused a packet", EVENTUALLY, || {
        gossip().contains(&Router::address(4).to_string())
    });

    for running in &running_nodes {
        let report = report(running);
        assert_eq!(report["peers"].as_array().map(Vec::len), Some(2), "{report}");
        assert_eq!(report["gossip"]["alive"], 3, "{report}");
    }
    assert_eq!(traffic.end().1, 0);
}
