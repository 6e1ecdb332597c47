//! Tests clusters of six agents on networks with faults, in a machine that `tests/node/gossip/machine.sh` boots. One
//! cluster has three agents of `gossipd` and three of `serf agent`. Another has six of `serf agent`, and shows how the
//! protocol itself behaves there. Every packet is encrypted.
//!
//! `MINUTES` (default 1) sets for how long packets are lost. From 3 on, a partition lasts three minutes, and a third
//! cluster, of six `gossipd`, is partitioned too.
//!
//! Tags: guest

use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use serde_json::json;

use crate::cluster::{Agent, Program, no_serf};
use crate::lan::Lan;
use crate::views::Views;
use kit::need;
use kit::{EVENTUALLY, directory, within};

const KEY: &str = "AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8=";

/// The number of agents in a cluster.
const CLUSTER_SIZE: usize = 6;

/// The longest time for which a live member may be considered failed. The member learns of it by gossip, and refutes it
/// at once. If an agent misses the refutation, the next push/pull corrects that. A push/pull starts every 30 s and
/// takes at most 10 s. One may fail, so this allows for two.
const MAX_FALSE_FAILURE: Duration = Duration::from_secs(80);

/// The timeout for the clusters to merge after a partition: every 30 s each agent tries to reconnect to a failed
/// member, and each attempt takes at most 10 s.
const HEAL_TIMEOUT: Duration = Duration::from_secs(120);

/// The number of ordered pairs of agents. Packet loss is random, so a cluster may have twice as many false failures as
/// the pure `serf agent` cluster, plus this number.
const AGENT_PAIRS: usize = CLUSTER_SIZE * (CLUSTER_SIZE - 1);

/// The index of the cluster with only `serf agent`s.
const SERF_CLUSTER_INDEX: usize = 1;

struct Cluster {
    title: &'static str,
    lan: Lan,
    agents: Vec<Agent>,
    views: Views,
}

impl Cluster {
    /// Starts the agents of a cluster, and records their views.
    #[track_caller]
    fn new(lan: Lan, title: &'static str, dir: &Path, programs: [Program; CLUSTER_SIZE]) -> Cluster {
        let seed = lan.host(0).gossip;
        let mut agents = Vec::new();
        for (at, program) in programs.into_iter().enumerate() {
            let name = format!("{}{at}", if program == Program::Ours { "ours" } else { "serf" });
            let mut agent = Agent::on(lan.host(at), dir, program, &name, |configuration| {
                configuration["encrypt_key"] = KEY.into();
                configuration["tags"] = json!({ "of": name });
                if at > 0 {
                    configuration["retry_join"] = json!([seed]);
                }
            });
            agent.restart();
            agents.push(agent);
        }
        let views = Views::of(&agents);
        Cluster { title, lan, agents, views }
    }

    /// Whether any agent of this cluster runs `gossipd`.
    fn has_gossipd(&self) -> bool {
        self.agents.iter().any(|agent| agent.program == Program::Ours)
    }

    /// The side of the partition that the agent `name` is on: bridge 0 or 1.
    #[track_caller]
    fn side(&self, name: &str) -> usize {
        self.agents.iter().position(|agent| agent.name == name).expect("one of them") % 2
    }

    fn log(&self) -> String {
        self.agents.iter().map(|agent| format!("--- {}\n{}", agent.name, agent.log())).collect()
    }
}

/// Starts the clusters of a test, and waits until each is complete. If `with_pure_gossipd`, a third cluster has only
/// `gossipd`. `first_lan` is the number of the first network.
#[track_caller]
fn start_clusters(test: &str, first_lan: usize, with_pure_gossipd: bool) -> Vec<Cluster> {
    use Program::{Ours, Serf};
    let began = Instant::now();
    let mut kinds =
        vec![("3 gossipd + 3 serf", [Ours, Serf, Serf, Ours, Ours, Serf]), ("6 serf", [Serf; CLUSTER_SIZE])];
    // The third cluster is optional, because an emulated processor cannot run more than two.
    if with_pure_gossipd {
        kinds.push(("6 gossipd", [Ours; CLUSTER_SIZE]));
    }

    // Networks are created first, since that is slow once agents run.
    let lans: Vec<_> = (0..kinds.len()).map(|at| Lan::new(first_lan + at, CLUSTER_SIZE)).collect();
    let clusters: Vec<_> = lans
        .into_iter()
        .zip(kinds)
        .map(|(lan, (title, programs))| Cluster::new(lan, title, &directory(test), programs))
        .collect();
    for cluster in &clusters {
        let whole = within(EVENTUALLY, || cluster.views.agree(CLUSTER_SIZE));
        assert!(whole, "{} do not come together\n{}", cluster.title, cluster.log());
    }
    eprintln!("{} clusters of {CLUSTER_SIZE} after {} s", clusters.len(), began.elapsed().as_secs());
    clusters
}

/// Lets `time` pass, and fails if an agent stops answering meanwhile.
#[track_caller]
fn wait_while_answering(time: Duration, clusters: &[Cluster]) {
    let silent = within(time, || clusters.iter().any(|cluster| cluster.views.silence() > MAX_FALSE_FAILURE));
    assert!(!silent, "an agent no longer answers\n{}", clusters.iter().map(Cluster::log).collect::<String>());
}

/// Why this machine cannot run the tests; `None` if it can.
fn no_networks() -> Option<&'static str> {
    let success =
        |arguments: &[&str]| Command::new("ip").args(arguments).output().is_ok_and(|output| output.status.success());
    if !success(&["link", "add", "probe", "type", "bridge"]) {
        return Some("no right to make networks");
    }
    assert!(success(&["link", "delete", "probe"]));
    no_serf()
}

/// Like [`no_networks`], for tests that also need netem.
fn no_netem() -> Option<&'static str> {
    let success =
        |arguments: &[&str]| Command::new("tc").args(arguments).output().is_ok_and(|output| output.status.success());
    if !success(&["qdisc", "add", "dev", "lo", "root", "netem"]) {
        return Some("no netem");
    }
    assert!(success(&["qdisc", "delete", "dev", "lo", "root"]));
    no_networks()
}

/// The value of `MINUTES`.
#[track_caller]
fn minutes() -> u64 {
    std::env::var("MINUTES").map_or(1, |text| text.parse().expect("MINUTES is a number"))
}

/// Whether `MINUTES` asks for a run that is long enough for statistics.
#[track_caller]
fn is_long_run() -> bool {
    minutes() >= 3
}

#[test]
fn loss_delay_and_reordering_split_no_cluster() {
    need!(no_netem());

    let clusters = start_clusters("loss", 1, false);
    let began = Instant::now();
    clusters.iter().for_each(|cluster| cluster.lan.start_faults());
    wait_while_answering(Duration::from_secs(60 * minutes()), &clusters);

    let mut counts = Vec::new();
    for cluster in &clusters {
        let agreed = within(MAX_FALSE_FAILURE, || cluster.views.agree(CLUSTER_SIZE));
        let false_failures = cluster.views.false_failures(began);
        let longest = false_failures.iter().map(|failure| failure.lasted).max().unwrap_or_default();
        let (sent, lost) = cluster.lan.lost();

        eprintln!(
            "loss: {}: {} s, {lost} of {sent} packets lost, {} times a member seen as failed, {:.1} s at the longest; \
             the longest time between looks {:.1} s; {:.1} s of the processor for each agent",
            cluster.title,
            began.elapsed().as_secs(),
            false_failures.len(),
            longest.as_secs_f64(),
            cluster.views.gap().as_secs_f64(),
            cluster.agents.iter().map(|agent| agent.processor_time().as_secs_f64()).sum::<f64>() / CLUSTER_SIZE as f64,
        );
        for failure in &false_failures {
            let at = (failure.since - began).as_secs_f64();
            eprintln!("  {at:.1} s: {} by {}, {:.1} s", failure.of, failure.by, failure.lasted.as_secs_f64());
        }

        // netem is set to lose 20 %.
        assert!(lost * 100 > sent * 15, "{lost} of {sent}");
        assert!(lost * 100 < sent * 25, "{lost} of {sent}");

        // A cluster with only `serf agent`s may fail here: that says nothing about `gossipd`.
        let is_healthy = agreed && longest < MAX_FALSE_FAILURE;
        if cluster.has_gossipd() {
            assert!(is_healthy, "{}: not the same everywhere\n{}", cluster.title, cluster.log());
        }
        counts.push(false_failures.len());
    }

    for (cluster, count) in clusters.iter().zip(&counts) {
        let limit = 2 * counts[SERF_CLUSTER_INDEX] + AGENT_PAIRS;
        assert!(*count <= limit, "{}: {count} times failed; the limit is {limit}", cluster.title);
    }
}

#[test]
fn a_split_network_becomes_one_cluster_again() {
    need!(no_networks());

    let clusters = start_clusters("split", 11, is_long_run());
    let began = Instant::now();
    clusters.iter().for_each(|cluster| cluster.lan.set_partitioned(true));

    let mut parted = Vec::new();
    for cluster in &clusters {
        let wanted = |by: &str, of: &str| if cluster.side(by) == cluster.side(of) { "alive" } else { "failed" };
        let apart = within(EVENTUALLY, || cluster.views.show_statuses(wanted));
        assert!(apart, "{}: the halves still see each other\n{}", cluster.title, cluster.log());
        parted.push(began.elapsed());
    }

    if is_long_run() {
        wait_while_answering(Duration::from_secs(180), &clusters);
    }

    let healed = Instant::now();
    clusters.iter().for_each(|cluster| cluster.lan.set_partitioned(false));
    for (cluster, parted) in clusters.iter().zip(parted) {
        let whole = within(HEAL_TIMEOUT, || cluster.views.agree(CLUSTER_SIZE));
        assert!(
            whole || !cluster.has_gossipd(),
            "{}: not one cluster after {HEAL_TIMEOUT:?}\n{}",
            cluster.title,
            cluster.log()
        );

        let last = cluster.views.false_failures(began).iter().map(|failure| failure.since + failure.lasted).max();
        eprintln!(
            "split: {}: apart after {:.1} s, whole {:.1} s after {} s of it",
            cluster.title,
            parted.as_secs_f64(),
            (last.expect("they were apart") - healed).as_secs_f64(),
            (healed - began).as_secs(),
        );
    }
}
