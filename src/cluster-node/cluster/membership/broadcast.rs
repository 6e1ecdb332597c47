//! Delivers a new key to the nodes that run `serf agent`, which relays no direct requests.
//!
//! They get it by Serf's three steps (install, use, remove), which every member of gossip can read. So while an expelled
//! node knows the key in use, the change waits until they are off, or run `gossipd`.

use std::collections::BTreeSet;
use std::time::Duration;

use super::observation::Observation;
use super::secret::{KeyId, Secret};
use super::statement::Reason;
use super::status::Wait;
use super::{Action, Membership, RETRY_INTERVAL};
use crate::KeyStep;
use base::Time;
use mesh::NodeId;

/// The node that chose the key broadcasts it. Another node takes over after this time.
const TAKEOVER_DELAY: Duration = Duration::from_secs(10);
/// How long a member has to report that it accepts direct requests, although its tags deny that.
const REPORT_WAIT: Duration = Duration::from_secs(3);

/// The progress of Serf's steps.
#[derive(Debug, Default)]
pub(super) struct Broadcast {
    /// The step in flight, and the target key for which it is sent.
    sending: Option<(KeyStep, KeyId)>,
    /// The last step that every node has taken for the target.
    done: Option<KeyStep>,
    /// Why the last step has failed.
    failure: Option<base::Error>,
    /// No further step begins before this time.
    retry_at: Time,
}

impl Broadcast {
    /// Resets the progress after the target key has changed.
    pub fn restart(&mut self) {
        *self = Broadcast { sending: self.sending.take(), ..Broadcast::default() };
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

    /// The live members with `serf agent` that have not switched to `key`, this node included.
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

    /// Whether this node keeps the old key for nodes with `serf agent`.
    pub(super) fn is_holding(&self) -> bool {
        let generated = self.ledger.target().is_some_and(|(_, new)| !new.adopted);
        if !generated || self.is_settled() {
            return false;
        }

        let Some(key) = self.target_key() else { return false };
        !self.lagging(key).is_empty() || (self.exposure().is_empty() && !self.serf_agents().is_empty())
    }

    /// Takes the next step for the nodes with `serf agent`, while this node keeps the old key for them.
    pub(super) fn serve_serf_agents(&mut self, key: &Secret) {
        if !self.exposure().is_empty() {
            return self.wake_at(self.rollout.since + REPORT_WAIT);
        }

        let is_author = self.ledger.target().is_some_and(|(_, new)| new.author == *self.own_id());
        if is_author || self.poll_turn(self.rollout.since + TAKEOVER_DELAY) {
            self.broadcast(key);
        }
    }

    /// The live members of gossip that could read a broadcast, and are not known to belong to the cluster.
    fn eavesdroppers(&self) -> Vec<String> {
        let named = self.serf_agents();
        // A member whose primary key this node has dropped would rebroadcast the new key encrypted with that old one.
        let stale = self.live_peers().filter(|peer| !peer.seen.uses_any(self.ring())).map(|peer| peer.name);
        self.strangers().filter(|name| !named.contains(name)).chain(stale).cloned().collect()
    }

    /// Takes the next of Serf's steps, once the records of the nodes confirm the previous one.
    fn broadcast(&mut self, key: &Secret) {
        if self.broadcast.sending.is_some() || !self.poll_deadline(self.broadcast.retry_at) {
            return;
        }

        let lagging = self.lagging(key);
        let all_hold = lagging.iter().all(|(_, seen)| seen.keys.contains(&key.fingerprint()));
        let all_use = self.primary() == key && lagging.iter().all(|(_, seen)| seen.uses(key));
        let next = match self.broadcast.done {
            None | Some(KeyStep::Install) if !self.eavesdroppers().is_empty() => None,
            None => Some((KeyStep::Install, key)),
            Some(KeyStep::Install) if all_hold => Some((KeyStep::Use, key)),
            Some(KeyStep::Use | KeyStep::Remove) if all_use => {
                self.ring().iter().find(|old| *old != key).map(|old| (KeyStep::Remove, old))
            }
            Some(KeyStep::Install | KeyStep::Use | KeyStep::Remove) => None,
        };

        let is_confirmed = all_hold && (all_use || self.broadcast.done == Some(KeyStep::Install));
        let is_stuck = self.broadcast.done.is_some() && !is_confirmed;
        match next.map(|(step, key)| (step, key.clone())) {
            Some((step, subject)) => {
                self.broadcast.sending = Some((step, key.id().clone()));
                self.actions.push_back(Action::Broadcast(step, subject));
            }
            // A node that has missed a step never confirms it. The steps are idempotent, so they start again.
            None if is_stuck && self.poll_deadline(self.broadcast.retry_at + TAKEOVER_DELAY) => {
                self.broadcast.done = None;
                self.changed = true;
            }
            None => {}
        }
    }

    /// Handles the result of a broadcast.
    pub(super) fn broadcast_ended(&mut self, result: base::Result<()>) {
        let Some((step, key)) = self.broadcast.sending.take() else { return };
        if self.target_key().is_some_and(|target| *target.id() == key) {
            match result {
                Ok(()) => {
                    self.broadcast.done = Some(step);
                    self.broadcast.failure = None;
                    self.broadcast.retry_at = self.now.boot();
                }
                Err(cause) => {
                    self.broadcast.failure = Some(cause);
                    self.broadcast.retry_at = self.now.boot() + RETRY_INTERVAL;
                }
            }
        }
    }

    /// What this node waits for because of nodes with `serf agent`; `None` if they delay nothing.
    pub(super) fn broadcast_wait(&self) -> Option<Wait> {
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
            if let Some(cause) = &self.broadcast.failure {
                return Some(Wait::Refusal { cause: cause.to_string() });
            }
            return Some(Wait::Older {
                nodes: nodes.into_iter().chain(self.serf_agents().into_iter().cloned()).collect(),
            });
        }

        let has_waited = self.now.boot() >= self.rollout.since + REPORT_WAIT;
        Some(if has_waited { Wait::Upgrade { nodes } } else { Wait::Older { nodes } })
    }
}
