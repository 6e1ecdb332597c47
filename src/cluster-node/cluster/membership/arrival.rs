//! Decides what becomes of a node's expulsions after it has started over with another key.
//!
//! There are two cases. If the node's whole cluster has changed the configured key, that cluster keeps the expulsions.
//! If another cluster has invited the node, that cluster must not get them. The first *unfamiliar* members, which were
//! not members of the former cluster, show the case: if one of them had the key before this node, this node was
//! invited. Until that is known, the node refuses the identities in its file `expelled`, but signs nothing.
//!
//! A cluster records its *founders*: the members at the time of its first invitation. The founders distinguish an
//! inviting cluster from an expelled node that got the new key early, and from another cluster with the same first key.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use log::Level;

use super::statement::{Body, Join, Statement};
use super::status::Standing;
use super::stored::Arrival;
use super::{CLOCK_SLACK, Membership};
use base::UnixTime;
use mesh::{Expelled, NodeId};

/// How long an unfamiliar member has to report its age. Version 0.1.0 reports none.
const REPORT_WAIT: Duration = Duration::from_secs(8);
/// A member that reports no age counts as having had the key before this node, if it appeared within this time of the
/// first other node.
const FIRST_CONTACT_WINDOW: Duration = Duration::from_secs(60);
/// Maximum number of founders that are recorded. Every report lists them.
const MAX_FOUNDERS: usize = 32;

impl Membership {
    /// Records the founders, if this is the cluster's first invitation.
    pub(super) fn record_invitation(&mut self) {
        if self.stored.founders.is_empty() && !self.stored.damaged && self.status().standing == Standing::Member {
            self.record_founders(self.ledger.members().map(|join| join.node.clone()).collect());
            self.push_to_all();
        }
    }

    /// Stores the founders, unless they are known.
    pub(super) fn record_founders(&mut self, founders: BTreeSet<NodeId>) {
        if self.stored.founders.is_empty() && !founders.is_empty() {
            self.stored.founders = founders.into_iter().take(MAX_FOUNDERS).collect();
            self.storage.outdated = true;
        }
    }

    /// The gossip addresses of the cluster that this node has left. Empty unless the founders show that another cluster
    /// has invited this node: a cluster that changes its configured key needs those addresses to find its members.
    pub(crate) fn abandoned_addresses(&self) -> BTreeSet<SocketAddr> {
        let founders = &self.stored.founders;
        let previous = &self.stored.previous_addresses;
        let has_moved = !founders.contains(self.own_id()) && founders.iter().any(|node| !previous.contains_key(node));
        if !has_moved {
            return BTreeSet::new();
        }

        previous.values().filter(|at| !self.stored.addresses.values().any(|used| used == *at)).copied().collect()
    }

    /// Whether the cluster still has founders, and no barrier among `statements` names one of them.
    pub(super) fn names_no_founder(&self, statements: &[Statement]) -> bool {
        let founders = &self.stored.founders;
        founders.iter().any(|node| self.ledger.is_member(node))
            && !founders.iter().any(|node| is_named(node, statements))
    }

    /// For how long this node has had its ledger. Unlike a time of day, this duration can be compared between nodes
    /// whose clocks are wrong.
    pub(super) fn age(&self) -> Duration {
        // The wall clock of a machine without a battery jumps soon after its start. So the clock since boot is used if
        // the ledger began during this run.
        match self.empty_since {
            Some(since) => self.now.boot().since(since),
            None => self.stored_age(),
        }
    }

    fn stored_age(&self) -> Duration {
        let since = self.stored.began.or_else(|| self.first_join(|_| true));
        since.map_or(Duration::ZERO, |since| self.now.unix().since(since))
    }

    /// Corrects the stored age after the clock was set, so that the next run of the agent has the right age.
    pub(super) fn store_age(&mut self) {
        let began = Some(self.now.unix() - self.age());
        if self.age().abs_diff(self.stored_age()) > CLOCK_SLACK && self.stored.began != began {
            self.stored.began = began;
            self.storage.outdated = true;
        }
    }

    /// When this node first accepted one of the selected joins.
    fn first_join(&self, select: impl Fn(&Join) -> bool) -> Option<UnixTime> {
        let joins = self.ledger.entries().filter(|(_, entry)| entry.statement.body.join().is_some_and(&select));
        joins.map(|(_, entry)| entry.accepted()).min()
    }

    /// Decides whether the expulsions of the former cluster are imported or discarded, as soon as the unfamiliar
    /// members show which case applies.
    pub(super) fn settle_arrival(&mut self) {
        // The next state is `None` when nothing is left to decide. An early return keeps the present state.
        let next = match &self.stored.arrival {
            None => return,
            Some(Arrival::Invited) => {
                // The state stays until the file has no line of the former cluster. Otherwise such a line would be
                // imported after a restart.
                let mut lines = self.imports.file.iter().flat_map(Expelled::iter);
                if !lines.all(|line| self.ledger.is_expelled(&line.node_id)) {
                    return;
                }
                None
            }
            Some(Arrival::Undecided { .. }) if self.imports.queued.is_empty() => None,
            Some(Arrival::Undecided { familiar }) => {
                let others = self.ledger.members().filter(|join| join.node != *self.own_id());
                let unfamiliar: Vec<Join> = others.filter(|join| !familiar.contains(&join.node)).cloned().collect();
                let knows_founder = !self.stored.founders.is_disjoint(familiar);
                let answers: Vec<_> = unfamiliar.iter().map(|join| self.poll_inviter(join, knows_founder)).collect();
                let has_inviter = answers.contains(&Some(true));
                let must_wait = answers.is_empty() || answers.contains(&None);

                if has_inviter {
                    self.drop_former_thefts();
                    self.imports.queued.clear();
                    let text = "this node has joined an existing cluster, whose expulsions replace its own";
                    self.log(Level::Info, text.to_owned());
                    Some(Arrival::Invited)
                } else if must_wait {
                    return;
                } else {
                    None
                }
            }
        };

        self.stored.arrival = next;
        self.storage.outdated = true;
    }

    /// Whether this unfamiliar member shows that another cluster has invited this node; `None` while it is being asked.
    /// `knows_founder`: a founder was a member of this node's former cluster.
    fn poll_inviter(&mut self, member: &Join, knows_founder: bool) -> Option<bool> {
        let is_expelled = self.imports.queued.iter().any(|one| one.node_id == member.node);
        let is_invited = !self.stored.founders.is_empty() && !self.stored.founders.contains(self.own_id());
        // The founders take precedence over the ages, which are wrong after a whole boot with an unset clock.
        if is_invited && !knows_founder && !is_expelled {
            return Some(true);
        }
        let was_first = self.was_there_first(member)?;
        // An ephemeral container of the former cluster has a new identity after its restart.
        let may_be_former = is_expelled || self.is_ephemeral(&member.node);
        if was_first && may_be_former && !is_invited {
            // The member may have moved to another cluster, whose other members are about to appear.
            let has_waited = self.ask_once(member);
            return if has_waited { Some(false) } else { None };
        }
        Some(was_first)
    }

    /// Schedules one exchange with this member, and returns whether the time for its answer is over.
    fn ask_once(&mut self, member: &Join) -> bool {
        let contact = self.contacts.peers.entry(member.wireguard).or_default();
        if contact.age_asked_at.is_none() {
            contact.push = true;
        }
        let asked_at = *contact.age_asked_at.get_or_insert(self.now.boot());
        self.poll_deadline(asked_at + REPORT_WAIT)
    }

    /// Whether this member had the key before this node; `None` while it is being asked.
    fn was_there_first(&mut self, member: &Join) -> Option<bool> {
        let now = self.now.boot();
        let own_age = self.age();
        let contact = self.contacts.peers.entry(member.wireguard).or_default();
        if let Some(reported_ms) = contact.report.as_ref().and_then(|report| report.age_ms) {
            let member_age = Duration::from_millis(reported_ms).saturating_add(now.since(contact.reported_at));
            return Some(member_age >= own_age);
        }

        // Without a reported age, the time at which this node met the member decides.
        let first_contact = self.first_join(|join| join.node != *self.own_id())?;
        let met = self.first_join(|join| join.node == member.node)?;
        let has_waited = self.ask_once(member);
        if !has_waited {
            return None;
        }
        Some(met <= first_contact + FIRST_CONTACT_WINDOW)
    }
}

/// Whether a barrier among `statements` lists or expels `node`.
fn is_named(node: &NodeId, statements: &[Statement]) -> bool {
    let mut bodies = statements.iter().map(|one| &one.body);
    bodies.any(|body| matches!(body, Body::Barrier(one) if one.knows.contains(node) || one.expels(node)))
}
