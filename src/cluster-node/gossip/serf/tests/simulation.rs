//! Simulates small clusters of Serf nodes from a seed. The network loses packets. There is no memberlist: each node is
//! notified of all membership changes at once.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use crate::serf::config::Config;
use crate::serf::machine::tests::{at, known};
use crate::serf::{Event, KeyOperation, KeyOutcome, MemberEventKind, Output, QueryParams, Reply, Serf, SnapshotState};
use crate::swim::{Delegate, Notice};
use crate::wire::message::Addr;
use base::Time;
use base::rng::{Rng, SplitMix64, shuffle};

/// A cluster. Its network loses one in `loss` packets, or none if `loss` is 0.
struct Cluster {
    nodes: Vec<Serf>,
    rng: SplitMix64,
    now: Time,
    loss: usize,
    /// For each node: how often it has reported each event.
    events_seen: Vec<BTreeMap<String, usize>>,
    /// The replies to each query, by the sending node and the query's key.
    replies: BTreeMap<(usize, u64), Vec<Reply>>,
    reports: Vec<crate::serf::KeyReport>,
    shut_down: Vec<usize>,
    left: Vec<usize>,
}

/// The name of a node. The number of the node is also the last byte of its address.
fn name(index: usize) -> String {
    format!("n{index}")
}

impl Cluster {
    fn new(count: usize, seed: u64, loss: usize) -> Cluster {
        let mut rng = SplitMix64(seed);
        let mut node = |index: usize| {
            let addr = Addr(vec![10, 0, 0, index as u8]);
            let config =
                Config { coalesce: false, encrypted: true, ..Config::new(name(index).as_str().into(), addr, 7946) };
            let mut serf = Serf::new(config, SnapshotState::default(), at(0), &mut rng).expect("a node");
            (0..count).for_each(|other| serf.notice(at(0), &Notice::Joined(known(&name(other), other as u8))));
            serf
        };
        let nodes: Vec<Serf> = (0..count).map(&mut node).collect();
        let events_seen = vec![BTreeMap::new(); count];
        let replies = BTreeMap::new();
        let reports = Vec::new();
        let shut_down = Vec::new();
        let left = Vec::new();
        Cluster { nodes, rng, now: at(0), loss, events_seen, replies, reports, shut_down, left }
    }

    /// Whether the network loses the next packet.
    fn loses_packet(&mut self) -> bool {
        self.loss > 0 && self.rng.below(self.loss) == 0
    }

    /// Performs the outputs of all nodes until there are none left. An output may give any node new outputs, so the
    /// search starts again at the first node after each.
    fn perform(&mut self) {
        let mut index = 0;
        while index < self.nodes.len() {
            match self.nodes[index].next() {
                None => index += 1,
                Some(output) => {
                    self.perform_output(index, output);
                    index = 0;
                }
            }
        }
    }

    /// Performs one output of a node.
    fn perform_output(&mut self, index: usize, output: Output) {
        match output {
            Output::Send { to: SocketAddr::V4(to), bytes } => {
                let arrives = !self.loses_packet();
                if arrives && let Some(other) = self.nodes.get_mut(usize::from(to.ip().octets()[3])) {
                    other.user_message(self.now, &bytes);
                }
            }
            Output::Event(Event::User { name, .. }) => {
                *self.events_seen[index].entry(name.to_string()).or_default() += 1
            }
            Output::Event(Event::Query { key, name, .. }) => {
                *self.events_seen[index].entry(name.to_string()).or_default() += 1;
                assert_eq!(self.nodes[index].respond(self.now, key, index.to_string().into()), Ok(()));
            }
            Output::Event(Event::Members { kind: MemberEventKind::Leave | MemberEventKind::Failed, members }) => {
                let status = format!("{} {}", members[0].name, members[0].status.as_str());
                *self.events_seen[index].entry(status).or_default() += 1;
            }
            Output::Reply { key, reply } => self.replies.entry((index, key)).or_default().push(reply),
            Output::Keys { report, .. } => self.reports.push(report),
            Output::Ring { key, .. } => self.nodes[index].key_changed(self.now, key, KeyOutcome::Done),
            Output::Shutdown { .. } => self.shut_down.push(index),
            Output::Leave => {
                self.nodes[index].departed(self.now);
                for node in &mut self.nodes {
                    node.notice(self.now, &Notice::Left(known(&name(index), index as u8)));
                }
            }
            Output::Left => self.left.push(index),
            _ => {}
        }
    }

    /// Runs `count` rounds of gossip, one every 200 ms. Each node does a push/pull every 30 s.
    fn rounds(&mut self, count: usize) {
        for round in 0..count {
            self.now += Duration::from_millis(200);
            for index in 0..self.nodes.len() {
                self.nodes[index].tick(self.now);

                let mut others: Vec<usize> = (0..self.nodes.len()).filter(|other| *other != index).collect();
                shuffle(&mut self.rng, &mut others);
                // As in memberlist: three receivers, packets with 1398 bytes of room, and 3 bytes of overhead a
                // message.
                for other in others.iter().take(3) {
                    for bytes in self.nodes[index].broadcasts(3, 1398) {
                        if !self.loses_packet() {
                            self.nodes[*other].user_message(self.now, &bytes);
                        }
                    }
                }

                let rounds_per_push_pull = 150;
                if round % rounds_per_push_pull == index
                    && let Some(other) = others.first()
                {
                    let ours = self.nodes[index].local_state(false);
                    let theirs = self.nodes[*other].local_state(false);
                    self.nodes[index].merge_state(self.now, &theirs, false);
                    self.nodes[*other].merge_state(self.now, &ours, false);
                }

                self.perform();
            }
        }
    }
}

#[test]
fn every_event_reaches_every_node_once() {
    for seed in 0..10 {
        let mut cluster = Cluster::new(8, seed, 5);
        for event in 0..60 {
            let index = cluster.rng.below(8);
            let sent =
                cluster.nodes[index].user_event(cluster.now, format!("e{event}").as_str().into(), vec![1; 100], false);
            assert_eq!(sent, Ok(()));
            cluster.rounds(2);
        }

        cluster.rounds(600);
        for events_seen in &cluster.events_seen {
            assert_eq!(events_seen.len(), 60, "seed {seed}: {events_seen:?}");
            assert!(events_seen.values().all(|times| *times == 1), "seed {seed}: {events_seen:?}");
        }
        assert!(cluster.nodes.iter().all(|node| node.stats().event_queue == 0));
    }
}

#[test]
fn every_member_answers_a_query_once() {
    for (seed, relay) in [(1, 0), (2, 3)] {
        let mut cluster = Cluster::new(8, seed, 0);
        let request = QueryParams { name: "load".into(), ack: true, relay, ..QueryParams::default() };
        let key = cluster.nodes[3].query(cluster.now, request).expect("a query");
        cluster.rounds(20);
        let replies = &cluster.replies[&(3, key)];
        let acks = replies.iter().filter(|reply| matches!(reply, Reply::Ack(_))).count();
        // 8 acks, 8 responses, and the end of the query.
        assert_eq!(acks, 8);
        assert_eq!(replies.len(), 17);
        assert_eq!(replies.last(), Some(&Reply::Done));
    }
}

#[test]
fn relays_raise_the_response_rate_under_loss() {
    // The number of responses to 40 queries, if one packet in three is lost.
    let answers = |relay| {
        let responses_with_seed = |seed| {
            let mut cluster = Cluster::new(8, seed, 3);
            let request = QueryParams { name: "load".into(), relay, ..QueryParams::default() };
            let key = cluster.nodes[0].query(cluster.now, request).expect("a query");
            cluster.rounds(20);
            // The last reply is `Reply::Done`.
            cluster.replies[&(0, key)].len() - 1
        };
        (0..40).map(responses_with_seed).sum::<usize>()
    };

    let without = answers(0);
    let with = answers(3);
    // 40 of the 320 responses are the node's own, and always arrive. Of the other responses, two thirds arrive without
    // relays, and all but 1/3 x (5/9)^3 with three relays.
    assert!((190..230).contains(&without), "{without} without a relay");
    assert!(with > 265, "{with} with three relays");
}

#[test]
fn a_key_operation_reaches_all_members() {
    let mut cluster = Cluster::new(8, 4, 0);
    let key = b"dGVzdGtleTE2Ynl0ZXMhIQ==".to_vec();
    cluster.nodes[5].keys(cluster.now, KeyOperation::Install(key.into())).expect("a query");
    cluster.rounds(10);
    let [report] = &cluster.reports[..] else { panic!("{:?}", cluster.reports) };
    assert_eq!(report.error.as_str(), "");
    assert_eq!(report.nodes, 8);
    assert_eq!(report.responses, 8);
}

#[test]
fn a_leave_reaches_every_member() {
    for seed in 0..10 {
        let mut cluster = Cluster::new(8, seed, 5);
        cluster.nodes[2].leave(cluster.now);
        cluster.rounds(300);
        assert_eq!(cluster.left, [2]);
        for (index, events_seen) in cluster.events_seen.iter().enumerate() {
            assert_eq!(events_seen.get("n2 left"), Some(&1), "seed {seed}, node {index}: {events_seen:?}");
        }
    }
}

#[test]
fn a_node_that_takes_a_used_name_quits() {
    let mut cluster = Cluster::new(6, 3, 0);
    // Another node claims the name n1, too. The other members know n1 at its real address, so n1 stays.
    let conflict = Notice::Conflict { known: known("n1", 1), other: known("n1", 99) };
    cluster.nodes[1].notice(cluster.now, &conflict);
    cluster.rounds(20);
    assert_eq!(cluster.shut_down, [0; 0]);

    // n1 now asks from an address that no response reaches. Without votes it stays.
    let real_addr = std::mem::replace(&mut cluster.nodes[1].config.addr, Addr(vec![10, 0, 0, 99]));
    cluster.nodes[1].notice(cluster.now, &conflict);
    cluster.rounds(20);
    assert_eq!(cluster.shut_down, [0; 0]);

    // All other members know the name n1 at the address of the other node, so the real n1 quits.
    cluster.nodes[1].config.addr = real_addr;
    let now = cluster.now;
    (0..6)
        .filter(|index| *index != 1)
        .for_each(|index| cluster.nodes[index].notice(now, &Notice::Updated(known("n1", 99))));
    cluster.nodes[1].notice(cluster.now, &conflict);
    cluster.rounds(20);
    assert_eq!(cluster.shut_down, [1]);
}
