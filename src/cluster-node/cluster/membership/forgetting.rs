//! Replicates the marks of ephemeral members, and removes such members from the ledger.
//!
//! Each node forgets by itself, without a statement or a new key. It then ignores that identity's joins from other
//! nodes, and tells them to forget it, too. A forgotten node that is alive in gossip with the present key joins again.

use std::collections::BTreeSet;
use std::time::Duration;

use log::Level;

use super::mark::{Mark, Marks};
use super::message::Report;
use super::statement::{Body, Statement};
use super::{Action, Membership};
use crate::Status;
use base::Time;
use mesh::NodeId;

/// A node remembers a forgotten identity for this long. That is longer than the hour after which the other members
/// forget it, too. If all members have seen it leave, it is remembered only while gossip lists it.
const FORGOTTEN_LIFETIME: Duration = Duration::from_hours(2);
/// A node remembers at most this many forgotten identities, plus those that gossip still lists. If a returning member
/// brings back an earlier one, that one is forgotten a second time.
const MAX_FORGOTTEN: usize = 256;

impl Membership {
    pub fn is_ephemeral(&self, node: &NodeId) -> bool {
        self.stored.is_ephemeral(node)
    }

    pub fn is_forgotten(&self, node: &NodeId) -> bool {
        self.stored.is_forgotten(node)
    }

    /// Whether `node` is an ephemeral member that is not alive in gossip, and can be forgotten now.
    pub(super) fn may_forget(&self, node: &NodeId) -> bool {
        let is_alive = self.observed.values().any(|seen| seen.is_alive() && seen.node.as_ref() == Some(node));
        if node == self.own_id() || is_alive || self.stored.damaged {
            return false;
        }

        let is_ephemeral_member =
            self.is_ephemeral(node) && self.ledger.is_member(node) && !self.stored.dormant.contains(node);
        is_ephemeral_member && (!self.has_signed(node) || self.allows_dormant(&[]))
    }

    /// Removes `node` from the ledger if it may be forgotten, and returns whether it may. A member that has signed a
    /// statement becomes dormant instead.
    pub(super) fn forget(&mut self, node: &NodeId) -> bool {
        if !self.may_forget(node) {
            return false;
        }

        let listed = || self.observed.iter().filter(|(_, seen)| seen.node.as_ref() == Some(node));
        let is_witnessed = listed().any(|(_, seen)| seen.status == Status::Left) && self.are_all_present();
        // Only failed names are changed in gossip. A name that has left may be restarting, and gossip can lose a pruned
        // live member permanently.
        let failed = listed().filter(|(_, seen)| seen.status == Status::Failed);
        // Marking the member as left makes all nodes forget it, and close their tunnels. But without the ephemeral tag
        // gossip would then list it for a day, so it is pruned instead.
        for (name, seen) in failed {
            let name = name.clone();
            let action = if seen.has_ephemeral_tag() { Action::MarkLeft(name) } else { Action::Forget(name) };
            self.actions.push_back(action);
        }
        self.log(Level::Info, format!("the ephemeral node {} is forgotten", self.name_of(node)));

        if self.has_signed(node) {
            self.stored.dormant.insert(node.clone());
            self.dormant_changed();
            return true;
        }

        self.ledger.remove_joins(node);
        self.stored.forgotten.push(node.clone());
        let lifetime = if is_witnessed { Duration::ZERO } else { FORGOTTEN_LIFETIME };
        self.forgotten_until.insert(node.clone(), self.now.boot() + lifetime);

        let in_gossip: BTreeSet<&NodeId> = self.observed.values().filter_map(|seen| seen.node.as_ref()).collect();
        // The oldest `excess` entries are over the limit.
        let excess = self.stored.forgotten.len().saturating_sub(MAX_FORGOTTEN);
        self.stored.forgotten.extract_if(..excess, |node| !in_gossip.contains(node)).for_each(drop);

        self.ledger_changed();
        true
    }

    /// Drops the forgotten identities that no member is likely to bring back.
    pub(super) fn expire_forgotten(&mut self) {
        if self.stored.forgotten.is_empty() || self.has_older_member() {
            return;
        }

        let mut deadlines = std::mem::take(&mut self.forgotten_until);
        let mut expired = BTreeSet::new();
        let in_gossip = BTreeSet::from_iter(self.observed.values().filter_map(|seen| seen.node.clone()));
        // A member's report may have made this node forget an identity before gossip showed its leave. If all members
        // are present, they have seen the leave, so the entry expires as soon as gossip drops the identity.
        if self.are_all_present() {
            let left = self.observed.values().filter(|seen| seen.status == Status::Left);
            deadlines.extend(left.filter_map(|seen| Some((seen.node.clone()?, Time::ZERO))));
        }
        for node in self.stored.forgotten.clone() {
            let until = deadlines.remove(&node).unwrap_or(self.now.boot() + FORGOTTEN_LIFETIME);
            if self.poll_deadline(until) && !in_gossip.contains(&node) {
                expired.insert(node);
            } else {
                self.forgotten_until.insert(node, until);
            }
        }

        if !expired.is_empty() {
            self.stored.forgotten.retain(|node| !expired.contains(node));
            self.drop_departed();
            self.storage.outdated = true;
        }
    }

    /// Keeps this node's mark equal to its setting, and sends it to each live member: the node may leave soon.
    pub(super) fn announce_mark(&mut self) {
        let own = self.own_id().clone();
        if self.is_ephemeral(&own) != self.ephemeral {
            let next = self.stored.marks.get(&own).map_or(0, |mark| mark.number.saturating_add(1));
            let mark = Mark::sign(&self.identity, next.max(self.now.unix().millis()), self.ephemeral);
            self.stored.marks.insert(own.clone(), mark);
            self.contacts.peers.values_mut().for_each(|contact| contact.was_sent_mark = false);
            self.storage.outdated = true;
        }
        if self.stored.marks.contains_key(&own) {
            let live = self.live_peers().filter_map(|peer| Some(self.ledger.join_of(peer.node)?.wireguard));
            for wireguard in live.collect::<Vec<_>>() {
                let contact = self.contacts.peers.entry(wireguard).or_default();
                if !contact.was_sent_mark {
                    contact.push = true;
                    contact.was_sent_mark = true;
                }
            }
        }
    }

    /// The marks of the members.
    pub(super) fn member_marks(&self) -> Marks {
        let marks = self.stored.marks.iter().filter(|(node, _)| self.ledger.is_member(node));
        marks.map(|(node, mark)| (node.clone(), *mark)).collect()
    }

    /// Merges the marks in a member's report, and forgets the nodes that the member has forgotten.
    pub(super) fn merge_marks(&mut self, report: &Report) {
        for (node, mark) in report.marks.iter().chain(&report.forgotten) {
            let is_newer = self.stored.marks.get(node).is_none_or(|known| known.number < mark.number);
            if is_newer && self.ledger.is_member(node) && mark.is_signed_by(node) {
                self.stored.marks.insert(node.clone(), *mark);
                self.storage.outdated = true;
            }
        }
        for node in report.forgotten.keys() {
            self.forget(node);
        }
    }

    /// Removes the joins of forgotten identities from a message. A join stays if the message has a statement that its
    /// identity has signed, or shows that the identity is no longer ephemeral. Returns the marks of the removed
    /// identities, and of the dormant ones.
    pub(super) fn strip_forgotten(&self, statements: &mut Vec<Statement>, report: Option<&Report>) -> Marks {
        let mut signers: BTreeSet<NodeId> = statements.iter().flat_map(|one| one.body.signers()).cloned().collect();
        if let Some(report) = report
            && let Some(guests) = &report.guests
        {
            signers.extend(guests.authors().cloned());
        }

        let mut marks = self.dormant_marks();
        statements.retain(|one| {
            let Body::Join(join) = &one.body else { return true };
            let is_stripped = self.stored.forgotten.contains(&join.node)
                && !signers.contains(&join.node)
                && !self.is_mark_revoked(&join.node, report);
            if is_stripped && let Some(mark) = self.stored.marks.get(&join.node) {
                marks.insert(join.node.clone(), *mark);
            }
            !is_stripped
        });
        marks
    }

    /// Whether `report` has a newer mark of `node`, by which that node is no longer ephemeral.
    fn is_mark_revoked(&self, node: &NodeId, report: Option<&Report>) -> bool {
        let Some(new) = report.and_then(|report| report.marks.get(node)) else { return false };
        let Some(old) = self.stored.marks.get(node) else { return false };
        !new.ephemeral && new.number > old.number && new.is_signed_by(node)
    }

    /// Drops what this node knows of identities that are no longer in the ledger.
    pub(super) fn drop_departed(&mut self) {
        let all = self.ledger.identities().chain(self.ledger.omitted());
        let (mut nodes, keys): (BTreeSet<_>, BTreeSet<_>) = all.map(|join| (&join.node, join.wireguard)).unzip();
        self.contacts.peers.retain(|key, _| keys.contains(key));
        self.guests.retain_peers(&keys);
        self.stored.addresses.retain(|node, _| nodes.contains(node));
        self.stored.takes_summaries.retain(|node, _| nodes.contains(node));
        self.stored.forgotten.retain(|node| !nodes.contains(node));
        self.forgotten_until.retain(|node, _| self.stored.forgotten.contains(node));
        nodes.extend(&self.stored.forgotten);
        nodes.insert(self.identity.node_id());
        self.stored.marks.retain(|node, _| nodes.contains(node));
    }
}
