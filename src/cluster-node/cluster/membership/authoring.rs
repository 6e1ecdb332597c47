//! Signs this node's statements, and merges those of other nodes.

use std::collections::BTreeSet;

use log::Level;

use super::Membership;
use super::ledger::Merged;
use super::secret::{KeyId, Secret};
use super::statement::{Barrier, Body, Digest, NewKey, Reason, Statement};
use super::verdict::Anchors;
use mesh::{Expulsion, NodeId};

impl Membership {
    /// Signs a barrier, after a summary if one is due. False if the ledger is full.
    pub(super) fn sign_barrier(&mut self, reason: Reason, expels: Vec<Expulsion>) -> bool {
        let has_summarized = reason != Reason::Import && self.summarize();
        // A full ledger refuses only rotations. After a summary the rotation must go ahead even then, because the
        // summary needs a new key.
        if !has_summarized && self.is_full() && matches!(reason, Reason::Rotation { .. }) {
            return false;
        }

        if reason != Reason::Import && !self.expel_dormant(&expels) {
            return false;
        }
        self.sign(Body::Barrier(self.next_barrier(reason, expels)))
    }

    /// Whether a valid statement, of the membership or about a guest, depends on the authority of `node`.
    pub(super) fn has_signed(&self, node: &NodeId) -> bool {
        self.ledger.statements().any(|(_, one)| one.body.signers().contains(&node))
            || !self.guests_by(|author| author == node).is_empty()
    }

    /// A barrier that comes after all valid ones.
    pub(super) fn next_barrier(&self, reason: Reason, expels: Vec<Expulsion>) -> Barrier {
        let is_expelled = |node: &NodeId| expels.iter().any(|one| one.node_id == *node);
        let accepts = self
            .ledger
            .statements()
            .filter(|(_, one)| one.body.signers().into_iter().any(is_expelled))
            .map(|(digest, _)| digest)
            .chain(self.guests_by(is_expelled))
            .collect();
        let knows = if reason == Reason::Import {
            BTreeSet::new()
        } else {
            self.ledger.identities().map(|join| join.node.clone()).collect()
        };
        let exposes = if matches!(reason, Reason::Expulsion { .. }) {
            self.ring().iter().map(|key| key.id().clone()).collect()
        } else {
            BTreeSet::new()
        };

        let author = self.own_id().clone();
        let at_ms = self.now.unix().millis();
        let after = self.ledger.latest().into_iter().chain(self.ledger.omitting(&author)).collect();
        let origin = self.origin();
        let upholds = Vec::new();
        let lacks = BTreeSet::new();
        Barrier { author, origin, orderer: None, at_ms, reason, expels, accepts, exposes, knows, after, upholds, lacks }
    }

    /// The predecessors of valid barriers that are missing or invalid here.
    fn missing_barriers(&self) -> BTreeSet<Digest> {
        let earlier = self.ledger.rekeying().flat_map(|(_, barrier)| &barrier.after);
        earlier.filter(|digest| !self.ledger.is_valid(digest)).copied().collect()
    }

    fn origin(&self) -> KeyId {
        self.ledger.origin().unwrap_or(self.stored.key.id()).clone()
    }

    /// Generates a key, and signs it as the next one. False if the ledger is full.
    pub(super) fn sign_new_key(&mut self) -> bool {
        let Some(key) = Secret::new(&*self.generator.draw()) else { return false };
        self.sign_key(key, false)
    }

    /// Signs `key` as the next one. False if the ledger is full.
    pub(super) fn sign_key(&mut self, key: Secret, adopted: bool) -> bool {
        let number = self.ledger.next_number();
        let basis = self.ledger.basis();
        let after = self.ledger.latest();
        let lacks = self.missing_barriers();
        let new = NewKey {
            author: self.own_id().clone(),
            origin: self.origin(),
            key: key.id().clone(),
            number,
            basis,
            after,
            lacks,
            adopted,
        };

        let signed = self.sign(Body::Key(new));
        if signed {
            // The author also signs a join of its own with the new key. A node that joins later has only that key. This
            // join lets it trust the author, and through the author's statements all earlier keys.
            let join = self.ledger.statement_of(self.own_id()).and_then(|join| join.with_key(&key));
            self.ledger.merge(join.into_iter().collect(), None, self.now.unix());
            self.stored.next = Some(key);
        }
        signed
    }

    /// Signs a statement, and returns whether the ledger has taken it.
    pub(super) fn sign(&mut self, body: Body) -> bool {
        let merged = self.ledger.merge(vec![Statement::sign(&self.identity, body)], None, self.now.unix());
        if merged.changed {
            self.log_expulsions(&merged);
            self.ledger_changed();
            self.push_to_all();
        }
        merged.changed
    }

    /// Merges the statements of another node, and returns the invalid barriers among them. `anchors`: see
    /// [`Ledger::merge`](super::Ledger::merge).
    pub(super) fn merge(&mut self, statements: Vec<Statement>, anchors: Option<&Anchors>) -> Vec<Barrier> {
        let is_authentic = |one: &Statement| self.ledger.entry(&one.body.digest()).is_some() || one.is_authentic();
        if !statements.iter().all(is_authentic) || self.is_unrelated(&statements, anchors) {
            return Vec::new();
        }
        let merged = self.ledger.merge(statements, anchors, self.now.unix());
        if merged.changed {
            self.log_expulsions(&merged);
            self.ledger_changed();
            for digest in &merged.invalidated {
                self.uphold(digest);
            }
        }
        merged.refused
    }

    /// Whether `statements` exclude this node by a barrier that lists no member of this cluster besides its author.
    /// That author rotated its key while it was still alone. It forms a cluster of its own, and must not exclude the
    /// members of this cluster. The same holds if the barriers name no founder: they are of another cluster with the
    /// same first key, and an invited node has brought them.
    fn is_unrelated(&self, statements: &[Statement], anchors: Option<&Anchors>) -> bool {
        let is_foreign = self.names_no_founder(statements);
        let is_suspect = |one: &Statement| self.is_unrelated_barrier(one, is_foreign);
        if !self.is_member() || !statements.iter().any(is_suspect) {
            return false;
        }

        // A cluster's early barriers list none of its later members either, but those members joined with later keys,
        // and stay valid. So the statements are unrelated only if a trial merge with the suspect barriers excludes this
        // node, and one without them does not.
        if self.has_join_after_merge(statements.to_vec(), anchors) {
            return false;
        }
        let without_suspects = statements.iter().filter(|one| !is_suspect(one)).cloned().collect();
        self.has_join_after_merge(without_suspects, anchors)
    }

    /// Whether `statement` is a barrier that omits this node, and lists no member of this cluster besides its author.
    /// With `is_foreign`, the listed identities do not count as members.
    fn is_unrelated_barrier(&self, statement: &Statement, is_foreign: bool) -> bool {
        let Body::Barrier(barrier) = &statement.body else { return false };
        if !barrier.omits(self.own_id()) {
            return false;
        }

        is_foreign || !barrier.knows.iter().any(|node| *node != barrier.author && self.ledger.is_member(node))
    }

    /// Whether this node would still have a valid join after merging `statements`.
    fn has_join_after_merge(&self, statements: Vec<Statement>, anchors: Option<&Anchors>) -> bool {
        let mut trial = self.ledger.clone();
        trial.merge(statements, anchors, self.now.unix());
        trial.join_of(self.own_id()).is_some()
    }

    /// Signs an invalidated expulsion again if this node had accepted it before its author was excluded.
    ///
    /// A node that was offline does not know the recent statements of a node that it expels. Its barrier invalidates
    /// these honest statements, just as it invalidates those that a thief signs on a stolen node. Only a witness can
    /// distinguish the two cases, by the time at which it accepted a statement.
    fn uphold(&mut self, digest: &Digest) {
        let (Some(entry), Some(invalidated)) = (self.ledger.entry(digest), self.ledger.barrier(digest)) else { return };
        let is_timely = |one: &Expulsion| self.may_uphold(invalidated, entry.witnessed_ms(&one.node_id));

        let is_pending = |one: &&Expulsion| one.node_id != *self.own_id() && !self.ledger.is_expelled(&one.node_id);
        let (timely, late): (Vec<_>, Vec<_>) =
            invalidated.expels.iter().filter(is_pending).cloned().partition(is_timely);
        let latest = timely.iter().map(|one| (entry.witnessed_ms(&one.node_id), one.name.clone())).max();
        if let Some((witnessed_ms, name)) = latest {
            let reason = if invalidated.is_summary() { Reason::Expulsion { name } } else { invalidated.reason.clone() };
            let upholds = timed_signers(invalidated, witnessed_ms);
            let lacks = self.missing_barriers();
            self.sign(Body::Barrier(Barrier { upholds, lacks, ..self.next_barrier(reason, timely) }));
        }

        for Expulsion { by, name, .. } in late {
            self.log(Level::Warn, format!("the expulsion of {name} does not count: {by} was shut out itself by then"));
        }
    }

    /// Whether this node may sign again an expulsion in the barrier `invalidated`. `witnessed_ms` is when this node had
    /// accepted that expulsion, and none of its signers may have been excluded by then.
    fn may_uphold(&self, invalidated: &Barrier, witnessed_ms: u64) -> bool {
        let signers = timed_signers(invalidated, witnessed_ms);
        if !self.is_member() || self.stored.damaged {
            return false;
        }
        signers.iter().all(|(node, at_ms)| !self.was_excluded(node, *at_ms))
    }

    /// Whether an expulsion had excluded `node` at or before `at_ms`. An expulsion that only omits the node does not
    /// exclude it if the node has joined with a later key.
    fn was_excluded(&self, node: &NodeId, at_ms: u64) -> bool {
        let joins = || self.ledger.joins().chain(self.ledger.omitted()).filter(|join| join.node == *node);
        let supersedes_all_its_keys =
            |barrier| joins().all(|join| self.ledger.superseding(&join.key).contains(&barrier));
        let mut earlier = self.ledger.barriers().filter(|(_, barrier)| barrier.excludes_at(node, at_ms));
        earlier.any(|(_, barrier)| barrier.expels(node) || supersedes_all_its_keys(barrier))
    }

    /// Logs the expulsions that have taken effect.
    fn log_expulsions(&mut self, merged: &Merged) {
        for Expulsion { by, name, node_id, .. } in &merged.expelled {
            let text = format!("{by} expels {name} from the cluster: its identity {node_id} is refused for good");
            self.log(Level::Info, text);
        }
    }

    /// The name of an identity, for messages.
    pub(super) fn name_of(&self, node: &NodeId) -> String {
        let join = self.ledger.join_of(node).or_else(|| self.ledger.omitted().find(|join| join.node == *node));
        join.map_or_else(|| node.to_string(), |join| join.name.clone())
    }
}

/// The earlier and the present signers of `barrier`, each with the time at which a witness accepted its statement.
fn timed_signers(barrier: &Barrier, witnessed_ms: u64) -> Vec<(NodeId, u64)> {
    let signers = barrier.authorities().map(|node| (node.clone(), witnessed_ms));
    barrier.upholds.iter().cloned().chain(signers).collect()
}
