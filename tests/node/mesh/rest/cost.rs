//! Measures what cluster.yaml, alerts and a channel cost at rest.
//!
//! A machine polls its peers for cluster.yaml even if there is none. So the baseline is a cluster of containers, which
//! poll neither for cluster.yaml nor the channel.

use std::path::Path;
use std::time::{Duration, Instant};
use std::{fs, thread};

use clusteros_init::node::machine::shared_config::{history, history_path};
use clusteros_init::node::paths::Paths;

use crate::cluster::Cluster;
use crate::machine::bare::{boot, install, publish, publish_disks, set_clock};
use crate::machine::laptop::Laptop;
use crate::machine::release;
use crate::machine::web::{Receiver, serve};
use crate::namespaces::Node;
use crate::running_node::{Gossip, Process, RunningNode};
use kit::{EVENTUALLY, wait_until};

/// An address of the router, which has the web servers.
const SERVER: &str = "198.51.100.5";
/// The interval at which every machine runs `upgrade --channel`.
const CHANNEL_INTERVAL: Duration = Duration::from_secs(3600);
/// A machine polls all its peers for cluster.yaml together, and then pauses this long for each of them.
const CONFIG_MINUTES_PER_PEER: u8 = 5;
/// Gossip repeats the queries of `upgrade --channel` after its end, so the count goes on for this long.
const TAIL: Duration = Duration::from_secs(30);
const MAX_RATIO: f64 = 1.1;

/// A figure of each node, in the baseline and in the cluster with the features.
type Figures = [Vec<f64>; 2];

fn paths(running: &RunningNode) -> Paths {
    Paths::new(running.node.root.clone())
}

/// Starts machines that have a signed cluster.yaml with alerts and a channel. The channel has the version that they run.
fn machines(count: u8, directory: &Path) -> (Cluster, Receiver) {
    let laptop = Laptop::new(directory.join("laptop"));
    let login = laptop.login(&["a"]);
    let mut cluster = Cluster::of((0..count).map(|_| {
        let node = Node::new();
        install(&node.root);
        fs::write(node.root.join("etc/os-release"), "ID=clusteros\nVERSION_ID=1\n").expect("a system");
        boot(&node.root, &login);
        (node, Gossip::Ours)
    }));

    let receiver = Receiver::start(cluster.router.namespace());
    release::publish(directory, "1", "good");
    release::sign(directory);
    serve(cluster.router.namespace(), directory.to_owned());

    let keys = laptop.login(&["a", "b"]);
    let port = receiver.port;
    let shared = format!(
        "{keys}alerts: {{url: 'http://{SERVER}:{port}/topic', heartbeat: 'http://{SERVER}:{port}/pulse'}}\n\
         upgrade: {{channel: 'http://me:secret@{SERVER}:8080/c', window: '0 3 * * 0', wait: 3d}}\n"
    );
    cluster.converge(&Vec::from_iter(1..=count), &[]);
    publish(&cluster, 1, &laptop, &["config", "apply", "--all", &laptop.write("cluster.yaml", &shared)], "");

    // Each machine boots with that version on its disk, which saves the minutes of their turns.
    let versions = fs::read(history_path(&paths(&cluster[1]))).expect("the versions");
    for at in 1..=count {
        cluster[at].agent.end();
        let paths = paths(&cluster[at]);
        let root = &cluster[at].node.root;
        fs::write(history_path(&paths), &versions).expect("the versions");
        let own = kit::read(paths.node_yaml()).expect("node.yaml");
        fs::write(paths.node_yaml(), own + &shared).expect("node.yaml");
        boot(root, &keys);
        publish_disks(root);
        set_clock(root);
    }
    (cluster, receiver)
}

/// The bytes that a node has received and sent on its wire.
fn bytes(running: &RunningNode) -> f64 {
    let text = running.node.namespace.enter(|| fs::read_to_string("/proc/thread-self/net/dev")).expect("counters");
    let counters = text.lines().find_map(|line| line.trim().strip_prefix("wire:")).expect("its interface");
    // The counters 0 and 8 are the bytes received and sent.
    counters.split_whitespace().step_by(8).map(|bytes| bytes.parse::<f64>().expect("a number")).sum()
}

/// The sum of a field of `/proc/PID/status` over the agent and gossipd. A machine has no process for WireGuard.
fn kilobytes(running: &RunningNode, field: &str) -> f64 {
    let of = |process: &Process| -> f64 {
        let text = fs::read_to_string(format!("/proc/{}/status", process.0.id())).expect("its status");
        let line = text.lines().find_map(|line| line.strip_prefix(field)).expect("its memory");
        line.trim().trim_end_matches(" kB").parse().expect("a number")
    };
    of(&running.agent) + of(&running.gossip)
}

fn median(values: &[f64]) -> f64 {
    let mut sorted = values.to_vec();
    sorted.sort_by(f64::total_cmp);
    f64::midpoint(sorted[(sorted.len() - 1) / 2], sorted[sorted.len() / 2])
}

fn combine(left: &Figures, right: &Figures, operation: impl Fn(f64, f64) -> f64) -> Figures {
    [0, 1].map(|side| left[side].iter().zip(&right[side]).map(|(left, right)| operation(*left, *right)).collect())
}

/// Prints the figures, and returns the ratio of their medians.
fn report(title: &str, [without, with]: &Figures) -> f64 {
    let baseline = median(without);
    let typical = median(with);
    eprintln!(
        "{title}\n  without: median {baseline:.0} of {without:.0?}\n  with:    median {typical:.0} of {with:.0?}"
    );
    let worst = with.iter().copied().fold(0.0, f64::max);
    eprintln!("  to the median without: median {:.3}, worst {:.3}", typical / baseline, worst / baseline);
    typical / baseline
}

/// `REST_NODES` sets the size of each cluster. The count lasts for one period of the polls for cluster.yaml, or for
/// `REST_MINUTES`. The poll of the channel is triggered once, and weighed by its interval.
///
/// Tags: benchmark
#[test]
#[ignore = "takes minutes"]
fn the_cost_at_rest() {
    let number = |name: &str, default: u8| std::env::var(name).map_or(default, |text| text.parse().expect("a number"));
    let count = number("REST_NODES", 10);
    let minutes = number("REST_MINUTES", CONFIG_MINUTES_PER_PEER * (count - 1));
    let directory = kit::directory("cost");
    let (with_features, receiver) = machines(count, &directory);
    let mut clusters = [Cluster::new(count), with_features];
    for cluster in &mut clusters {
        (1..=count).for_each(|at| cluster[at].restart_agent());
    }
    let with_features = &clusters[1];
    let heartbeats = || receiver.requests().iter().filter(|(head, _)| head.starts_with("GET /pulse ")).count();
    wait_until("the first heartbeat", EVENTUALLY, || heartbeats() > 0);

    let measure_all = |value: &dyn Fn(&RunningNode) -> f64| -> Figures {
        clusters.each_ref().map(|cluster| (1..=count).map(|at| value(&cluster[at])).collect())
    };
    // Returns the bytes per second of each node while `during` runs, and the seconds that it took.
    let traffic = |during: &dyn Fn()| {
        let before = measure_all(&bytes);
        let began = Instant::now();
        during();
        let seconds = began.elapsed().as_secs_f64();
        (combine(&measure_all(&bytes), &before, |after, before| (after - before) / seconds), seconds)
    };
    let (polling, seconds) = traffic(&|| {
        (1..=count).for_each(|at| drop(with_features.run(at, &["upgrade", "--channel"])));
        thread::sleep(TAIL);
    });
    let (resting, _) = traffic(&|| thread::sleep(Duration::from_secs(60 * u64::from(minutes))));
    // The traffic of a poll counts for its share of an hour.
    let share = seconds / CHANNEL_INTERVAL.as_secs_f64();
    let total = combine(&polling, &resting, |polling, resting| share * polling + (1.0 - share) * resting);

    let nodes_where =
        |holds: &dyn Fn(&RunningNode) -> bool| Vec::from_iter((1..=count).filter(|at| holds(&with_features[*at])));
    let senders = nodes_where(&|it| it.log().contains("this node sends the alerts now"));
    let keepers = nodes_where(&|it| it.log().contains("the channel has 1 for "));
    eprintln!("counted from 1, the sender is {senders:?}, and the keepers are {keepers:?}");

    report("bytes a second between the polls of the channel", &resting);
    let ratios = [
        report("bytes a second with one poll an hour", &total),
        report("resident memory, kB", &measure_all(&|it| kilobytes(it, "VmRSS:"))),
    ];
    report("its anonymous part, kB", &measure_all(&|it| kilobytes(it, "RssAnon:")));
    eprint!("{}", with_features[1].cli(&["nodes"]).1);
    fs::remove_dir_all(directory).expect("removed");

    let lacking = nodes_where(&|it| history(&paths(it)).in_force().is_none());
    assert!(lacking.is_empty(), "cluster.yaml is not applied on {lacking:?}");
    assert_eq!(keepers.len(), 2, "{}", with_features[1].log());
    assert!(heartbeats() > usize::from(minutes / 6), "the heartbeat has stopped after {}", heartbeats());
    assert_eq!(receiver.requests().len(), heartbeats(), "the cluster was not at rest: {:?}", receiver.requests());
    assert!(ratios.iter().all(|ratio| *ratio <= MAX_RATIO), "{ratios:.3?}");
}
