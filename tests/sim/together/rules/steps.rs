//! The steps of a scenario: the owner's commands, faults, and a thief's attacks.

use clusteros_init::base::rng::Rng;
use clusteros_init::cluster::KeyStep;
use clusteros_init::cluster::membership::{Command, Configured, Refused, Reply, Secret};

use super::scenario::{Newcomer, Outcome, Scenario, Violation};
use super::thief::Thief;
use crate::MINUTE;
use crate::agent::TURN_INTERVAL;
use crate::client::Purpose;
use crate::journal::Held;
use kit::gossip_world::address;

/// After this many rotations, the ledger is long enough to be compacted into a summary.
pub const ROTATIONS_PER_SUMMARY: usize = 20;

impl Scenario {
    /// Gives a command to the agent `at`. `None` if it does not run, or crashes before its reply.
    fn command(&mut self, at: usize, what: &str, command: Command) -> Outcome<Option<Reply>> {
        let reply = self.cluster.command(at, command);
        let outcome = reply.as_ref().map(|reply| reply.outcome.as_ref().map(drop));
        self.record_step(format!("n{at} {what}: {outcome:?}"));
        self.observe()?;
        Ok(reply)
    }

    /// Makes `at` rotate the key. Returns whether it has recorded that.
    pub fn rotate(&mut self, at: usize) -> Outcome<bool> {
        let reply = self.command(at, "rotates", Command::Rotate { serf_agents: Vec::new(), force: true })?;
        Ok(reply.is_some_and(|reply| reply.outcome.is_ok()))
    }

    /// Makes `at` rotate the key several times in quick succession.
    pub fn rotate_often(&mut self, at: usize, times: usize) -> Outcome {
        for _ in 0..times {
            self.rotate(at)?;
            self.pass(5 * TURN_INTERVAL)?;
        }
        Ok(())
    }

    /// Makes `at` expel the machine `other`, by its name or by its id. Returns whether it has recorded that.
    ///
    /// Checks rule 6 if `at` is a keeper (one of the first nodes that is not stolen) and `other` is stolen: `at` must
    /// know `other`, and must list all keepers as receivers of the new key, but not `other`.
    pub fn expel(&mut self, at: usize, other: usize) -> Outcome<bool> {
        let node = if self.cluster.rng.below(2) == 0 { format!("n{other}") } else { self.id(other).to_string() };
        let Some(reply) = self.command(at, &format!("expels n{other}"), Command::Expel { node, force: true })? else {
            return Ok(false);
        };
        let is_listed = |at: usize| reply.progress.nodes.iter().any(|node| node.node_id == *self.id(at));
        let is_stolen = self.thieves.iter().any(|thief| thief.machines[0] == other);
        let is_wrong = match &reply.outcome {
            Ok(_) => is_listed(other) || self.keepers.iter().any(|one| !is_listed(*one) && !self.may_refuse(at, *one)),
            Err(refused) => *refused == Refused::Unknown,
        };
        if is_wrong && is_stolen && self.keepers.contains(&at) {
            return Err(Violation::of(6, format!("the expulsion of n{other} gives {reply:?}")));
        }
        Ok(reply.outcome.is_ok())
    }

    /// Expels every identity of a thief that `expel` lists as a member, until a keeper knows that none is left.
    pub fn cut_off(&mut self, thief: usize) -> Outcome {
        let owner = self.keepers[0];
        let end = self.cluster.world.now + MINUTE;
        while !self.keepers.iter().any(|at| self.oracle.knows_cut(*at, thief)) {
            if self.cluster.world.now >= end {
                return Err(Violation::of(6, format!("n{owner} is unable to expel a thief")));
            }
            let nodes = self.cluster.agents[owner].reconciler.membership().progress().nodes;
            let is_listed = |at: &&usize| nodes.iter().any(|node| node.node_id == *self.id(**at));
            let Some(other) = self.thieves[thief].machines.iter().find(is_listed).copied() else {
                // Concurrent expulsions have each removed only some of the identities. A rotation is ordered after all
                // of them.
                self.rotate(owner)?;
                self.pass(10 * TURN_INTERVAL)?;
                continue;
            };
            if !self.expel(owner, other)? {
                self.pass(10 * TURN_INTERVAL)?;
            }
        }
        Ok(())
    }

    /// Starts a new node with the key that `inviter` uses.
    pub fn invite(&mut self, inviter: usize) -> usize {
        let key = self.key(inviter);
        let at = self.cluster.add(&key, inviter);
        self.newcomers.push(Newcomer { at, inviter });
        self.record_step(format!("n{inviter} invites n{at} with {}", key.fingerprint()));
        at
    }

    /// Reboots a machine with another key in its configuration.
    pub fn configure(&mut self, at: usize, key: &Secret) -> Configured {
        self.cluster.kill(at);
        let verdict = self.cluster.configure(at, key);
        self.record_step(format!("n{at} is configured with {}: {verdict:?}", key.fingerprint()));
        self.boot(at);
        verdict
    }

    /// Rule 7: reboots a keeper with an earlier key of its cluster in the configuration, which must change nothing.
    pub fn configure_older(&mut self, at: usize) -> Outcome {
        let Some(stored) = &self.cluster.agents[at].disk.stored else { return Ok(()) };
        let held = Held::of(&stored.ledger());
        let current = self.used.iter().position(|key| *key == stored.key).unwrap_or(0);
        let earlier = &self.used[..current];
        let known: Vec<Secret> =
            earlier.iter().filter(|key| **key == self.used[0] || held.names(key)).cloned().collect();
        let index = self.cluster.rng.below(known.len());
        let Some(key) = known.get(index) else { return Ok(()) };

        match self.configure(at, key) {
            Configured::Older => Ok(()),
            Configured::New | Configured::Back => Err(Violation::of(7, format!("n{at} takes an older key"))),
        }
    }

    /// Starts the agent and the gossip of a machine, unless they are running.
    pub fn boot(&mut self, at: usize) {
        let has_agent = self.cluster.runs(at);
        let has_gossip = self.cluster.world.hosts[at].node.is_some();
        if !has_agent {
            self.cluster.restart_agent(at);
        }
        if !has_gossip {
            self.cluster.start_gossip(at, None);
        }
        if !has_agent || !has_gossip {
            self.record_step(format!("n{at} is up again"));
        }
    }

    pub fn power_off(&mut self, at: usize) {
        self.cluster.kill(at);
        self.cluster.agents[at].device.seen.peers.clear();
        self.record_step(format!("n{at} loses its power"));
    }

    /// Moves these machines to a side of the network. All begin on side 0.
    pub fn partition(&mut self, machines: &[usize], side: usize) {
        machines.iter().for_each(|at| self.cluster.world.move_to_side(*at, side));
        self.record_step(format!("{machines:?} are on side {side}"));
    }

    /// Ends all faults of the network and of the owner's machines.
    pub fn repair(&mut self) {
        self.cluster.world.loss = 0;
        for at in 0..self.cluster.agents.len() {
            self.cluster.world.move_to_side(at, 0);
            let host = &mut self.cluster.world.hosts[at];
            host.disk_full = false;
            host.crash_in = None;
        }
        self.record_step("all faults end".to_owned());
        let owned: Vec<usize> = self.newcomers.iter().map(|one| one.at).chain(self.keepers.clone()).collect();
        owned.into_iter().for_each(|at| self.boot(at));
    }

    /// Hands a node to a new thief.
    pub fn steal(&mut self, at: usize) {
        self.add_thief(at, false);
    }

    /// Hands a node to a new thief, whose agents ignore the statements that expel that node.
    pub fn steal_and_ignore_expulsion(&mut self, at: usize) {
        self.add_thief(at, true);
    }

    pub fn add_thief(&mut self, at: usize, ignores_expulsion: bool) {
        self.keepers.retain(|keeper| *keeper != at);
        self.thieves.push(Thief::new(&self.cluster, at));
        self.cluster.agents[at].ignores = ignores_expulsion.then(|| self.id(at).to_string());
        self.record_step(format!("n{at} is stolen; it ignores its expulsion: {ignores_expulsion}"));
    }

    /// The first thief starts a new identity in the partition of the node `near`, with that node's key if the thief
    /// knows it.
    pub fn take_fresh_identity(&mut self, near: usize) -> usize {
        let wanted = self.key(near);
        let stolen_keys = &self.thieves[0].stolen_keys;
        let index = self.cluster.rng.below(stolen_keys.len());
        let (random, _) = stolen_keys.values().nth(index).expect("the thief has a key");
        let knows_wanted = stolen_keys.values().any(|(key, _)| *key == wanted);
        let key = if knows_wanted { wanted } else { random.clone() };
        let at = self.cluster.add(&key, near);
        self.cluster.agents[at].ignores = self.cluster.agents[self.thieves[0].machines[0]].ignores.clone();
        self.thieves[0].machines.push(at);
        self.record_step(format!("the thief starts n{at} beside n{near} with {}", key.fingerprint()));
        at
    }

    /// The machine `at` moves to the side of the node `other`, and joins it.
    pub fn approach(&mut self, at: usize, other: usize) {
        self.cluster.world.move_to_side(at, self.cluster.world.hosts[other].side);
        self.cluster.join(at, address(other).to_string());
        self.record_step(format!("n{at} joins n{other}"));
    }

    /// The first thief uses its machine `at` to install a key of its own on all nodes. Returns that key.
    pub fn install_own_key(&mut self, at: usize) -> Secret {
        let mut bytes = [0; 32];
        self.cluster.rng.fill(&mut bytes);
        let key = Secret::new(&bytes).expect("a key");
        self.thieves[0].keep(&bytes, "its own choice");
        self.serf_step(at, KeyStep::Install, &key);
        key
    }

    pub fn serf_step(&mut self, at: usize, step: KeyStep, key: &Secret) {
        self.cluster.broadcast(at, Purpose::Other, step, key);
        self.record_step(format!("n{at} sends {}-key {}", step.word(), key.fingerprint()));
    }

    pub fn list_keys(&mut self, at: usize) {
        self.cluster.call(at, Purpose::Other, "list-keys", &mut []);
        self.record_step(format!("n{at} sends list-keys"));
    }
}
