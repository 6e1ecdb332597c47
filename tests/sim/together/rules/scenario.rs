//! Runs one scenario on a simulated cluster: the roles of the nodes, the history for a failure report, and the rules
//! that must hold at the end.

use std::collections::{BTreeSet, VecDeque};
use std::fmt::{self, Debug, Formatter};
use std::time::Duration;

use clusteros_init::cluster::membership::{Secret, Standing, Status};
use clusteros_init::mesh::NodeId;
use clusteros_init::units::unit::Time;

use super::oracle::Oracle;
use super::thief::Thief;
use crate::MINUTE;
use crate::agent::{TURN_INTERVAL, primary};
use crate::cluster::{Cluster, SETTLE_TIMEOUT};
use crate::journal::key_id;

/// A failure shows this many of the last lines that the nodes have logged.
const LOG_LINES: usize = 40;

/// One of the rules does not hold.
pub struct Violation {
    pub rule: u8,
    pub text: String,
}

pub type Outcome<T = ()> = Result<T, Violation>;

impl Violation {
    pub fn of(rule: u8, text: String) -> Violation {
        Violation { rule, text }
    }
}

impl Debug for Violation {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        write!(f, "rule {}: {}", self.rule, self.text)
    }
}

/// A node that the owner has added later.
#[derive(Clone, Copy)]
pub struct Newcomer {
    pub at: usize,
    /// The node whose primary key it was configured with.
    pub inviter: usize,
}

pub struct Scenario {
    seed: u64,
    pub cluster: Cluster,
    /// The initial nodes that are not stolen. All of them know each other.
    pub keepers: Vec<usize>,
    pub newcomers: Vec<Newcomer>,
    pub thieves: Vec<Thief>,
    pub oracle: Oracle,
    /// The keys that keepers have used, oldest first.
    pub used: Vec<Secret>,
    steps: Vec<(Time, String)>,
    log: VecDeque<(Time, String)>,
}

impl Scenario {
    /// Runs `script` on a new cluster of `nodes`. The text of a violation ends with the seed and the history.
    pub fn run<T>(seed: u64, nodes: usize, script: impl FnOnce(&mut Scenario) -> Outcome<T>) -> Outcome<T> {
        let mut cluster = Cluster::new(seed, 20);
        cluster.start_all(nodes);
        cluster.journal = Some(Vec::new());
        cluster.world.tap = Some(Vec::new());
        (0..nodes).for_each(|at| cluster.record_statements(at));
        let mut scenario = Scenario {
            seed,
            used: vec![primary(&cluster.agents[0].disk.ring)],
            cluster,
            keepers: (0..nodes).collect(),
            newcomers: Vec::new(),
            thieves: Vec::new(),
            oracle: Oracle::default(),
            steps: Vec::new(),
            log: VecDeque::new(),
        };
        scenario.record_step(format!("{nodes} nodes are together"));
        script(&mut scenario).map_err(|Violation { rule, text }| Violation::of(rule, text + "\n" + &scenario.history()))
    }

    /// Adds a step to the history.
    pub fn record_step(&mut self, text: String) {
        self.steps.push((self.cluster.world.now, text));
    }

    /// Adds a line of a node's log to the history.
    pub(super) fn log(&mut self, at: usize, text: &str) {
        if self.log.len() == LOG_LINES {
            self.log.pop_front();
        }
        self.log.push_back((self.cluster.world.now, format!("    n{at}: {text:.100}")));
    }

    fn history(&self) -> String {
        let mut lines: Vec<&(Time, String)> = self.steps.iter().chain(&self.log).collect();
        lines.sort_by_key(|(time, _)| *time);
        let seconds = |time: Time| time.since(Time::ZERO).as_secs_f64();
        let lines: String = lines.iter().map(|(time, text)| format!("{:7.1} {text}\n", seconds(*time))).collect();
        format!("seed {}, at {:.1} s, after:\n{lines}", self.seed, seconds(self.cluster.world.now))
    }

    pub fn id(&self, at: usize) -> &NodeId {
        self.cluster.agents[at].disk.own.identity.node_id()
    }

    pub fn status(&self, at: usize) -> Status {
        self.cluster.agents[at].reconciler.membership().status()
    }

    /// The primary key in the keyring file of a machine.
    pub fn key(&self, at: usize) -> Secret {
        primary(self.cluster.world.hosts[at].keyring.as_ref().unwrap_or(&self.cluster.agents[at].disk.ring))
    }

    /// Whether the agent and the gossip of a machine run.
    pub fn is_up(&self, at: usize) -> bool {
        self.cluster.agents[at].is_connected && self.cluster.world.hosts[at].node.is_some()
    }

    /// Simulates the time `span`, and checks the rules at every step.
    pub fn pass(&mut self, span: Duration) -> Outcome {
        let end = self.cluster.world.now + span;
        while self.cluster.world.now < end {
            self.cluster.pass(TURN_INTERVAL);
            self.observe()?;
        }
        for at in &self.keepers {
            if let Some(stored) = &self.cluster.agents[*at].disk.stored
                && !self.used.contains(&stored.key)
            {
                self.used.push(stored.key.clone());
            }
        }
        Ok(())
    }

    /// Waits until `obstacle` returns `None`. If that takes longer than `limit`, `rule` is violated, and the last text
    /// of `obstacle` says why.
    pub fn within(&mut self, rule: u8, limit: Duration, obstacle: impl Fn(&mut Scenario) -> Option<String>) -> Outcome {
        let end = self.cluster.world.now + limit;
        while let Some(text) = obstacle(self) {
            if self.cluster.world.now >= end {
                return Err(Violation::of(rule, format!("after {limit:?} {text}")));
            }
            self.pass(5 * TURN_INTERVAL)?;
        }
        Ok(())
    }

    /// Rule 3: within a minute these nodes use one key, and none of them waits for another one.
    pub fn await_one_key(&mut self, nodes: &[usize]) -> Outcome {
        self.within(3, MINUTE, |scenario| scenario.key_obstacle(nodes))
    }

    /// Why these nodes do not share one key yet, or `None` if they do.
    fn key_obstacle(&self, nodes: &[usize]) -> Option<String> {
        let first = self.status(*nodes.first()?).key;
        nodes.iter().find_map(|at| {
            let status = self.status(*at);
            let is_saved = self.cluster.world.hosts[*at].disk_full || status.key == Some(self.key(*at).fingerprint());
            let is_done = status.key == first && is_saved && status.waiting.is_none();
            (!is_done).then(|| format!("n{} uses {first:?}, and n{at} has {status:?}", nodes[0]))
        })
    }

    /// Ends all faults, expels the thieves that are still members, and checks the state that the cluster reaches.
    pub fn conclude(&mut self) -> Outcome {
        self.repair();
        self.pass(TURN_INTERVAL)?;
        for thief in 0..self.thieves.len() {
            self.cut_off(thief)?;
        }

        let keepers = self.keepers.clone();
        self.within(3, MINUTE, |scenario| {
            if let Some(obstacle) = scenario.key_obstacle(&keepers) {
                return Some(obstacle);
            }
            let knows_expulsions =
                |at: &usize| (0..scenario.thieves.len()).all(|thief| scenario.oracle.knows_cut(*at, thief));
            let uninformed = keepers.iter().find(|at| !knows_expulsions(at))?;
            Some(format!("n{uninformed} has not heard of an expulsion"))
        })?;

        for index in 0..self.newcomers.len() {
            self.admit(index)?;
        }
        let members: BTreeSet<usize> = self.newcomers.iter().map(|one| one.at).chain(keepers.clone()).collect();
        self.cluster.present = (0..self.cluster.agents.len()).map(|at| members.contains(&at)).collect();
        self.within(4, SETTLE_TIMEOUT, |scenario| scenario.cluster.first_error())?;
        self.within(2, MINUTE, |scenario| {
            members.iter().find_map(|at| {
                let problem = scenario.status(*at).problems().pop()?;
                Some(format!("n{at} says: {problem}"))
            })
        })?;

        let key = self.key(keepers[0]);
        match self.thieves.iter().find_map(|thief| thief.stolen_keys.get(&key_id(&key))) {
            Some((_, source)) => Err(Violation::of(2, format!("an expelled node has read the last key in {source}"))),
            None => Ok(()),
        }
    }

    /// Waits until a newcomer has the cluster's key. If a barrier has omitted it, or the key changed before it met a
    /// member, it must report that, and the owner invites it again.
    fn admit(&mut self, index: usize) -> Outcome {
        let Newcomer { at, inviter } = self.newcomers[index];
        let keeper = self.keepers[0];
        let node = self.id(at);
        let key = &self.cluster.agents[at].disk.configured;
        // The barriers that were signed before the newcomer's key was chosen need not know the newcomer.
        let earlier_barriers = self.oracle.chosen_after.get(&key_id(key));
        let mut barriers = self.oracle.barriers.values();
        let is_earlier = |digest: &String| earlier_barriers.is_some_and(|earlier| earlier.contains(digest));
        let is_omitted = barriers.any(|barrier| !barrier.knows.contains(node) && !is_earlier(&barrier.digest));

        let knows = |one: usize, other: usize| self.oracle.held[&one].joined.contains(self.id(other).as_str());
        let has_met = self.keepers.iter().any(|keeper| knows(*keeper, at) && knows(at, *keeper));

        // A node with a failing disk can forget a key that it has handed out. No node can then recognize that key as
        // superseded.
        let is_named = *key == self.used[0] || self.oracle.held[&inviter].names(key);

        // A node with peers ignores a barrier that lists no member of its cluster except the author.
        let founders = self.keepers.iter().chain(self.thieves.iter().map(|thief| &thief.machines[0]));
        let knows_cluster = founders.filter(|founder| knows(at, **founder)).count() > 1;
        let is_alone = |scenario: &Scenario| scenario.cluster.agents[at].device.seen.peers.is_empty();
        let can_detect = |scenario: &Scenario| is_named && (knows_cluster || is_alone(scenario));

        let obstacle = |scenario: &mut Scenario| scenario.key_obstacle(&[keeper, at]);
        if is_omitted || !has_met {
            let is_superseded =
                |scenario: &Scenario| matches!(scenario.status(at).standing, Standing::Superseded { .. });
            self.within(4, 2 * MINUTE, |scenario| {
                let cause = obstacle(scenario)?;
                if can_detect(scenario) && !is_superseded(scenario) { Some(cause) } else { None }
            })?;
            if obstacle(self).is_some() {
                let key = self.key(keeper);
                self.configure(at, &key);
            }
        }
        self.within(4, MINUTE, obstacle)
    }
}

/// Prints the history if an assertion of the simulation has failed, or the product has panicked.
impl Drop for Scenario {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("{}", self.history());
        }
    }
}
