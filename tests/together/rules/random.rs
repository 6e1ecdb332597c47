//! Random stories: commands, faults and the deeds of a thief in any order.

use std::collections::BTreeSet;
use std::time::Duration;

use clusteros_init::cluster::KeyStep;
use clusteros_init::cluster::membership::Secret;
use clusteros_init::gossip::Dice;

use super::trial::{Outcome, Trial};
use crate::journal::Held;
use crate::seeded::Seeded;
use crate::{number, seed};

/// The number of stories unless `RULES_RUNS` gives another one.
const SAMPLE_RUNS: usize = 30;
/// The limits for the machines that a story adds.
const MAX_NEWCOMERS: usize = 3;
const MAX_THIEF_MACHINES: usize = 4;

#[test]
fn the_rules_hold_in_random_stories() {
    let (first, runs) = (seed(), number("RULES_RUNS", SAMPLE_RUNS));
    let mut failed = Vec::new();
    for seed in (0..runs as u64).map(|run| first.wrapping_add(run)) {
        // Each seed has its own size, so that it can be replayed alone. One of twenty clusters is large.
        let mut dice = Seeded(seed);
        let nodes = if seed % 20 == 0 { 9 + dice.below(22) } else { 3 + dice.below(6) };
        if let Err(violation) = Trial::run(seed, nodes, |trial| Story::new(trial, dice).tell()) {
            eprintln!("{violation:?}replay it with SWIM_SEED={seed} RULES_RUNS=1\n");
            failed.push(seed);
        }
    }
    assert!(failed.is_empty(), "{} of {runs} stories break a rule: {failed:?}", failed.len());
}

struct Story<'a> {
    trial: &'a mut Trial,
    dice: Seeded,
    /// The keepers on which the owner gives commands, and the one that the thief expels. They differ, because two
    /// nodes that expel each other need the owner.
    commanders: Vec<usize>,
    target: usize,
    /// The last key that the thief has installed.
    planted_key: Option<Secret>,
    /// Whether the thief has given a command by which a member can split the cluster.
    has_meddled: bool,
}

impl<'a> Story<'a> {
    /// Casts the roles. A second stolen node only listens.
    fn new(trial: &'a mut Trial, mut dice: Seeded) -> Story<'a> {
        for _ in 0..if trial.keepers.len() > 3 { 1 + dice.below(2) } else { 1 } {
            trial.steal(trial.keepers[dice.below(trial.keepers.len())], dice.below(2) == 0);
        }
        let mut commanders = trial.keepers.clone();
        let target = commanders.pop().expect("two nodes are kept");
        Story { trial, dice, commanders, target, planted_key: None, has_meddled: false }
    }

    fn tell(mut self) -> Outcome {
        for _ in 0..10 + self.dice.below(30) {
            match self.dice.below(10) {
                0..3 => self.command()?,
                3..7 => self.fault()?,
                _ => self.deed()?,
            }
            let longest_ms = [1, 500, 500, 3_000, 3_000, 15_000][self.dice.below(6)];
            self.trial.pass(Duration::from_millis(self.dice.below(longest_ms) as u64))?;
        }
        self.trial.conclude()
    }

    fn pick(&mut self, machines: &[usize]) -> usize {
        machines[self.dice.below(machines.len())]
    }

    fn keeper(&mut self) -> usize {
        self.pick(&self.trial.keepers.clone())
    }

    /// The owner does something.
    fn command(&mut self) -> Outcome {
        let at = self.pick(&self.commanders.clone());
        match self.dice.below(10) {
            0..4 => {
                let thief = self.dice.below(self.trial.thieves.len());
                let other = self.pick(&self.trial.thieves[thief].machines.clone());
                self.trial.expel(at, other)?;
            }
            4..7 => drop(self.trial.rotate(at)?),
            7 if self.trial.newcomers.len() < MAX_NEWCOMERS => drop(self.trial.invite(at)),
            7 | 8 => {
                let at = self.keeper();
                self.trial.configure_older(at)?;
            }
            _ => self.await_sides()?,
        }
        Ok(())
    }

    /// Rule 3 holds on each side of a partition, and while disks fail.
    fn await_sides(&mut self) -> Outcome {
        if self.has_meddled {
            return Ok(());
        }
        self.trial.tell("the owner waits".to_owned());
        let world = &mut self.trial.village.world;
        world.loss = 0;
        world.hosts.iter_mut().for_each(|host| host.crash_in = None);
        for side in world.hosts.iter().map(|host| host.side).collect::<BTreeSet<_>>() {
            let is_there = |at: &usize| self.trial.is_up(*at) && self.trial.village.world.hosts[*at].side == side;
            let nodes: Vec<usize> = self.trial.keepers.iter().copied().filter(is_there).collect();
            self.trial.await_one_key(&nodes)?;
        }
        Ok(())
    }

    /// A fault begins or ends.
    fn fault(&mut self) -> Outcome {
        let mut owned = self.trial.keepers.clone();
        owned.extend(self.trial.newcomers.iter().map(|one| one.at));
        let (at, trial, dice) = (self.pick(&owned), &mut *self.trial, &mut self.dice);
        match dice.below(14) {
            0 | 1 => trial.partition(&[at], 1 + dice.below(2)),
            2 => trial.partition(&Vec::from_iter((0..trial.village.agents.len()).filter(|_| dice.below(2) == 0)), 1),
            3 => trial.partition(&Vec::from_iter(0..trial.village.agents.len()), 0),
            4 => trial.power_off(at),
            5 => {
                trial.village.stop_agent(at);
                trial.tell(format!("the agent of n{at} ends"));
            }
            6 => {
                trial.village.stop_gossip(at);
                trial.tell(format!("the gossip of n{at} ends"));
            }
            7 | 8 => {
                let points = dice.below(8);
                trial.village.world.hosts[at].crash_in = Some(points);
                trial.tell(format!("n{at} will crash after {points} crash points"));
            }
            9 => {
                let is_full = !trial.village.world.hosts[at].disk_full;
                trial.village.world.hosts[at].disk_full = is_full;
                trial.tell(format!("the writes of n{at} fail: {is_full}"));
            }
            10 => {
                trial.village.world.loss = 10 * dice.below(3);
                trial.tell(format!("{} % of the messages are lost", trial.village.world.loss));
            }
            _ => owned.into_iter().filter(|_| dice.below(3) > 0).for_each(|at| trial.boot(at)),
        }
        trial.observe()
    }

    /// The first thief does something.
    fn deed(&mut self) -> Outcome {
        let machines = self.trial.thieves[0].machines.clone();
        let (at, keeper) = (self.pick(&machines), self.keeper());
        // The thief prefers a node that has not heard of its expulsion.
        let unaware = self.trial.keepers.iter().copied().filter(|at| !self.trial.oracle.knows_cut(*at, 0));
        let prey = self.pick(&unaware.chain([keeper]).collect::<Vec<_>>());
        match (self.dice.below(9), self.planted_key.clone()) {
            (0 | 1, _) if machines.len() < MAX_THIEF_MACHINES => drop(self.trial.take_fresh_identity(prey)),
            (0..=2, _) => self.trial.approach(at, prey),
            (3, _) if self.knows_keepers(at) => drop(self.trial.rotate(at)?),
            (4 | 5, _) if self.knows_keepers(at) && self.is_expelled_for_good() => {
                self.has_meddled = true;
                self.trial.expel(at, self.target)?;
            }
            (6 | 7, Some(key)) => {
                (self.has_meddled, self.planted_key) = (true, None);
                self.trial.serf_step(at, KeyStep::Use, &key);
            }
            (6 | 7, None) => self.planted_key = Some(self.trial.install_own_key(at)),
            _ => self.trial.list_keys(at),
        }
        Ok(())
    }

    /// Whether a barrier by the machine `at` would leave no keeper out. Otherwise it would begin a dispute.
    fn knows_keepers(&self, at: usize) -> bool {
        let nodes = self.trial.village.agents[at].reconciler.membership().progress().nodes;
        self.commanders
            .iter()
            .chain([&self.target])
            .all(|at| nodes.iter().any(|one| one.node_id == *self.trial.id(*at)))
    }

    /// Whether the expulsion of the first thief is on a keeper's disk. Until then its own expulsions count.
    fn is_expelled_for_good(&self) -> bool {
        let mut files = self.trial.keepers.iter().filter_map(|at| self.trial.village.agents[*at].disk.stored.as_ref());
        let expulsions: Vec<&String> = self.trial.oracle.final_expulsions().collect();
        files.any(|stored| Held::of(&stored.ledger()).barriers.iter().any(|one| expulsions.contains(&&one.digest)))
    }
}
