//! Compacts the ledger: before a command, a node replaces its own earlier barriers and keys by one summary.
//!
//! A summary is an ordinary barrier. It repeats its author's expulsions, and lists the digests and keys that it
//! replaces. It replaces no statement of another node. So it gives its author no new authority, needs no agreement, and
//! a node that was offline verifies it like any other barrier.
//!
//! Replaced barriers leave gaps in the history by which a join proves that its key was late enough. The author
//! therefore *restates* each key that a join still needs, with an explicit list of the barriers before it.

use std::collections::{BTreeMap, BTreeSet};

use log::Level;

use super::Membership;
use super::ledger::Ledger;
use super::secret::KeyId;
use super::statement::{Barrier, Body, Digest, NewKey, Reason, Statement};
use mesh::{Expulsion, NodeId};

/// A summary is due when it would replace this many barriers and expelled identities.
const MIN_REPLACED: usize = 16;

impl Membership {
    /// Signs a summary if one is due, and returns whether it did. The caller signs a barrier and a key next.
    pub(super) fn summarize(&mut self) -> bool {
        let key = self.stored.key.id();
        let is_at_rest = self.ledger.target().is_some() && self.is_settled() && self.ledger.leaks(key).next().is_none();
        // A member that takes no summaries would keep the replaced barriers, and refuse every later key.
        if !is_at_rest || self.has_older_member() {
            return false;
        }

        let Some(summary) = self.next_summary() else { return false };
        let bodies = self.restated_keys(&summary).into_iter().map(Body::Key).chain([Body::Barrier(summary)]);
        let mut compacted = self.ledger.clone();
        compacted.merge(bodies.map(|body| Statement::sign(&self.identity, body)).collect(), None, self.now.unix());

        let members = |ledger: &Ledger| ledger.members().map(|join| join.node.clone()).collect::<Vec<_>>();
        let is_equivalent =
            members(&compacted) == members(&self.ledger) && compacted.expelled_ids() == self.ledger.expelled_ids();
        if is_equivalent {
            let before = self.ledger.bytes();
            let after = compacted.bytes();
            self.log(Level::Info, format!("the record of the members is compacted from {before} to {after} bytes"));
            self.ledger = compacted;
            self.ledger_changed();
        }
        is_equivalent
    }

    /// The summary of this node's statements; `None` if it would replace too few.
    fn next_summary(&self) -> Option<Barrier> {
        let is_own = |(_, barrier): &(Digest, &Barrier)| barrier.author == *self.own_id() && barrier.is_replaceable();
        let own: Vec<(Digest, &Barrier)> = self.ledger.barriers().filter(is_own).collect();
        // The last barrier that omits a member is kept, because it invalidates what that member signed before it was
        // admitted.
        let kept: BTreeSet<Digest> = self.ledger.members().flat_map(|join| self.ledger.omitting(&join.node)).collect();
        let replaced = || own.iter().filter(|(digest, _)| !kept.contains(digest));
        let count: usize = replaced().filter(|(_, one)| !one.is_summary()).map(|(_, one)| 1 + one.expels.len()).sum();
        let min_count = if self.is_full() { 1 } else { MIN_REPLACED };
        if count < min_count {
            return None;
        }

        let expels: BTreeMap<&NodeId, &Expulsion> =
            own.iter().flat_map(|(_, barrier)| &barrier.expels).map(|one| (&one.node_id, one)).collect();
        let reason = Reason::Rotation { serf_agents: Vec::new() };
        let mut summary = self.next_barrier(reason, expels.values().copied().cloned().collect());
        summary.knows.retain(|node| !expels.contains_key(node) || self.has_signed(node));

        for (digest, barrier) in replaced() {
            summary.accepts.insert(*digest);
            // A replaced summary passes on the digests of the statements that it has replaced.
            if barrier.is_summary() {
                summary.accepts.extend(barrier.accepts.iter().filter(|one| self.ledger.entry(one).is_none()));
            }
            summary.exposes.extend(barrier.exposes.iter().cloned());
        }
        for (digest, new) in self.ledger.new_keys().filter(|(_, new)| new.author == *self.own_id()) {
            summary.accepts.insert(digest);
            summary.exposes.insert(new.key.clone());
        }

        Some(summary)
    }

    /// The statements for the keys that the remaining identities and the guests depend on. The key in use is restated
    /// after `summary`, which therefore supersedes and exposes only earlier keys.
    fn restated_keys(&self, summary: &Barrier) -> Vec<NewKey> {
        let in_use = self.stored.key.id();
        let id = Body::Barrier(summary.clone()).digest();
        let joined = summary.knows.iter().filter_map(|node| Some(&self.ledger.join_of(node)?.key));
        let mut keys: BTreeSet<&KeyId> = joined.collect();
        keys.extend(self.stored.guests.joined_keys());
        keys.insert(in_use);

        keys.into_iter()
            .filter(|key| self.ledger.new_keys().any(|(_, new)| new.key == **key))
            .map(|key| self.restated_key(key, summary, id))
            .collect()
    }

    /// The statement that restates `key` for `summary`, whose digest is `id`.
    fn restated_key(&self, key: &KeyId, summary: &Barrier, id: Digest) -> NewKey {
        let known = self.ledger.before_key(key);
        let mut after: BTreeSet<Digest> =
            known.iter().filter(|digest| self.outlasts(digest, summary)).copied().collect();
        if key == self.stored.key.id() {
            after.insert(id);
        }

        let earlier = known.iter().filter_map(|digest| self.ledger.barrier(digest)).flat_map(|one| &one.after);
        let lacks = earlier.filter(|digest| !known.contains(digest)).copied().collect();

        NewKey {
            author: summary.author.clone(),
            origin: summary.origin.clone(),
            key: key.clone(),
            number: 0,
            // No ledger has this basis, so the statement never selects the target key.
            basis: id,
            after,
            lacks,
            adopted: false,
        }
    }

    /// Whether the statement `digest` is valid, and `summary` does not replace it.
    fn outlasts(&self, digest: &Digest, summary: &Barrier) -> bool {
        self.ledger.is_valid(digest)
            && self.ledger.entry(digest).is_some_and(|entry| !summary.replaces(digest, &entry.statement.body))
    }

    /// Restates `key` if this node has chosen it. A new guest is about to depend on this node's join with that key, and
    /// another node may be signing a summary without knowing of the key.
    pub(super) fn restate_own_key(&mut self, key: &KeyId) {
        // A statement that only restates a key has the number 0.
        let is_original = |new: &NewKey| new.key == *key && new.author == *self.own_id() && new.number > 0;
        let Some((basis, original)) = self.ledger.new_keys().find(|(_, new)| is_original(new)) else { return };
        let mut after = self.ledger.before_key(key);
        after.retain(|digest| self.ledger.barrier(digest).is_some_and(|one| one.omits(self.own_id())));
        if !after.is_empty() && !self.is_full() {
            after.extend(&original.after);
            self.sign(Body::Key(NewKey { number: 0, basis, after, ..original.clone() }));
        }
    }

    /// Whether a member runs a version that drops no statement.
    pub(super) fn has_older_member(&self) -> bool {
        self.ledger.members().any(|join| !self.takes_summaries(&join.node))
    }

    /// Whether the version of this member drops the statements that a summary replaces.
    fn takes_summaries(&self, node: &NodeId) -> bool {
        if node == self.own_id() {
            return true;
        }
        match self.stored.takes_summaries.get(node) {
            Some(takes) => *takes,
            None => self.ledger.statement_of(node).is_some_and(Statement::takes_summaries),
        }
    }

    /// Stores which live members support summaries, since gossip forgets the tags of a node that is offline.
    pub(super) fn record_versions(&mut self) {
        let mut by_node: BTreeMap<&NodeId, bool> = BTreeMap::new();
        for peer in self.live_peers() {
            // A copy of a node may run another version. The older version then counts.
            let all_copies_take = by_node.entry(peer.node).or_insert(true);
            *all_copies_take &= peer.seen.takes_summaries;
        }
        by_node.retain(|node, takes| *takes != self.takes_summaries(node));
        let changed: Vec<(NodeId, bool)> = by_node.into_iter().map(|(node, takes)| (node.clone(), takes)).collect();
        self.storage.outdated |= !changed.is_empty();
        self.stored.takes_summaries.extend(changed);
    }
}
