//! The invariants, which must hold at every moment: rules 1, 2, 4 and 5. They are checked against the raw statements
//! that a node holds, its device, and the keys that a thief has read. A *keeper* is one of the first nodes that was not
//! stolen.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use clusteros_init::cluster::membership::Standing;
use clusteros_init::mesh::NodeId;
use clusteros_init::mesh::keyring::Fingerprint;
use clusteros_init::units::unit::Time;

use super::scenario::{Outcome, Scenario, Violation};
use crate::journal::{Barrier, Held, JournalEntry};

/// An agent gets this long to close a tunnel.
const REACTION_TIME: Duration = Duration::from_secs(1);

/// What the oracles know.
#[derive(Default)]
pub struct Oracle {
    /// The statements of each machine.
    pub held: BTreeMap<usize, Held>,
    /// All barriers that any node has signed, by digest.
    pub barriers: BTreeMap<String, Barrier>,
    /// The *cuts*: the owner's barriers after which none of a thief's identities is a member. The key is the thief's
    /// index and the barrier's digest. The value lists the thief's identities that the barrier knows; that barrier or
    /// an earlier one expels each of them.
    cuts: BTreeMap<(usize, String), Vec<NodeId>>,
    /// For each barrier: the owner's earlier expulsions that had removed the first thief's last identity.
    signed_after: BTreeMap<String, BTreeSet<String>>,
    /// The digests of all statements that name a key.
    key_statements: BTreeSet<String>,
    /// For each key id: the digests of the barriers that its author held when it chose the key.
    pub chosen_after: BTreeMap<String, BTreeSet<String>>,
    /// The keys that a thief must never learn. Maps the thief's index and the key id to the machine that chose the key.
    pub forbidden: BTreeMap<(usize, String), usize>,
    /// For each machine with a tunnel that it should have closed: since when.
    open_since: BTreeMap<usize, Time>,
    /// For a machine and a thief: the key that the machine used when the thief last decrypted its gossip, if the
    /// machine's status was healthy then.
    overheard: BTreeMap<(usize, usize), Option<Fingerprint>>,
}

impl Oracle {
    /// Whether `held` has one of the thief's `cuts`, and an expulsion of each identity that this cut lists.
    pub fn has_cut(&self, held: &Held, thief: usize) -> bool {
        let is_expelled = |node: &NodeId| held.barriers.iter().any(|barrier| barrier.expels.contains(node));
        let mut cuts = held.barriers.iter().filter_map(|barrier| self.cuts.get(&(thief, barrier.digest.clone())));
        cuts.any(|known| known.iter().all(is_expelled))
    }

    /// The owner's expulsions that remove the first thief's last identity. Only that thief runs commands.
    pub fn final_expulsions(&self) -> impl Iterator<Item = &String> {
        let cuts = self.cuts.keys().filter(|(thief, _)| *thief == 0).map(|(_, digest)| digest);
        cuts.filter(|digest| !self.barriers[*digest].expels.is_empty())
    }

    /// Whether the machine `at` knows that the thief is out.
    pub fn knows_cut(&self, at: usize, thief: usize) -> bool {
        self.held.get(&at).is_some_and(|held| self.has_cut(held, thief))
    }
}

impl Scenario {
    /// Reads what has happened since the last call, and checks the rules.
    pub(super) fn observe(&mut self) -> Outcome {
        for entry in self.cluster.journal.replace(Vec::new()).unwrap_or_default() {
            match entry {
                JournalEntry::Holds(at, held) => self.record_held(at, held),
                JournalEntry::Wrote(at, stored) => {
                    for thief in self.thieves.iter_mut().filter(|thief| thief.machines.contains(&at)) {
                        thief.read_json(&serde_json::from_str(&stored.text()).expect("JSON"), "membership.json");
                    }
                }
                JournalEntry::Log(at, text) => self.log(at, &text),
                JournalEntry::Direct(bytes) => {
                    self.thieves.iter_mut().for_each(|one| one.read_direct(&self.cluster, &bytes))
                }
            }
        }
        let datagrams = self.cluster.world.tap.replace(Vec::new()).unwrap_or_default();
        for thief in 0..self.thieves.len() {
            let mut senders = BTreeSet::new();
            for (sender, bytes) in &datagrams {
                let is_readable = self.thieves[thief].read_datagram(bytes);
                if is_readable {
                    senders.insert(*sender);
                }
            }
            self.thieves[thief].review(&self.cluster);
            senders.into_iter().try_for_each(|at| self.check_status(at, thief))?;
        }
        self.check_secrecy()?;
        for at in self.keepers.clone() {
            self.check_tunnels(at)?;
            self.check_members(at)?;
        }
        Ok(())
    }

    /// Records the statements of a machine. The first machine to hold a statement is its author.
    fn record_held(&mut self, at: usize, held: Held) {
        for barrier in &held.barriers {
            if self.oracle.barriers.insert(barrier.digest.clone(), barrier.clone()).is_some() {
                continue;
            }

            let earlier = self.oracle.final_expulsions().cloned().collect();
            self.oracle.signed_after.insert(barrier.digest.clone(), earlier);

            // A keeper signs the expulsion of another keeper only as the witness of a thief's statement. So a barrier
            // that expels a keeper does not come from a command of the owner.
            let is_command = self.keepers.iter().all(|keeper| !barrier.expels.contains(self.id(*keeper)));
            if !is_command || !self.keepers.contains(&at) {
                continue;
            }

            for (index, thief) in self.thieves.iter().enumerate() {
                let is_out = |node: &NodeId| !barrier.knows.contains(node) || self.is_expelled_in(&held, node);
                if thief.machines.iter().all(|at| is_out(self.id(*at))) {
                    let nodes = thief.machines.iter().map(|at| self.id(*at).clone());
                    let known = nodes.filter(|node| barrier.knows.contains(node)).collect();
                    self.oracle.cuts.insert((index, barrier.digest.clone()), known);
                }
            }
        }

        for (digest, key) in &held.keys {
            if !self.oracle.key_statements.insert(digest.clone()) {
                continue;
            }
            let barriers = held.barriers.iter().map(|barrier| barrier.digest.clone());
            self.oracle.chosen_after.entry(key.clone()).or_insert_with(|| barriers.collect());
            for (index, thief) in self.thieves.iter().enumerate() {
                if !thief.machines.contains(&at) && self.oracle.has_cut(&held, index) {
                    self.oracle.forbidden.insert((index, key.clone()), at);
                }
            }
        }
        self.oracle.held.insert(at, held);
    }

    /// Whether one of the owner's expulsions among these statements names `node`.
    fn is_expelled_in(&self, held: &Held, node: &NodeId) -> bool {
        held.barriers.iter().any(|barrier| barrier.expels.contains(node) && self.is_owners(barrier))
    }

    /// Whether a keeper has signed this barrier.
    fn is_owners(&self, barrier: &Barrier) -> bool {
        self.keepers.iter().any(|at| *self.id(*at) == barrier.author)
    }

    /// Whether the machine `at` has a reason to refuse the keeper `other`: a thief has expelled that node, and `at`
    /// does not know that the thief was out by then.
    pub(super) fn may_refuse(&self, at: usize, other: usize) -> bool {
        let held = &self.oracle.held[&at].barriers;
        // A barrier is late if `at` holds an expulsion that had removed the thief before the barrier was signed.
        let is_late = |barrier: &Barrier| {
            held.iter().any(|earlier| self.oracle.signed_after[&barrier.digest].contains(&earlier.digest))
                && self.oracle.knows_cut(at, 0)
        };
        self.oracle
            .barriers
            .values()
            .any(|one| one.expels.contains(self.id(other)) && !self.is_owners(one) && !is_late(one))
    }

    /// Rule 1: a thief never learns a key that a node chose after it knew of the thief's expulsion.
    fn check_secrecy(&self) -> Outcome {
        for ((thief, id), chooser) in &self.oracle.forbidden {
            if let Some((key, source)) = self.thieves[*thief].stolen_keys.get(id) {
                let stolen = self.thieves[*thief].machines[0];
                let key = key.fingerprint();
                let text = format!("the expelled n{stolen} has read in {source} the key {key}, which n{chooser} chose");
                return Err(Violation::of(1, text));
            }
        }
        Ok(())
    }

    /// Rule 2: a node's status must fail while an expelled thief can decrypt its gossip. Called when the thief has just
    /// done so.
    fn check_status(&mut self, at: usize, thief: usize) -> Outcome {
        if !self.keepers.contains(&at) || !self.is_up(at) || !self.oracle.knows_cut(at, thief) {
            return Ok(());
        }
        let status = self.status(at);
        let before = self.oracle.overheard.remove(&(at, thief));
        if status.standing != Standing::Member || !status.problems().is_empty() {
            return Ok(());
        }
        // In the step in which a node switches its key, a datagram may have left before the switch. So only the
        // second time under the same key is a violation.
        if before == Some(status.key) {
            return Err(Violation::of(2, format!("an expelled node reads the gossip of n{at}, whose status is good")));
        }
        self.oracle.overheard.insert((at, thief), status.key);
        Ok(())
    }

    /// Rule 4: a node that knows of an expulsion has no tunnel to that identity, nor to a fresh one of its thief.
    fn check_tunnels(&mut self, at: usize) -> Outcome {
        let Some(held) = self.oracle.held.get(&at) else { return Ok(()) };
        let agents = &self.cluster.agents;
        let open = self.thieves.iter().enumerate().find_map(|(index, thief)| {
            let mut peers =
                thief.machines.iter().filter(|other| agents[at].device.peer(&agents[**other].key).is_some());
            peers.find(|other| self.oracle.has_cut(held, index) || self.is_expelled_in(held, self.id(**other)))
        });
        let other = match open {
            Some(other) if self.is_up(at) => *other,
            _ => {
                self.oracle.open_since.remove(&at);
                return Ok(());
            }
        };

        let now = self.cluster.world.now;
        let open_since = *self.oracle.open_since.entry(at).or_insert(now);
        if now.since(open_since) > REACTION_TIME {
            return Err(Violation::of(4, format!("n{at} knows that n{other} is out, and keeps its tunnel")));
        }
        Ok(())
    }

    /// Rule 5: no keeper rejects another keeper because of a statement whose author it knows was already expelled.
    fn check_members(&self, at: usize) -> Outcome {
        if self.thieves.is_empty() || !self.is_up(at) {
            return Ok(());
        }
        let refused = &self.cluster.agents[at].reconciler.own().expelled;
        let is_wronged = |other: &&usize| refused.of(self.id(**other)).is_some() && !self.may_refuse(at, **other);
        if let Some(other) = self.keepers.iter().find(is_wronged) {
            return Err(Violation::of(5, format!("n{at} refuses n{other} on the word of an expelled node")));
        }
        Ok(())
    }
}
