//! Enters the result of a round into the journal.

use std::collections::{BTreeMap, BTreeSet};

use super::finding::{Finding, Kind};
use super::journal::{Entry, FLAP_WEIGHT, Journal, MAX_ENTRIES, Subject};
use super::message::Health;
use super::post::plain_name;
use super::view::{Presence, View};

/// What the sender has learnt in a round.
pub(super) struct Round<'a> {
    pub own: &'a str,
    pub view: &'a View,
    /// The answers, by the names of their nodes.
    pub answers: &'a BTreeMap<String, Health>,
    /// The nodes whose version tells its health, and no findings.
    pub older: &'a BTreeSet<String>,
    /// The time since the previous round of any sender.
    pub elapsed_ms: u64,
    pub after_ms: u64,
}

/// A finding, its node, and what its start adds to the flaps.
struct Seen<'a> {
    node: &'a str,
    finding: Finding,
    weight: u8,
}

impl Round<'_> {
    pub(super) fn record(&self, journal: &mut Journal) {
        let mut seen = self.findings(journal);
        self.arrivals(journal, &mut seen);
        // Half of the journal stays for what is no longer seen.
        while seen.len() > MAX_ENTRIES / 2 {
            seen.pop_last();
        }
        let unseen = journal
            .entries()
            .iter()
            .filter(|(subject, entry)| !entry.is_event && !entry.is_settled() && !seen.contains_key(subject));
        for subject in unseen.map(|(subject, _)| subject.clone()).collect::<Vec<_>>() {
            journal.update(&subject, |entry| self.miss(&subject, entry));
        }
        for (subject, Seen { node, finding, weight }) in &seen {
            if !finding.is_event {
                journal
                    .update(subject, |entry| entry.see(node, &finding.text, *weight, self.elapsed_ms, self.after_ms));
            } else if !journal.entries().contains_key(subject) {
                let (node, text) = ((*node).to_owned(), finding.text.clone());
                journal.update(subject, |entry| *entry = Entry { is_event: true, node, text, ..Entry::default() });
            }
        }
        if journal.entries().len() > MAX_ENTRIES {
            // An event that is dropped while it is still seen would be reported again.
            seen.keys().chain([&first_round()]).for_each(|subject| journal.update(subject, |entry| entry.version = 0));
            journal.trim();
        }
    }

    /// Handles a fault that was not seen. It has ended only if its node says so.
    fn miss(&self, subject: &Subject, entry: &mut Entry) {
        let Some(member) = self.view.members.get(&entry.node).filter(|member| !member.is_ephemeral) else {
            return entry.close();
        };
        let has_answered = if subject.kind == Kind::Unhealthy {
            self.answers.contains_key(&entry.node) || member.presence == Presence::Mute
        } else {
            self.answers.contains_key(&entry.node) && !self.older.contains(&entry.node)
        };
        let is_off = matches!(member.presence, Presence::Left | Presence::Lost);
        if has_answered
            || subject.kind == Kind::Missing
            || is_off && subject.kind == Kind::Unhealthy && !entry.is_open()
        {
            entry.miss(self.elapsed_ms, self.after_ms);
        }
    }

    fn findings(&self, journal: &Journal) -> BTreeMap<Subject, Seen<'_>> {
        // While nodes reboot in turn, the others may fail their health checks at each reboot.
        let mut entries = journal.entries().iter();
        let is_in_flux = entries.any(|(subject, entry)| {
            subject.kind == Kind::Missing
                && !entry.is_settled()
                && !(entry.is_open() && entry.is_present && entry.flaps <= FLAP_WEIGHT)
        });
        let unhealthy_weight = if is_in_flux { 0 } else { FLAP_WEIGHT };
        // If several living members are all silent, the fault is the sender's, such as a lack of tunnels.
        let is_deaf = self.view.names(Presence::Alive).count() > 2 && self.answers.keys().all(|name| name == self.own);
        let mut seen = BTreeMap::new();
        for (node, member) in self.view.members.iter().filter(|(_, member)| !member.is_ephemeral) {
            let mut add = |finding: Finding, weight| {
                let scope = if finding.is_cluster_wide { String::new() } else { node.clone() };
                let subject = Subject { kind: finding.kind.clone(), node: scope, key: finding.key.clone() };
                seen.entry(subject).or_insert(Seen { node, finding, weight });
            };
            let missing = |what: &str| {
                let text = format!("{what}; if it is gone for good: node-agent remove {}", plain_name(node));
                Finding::fault(Kind::Missing, "", text)
            };
            let unhealthy = |text: String| Finding::fault(Kind::Unhealthy, "", text);
            match (member.presence, self.answers.get(node)) {
                (Presence::Mute, _) => {}
                (Presence::Alive, None) if is_deaf && node != self.own => {}
                (Presence::Left, _) => add(missing("missing since it was shut down; switch it on"), FLAP_WEIGHT / 2),
                (Presence::Lost, _) => add(missing("missing; check its power and its network"), FLAP_WEIGHT),
                (Presence::Alive, None) => {
                    let text = "alive, but its node-agent does not answer; run 'node-agent status' there";
                    add(unhealthy(text.to_owned()), unhealthy_weight);
                }
                (Presence::Alive, Some(Health { problem, findings })) => {
                    if let Some(problem) = problem {
                        let problem: String = problem.chars().take(MAX_PROBLEM_CHARS).collect();
                        add(
                            unhealthy(format!("unhealthy: {problem}; run 'node-agent status' there")),
                            unhealthy_weight,
                        );
                    } else if is_deaf {
                        let text = "gets no answer from any other member; run 'node-agent nodes' there";
                        add(unhealthy(text.to_owned()), unhealthy_weight);
                    }
                    findings.iter().for_each(|finding| add(finding.clone().sanitized(), FLAP_WEIGHT));
                }
            }
        }
        seen
    }

    /// Adds an event for each member and guest. Those that were there before alerts began count as told.
    fn arrivals<'a>(&'a self, journal: &mut Journal, seen: &mut BTreeMap<Subject, Seen<'a>>) {
        let members = self.view.members.iter().filter(|(_, member)| !member.is_ephemeral);
        let knows_members =
            journal.entries().keys().any(|known| known.kind == Kind::NewMember && !known.key.is_empty());
        // A node that was alone and now has several peers has joined them, and not they it.
        let is_baseline =
            !journal.entries().contains_key(&first_round()) || !knows_members && members.clone().count() > 2;
        let told = |entry: &mut Entry| (entry.is_event, entry.posts) = (true, 1);
        journal.update(&first_round(), told);
        // A node that is alone leaves its own arrival to the cluster that it may join.
        let members =
            members.filter(|_| self.view.members.len() > 1).map(|(name, member)| (Kind::NewMember, &member.id, name));
        for (kind, key, node) in members.chain(self.view.guests.iter().map(|(key, name)| (Kind::NewGuest, key, name))) {
            let subject = Subject { kind: kind.clone(), node: String::new(), key: key.clone() };
            if is_baseline || !knows_members && kind == Kind::NewMember && node == self.own {
                journal.update(&subject, told);
            }
            let text = match kind {
                _ if journal.entries().contains_key(&subject) => String::new(),
                Kind::NewMember => format!("a new member; if it is not yours: node-agent expel {}", plain_name(node)),
                _ => format!("a new guest; if it is not yours: node-agent guest remove {}", plain_name(node)),
            };
            seen.insert(subject, Seen { node, finding: Finding::event(kind, "", text), weight: 0 });
        }
    }
}

/// The part of a node's problem that fits into a finding beside the advice.
const MAX_PROBLEM_CHARS: usize = 250;

/// The entry which shows that a sender has recorded the members and guests.
fn first_round() -> Subject {
    Subject { kind: Kind::NewMember, node: String::new(), key: String::new() }
}
