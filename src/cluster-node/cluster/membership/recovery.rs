//! Completes the ledger from the other members after `membership.json` was damaged.
//!
//! A ledger with a gap gives wrong answers: it can select an old key, or admit an expelled node. So a node with such a
//! ledger signs no barrier and no key, changes no key, and sends its key to no node. It keeps its tunnels.
//!
//! A node without any statement recognizes its cluster only by its key, and a summary may have replaced the statements
//! of that key. So while a member is away, the others keep a *receipt* for each key that they give up: a hash that only
//! a holder of the key can compute.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use log::Level;

use super::Membership;
use super::secret::{KeyId, Secret, derive};
use super::statement::{Body, Digest, Reason};
use base::Time;
use mesh::{NodeId, WgKey};

/// Interval between two rounds of requests to the live members.
const ROUND_INTERVAL: Duration = Duration::from_secs(3);

const RECEIPT_LABEL: &[u8] = b"clusteros-init key receipt 1";

/// The progress of a recovery.
#[derive(Debug, Default)]
pub(super) struct Recovery {
    /// When the next round of requests is due.
    round_due: Time,
    /// The members that have sent all their statements.
    answered: BTreeSet<WgKey>,
    /// The keys in use on those of them whose own ledger is intact.
    intact_keys: BTreeSet<KeyId>,
}

impl Membership {
    /// Records that the member `from` has sent all its statements. `intact_key` is its key, unless it is recovering, too.
    pub(super) fn record_statements_of(&mut self, from: WgKey, intact_key: Option<KeyId>) {
        if self.stored.damaged && self.ledger.member_with(from).is_some() {
            self.recovery.answered.insert(from);
            self.recovery.intact_keys.extend(intact_key);
        }
    }

    /// Whether the messages of `from` are ignored, although the ledger may not show it as expelled. The file `expelled`
    /// decides in two cases: one of its lines is not imported yet, or the ledger is damaged.
    pub(super) fn is_distrusted(&self, from: WgKey) -> bool {
        let is_queued = self.imports.queued.iter().any(|one| one.key == from);
        // Until this node's arrival in a cluster is settled, the file may have expulsions of its former cluster.
        let is_file_of_this_cluster = self.stored.arrival.is_none();
        let awaits_import = is_queued && is_file_of_this_cluster && self.is_member();
        awaits_import || (self.stored.damaged && self.expelled().iter().any(|one| one.key == from))
    }

    /// Whether the damaged ledger lacks an expulsion that the file `expelled` has. An intact member then gets no
    /// statements from this node: it would assume that they are complete, choose a key, and give that to the expelled
    /// node.
    pub(super) fn lacks_expulsion(&self) -> bool {
        self.stored.damaged && self.imports.queued.iter().any(|one| !self.ledger.is_expelled(&one.node_id))
    }

    /// Ends the recovery if the ledger is complete, and otherwise asks the live members.
    pub(super) fn recover(&mut self) {
        if !self.stored.damaged {
            return;
        }

        let keys = &self.recovery.intact_keys;
        // An answer with the key in use is enough only while that is this node's first key. After a key change, the
        // answer may come from a node that has just joined through this one: it has the key, but not the statements
        // that led to it.
        let has_first_key = self.stored.settled.is_none();
        let is_first_key_confirmed = has_first_key && keys.contains(self.primary().id());
        let has_intact_answer = !keys.is_empty();
        let is_complete = is_first_key_confirmed || (has_intact_answer && self.has_current_target());
        if is_complete || self.ledger.is_expelled(self.own_id()) {
            return self.end_recovery("the other nodes have supplied the statements that this node had lost");
        }

        if self.poll_started() && self.has_asked_all() {
            self.end_recovery("no other member has further statements, so this node continues with those that it has");
            // The statements for the key in use are lost on all nodes. The ledger would select an earlier key, which an
            // expelled node may have. So this node starts a rotation.
            if self.stored.settled.is_some() && !self.has_current_target() && self.is_member() {
                self.sign_imports();
                self.sign_barrier(Reason::Rotation { serf_agents: Vec::new() }, Vec::new());
            }
            return;
        }

        if self.poll_deadline(self.recovery.round_due) {
            self.recovery.round_due = self.now.boot() + ROUND_INTERVAL;
            self.wake_at(self.recovery.round_due);

            // The peers come from gossip, because their joins may be among the lost statements.
            let peers: Vec<(WgKey, SocketAddr)> = self
                .observed
                .iter()
                .filter(|(_, seen)| seen.is_alive() && seen.direct)
                .filter_map(|(name, seen)| Some((seen.signed_record(name)?.key, seen.address)))
                .filter(|(key, _)| *key != self.wireguard)
                .collect();
            for (key, address) in peers {
                self.request(key, address, None);
            }
        }
    }

    /// Whether the ledger selects the key in use or a later one. A member that was offline supplies only earlier ones.
    fn has_current_target(&self) -> bool {
        let Some((_, target)) = self.ledger.target() else { return false };
        let Some(key) = self.target_key() else { return false };

        let has_later_statement = self.ledger.entries().any(|(_, entry)| match &entry.statement.body {
            Body::Key(new) => new.key == *self.primary().id() && new.number > target.number,
            _ => false,
        });
        let is_earlier = self.stored.former.contains(&key.fingerprint()) || has_later_statement;
        key == self.primary() || !is_earlier
    }

    /// Whether every member that this node knows from its ledger or its stored addresses has sent its statements, or
    /// runs a version that has none.
    fn has_asked_all(&self) -> bool {
        let expelled = self.expelled();
        let listed = self.by_node();
        let is_omitted = |node: &NodeId| self.ledger.omitted().any(|join| join.node == *node);
        let with_address = self.stored.addresses.keys().filter(|node| !is_omitted(node) && !self.is_forgotten(node));
        let known = self.ledger.members().map(|join| &join.node).chain(with_address);
        let others: Vec<&NodeId> = known.filter(|node| *node != self.own_id() && expelled.of(node).is_none()).collect();
        let runs_serf = |node: &NodeId| listed.get(node).is_some_and(|seen| seen.is_alive() && !seen.direct);
        // After a total loss only the seeds show that there are other nodes.
        if others.is_empty() {
            self.contacts.targets.is_empty()
        } else {
            others.into_iter().all(|node| self.has_sent_statements(node) || runs_serf(node))
        }
    }

    fn has_sent_statements(&self, node: &NodeId) -> bool {
        self.ledger.join_of(node).is_some_and(|join| self.recovery.answered.contains(&join.wireguard))
    }

    /// Stores the receipt of the settled key, which is about to be replaced.
    pub(super) fn keep_receipt(&mut self) {
        // The cluster's first key needs no receipt, because no summary replaces the joins with that key.
        if self.ledger.origin() != Some(self.stored.key.id()) {
            self.stored.receipts.insert(receipt(&self.stored.key));
        }
    }

    /// Drops the receipts once every member uses the settled key.
    pub(super) fn drop_receipts(&mut self) {
        if self.stored.receipts.is_empty() {
            return;
        }
        let listed = self.by_node();
        if self.ledger.members().all(|join| listed.get(&join.node).is_some_and(|seen| seen.uses(&self.stored.key))) {
            self.stored.receipts.clear();
        }
    }

    /// This node's receipts, each hashed with the WireGuard keys of both nodes, so that only the member `to` accepts
    /// them.
    pub(super) fn receipts_for(&self, to: WgKey) -> BTreeSet<Digest> {
        self.stored.receipts.iter().map(|receipt| addressed(*receipt, self.wireguard, to)).collect()
    }

    /// Whether this node lacks its cluster's history, and `receipts` prove that the node `from` has had this node's
    /// key.
    pub(super) fn accepts_receipts(&self, from: WgKey, receipts: &BTreeSet<Digest>) -> bool {
        if receipts.is_empty() {
            return false;
        }

        let lacks_history = self.stored.damaged || self.ledger.origin().is_none();
        let expected = addressed(receipt(&self.stored.key), from, self.wireguard);
        lacks_history && receipts.contains(&expected)
    }

    fn end_recovery(&mut self, text: &str) {
        self.stored.damaged = false;
        self.recovery = Recovery::default();
        self.log(Level::Info, text.to_owned());
        self.ledger_changed();
        self.push_to_all();
    }
}

fn receipt(key: &Secret) -> Digest {
    Digest::of([&derive(key.bytes(), &[RECEIPT_LABEL])[..]])
}

fn addressed(receipt: Digest, from: WgKey, to: WgKey) -> Digest {
    Digest::of([&receipt.0[..], &from.0, &to.0])
}
