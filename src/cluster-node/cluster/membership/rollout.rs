//! Switches this node's gossip to the target key, and signs any statement that is missing for that.
//!
//! A node switches from the old key to the new one in one step. If its keyring had both, a holder of the old key could
//! read the new one through Serf's `list-keys`. The switch does not affect tunnels, and gossip tolerates the short time
//! in which the nodes have different keys.

use std::collections::BTreeSet;
use std::time::Duration;

use log::Level;

use super::event::{KeySet, KeyUse};
use super::observation::Observation;
use super::secret::{KeyId, Secret};
use super::statement::{Digest, Reason};
use super::{Action, Membership, RETRY_INTERVAL};
use crate::span::times;
use base::Time;
use mesh::Expulsion;

/// After gossip has started, a node waits this long for its members before it signs a missing statement.
const STARTUP_WAIT: Duration = Duration::from_secs(3);
/// Any node can sign a missing statement, so the nodes take turns in the order of their ids. The first waits
/// `FIRST_TURN_DELAY`, and each further one `TURN_INTERVAL` longer, up to `LAST_RANK`.
const FIRST_TURN_DELAY: Duration = Duration::from_millis(700);
const TURN_INTERVAL: Duration = Duration::from_secs(3);
const LAST_RANK: usize = 5;
/// Timeout for receiving the target key from another node. Then this node generates a new one.
const KEY_WAIT: Duration = Duration::from_secs(8);
/// During a key change by Serf's steps (install, use, remove), the timeout for the next step. Then this node takes the
/// step itself.
const SERF_STEP_WAIT: Duration = Duration::from_secs(4);
/// Timeout for a member to supply the statement for an unknown primary key.
const UNKNOWN_KEY_WAIT: Duration = Duration::from_secs(10);
/// After an imported expulsion, the timeout for a member to supply a key that the expelled node does not know.
const LEAK_WAIT: Duration = Duration::from_secs(20);

/// The progress of this node towards the target key.
#[derive(Debug, Default)]
pub(super) struct Rollout {
    /// The basis and the target of the ledger at the last pass, and when they last changed.
    goal: Option<(Digest, Option<Digest>)>,
    pub since: Time,
    /// When the keyring last changed.
    ring_changed_at: Time,
    /// Since when an expelled identity is known to hold the settled key.
    leaked_at: Option<Time>,
    /// The keys that came through this cluster's gossip: each was in the keyring together with the settled key, or with
    /// another key of this set.
    pub gossiped_keys: BTreeSet<KeyId>,
    /// The primary key if it could not be written to the keyring file, and the error.
    pub unsaved: Option<Secret>,
    pub unsaved_cause: Option<String>,
    /// The key of the request to gossip in flight.
    setting: Option<Secret>,
    /// Whether that request leaves the keyring file alone.
    pub is_setting_unsaved: bool,
    /// No further request is made before this time.
    pub retry_at: Time,
    /// Why the last request has failed.
    pub failure: Option<String>,
}

impl Membership {
    /// The target key, if this node has it.
    pub(super) fn target_key(&self) -> Option<&Secret> {
        let (_, new) = self.ledger.target()?;
        if let Some(next) = &self.stored.next
            && *next.id() == new.key
        {
            return Some(next);
        }
        if *self.stored.key.id() == new.key {
            return Some(&self.stored.key);
        }
        self.ring().iter().find(|key| *key.id() == new.key)
    }

    /// Whether this node has completed its switch to the target key, or needs none.
    pub(super) fn is_settled(&self) -> bool {
        match self.ledger.target() {
            Some((digest, _)) => self.stored.settled == Some(digest),
            None => !self.ledger.is_rekeyed(),
        }
    }

    /// The names of the expelled nodes that may know a key of this node's gossip.
    pub(super) fn exposure(&self) -> BTreeSet<&str> {
        if self.ledger.barriers().next().is_none() {
            return BTreeSet::new();
        }
        let mut keys = self.own_keys();
        // A key that came through gossip is known to every holder of the previous key.
        let is_gossiped = |key: &Secret| self.rollout.gossiped_keys.contains(key.id()) && !keys.contains(key.id());
        // `gossiped_keys` is lost at a restart. So during a change, every key but the target is assumed to have come
        // through gossip.
        let is_unexplained = !self.is_settled() && self.ring().iter().any(|key| Some(key) != self.target_key());
        if is_unexplained || self.ring().iter().any(is_gossiped) {
            keys.insert(self.stored.key.id().clone());
        }
        keys.iter().flat_map(|key| self.ledger.exposed_to(key)).collect()
    }

    /// Why the statements or the key are not on the disk.
    pub(super) fn unsaved_cause(&self) -> Option<&str> {
        if self.is_storing() { Some("its disk is slow") } else { self.write_failure() }
    }

    /// Whether the statements or the key are on their way to the disk, and no write has failed.
    pub(super) fn is_storing(&self) -> bool {
        self.write_failure().is_none() && (self.storage.is_writing || self.rollout.unsaved.is_some())
    }

    fn write_failure(&self) -> Option<&str> {
        if let Some((cause, _)) = &self.storage.failure {
            return Some(cause.as_str());
        }
        if self.rollout.unsaved.is_some() { self.rollout.unsaved_cause.as_deref() } else { None }
    }

    /// Resets the timers and the exchanges if the ledger's target has changed.
    pub(super) fn follow_target(&mut self) {
        let goal = (self.ledger.basis(), self.ledger.target().map(|(digest, _)| digest));
        let before = self.rollout.goal.replace(goal);
        if before != Some(goal) {
            self.rollout.since = self.now.boot();
            self.rollout.leaked_at = None;
            self.rollout.retry_at = Time::ZERO;
            self.broadcast.restart();
            if before.is_some() {
                self.restart_contacts();
            }
        }
    }

    /// Handles a change of gossip's keyring file.
    pub(super) fn ring_changed(&mut self) {
        self.rollout.unsaved.take_if(|key| self.saved_ring.first() == Some(key));
        let ring = self.saved_ring.iter().map(|key| key.id().clone());
        if self.saved_ring.contains(&self.stored.key) {
            self.rollout.gossiped_keys = ring.collect();
        } else if ring.clone().any(|key| self.rollout.gossiped_keys.contains(&key)) {
            // `serf keys` may begin a second rotation before the key of the first has a statement.
            self.rollout.gossiped_keys.extend(ring);
        }

        if !self.own_keys().contains(self.primary().id()) && !self.rollout.gossiped_keys.contains(self.primary().id()) {
            // Another member may have the statement for this key.
            self.push_to_all();
        }

        self.observed.values_mut().for_each(Observation::recheck);
        self.rollout.ring_changed_at = self.now.boot();
        self.changed = true;
    }

    /// Forgets a key that was only in gossip's memory, because gossip may have restarted from its keyring file.
    pub(super) fn gossip_lost(&mut self) {
        self.rollout.unsaved = None;
    }

    /// Takes the next step towards the target key.
    pub(super) fn roll_out(&mut self) {
        self.follow_target();
        if !self.is_member() {
            return self.examine_primary();
        }
        if self.is_settled() {
            return self.keep_settled();
        }

        let (Some((digest, new)), Some(key)) = (self.ledger.target(), self.target_key()) else {
            let wait = if self.ledger.target().is_some() { KEY_WAIT } else { Duration::ZERO };
            if self.poll_turn(self.rollout.since + wait) {
                self.sign_new_key();
            }
            return;
        };

        let key = key.clone();
        let is_superseded = |other: &KeyId| other != key.id() && !self.ledger.superseding(other).is_empty();
        let adopted = new.adopted;
        let is_primary = *self.primary() == key;
        // The manual steps leave the old key in the keyring until the owner removes it.
        let has_switched = if adopted {
            is_primary && !self.own_keys().iter().any(is_superseded)
        } else {
            self.ring() == [key.clone()]
        };

        if has_switched {
            self.settle(digest, key);
        } else if adopted {
            let wait = if self.ring().contains(&key) { SERF_STEP_WAIT } else { Duration::ZERO };
            if self.poll_deadline(self.rollout.since + wait) {
                self.set_key(&key);
            }
        } else if self.is_holding() {
            self.serve_serf_agents(&key);
        } else if !self.poll_held() {
            self.set_key(&key);
        }
    }

    /// Whether the switch must wait: another member keeps the old key for a `serf agent`, or none has reported yet.
    fn poll_held(&mut self) -> bool {
        if let Some(until) = self.contacts.held_until()
            && !self.poll_deadline(until)
        {
            return true;
        }

        let is_author = self.ledger.target().is_some_and(|(_, new)| new.author == *self.own_id());
        let is_synced = self.contacts.synced || self.contacts.peers.values().any(|contact| contact.report.is_some());
        let may_switch = is_synced || (is_author && !self.is_alone()) || self.poll_started();
        !may_switch
    }

    /// Whether gossip has been answering for [`STARTUP_WAIT`]. While that wait runs, a pass is scheduled for its end.
    pub(super) fn poll_started(&mut self) -> bool {
        let Some(connected_since) = self.connected_since else { return false };
        self.poll_deadline(connected_since + STARTUP_WAIT)
    }

    /// Whether it is this node's turn to perform a task that any member could, and that arose at `since`.
    pub(super) fn poll_turn(&mut self, since: Time) -> bool {
        // An ephemeral node comes last, because its join stays in the ledger once it has signed.
        let turn_order = |node| (self.is_ephemeral(node), node);
        let before =
            self.live_peers().filter(|peer| peer.seen.direct && turn_order(peer.node) < turn_order(self.own_id()));
        let rank = before.take(LAST_RANK).count() as u64;
        self.poll_started() && self.poll_deadline(since + FIRST_TURN_DELAY + times(TURN_INTERVAL, rank))
    }

    /// Records that this node has completed its switch to `key`, which the statement `target` names.
    fn settle(&mut self, target: Digest, key: Secret) {
        if key != self.stored.key {
            self.keep_receipt();
            self.log(Level::Info, format!("the key of the cluster is {} now", key.fingerprint()));
        }
        self.stored.former.insert(key.fingerprint());
        self.stored.key = key;
        self.stored.settled = Some(target);
        self.stored.next = None;
        self.rollout.gossiped_keys = self.ring().iter().map(|key| key.id().clone()).collect();
        self.contacts.superseded = None;
        self.observed.values_mut().for_each(Observation::recheck);
        self.storage.outdated = true;
        self.changed = true;
    }

    /// Checks the settled key: it must be stored, in use, and unknown to expelled nodes.
    fn keep_settled(&mut self) {
        let key = self.stored.key.clone();
        if self.ledger.leaks(key.id()).next().is_some() {
            let leaked_at = *self.rollout.leaked_at.get_or_insert(self.now.boot());
            // This needs a live peer: an isolated node may have a stale ledger, and its barrier would omit the newer
            // members.
            if self.live_peers().next().is_some() && self.poll_turn(leaked_at + LEAK_WAIT) {
                let has_expelled = self.expel_again();
                if has_expelled {
                    self.sign_new_key();
                }
            }
        } else if self.rollout.unsaved.is_some() || !self.exposure().is_empty() {
            self.set_key(&key);
        } else if *self.primary() != key && self.rollout.gossiped_keys.contains(self.primary().id()) {
            // The key is signed only after all imports. An expelled node is a member until its import, and would be
            // sent the key.
            if self.imports.queued.is_empty() && self.poll_turn(self.rollout.ring_changed_at + SERF_STEP_WAIT) {
                self.sign_key(self.primary().clone(), true);
            }
        } else {
            self.examine_primary();
        }
    }

    /// Signs another barrier against the expelled identities that hold the settled key.
    fn expel_again(&mut self) -> bool {
        let leaks = self.ledger.leaks(self.stored.key.id());
        let expels: Vec<Expulsion> = leaks.filter_map(|join| self.ledger.expelled().of(&join.node).cloned()).collect();
        let Some(name) = expels.first().map(|one| one.name.clone()) else { return false };
        self.sign_barrier(Reason::Expulsion { name }, expels)
    }

    /// Handles a primary key that did not come through this cluster: the keyring file was restored or copied.
    fn examine_primary(&mut self) {
        let key = self.stored.key.clone();
        let primary = self.primary().id().clone();
        if primary == *key.id() || self.rollout.gossiped_keys.contains(&primary) {
            return;
        }

        let is_earlier = self.own_keys().contains(&primary) && self.is_member();
        if is_earlier && !self.ledger.superseding(&primary).is_empty() {
            return self.set_key(&key);
        }

        let since = self.connected_since.unwrap_or(Time::ZERO).max(self.rollout.ring_changed_at);
        if !self.poll_deadline(since + UNKNOWN_KEY_WAIT) {
            return;
        }

        let is_used = |report: &super::message::Report| report.uses == *key.id();
        let is_in_use = self.contacts.peers.values().any(|contact| contact.report.as_ref().is_some_and(is_used));
        // If another live node has the unknown key, this node was moved to that node's cluster. Otherwise it returns to
        // its settled key, if the unknown one is an earlier key or a member still uses the settled one.
        if self.shares_primary() {
            self.reset();
        } else if is_earlier || is_in_use {
            self.set_key(&key);
        }
    }

    /// Asks gossip to switch to `key`, unless a request is in flight or has just failed.
    fn set_key(&mut self, key: &Secret) {
        if self.direct && self.rollout.setting.is_none() && self.poll_deadline(self.rollout.retry_at) {
            self.rollout.setting = Some(key.clone());
            self.rollout.is_setting_unsaved = false;
            self.actions.push_back(Action::SetKey(KeyUse::Switch, key.clone()));
        }
    }

    /// Handles gossip's answer to [`Membership::set_key`].
    pub(super) fn key_set(&mut self, result: KeySet) {
        let Some(key) = self.rollout.setting.take() else { return };
        self.rollout.failure = None;
        let is_saved = match result {
            KeySet::Done => !self.rollout.is_setting_unsaved,
            // The file has been renamed, and gossip is syncing its directory.
            KeySet::Delayed => self.saved_ring == [key.clone()],
            KeySet::Unsaved(_) | KeySet::Failed(_) => false,
        };

        match result {
            KeySet::Failed(cause) => self.rollout.failure = Some(cause),
            _ if is_saved => {
                self.saved_ring = vec![key];
                self.rollout.unsaved = None;
                return self.ring_changed();
            }
            // Gossip uses the key, but the keyring file lacks it.
            answer => {
                let cause = if let KeySet::Unsaved(cause) = answer { Some(cause) } else { None };
                if let Some(cause) = &cause
                    && self.write_failure().is_none()
                {
                    self.log(Level::Warn, format!("{cause}; the key counts until gossip restarts, and is tried again"));
                }
                self.rollout.unsaved = Some(key);
                self.rollout.unsaved_cause = cause;
                self.observed.values_mut().for_each(Observation::recheck);
            }
        }

        self.rollout.retry_at = self.now.boot() + RETRY_INTERVAL;
    }
}
