//! Random scenarios: commands, faults and a thief's attacks in any order.

use std::collections::BTreeSet;
use std::time::Duration;

use clusteros_init::base::rng::{Rng, SplitMix64};
use clusteros_init::cluster::KeyStep;
use clusteros_init::cluster::membership::Secret;

use super::scenario::{Outcome, Scenario};
use super::steps::ROTATIONS_PER_SUMMARY;
use crate::journal::Held;
use crate::regression::Regression;
use crate::{number, seed};

/// The number of scenarios unless `RULES_RUNS` gives another one.
const SAMPLE_RUNS: usize = 30;
/// The limits for the machines that a scenario adds.
const MAX_NEWCOMERS: usize = 3;
const MAX_THIEF_MACHINES: usize = 4;

#[test]
fn the_rules_hold_in_random_stories() {
    let first = seed();
    let runs = number("RULES_RUNS", SAMPLE_RUNS);
    let mut failed = Vec::new();

    for seed in (0..runs as u64).map(|run| first.wrapping_add(run)) {
        // Each seed has its own size, so that it can be replayed alone. One of twenty clusters is large.
        let mut rng = SplitMix64(seed);
        let nodes = if seed % 20 == 0 { 9 + rng.below(22) } else { 3 + rng.below(6) };
        if let Err(violation) = Scenario::run(seed, nodes, |scenario| RandomScenario::new(scenario, rng).run()) {
            eprintln!("{violation:?}replay it with SWIM_SEED={seed} RULES_RUNS=1\n");
            failed.push(seed);
        }
    }

    assert!(failed.is_empty(), "{} of {runs} stories break a rule: {failed:?}", failed.len());
}

/// A random story with damaged files and ephemeral nodes. It begins with damage to a file that has each kind of
/// statement.
fn story_with_losses(seed: u64, regression: Option<Regression>) -> Outcome {
    Scenario::run(seed, 4, |scenario| {
        scenario.cluster.regression = regression;
        scenario.rotate(0)?;
        scenario.pass(Duration::from_secs(2))?;
        scenario.damage_file(0);
        RandomScenario { has_losses: true, ..RandomScenario::new(scenario, SplitMix64(seed)) }.run()
    })
}

#[test]
fn the_rules_hold_in_stories_with_damaged_files_and_ephemeral_nodes() {
    let seeds = (seed()..).take(number("LOSS_RUNS", 6));
    let violations = Vec::from_iter(seeds.filter_map(|seed| story_with_losses(seed, None).err()));
    assert!(violations.is_empty(), "{violations:?}");
}

#[test]
fn the_stories_find_a_node_that_trusts_its_damaged_file() {
    let found = (0..100).find(|seed| story_with_losses(*seed, Some(Regression::TrustsStoredStatements)).is_err());
    story_with_losses(found.expect("a story that breaks a rule"), None).unwrap();
}

struct RandomScenario<'a> {
    scenario: &'a mut Scenario,
    rng: SplitMix64,
    /// The keepers on which the owner runs commands, and the keeper that the thief expels. They are distinct, because a
    /// mutual expulsion needs manual resolution.
    commanders: Vec<usize>,
    target: usize,
    /// The last key that the thief has installed.
    planted_key: Option<Secret>,
    /// Whether the thief has run a command that can split the cluster.
    has_interfered: bool,
    /// Whether files are damaged, and ephemeral nodes come and go.
    has_losses: bool,
    /// Whether the owner has rotated often enough for a summary, which a story does once at most.
    has_rotated_often: bool,
}

impl<'a> RandomScenario<'a> {
    /// Assigns the roles. A second stolen node only listens.
    fn new(scenario: &'a mut Scenario, mut rng: SplitMix64) -> RandomScenario<'a> {
        // With more than three nodes, one or two are stolen.
        let thieves = if scenario.keepers.len() > 3 { 1 + rng.below(2) } else { 1 };
        for _ in 0..thieves {
            let stolen = scenario.keepers[rng.below(scenario.keepers.len())];
            let ignores_expulsion = rng.below(2) == 0;
            scenario.add_thief(stolen, ignores_expulsion);
        }
        let mut commanders = scenario.keepers.clone();
        let target = commanders.pop().expect("two nodes are kept");
        RandomScenario {
            scenario,
            rng,
            commanders,
            target,
            planted_key: None,
            has_interfered: false,
            has_losses: false,
            has_rotated_often: false,
        }
    }

    fn run(mut self) -> Outcome {
        for _ in 0..10 + self.rng.below(30) {
            match self.rng.below(10) {
                0..3 => self.command()?,
                3..5 if self.has_losses => self.loss()?,
                3..7 => self.fault()?,
                _ => self.attack()?,
            }
            let longest_ms = [1, 500, 500, 3_000, 3_000, 15_000][self.rng.below(6)];
            self.scenario.pass(Duration::from_millis(self.rng.below(longest_ms) as u64))?;
        }
        self.scenario.conclude()
    }

    fn pick(&mut self, machines: &[usize]) -> usize {
        machines[self.rng.below(machines.len())]
    }

    fn keeper(&mut self) -> usize {
        self.pick(&self.scenario.keepers.clone())
    }

    /// Runs a random command of the owner.
    fn command(&mut self) -> Outcome {
        let at = self.pick(&self.commanders.clone());
        match self.rng.below(10) {
            0..4 => {
                let thief = self.rng.below(self.scenario.thieves.len());
                let other = self.pick(&self.scenario.thieves[thief].machines.clone());
                self.scenario.expel(at, other)?;
            }
            4 if self.scenario.keepers.len() < 6 && !self.has_rotated_often => {
                self.has_rotated_often = true;
                self.scenario.rotate_often(at, ROTATIONS_PER_SUMMARY)?;
            }
            4..7 => drop(self.scenario.rotate(at)?),
            7 if self.scenario.newcomers.len() < MAX_NEWCOMERS => drop(self.scenario.invite(at)),
            7 | 8 => {
                let at = self.keeper();
                self.scenario.configure_older(at)?;
            }
            _ => self.await_sides()?,
        }
        Ok(())
    }

    /// Checks that rule 3 holds on each side of a partition, even while disks fail.
    fn await_sides(&mut self) -> Outcome {
        if self.has_interfered {
            return Ok(());
        }
        self.scenario.record_step("the owner waits".to_owned());
        let world = &mut self.scenario.cluster.world;
        world.loss = 0;
        world.hosts.iter_mut().for_each(|host| host.crash_in = None);
        for side in world.hosts.iter().map(|host| host.side).collect::<BTreeSet<_>>() {
            let is_there = |at: &usize| self.scenario.is_up(*at) && self.scenario.cluster.world.hosts[*at].side == side;
            let mut nodes: Vec<usize> = self.scenario.keepers.iter().copied().filter(is_there).collect();
            // The statements that a node has lost may be on another side.
            nodes.retain(|at| !self.scenario.status(*at).damaged);
            self.scenario.await_one_key(&nodes)?;
        }
        Ok(())
    }

    /// Damages the file of a keeper, or lets an ephemeral node come and go.
    fn loss(&mut self) -> Outcome {
        let at = self.keeper();
        if self.rng.below(3) == 0 && self.scenario.newcomers.len() < MAX_NEWCOMERS {
            return self.scenario.visit(at);
        }
        self.scenario.damage_file(at);
        self.scenario.observe()
    }

    /// Begins or ends a random fault.
    fn fault(&mut self) -> Outcome {
        let mut owned = self.scenario.keepers.clone();
        owned.extend(self.scenario.newcomers.iter().map(|one| one.at));
        let at = self.pick(&owned);
        let scenario = &mut *self.scenario;
        let rng = &mut self.rng;
        match rng.below(14) {
            0 | 1 => scenario.partition(&[at], 1 + rng.below(2)),
            2 => {
                let mut half = Vec::new();
                for machine in 0..scenario.cluster.agents.len() {
                    if rng.below(2) == 0 {
                        half.push(machine);
                    }
                }
                scenario.partition(&half, 1);
            }
            3 => scenario.partition(&Vec::from_iter(0..scenario.cluster.agents.len()), 0),
            4 => scenario.power_off(at),
            5 => {
                scenario.cluster.stop_agent(at);
                scenario.record_step(format!("the agent of n{at} ends"));
            }
            6 => {
                scenario.cluster.stop_gossip(at);
                scenario.record_step(format!("the gossip of n{at} ends"));
            }
            7 | 8 => {
                let points = rng.below(8);
                scenario.cluster.world.hosts[at].crash_in = Some(points);
                scenario.record_step(format!("n{at} will crash after {points} crash points"));
            }
            9 => {
                let is_full = !scenario.cluster.world.hosts[at].disk_full;
                scenario.cluster.world.hosts[at].disk_full = is_full;
                scenario.record_step(format!("the writes of n{at} fail: {is_full}"));
            }
            10 => {
                scenario.cluster.world.loss = 10 * rng.below(3);
                scenario.record_step(format!("{} % of the messages are lost", scenario.cluster.world.loss));
            }
            _ => {
                for at in owned {
                    if rng.below(3) > 0 {
                        scenario.boot(at);
                    }
                }
            }
        }
        scenario.observe()
    }

    /// Runs a random attack of the first thief.
    fn attack(&mut self) -> Outcome {
        let machines = self.scenario.thieves[0].machines.clone();
        let at = self.pick(&machines);
        let keeper = self.keeper();
        // The thief prefers a node that does not know of its expulsion yet.
        let unaware = self.scenario.keepers.iter().copied().filter(|at| !self.scenario.oracle.knows_cut(*at, 0));
        let mut candidates = Vec::from_iter(unaware);
        candidates.push(keeper);
        let victim = self.pick(&candidates);
        match (self.rng.below(9), self.planted_key.clone()) {
            (0 | 1, _) if machines.len() < MAX_THIEF_MACHINES => drop(self.scenario.take_fresh_identity(victim)),
            (0..=2, _) => self.scenario.approach(at, victim),
            (3, _) if self.knows_keepers(at) => drop(self.scenario.rotate(at)?),
            (4 | 5, _) if self.knows_keepers(at) && self.is_expelled_for_good() => {
                self.has_interfered = true;
                self.scenario.expel(at, self.target)?;
            }
            (6 | 7, Some(key)) => {
                self.has_interfered = true;
                self.planted_key = None;
                self.scenario.serf_step(at, KeyStep::Use, &key);
            }
            (6 | 7, None) => self.planted_key = Some(self.scenario.install_own_key(at)),
            _ => self.scenario.list_keys(at),
        }
        Ok(())
    }

    /// Whether the machine `at` knows every keeper. A barrier that omits one would start a dispute.
    fn knows_keepers(&self, at: usize) -> bool {
        let nodes = self.scenario.cluster.agents[at].reconciler.membership().progress().nodes;
        self.commanders
            .iter()
            .chain([&self.target])
            .all(|at| nodes.iter().any(|one| one.node_id == *self.scenario.id(*at)))
    }

    /// Whether the first thief's expulsion is on a keeper's disk. Until then, expulsions by the thief are valid.
    fn is_expelled_for_good(&self) -> bool {
        let mut files =
            self.scenario.keepers.iter().filter_map(|at| self.scenario.cluster.agents[*at].disk.stored.as_ref());
        let expulsions: Vec<&String> = self.scenario.oracle.final_expulsions().collect();
        files.any(|stored| Held::of(&stored.ledger()).barriers.iter().any(|one| expulsions.contains(&&one.digest)))
    }
}
