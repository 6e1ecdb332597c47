//! Decides what becomes of a node's expulsions after it has started over with another key.
//!
//! Either its whole cluster has changed the configured key, and keeps its expulsions, or another cluster has invited
//! it, and must not get them. The first *unfamiliar* members tell the cases apart: those that were not members of the
//! former cluster. If one of them had the key before this node, this node was invited. Until then, the node refuses the
//! identities in its file `expelled`, but signs nothing.

use log::Level;

use super::Membership;
use super::statement::Join;
use super::stored::Arrival;
use mesh::Expelled;

/// How long an unfamiliar member has to report its age. Version 0.1.0 reports none.
const REPORT_WAIT_MS: u64 = 8_000;
/// A member without an age was there first if it appeared within this time of the first other node.
const FIRST_CONTACT_MS: u64 = 60_000;

impl Membership {
    /// For how long this node has had its ledger, in milliseconds. Unlike a time, it compares across wrong clocks.
    pub(super) fn age_ms(&self) -> u64 {
        // The wall clock of a machine without a battery jumps soon after its start.
        if let Some(since_ms) = self.empty_ms {
            return self.now.boot_ms.saturating_sub(since_ms);
        }
        self.first_join_ms(|_| true).map_or(0, |since_ms| self.now.unix_ms.saturating_sub(since_ms))
    }

    /// When this node first accepted one of the selected joins.
    fn first_join_ms(&self, select: impl Fn(&Join) -> bool) -> Option<u64> {
        let joins = self.ledger.entries().filter(|(_, entry)| entry.statement.body.join().is_some_and(&select));
        joins.map(|(_, entry)| entry.accepted_ms).min()
    }

    /// Releases or discards the expulsions of the former cluster, once there is evidence.
    pub(super) fn settle_arrival(&mut self) {
        let next = match &self.stored.arrival {
            None => return,
            Some(Arrival::Invited) => {
                // After a restart, a line that is still in the file would be imported.
                let mut lines = self.legacy.file.iter().flat_map(Expelled::iter);
                if !lines.all(|line| self.ledger.is_expelled(&line.node_id)) {
                    return;
                }
                None
            }
            Some(Arrival::Undecided { .. }) if self.legacy.imports.is_empty() => None,
            Some(Arrival::Undecided { familiar }) => {
                let others = self.ledger.members().filter(|join| join.node != *self.own_id());
                let unfamiliar: Vec<Join> = others.filter(|join| !familiar.contains(&join.node)).cloned().collect();
                let answers: Vec<Option<bool>> = unfamiliar.iter().map(|join| self.was_there_first(join)).collect();
                if answers.contains(&Some(true)) {
                    self.legacy.imports.retain(|import| import.source.is_some());
                    let text = "this node has joined an existing cluster, whose expulsions replace its own";
                    self.log(Level::Info, text.to_owned());
                    Some(Arrival::Invited)
                } else if answers.is_empty() || answers.contains(&None) {
                    return;
                } else {
                    None
                }
            }
        };
        (self.stored.arrival, self.storage.outdated) = (next, true);
    }

    /// Whether this member had the key before this node; `None` while it is being asked.
    fn was_there_first(&mut self, member: &Join) -> Option<bool> {
        let (now_ms, own_ms) = (self.now.boot_ms, self.age_ms());
        let contact = self.contacts.peers.entry(member.wireguard).or_default();
        if let Some(age_ms) = contact.report.as_ref().and_then(|report| report.age_ms) {
            return Some(age_ms.saturating_add(now_ms - contact.reported_ms) >= own_ms);
        }
        contact.push |= contact.age_asked_ms.is_none();
        let asked_ms = *contact.age_asked_ms.get_or_insert(now_ms);
        let first_ms = self.first_join_ms(|join| join.node != *self.own_id())?;
        let met_ms = self.first_join_ms(|join| join.node == member.node)?;
        self.reached(asked_ms + REPORT_WAIT_MS).then_some(met_ms <= first_ms.saturating_add(FIRST_CONTACT_MS))
    }
}
