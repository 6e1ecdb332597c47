//! The simulated scenes, and their measured figures.

use std::collections::HashMap;
use std::time::Duration;

use clusteros_init::base::rng::Rng;
use clusteros_init::gossip::swim::State;
use clusteros_init::units::unit::Time;

use super::uplinks::{Uplinks, home};
use super::world::{Change, LogEntry, Traffic, World};

const MINUTE: Duration = Duration::from_secs(60);

/// The traffic of an idle cluster for each node and second: datagrams, their bytes, and the bytes of streams.
pub struct IdleTraffic {
    pub datagrams: f64,
    pub bytes: f64,
    pub stream_bytes: f64,
}

/// All nodes start within a second, and join one of the first three. Returns the time until the membership has
/// converged.
pub fn gather(seed: u64, nodes: usize) -> Duration {
    let mut world = World::new(seed);
    let mut starts: Vec<_> = (0..nodes).map(|_| Duration::from_secs(1).mul_f64(world.rng.fraction())).collect();
    starts.sort();

    let began = world.now;
    for (node, start) in starts.into_iter().enumerate() {
        let wait = (began + start).since(world.now);
        world.pass(wait);
        world.start(node, b"tags");
        if node > 0 {
            let target = world.rng.below(node.min(3));
            world.join(node, target);
        }
    }

    let took = world.until(10 * MINUTE, World::is_settled).expect("all know all");
    assert!(world.is_consistent());
    let loss = world.log.iter().find(|line| line.change != Change::Joined);
    assert!(loss.is_none(), "a member is lost on the way: {loss:?}");
    took
}

/// Another node joins. Returns the time until all know it.
pub fn arrive(seed: u64, nodes: usize) -> Duration {
    let mut world = World::converged(seed, nodes);
    world.pass(Duration::from_secs(2));
    world.start(nodes, b"tags");
    let other = world.rng.below(nodes);
    world.join(nodes, other);
    let took = world.until(MINUTE, World::is_settled).expect("every node knows it");
    assert!(world.is_consistent());
    took
}

/// A minute without any event. Returns the traffic.
pub fn rest(seed: u64, nodes: usize) -> IdleTraffic {
    let mut world = World::converged(seed, nodes);
    world.pass(Duration::from_secs(5));
    world.traffic = Traffic::default();
    world.pass(MINUTE);
    assert_eq!(world.log.len(), 0, "nothing happens");
    let node_seconds = nodes as f64 * MINUTE.as_secs_f64();
    let Traffic { datagrams, bytes, stream_bytes, .. } = world.traffic;
    IdleTraffic {
        datagrams: datagrams as f64 / node_seconds,
        bytes: bytes as f64 / node_seconds,
        stream_bytes: stream_bytes as f64 / node_seconds,
    }
}

/// The bytes of streams that each node sends in a second: in the minute after a join, and then at rest.
pub fn streams_after_a_join(seed: u64, nodes: usize) -> [f64; 2] {
    let mut world = World::converged(seed, nodes);
    world.pass(3 * MINUTE);
    world.start(nodes, b"tags");
    world.join(nodes, 0);
    [MINUTE, 4 * MINUTE].map(|duration| {
        world.traffic = Traffic::default();
        world.pass(duration);
        world.traffic.stream_bytes as f64 / nodes as f64 / duration.as_secs_f64()
    })
}

/// A node is killed, and with `host` also its host. Returns the times until the first and the last node know it.
pub fn kill(seed: u64, nodes: usize, host: bool) -> [Duration; 2] {
    let mut world = World::converged(seed, nodes);
    world.pass(Duration::from_secs(3));

    let victim = world.rng.below(nodes);
    let killed = world.now;
    if host {
        world.cut_off(victim)
    } else {
        world.kill(victim)
    }

    world.until(5 * MINUTE, World::is_settled).expect("every node knows it");
    assert!(world.is_consistent());
    let unexpected = world.log.iter().find(|line| (line.change, line.subject) != (Change::Failed, victim));
    assert!(unexpected.is_none(), "no other member fails: {unexpected:?}");
    let first = world.log.first().expect("a member hears of it").at;
    // memberlist's lower bound: a probe must fail, and then the suspicion must time out.
    assert!(first.since(killed) >= world.profile.suspicion_min(nodes), "{:?}", first.since(killed));
    assert!(
        world.now.since(killed) <= 6 * world.profile.probe_interval + world.profile.suspicion_max(nodes),
        "{:?}",
        world.now.since(killed)
    );
    [first.since(killed), world.now.since(killed)]
}

/// A node hangs for the time `span`, and its host fails a second after it has resumed. Returns the time until all nodes
/// have detected that failure.
pub fn fail_after_a_hang(seed: u64, nodes: usize, span: Duration) -> Duration {
    let mut world = World::converged(seed, nodes);
    world.pass(Duration::from_secs(3));
    let victim = world.rng.below(nodes);
    world.hang(victim, span);
    world.pass(span + Duration::from_secs(1));
    assert!(world.is_consistent(), "all have it back");
    world.cut_off(victim);
    world.until(5 * MINUTE, World::is_settled).expect("every node knows it")
}

/// A node leaves. Returns the times until all know it, and until it may exit.
pub fn leave(seed: u64, nodes: usize) -> [Duration; 2] {
    let mut world = World::converged(seed, nodes);
    world.pass(Duration::from_secs(2));

    let chosen = world.rng.below(nodes);
    let began = world.now;
    world.leave(chosen);
    let departed = world.until(MINUTE, |world| world.has_departed(chosen)).expect("it has left");
    let notified_others = |world: &World| world.log.iter().filter(|line| line.observer != chosen).count();
    let all_notified = |world: &World| world.log.len() >= nodes - 1 && notified_others(world) == nodes - 1;
    world.until(MINUTE, all_notified).expect("every node knows it");
    let known = world.log.last().expect("a member hears of it").at.since(began);

    world.kill(chosen);
    world.pass(MINUTE);
    assert!(world.is_consistent());
    let unexpected = world.log.iter().find(|line| (line.change, line.subject) != (Change::Left, chosen));
    assert!(unexpected.is_none(), "it left and did not fail: {unexpected:?}");
    [known, departed]
}

/// A node is killed, and restarts after the time `after` without state and with other tags. Returns the time until all
/// have those tags.
pub fn come_back(seed: u64, nodes: usize, after: Duration) -> Duration {
    let mut world = World::converged(seed, nodes);
    world.pass(Duration::from_secs(2));
    let chosen = world.rng.below(nodes);

    world.kill(chosen);
    world.pass(after);
    world.start(chosen, b"other tags");
    let began = world.now;
    world.join(chosen, (chosen + 1) % nodes);

    let others = || (0..nodes).filter(|node| *node != chosen);
    loop {
        world.pass(Duration::from_millis(10));
        let has_new_tags = |seen: Option<(State, u32, Vec<u8>)>| {
            seen.is_some_and(|(state, incarnation, meta)| {
                state == State::Alive && incarnation > 1 && meta == b"other tags"
            })
        };
        if others().all(|node| has_new_tags(world.seen(node, chosen))) {
            break;
        }
        let waited = world.now.since(began);
        assert!(waited < 3 * MINUTE, "not every node knows the new one after {waited:?}");
    }

    let took = world.now.since(began);
    world.pass(2 * MINUTE);
    assert!(world.is_settled());
    assert!(world.is_consistent());
    took
}

/// A node leaves, restarts, and rejoins through a new node that has no record of it. Returns the time until all nodes
/// consider it alive. None may consider it dead after that.
pub fn reboot(seed: u64, nodes: usize) -> Duration {
    let mut world = World::converged(seed, nodes);

    let chosen = world.rng.below(nodes);
    world.leave(chosen);
    world.until(MINUTE, |world| world.has_departed(chosen)).expect("it has left");
    world.kill(chosen);
    world.pass(Duration::from_secs(35));

    world.start(nodes, b"tags");
    world.join(nodes, (chosen + 1) % nodes);
    world.until(MINUTE, World::is_settled).expect("every node knows the newcomer");

    world.start(chosen, b"tags");
    world.join(chosen, nodes);
    let took = world.until(Duration::from_secs(10), World::is_settled).expect("every node has it again");

    world.log.clear();
    world.pass(2 * MINUTE);
    assert_eq!(world.log.len(), 0);
    assert!(world.is_consistent());
    took
}

/// The effects of packet loss.
pub struct FalseFailures {
    /// Number of members that were wrongly considered dead, at different times.
    pub incidents: usize,
    /// How long each node wrongly considered a member dead, the shortest first.
    pub spans: Vec<Duration>,
    /// The time from the end of the packet loss until no false failure was left.
    pub settled: Duration,
}

/// Packets are lost, delayed and reordered for the time `span`; if `goes_on`, also until no member is wrongly
/// considered dead. No node really fails.
pub fn lose(seed: u64, nodes: usize, loss: f64, span: Duration, goes_on: bool) -> FalseFailures {
    let mut world = lossy(seed, nodes, loss);
    world.pass(span);
    if !goes_on {
        world.loss = 0.0;
    }
    let settled = world.until(2 * MINUTE, World::is_settled).expect("what was believed wrongly is taken back");
    assert!(world.is_consistent());

    // For each observer and member: since when the observer considers the member dead.
    let mut dead_since = HashMap::<(usize, usize), Time>::new();
    let mut last_failure = HashMap::<usize, Time>::new();
    let mut failures = FalseFailures { incidents: 0, spans: Vec::new(), settled };
    for line in &world.log {
        let pair = (line.observer, line.subject);
        match line.change {
            Change::Failed => {
                let before = last_failure.insert(line.subject, line.at);
                // Failures of one member that are at most a minute apart count as one incident.
                if before.is_none_or(|before| line.at.since(before) > MINUTE) {
                    failures.incidents += 1;
                }
                dead_since.insert(pair, line.at);
            }
            Change::Joined => {
                if let Some(since) = dead_since.remove(&pair) {
                    failures.spans.push(line.at.since(since));
                }
            }
            Change::Left | Change::Conflict | Change::Updated => panic!("{line:?}: no node did that"),
        }
    }
    failures.spans.sort();
    failures
}

/// A node is partitioned until all others consider it dead, under constant packet loss. Returns for how long each node
/// still considers it dead after the partition, the shortest first.
pub fn recover_under_loss(seed: u64, nodes: usize, loss: f64) -> Vec<Duration> {
    let mut world = lossy(seed, nodes, loss);
    world.pass(Duration::from_secs(3));

    let victim = world.rng.below(nodes);
    world.move_to_side(victim, 1);
    world.cut = true;
    let all_consider_it_dead = |world: &World| {
        let failures = world.log.iter().filter(|line| (line.change, line.subject) == (Change::Failed, victim));
        world.log.len() >= nodes - 1 && failures.count() == nodes - 1
    };
    world.until(3 * MINUTE, all_consider_it_dead).expect("all believe it dead");

    world.cut = false;
    let began = world.now;
    let log_length = world.log.len();
    world.until(10 * MINUTE, World::is_settled).expect("all take it back");
    assert!(world.is_consistent());

    let back = world.log[log_length..].iter().filter(|line| (line.change, line.subject) == (Change::Joined, victim));
    // Keeps only the last time that each node saw the member return.
    let last: HashMap<_, _> = back.map(|line| (line.observer, line.at)).collect();
    let mut spans: Vec<_> = last.into_values().map(|at| at.since(began)).collect();
    spans.sort();
    spans
}

/// A cluster on a lossy network. Its nodes reconnect to failed members.
fn lossy(seed: u64, nodes: usize, loss: f64) -> World {
    let mut world = World::converged(seed, nodes);
    world.loss = loss;
    world.delay = [Duration::from_millis(1), Duration::from_millis(60)];
    world.reconnect = true;
    world
}

/// Partitions a cluster into halves for `span`. Returns the time until it has converged again. Each node needs 415
/// bytes of memory for each member of the other half: 28 GB in all with 10,000 nodes.
pub fn split(seed: u64, nodes: usize, span: Duration) -> Duration {
    let mut world = World::converged(seed, nodes);
    world.reconnect = true;
    world.pass(Duration::from_secs(2));

    let half = nodes / 2;
    for node in half..nodes {
        world.move_to_side(node, 1);
    }
    world.cut = true;
    world.pass(span);
    let crosses_cut = |line: &LogEntry| (line.observer >= half) != (line.subject >= half);
    assert!(world.log.iter().all(crosses_cut), "only those of the other side fail");
    assert_eq!(world.log.len(), 2 * half * (nodes - half), "every member of the other side fails");

    world.log = Vec::new();
    world.cut = false;
    let took = world.until(20 * MINUTE, World::is_settled).expect("all know all again");
    assert!(world.is_consistent());
    world.pass(MINUTE);
    assert!(world.is_consistent(), "and it stays so");
    took
}

/// The uplink of one of two homes is down for 45 s. Returns the traffic on the uplinks from 60 to 90 s after the
/// outage, as a multiple of the traffic at rest.
pub fn outage_on_slow_uplinks(seed: u64, nodes: usize) -> f64 {
    // The tags of a cluster node nearly fill the metadata.
    let mut world = World::converged_with_meta(seed, nodes, &[0; 500]);
    world.uplinks = Some(Uplinks::default());
    world.reconnect = true;
    let rate = |world: &mut World, span: Duration| {
        let sent = |world: &World| world.uplinks.as_ref().map_or(0, |uplinks| uplinks.sent_bytes);
        let before = sent(world);
        world.pass(span);
        (sent(world) - before) as f64 / span.as_secs_f64()
    };
    world.pass(2 * MINUTE);
    let at_rest = rate(&mut world, 4 * MINUTE);

    for node in (0..nodes).filter(|node| home(*node) == Some(0)) {
        world.move_to_side(node, 1);
    }
    world.cut = true;
    world.pass(Duration::from_secs(45));
    world.cut = false;

    world.pass(MINUTE);
    let ratio = rate(&mut world, MINUTE / 2) / at_rest;
    world.until(5 * MINUTE, World::is_settled).expect("all know all again");
    ratio
}
