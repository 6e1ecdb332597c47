//! Measures what alerts cost at rest.

use std::time::Duration;
use std::{fs, thread};

use super::{ALERT_TIMEOUT, Receiver};
use crate::cluster::Cluster;
use crate::kit::within;
use crate::running_node::RunningNode;

/// Prints what each node sends and holds at rest, without and with alerts. `REST_NODES` sets the number of nodes, and
/// `REST_MINUTES` the duration of each measurement.
#[test]
#[ignore = "takes minutes"]
fn the_cost_at_rest() {
    let number = |name: &str, default: u8| std::env::var(name).map_or(default, |text| text.parse().expect("a number"));
    let (count, seconds) = (number("REST_NODES", 10), 60 * u64::from(number("REST_MINUTES", 6)));
    let mut clusters = [Cluster::new(count), Cluster::new(count)];
    let receiver = Receiver::start(clusters[1].router.namespace());
    let [without, with] = &mut clusters;
    for at in 1..=count {
        without[at].restart_agent();
        receiver.configure(&mut with[at], at, true, "5m");
    }
    assert!(within(ALERT_TIMEOUT * 2, || !receiver.requests().is_empty()));
    let sent = |node: &RunningNode| -> u64 {
        let text = node.node.namespace.enter(|| fs::read_to_string("/proc/thread-self/net/dev")).expect("counters");
        let counters = text.lines().find_map(|line| line.trim().strip_prefix("wire:")).expect("its interface");
        counters.split_whitespace().nth(8).and_then(|bytes| bytes.parse().ok()).expect("the bytes sent")
    };
    let anonymous_kb = |pid: u32| -> u64 {
        let text = fs::read_to_string(format!("/proc/{pid}/status")).expect("its status");
        let line = text.lines().find_map(|line| line.strip_prefix("RssAnon:")).expect("its memory");
        line.trim().trim_end_matches(" kB").parse().expect("a number")
    };
    let all = |cluster: &Cluster, value: &dyn Fn(&RunningNode) -> u64| {
        Vec::from_iter((1..=count).map(|at| value(&cluster[at])))
    };
    let before = clusters.each_ref().map(|cluster| all(cluster, &sent));
    thread::sleep(Duration::from_secs(seconds));
    for (cluster, before) in clusters.iter().zip(before) {
        let rates = all(cluster, &sent).into_iter().zip(before).map(|(after, before)| (after - before) / seconds);
        eprint!("{}", cluster.run(1, &["alerts"]));
        eprintln!("  bytes a second: {:?}", Vec::from_iter(rates));
        eprintln!("  kB of node-agent: {:?}", all(cluster, &|node| anonymous_kb(node.agent.0.id())));
        eprintln!("  kB of gossipd: {:?}", all(cluster, &|node| anonymous_kb(node.gossip.0.id())));
    }
}
