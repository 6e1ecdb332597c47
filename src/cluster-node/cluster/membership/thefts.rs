//! Records the [thefts](mesh::thefts), and passes them on in the reports. A barrier cannot have them: it is the same
//! for `expel` and `remove`, and can get no new field.

use std::collections::BTreeSet;

use super::Membership;
use super::statement::Barrier;
use super::stored::Arrival;
use mesh::thefts::{Credentials, Digest, Secrets, Theft, Thefts};
use mesh::{Expulsion, NodeId};

impl Membership {
    pub fn thefts(&self) -> &Thefts {
        &self.stored.thefts
    }

    /// Records the theft of the nodes that a command has expelled. A repeated `expel` only takes back the owner's
    /// acceptance. `name` stands for a member of gossip without a record. `known` are the identities that were expelled
    /// before.
    pub(super) fn record_theft(&mut self, name: &str, expelled: &[Expulsion], known: &BTreeSet<NodeId>) {
        let recorded =
            |one: &Expulsion| self.stored.thefts.recorded_for(&one.node_id).filter(|_| known.contains(&one.node_id));
        let nodes = expelled.iter().map(|one| one.node_id.clone()).collect();
        let new = |names| Theft::new(names, nodes, self.now.unix_secs());
        let theft = match expelled.iter().map(recorded).collect::<Option<Vec<_>>>() {
            None => new(expelled.iter().map(|one| one.name.clone()).collect()),
            Some(earlier) if earlier.is_empty() => new([name.to_owned()].into()),
            Some(earlier) => match earlier.iter().find(|theft| theft.is_accepted) {
                Some(accepted) => accepted.renewed(),
                None => return,
            },
        };

        let id = Digest::of(*self.generator.draw());
        self.change_thefts(|thefts| thefts.add(id, theft));
        self.push_to_all();
    }

    /// Records a theft from before 0.5.0. Each server imports it, so its id follows from the identity.
    pub(super) fn import_theft(&mut self, node: &NodeId, k3s: Credentials) {
        let Some(expulsion) = self.ledger.expelled().of(node) else { return };
        if self.stored.thefts.has(node) {
            return;
        }

        let theft = Theft::new([expulsion.name.clone()].into(), [node.clone()].into(), expulsion.at).imported(k3s);
        self.change_thefts(|thefts| thefts.add(Digest::of(node.as_str()), theft));
        self.push_to_all();
    }

    pub(super) fn testify(&mut self, secrets: &Secrets) {
        if self.change_thefts(|thefts| thefts.testify(secrets)) {
            self.push_to_all();
        }
    }

    pub(super) fn accept_thefts(&mut self) {
        self.change_thefts(Thefts::accept);
        self.push_to_all();
    }

    /// Applies `change`. A theft whose expulsion has arrived is decided on in the same step, so that it is stored
    /// before gossip gets the new key.
    pub(super) fn change_thefts<T>(&mut self, change: impl FnOnce(&mut Thefts) -> T) -> T {
        let mut thefts = self.stored.thefts.clone();
        let result = change(&mut thefts);
        thefts.summon(|theft| self.was_member_at(theft));

        self.storage.outdated |= thefts != self.stored.thefts;
        self.stored.thefts = thefts;
        result
    }

    /// Whether this node was a member when the stolen one was expelled; `None` if the ledger lacks that expulsion.
    fn was_member_at(&self, theft: &Theft) -> Option<bool> {
        let expels_it = |barrier: &&Barrier| {
            let has_name = barrier.expelled_name().is_some_and(|name| theft.names.contains(name));
            theft.nodes.iter().any(|node| barrier.expels(node)) || (theft.nodes.is_empty() && has_name)
        };
        let barrier = self.ledger.barriers().map(|(_, barrier)| barrier).find(expels_it)?;
        Some(barrier.knows.contains(self.own_id()))
    }

    /// The thefts for a report. Those of a former cluster are left out until this node knows that it has not moved.
    pub(super) fn reported_thefts(&self) -> Thefts {
        let mut thefts = self.stored.thefts.clone();
        if matches!(self.stored.arrival, Some(Arrival::Undecided { .. })) {
            thefts.retain(|theft| !self.is_of_former_expulsion(theft));
        }
        thefts
    }

    /// Drops the thefts of the cluster that this node has left.
    pub(super) fn drop_former_thefts(&mut self) {
        let mut thefts = std::mem::take(&mut self.stored.thefts);
        thefts.retain(|theft| !self.is_of_former_expulsion(theft));
        self.stored.thefts = thefts;
    }

    fn is_of_former_expulsion(&self, theft: &Theft) -> bool {
        let mut former = self.imports.queued.iter().map(|one| &one.node_id);
        former.any(|node| theft.nodes.contains(node) && !self.ledger.is_expelled(node))
    }
}
