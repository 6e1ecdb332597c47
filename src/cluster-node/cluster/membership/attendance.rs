//! Decides whether this node reaches enough members to sign a barrier. A barrier excludes every identity that its
//! author does not know, and new nodes may have joined through the members that this node does not reach.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::Membership;
use super::command::Refused;
use super::departures::REJOIN_GRACE;
use super::statement::Join;
use crate::Status;
use mesh::{Expulsion, WgKey};

/// The result of an exchange shows for this long whether a member answers. Gossip's list alone does not show that:
/// after this node was suspended, the list may be weeks old.
const MAX_ATTEMPT_AGE: Duration = Duration::from_secs(10);

impl Membership {
    /// Fails unless most of the permanent members that stay after `expels` have just answered, or `force` is set. If
    /// the result depends on members that were not asked recently, it starts exchanges with them, and fails with
    /// [`Refused::NotYet`].
    pub(super) fn check_attendance(&mut self, expels: &[Expulsion], force: bool) -> Result<(), Refused> {
        if force {
            return Ok(());
        }

        let mut unasked = BTreeSet::new();
        let mut silent = BTreeSet::new();
        let mut missed = BTreeMap::new();
        for (peer, listed) in self.direct_peers() {
            let last = self.contacts.peers.get(&peer).and_then(|contact| contact.last_attempt);
            match last.filter(|attempt| self.now.boot() < attempt.ended_at + MAX_ATTEMPT_AGE) {
                Some(attempt) if attempt.is_reached => {}
                Some(attempt) if attempt.address == listed => {
                    silent.insert(peer);
                }
                // The member may have moved. It is silent only once it has failed where gossip lists it.
                Some(_) => {
                    unasked.insert(peer);
                    missed.insert(peer, listed);
                }
                None => {
                    unasked.insert(peer);
                }
            }
        }

        let absent = self.absent_majority_with(expels, &silent);
        if !absent.is_empty() {
            let is_early = self.connected_since.is_none_or(|since| self.now.boot() < since + REJOIN_GRACE);
            return Err(if is_early { Refused::NotYet } else { Refused::Isolated(absent) });
        }
        // No exchange is needed if the majority holds even without the unasked members.
        let unconfirmed = &silent | &unasked;
        if self.absent_majority_with(expels, &unconfirmed).is_empty() {
            return Ok(());
        }
        for peer in unasked {
            self.contacts.peers.entry(peer).or_default().next_address = missed.remove(&peer);
            self.push_to(peer);
        }
        Err(Refused::NotYet)
    }

    /// Whether every permanent member is alive.
    pub(super) fn are_all_present(&self) -> bool {
        let listed = self.by_node();
        let mut permanent = self.ledger.members().map(|join| &join.node).filter(|node| !self.is_ephemeral(node));
        permanent.all(|node| listed.get(node).is_some_and(|seen| seen.is_alive()))
    }

    /// The names of the absent ones among the permanent members that stay after `expels`. Empty if most are alive.
    pub(super) fn absent_majority(&self, expels: &[Expulsion]) -> Vec<String> {
        self.absent_majority_with(expels, &BTreeSet::new())
    }

    /// Like [`Self::absent_majority`], but counts the `silent` members as absent too.
    fn absent_majority_with(&self, expels: &[Expulsion], silent: &BTreeSet<WgKey>) -> Vec<String> {
        let listed = self.by_node();
        let has_peers = self.live_peers().next().is_some();
        let status = |join: &Join| listed.get(&join.node).map(|seen| seen.status);

        let mut alive: BTreeSet<&String> = BTreeSet::new();
        let mut absent: BTreeSet<&String> = BTreeSet::new();
        for join in self.ledger.members() {
            // A node that has met no peer since its start does not know what happened while it was off. So for such a
            // node the members in `expels` still count.
            let is_leaving = self.contacts.has_met_any && expels.iter().any(|one| one.node_id == join.node);
            // A member that has left does not count, unless this node has no peers: the member may then be back
            // unnoticed.
            let has_left = has_peers && status(join) == Some(Status::Left);
            if self.is_ephemeral(&join.node) || is_leaving || has_left {
                continue;
            }

            let answers = status(join) == Some(Status::Alive) && !silent.contains(&join.wireguard);
            if join.node == *self.own_id() || answers {
                alive.insert(&join.name);
            } else {
                absent.insert(&join.name);
            }
        }

        // A reinstalled machine is a member twice, under one name.
        absent.retain(|name| !alive.contains(name));
        if absent.len() < alive.len() { Vec::new() } else { absent.into_iter().cloned().collect() }
    }
}
