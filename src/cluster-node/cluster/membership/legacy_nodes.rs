//! Delivers a new key to legacy nodes, which do not exchange statements: those of versions 0.1.0a and 0.1.0b, and
//! those with a `serf agent`. Also imports the expulsions that such nodes have made.
//!
//! While no expelled node knows the key in use, they get the new one by Serf's three steps (install, use, remove),
//! which every member of gossip can read. Otherwise each gets it in a sealed order, which only 0.1.0b understands.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use log::Level;

use super::event::KeyUse;
use super::legacy_order::{Order, OrderStep};
use super::observation::Observation;
use super::secret::{KeyId, Secret};
use super::statement::{Reason, is_name};
use super::status::Wait;
use super::stored::Arrival;
use super::{Action, Membership, RETRY_INTERVAL};
use crate::KeyStep;
use crate::span::divided;
use base::Time;
use mesh::{Expelled, Expulsion, NodeId, WgKey, sealed};

/// The node that chose the key delivers it to the legacy nodes. Another node takes over after this time.
const TAKEOVER_DELAY: Duration = Duration::from_secs(10);
/// After the first node was ordered to drop the old key, this node switches within this time, even if some orders are
/// unanswered. Until the others switch, that first node is cut off from them.
const STRAGGLER_WAIT: Duration = Duration::from_secs(8);
/// Imported expulsions wait this long for the statements of a member, which may have them already.
const IMPORT_DELAY: Duration = Duration::from_secs(8);

/// The state of the key delivery to legacy nodes, and of the imports from them.
#[derive(Debug, Default)]
pub(super) struct LegacyState {
    /// The file `expelled` as it was last read, and what was last asked to be written there.
    pub file: Option<Expelled>,
    pub written: Option<Expelled>,
    /// The expulsions by legacy nodes that are in no statement yet.
    pub imports: Vec<Import>,
    /// The key that a legacy node has ordered this node to use, and that legacy node.
    pub ordered: Option<(KeyId, NodeId)>,
    /// The broadcast in flight, and the target key for which it is sent.
    broadcasting: Option<(KeyStep, KeyId)>,
    /// The last of Serf's steps that every node has taken for the target.
    broadcast: Option<KeyStep>,
    /// Why the last broadcast has failed.
    failure: Option<base::Error>,
    /// No further broadcast begins before this time.
    retry_at: Time,
    /// The orders for the target, by the name of their receiver.
    orders: BTreeMap<String, Delivery>,
    /// When the first node was ordered to drop the old key.
    cutover_at: Option<Time>,
}

/// An expulsion by a legacy node.
#[derive(Debug)]
pub(super) struct Import {
    pub expulsion: Expulsion,
    /// The node that has reported it; `None` for this node's own file.
    pub source: Option<NodeId>,
}

/// The orders to one node.
#[derive(Debug, Default)]
struct Delivery {
    /// The order in flight, and its key.
    sending: Option<(OrderStep, KeyId)>,
    done: Option<OrderStep>,
    /// Why the last order has failed; the inner `None` for no answer.
    failure: Option<Option<String>>,
    retry_at: Time,
}

impl LegacyState {
    /// Resets the progress after the target key has changed.
    pub fn restart(&mut self) {
        self.broadcast = None;
        self.failure = None;
        self.retry_at = Time::ZERO;
        self.cutover_at = None;
        self.orders.retain(|_, delivery| delivery.sending.is_some());
        for delivery in self.orders.values_mut() {
            delivery.done = None;
            delivery.failure = None;
        }
    }
}

impl Membership {
    /// Whether the member `node` accepts direct requests. `seen` is its entry in gossip.
    fn accepts_direct_requests(&self, node: &NodeId, seen: &Observation) -> bool {
        // An expelled node can remove the tag in gossip, so the authenticated report takes precedence.
        let contact = self.ledger.join_of(node).and_then(|join| self.contacts.peers.get(&join.wireguard));
        match contact.and_then(|contact| contact.report.as_ref()) {
            Some(report) => report.direct,
            None => seen.direct,
        }
    }

    /// The live legacy members that have not switched to `key`, this node included.
    fn lagging(&self, key: &Secret) -> Vec<(&String, &Observation)> {
        let others = self.live_peers().filter(|peer| !self.accepts_direct_requests(peer.node, peer.seen));
        let own = if self.direct { None } else { self.observed.get_key_value(&self.name) };
        let all = others.map(|peer| (peer.name, peer.seen)).chain(own);
        all.filter(|(_, seen)| seen.keys != [key.fingerprint()]).collect()
    }

    /// The members of gossip without a record that the owner has named for the present rotation.
    fn serf_agents(&self) -> BTreeSet<&String> {
        let mut named: BTreeSet<&String> = BTreeSet::new();
        for barrier in self.ledger.superseding(self.stored.key.id()) {
            if let Reason::Rotation { serf_agents } = &barrier.reason {
                named.extend(serf_agents);
            }
        }
        named.retain(|name| self.observed.get(*name).is_some_and(Observation::is_alive));
        named
    }

    /// Whether this node keeps the old key for legacy nodes.
    pub(super) fn is_holding(&self) -> bool {
        let generated = self.ledger.target().is_some_and(|(_, new)| !new.adopted);
        if !generated || self.is_settled() {
            return false;
        }

        let Some(key) = self.target_key() else { return false };
        !self.lagging(key).is_empty() || (self.exposure().is_empty() && !self.serf_agents().is_empty())
    }

    /// Takes the next step for the legacy nodes. Returns whether this node has to keep the old key for them.
    pub(super) fn serve_legacy(&mut self, key: &Secret) -> bool {
        if !self.is_holding() {
            return false;
        }

        let is_author = self.ledger.target().is_some_and(|(_, new)| new.author == *self.own_id());
        let leads = is_author || self.poll_turn(self.rollout.since + TAKEOVER_DELAY);
        if self.exposure().is_empty() {
            if leads {
                self.broadcast(key);
            }
            return true;
        }

        // A legacy node encrypts the answer to its last order with the new key, so this node must accept that key
        // first.
        if self.rollout.accepted.as_ref() != Some(key.id()) {
            self.set_key(KeyUse::Hear, key);
            return true;
        }
        if leads { self.order(key) } else { true }
    }

    /// The live members of gossip that could read a broadcast, and are not known to belong to the cluster.
    fn eavesdroppers(&self) -> Vec<String> {
        let named = self.serf_agents();
        // A member whose primary key this node has dropped would rebroadcast the new key encrypted with that old one.
        let stale = self.live_peers().filter(|peer| !peer.seen.uses_any(self.ring())).map(|peer| peer.name);
        self.strangers().filter(|name| !named.contains(name)).chain(stale).cloned().collect()
    }

    /// Takes the next of Serf's steps, once the records of the legacy nodes confirm the previous one.
    fn broadcast(&mut self, key: &Secret) {
        if self.legacy.broadcasting.is_some() || !self.poll_deadline(self.legacy.retry_at) {
            return;
        }

        let lagging = self.lagging(key);
        let all_hold = lagging.iter().all(|(_, seen)| seen.keys.contains(&key.fingerprint()));
        let all_use = self.primary() == key && lagging.iter().all(|(_, seen)| seen.uses(key));
        let next = match self.legacy.broadcast {
            None | Some(KeyStep::Install) if !self.eavesdroppers().is_empty() => None,
            None => Some((KeyStep::Install, key)),
            Some(KeyStep::Install) if all_hold => Some((KeyStep::Use, key)),
            Some(KeyStep::Use | KeyStep::Remove) if all_use => {
                self.ring().iter().find(|old| *old != key).map(|old| (KeyStep::Remove, old))
            }
            Some(KeyStep::Install | KeyStep::Use | KeyStep::Remove) => None,
        };

        let is_confirmed = all_hold && (all_use || self.legacy.broadcast == Some(KeyStep::Install));
        let is_stuck = self.legacy.broadcast.is_some() && !is_confirmed;
        match next.map(|(step, key)| (step, key.clone())) {
            Some((step, subject)) => {
                self.legacy.broadcasting = Some((step, key.id().clone()));
                self.actions.push_back(Action::Broadcast(step, subject));
            }
            // A node that has missed a step never confirms it. The steps are idempotent, so they start again.
            None if is_stuck && self.poll_deadline(self.legacy.retry_at + TAKEOVER_DELAY) => {
                self.legacy.broadcast = None;
                self.changed = true;
            }
            None => {}
        }
    }

    /// Handles the result of a broadcast.
    pub(super) fn broadcast_ended(&mut self, result: base::Result<()>) {
        let Some((step, key)) = self.legacy.broadcasting.take() else { return };
        if self.target_key().is_some_and(|target| *target.id() == key) {
            match result {
                Ok(()) => {
                    self.legacy.broadcast = Some(step);
                    self.legacy.failure = None;
                    self.legacy.retry_at = self.now.boot();
                }
                Err(cause) => {
                    self.legacy.failure = Some(cause);
                    self.legacy.retry_at = self.now.boot() + RETRY_INTERVAL;
                }
            }
        }
    }

    /// Sends the next sealed orders. Returns `false` once every node has confirmed the second step, or
    /// [`STRAGGLER_WAIT`] after that step has begun.
    ///
    /// In the first step a node only accepts the new key for decryption, which proves that it obeys orders. In the
    /// second it makes that its only key. It never gets the step `use`: while both keys are in its keyring, the
    /// expelled node could ask it to list its keys, and read the new one.
    fn order(&mut self, key: &Secret) -> bool {
        let wireguard = |seen: &Observation| Some(self.ledger.join_of(seen.node.as_ref()?)?.wireguard);
        let lagging: Vec<(String, WgKey)> = self
            .lagging(key)
            .into_iter()
            .filter_map(|(name, seen)| Some((name.clone(), wireguard(seen)?)))
            .filter(|(_, to)| self.ledger.member_with(*to).is_some())
            .collect();

        let done = |name: &String| self.legacy.orders.get(name).and_then(|delivery| delivery.done);
        // The second step begins when every node has confirmed the first.
        let all_accept = self.legacy.cutover_at.is_some() || lagging.iter().all(|(name, _)| done(name).is_some());
        let step = if all_accept { OrderStep::Alone } else { OrderStep::Hear };
        let open: Vec<_> = lagging.into_iter().filter(|(name, _)| done(name) != Some(step)).collect();
        if all_accept {
            let cutover_at = *self.legacy.cutover_at.get_or_insert(self.now.boot());
            if open.is_empty() || self.poll_deadline(cutover_at + STRAGGLER_WAIT) {
                return false;
            }
        }

        let expelled = self.ledger.expelled().iter().last().cloned();
        let text = Order { step, key: Some(key.clone()), expelled }.text();
        for (name, to) in open {
            let delivery = self.legacy.orders.entry(name.clone()).or_default();
            let is_idle = delivery.sending.is_none();
            let retry_at = delivery.retry_at;
            if is_idle
                && self.poll_deadline(retry_at)
                && let Some(sealed) = sealed::seal(&self.identity, to, &self.generator.draw(), text.as_bytes())
            {
                self.legacy.orders.entry(name.clone()).or_default().sending = Some((step, key.id().clone()));
                self.actions.push_back(Action::Order(name, sealed));
            }
        }

        true
    }

    pub(super) fn order_ended(&mut self, name: String, result: Result<(), Option<String>>) {
        let target = self.target_key().map(|key| key.id().clone());
        let delivery = self.legacy.orders.entry(name).or_default();
        let Some((step, key)) = delivery.sending.take() else { return };
        if target != Some(key) {
            return;
        }

        match result {
            Ok(()) => {
                delivery.done = Some(step);
                delivery.failure = None;
            }
            Err(cause) => {
                delivery.failure = Some(cause);
                delivery.retry_at = self.now.boot() + divided(RETRY_INTERVAL, 3);
            }
        }
    }

    /// What this node waits for because of legacy nodes; `None` if they delay nothing.
    pub(super) fn legacy_wait(&self) -> Option<Wait> {
        if !self.is_holding() {
            return None;
        }

        let key = self.target_key()?;
        let nodes: Vec<String> = self.lagging(key).into_iter().map(|(name, _)| name.clone()).collect();
        if self.exposure().is_empty() {
            let strangers = self.eavesdroppers();
            if !strangers.is_empty() && self.primary() != key {
                return Some(Wait::Strangers { nodes: strangers });
            }
            if let Some(cause) = &self.legacy.failure {
                return Some(Wait::Refusal { cause: cause.to_string() });
            }
            return Some(Wait::Older {
                nodes: nodes.into_iter().chain(self.serf_agents().into_iter().cloned()).collect(),
            });
        }

        if !self.direct {
            return Some(Wait::Upgrade { nodes: vec![self.name.clone()], cause: None });
        }

        let failure = |name: &String| self.legacy.orders.get(name)?.failure.as_ref();
        let failed: Vec<String> = nodes.iter().filter(|name| failure(name).is_some()).cloned().collect();
        let cause = failed.iter().find_map(|name| failure(name)?.clone());
        Some(if failed.is_empty() { Wait::Older { nodes } } else { Wait::Upgrade { nodes: failed, cause } })
    }

    /// Validates an order of a legacy node, and records its expulsion. Returns the step for this node's gossip.
    pub(super) fn handle_order(&mut self, bytes: &[u8]) -> base::Result<Option<(OrderStep, Secret)>> {
        let (from, text) = sealed::open(&self.identity, bytes).ok_or("it is not for this node, or was changed")?;
        let orderer = self.ledger.member_with(from).ok_or("it comes from no node of the cluster")?.node.clone();
        let Order { step, key, expelled } = Order::parse(&text).ok_or("it cannot be read")?;
        let is_target = key.is_some() && key.as_ref() == self.target_key();
        if key.is_some() && !is_target && !self.is_settled() {
            return Err("another change of the key is under way, and ends by itself".into());
        }

        if let Some(expulsion) = expelled.filter(|one| !self.ledger.is_expelled(&one.node_id)) {
            self.legacy.imports.push(Import { expulsion, source: Some(orderer.clone()) });
            self.sign_imports();
        }

        let Some(key) = key else { return Ok(None) };
        if !is_target {
            self.rollout.gossiped_keys.insert(key.id().clone());
            self.legacy.ordered = Some((key.id().clone(), orderer));
            self.rollout.leaked_at = None;
        }
        Ok(Some((step, key)))
    }

    /// Imports the lines that an older version has added to the file `expelled`.
    pub(super) fn read_expelled_file(&mut self, listed: Expelled) {
        self.legacy.file = Some(listed.clone());
        self.legacy.written = None;
        if self.stored.arrival != Some(Arrival::Invited) {
            self.queue_imports(listed, None);
        }
    }

    /// Imports the list of expelled identities of the legacy member `name`.
    pub(super) fn read_list(&mut self, name: &str, listed: Expelled) {
        let source = self.live_peers().find(|peer| peer.name == name).map(|peer| peer.node.clone());
        if source.is_some() {
            self.queue_imports(listed, source);
        }
    }

    pub(super) fn queue_imports(&mut self, listed: Expelled, source: Option<NodeId>) {
        for expulsion in listed.into_vec() {
            let is_queued = self.legacy.imports.iter().any(|import| import.expulsion.node_id == expulsion.node_id);
            if !is_queued && self.is_importable(&expulsion, source.is_some()) {
                self.legacy.imports.push(Import { expulsion, source: source.clone() });
            }
        }
    }

    /// Whether an entry in the list of a legacy node is valid and in no statement yet. An entry is invalid if its
    /// author was expelled earlier: a legacy node that has missed that expulsion still accepts such entries. `foreign`:
    /// the entry is not from this node's own file.
    fn is_importable(&self, line: &Expulsion, foreign: bool) -> bool {
        if self.ledger.is_expelled(&line.node_id) {
            return false;
        }
        let mut barriers = self.ledger.entries().filter_map(|(digest, _)| self.ledger.barrier(digest));
        let is_signed = barriers.any(|barrier| barrier.expels(&line.node_id));
        let author_expulsion = self.ledger.expelled().iter().find(|one| one.name == line.by && one.at <= line.at);
        // This node accepted the lines of its own file in order. If an earlier line expels the author's name, this line
        // is by a new node with that name.
        let earlier_lines =
            self.legacy.file.iter().flat_map(Expelled::iter).take_while(|one| one.node_id != line.node_id);
        let is_namesake = self.ledger.members().any(|join| join.name == line.by)
            || (!foreign && earlier_lines.into_iter().any(|one| one.name == line.by));
        let has_valid_author = author_expulsion.is_none() || is_namesake;
        let has_valid_names = is_name(&line.name) && is_name(&line.by);
        !is_signed && has_valid_author && has_valid_names
    }

    /// Signs the queued imports once they are due, and keeps the file `expelled` up to date.
    pub(super) fn import(&mut self) {
        let since = self.connected_since.unwrap_or(Time::ZERO);
        if !self.legacy.imports.is_empty() && (self.contacts.synced || self.poll_deadline(since + IMPORT_DELAY)) {
            self.sign_imports();
        }
        let Some(file) = &self.legacy.file else { return };
        let expelled = self.expelled();
        if file.digest() != expelled.digest()
            && self.legacy.written.as_ref() != Some(&expelled)
            && self.storage.failure.is_none()
        {
            self.legacy.written = Some(expelled.clone());
            self.actions.push_back(Action::StoreExpelled(expelled));
        }
    }

    pub(super) fn sign_imports(&mut self) {
        if !self.is_member() || self.stored.damaged {
            return;
        }

        let mut by_source: BTreeMap<Option<NodeId>, Vec<Expulsion>> = BTreeMap::new();
        let may_import_own = self.stored.arrival.is_none();
        let is_due = |import: &mut Import| {
            may_import_own || import.source.is_some() || self.ledger.is_expelled(&import.expulsion.node_id)
        };
        let due: Vec<Import> = self.legacy.imports.extract_if(.., is_due).collect();
        for Import { expulsion, source } in due {
            if self.is_importable(&expulsion, source.is_some()) {
                by_source.entry(source).or_default().push(expulsion);
            } else if !self.ledger.is_expelled(&expulsion.node_id) {
                let Expulsion { by, name, .. } = expulsion;
                self.log(
                    Level::Warn,
                    format!("the expulsion of {name} does not count: {by} was shut out itself by then"),
                );
            }
        }

        for (source, expels) in by_source {
            self.sign_barrier(Reason::Import, expels, source);
        }
    }
}
