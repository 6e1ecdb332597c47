//! Enters the result of a round into the journal, and decides which node is to blame.

use std::collections::BTreeMap;
use std::time::Duration;

use super::health::Health;
use super::journal::{Entry, FLAP_WEIGHT, Journal, MAX_ENTRIES, SHUT_DOWN, Subject};
use super::post::{ERROR_PREFIX, plain_name};
use super::view::{Presence, View};
use findings::{Finding, Kind};

/// What the sender has learnt in a round.
pub(super) struct Round<'a> {
    pub own: &'a str,
    pub view: &'a View,
    /// The answers, by the names of their nodes.
    pub answers: &'a BTreeMap<String, Health>,
    /// The time since the previous round of any sender.
    pub elapsed: Duration,
    pub after: Duration,
}

/// A finding and its node.
struct Seen<'a> {
    node: &'a str,
    finding: Finding,
    /// What its start adds to the flaps.
    weight: u8,
    /// Whether it follows from the fault of another node, or from a disk that takes no writes.
    is_explained: bool,
}

impl Round<'_> {
    /// Enters the round into the journal. Returns the full message of each finding that was seen, because the journal
    /// stores only a shortened text.
    pub(super) fn record(&self, journal: &mut Journal) -> BTreeMap<Subject, String> {
        let muted = journal.settle_muted();
        let mut seen = self.findings(journal);
        // An open fault stays, even if another fault explains it now. A muted fault is never open.
        let is_open = |subject: &Subject| journal.entries().get(subject).is_some_and(Entry::is_open);
        seen.retain(|subject, it| {
            is_open(subject) || (!it.is_explained && !subject.is_muted(&it.finding.text, &muted))
        });
        self.add_arrivals(journal, &mut seen);

        let unseen = journal.faults().map(|(subject, _)| subject).filter(|subject| !seen.contains_key(subject));
        for subject in unseen.cloned().collect::<Vec<_>>() {
            journal.update(&subject, |entry| self.miss(&subject, entry));
        }

        // At most half of the journal is filled here. The rest is reserved for entries that are no longer seen.
        let mut messages = BTreeMap::new();
        for (subject, Seen { node, finding, weight, .. }) in seen.into_iter().take(MAX_ENTRIES / 2) {
            let message = if finding.is_error() { format!("{ERROR_PREFIX}{finding}") } else { finding.to_string() };
            if !finding.is_event {
                journal.update(&subject, |entry| entry.see(node, &message, weight, self.elapsed, self.after));
            } else if !journal.entries().contains_key(&subject) {
                journal.update(&subject, |entry| *entry = Entry::event(node, &message));
            }
            messages.insert(subject, message);
        }
        journal.age(self.elapsed);

        if journal.entries().len() > MAX_ENTRIES {
            // An event that is dropped while it is still seen would be reported again.
            let mut kept: Vec<Subject> = messages.keys().cloned().collect();
            kept.extend(journal.mutes().cloned());
            kept.push(first_round());
            // The change to 0 only makes `update` give each entry the newest version, so that `trim` drops it last.
            for subject in &kept {
                journal.update(subject, |entry| entry.version = 0);
            }
            journal.trim();
        }
        messages
    }

    /// Whether several living members are all silent. The fault then lies with the sender, which may have no tunnels,
    /// for example.
    pub(super) fn is_deaf(&self) -> bool {
        self.view.names(Presence::Alive).count() > 2 && self.answers.keys().all(|name| name == self.own)
    }

    /// Handles a fault that was not seen. A reported fault has ended only if a node has checked for it.
    fn miss(&self, subject: &Subject, entry: &mut Entry) {
        if subject.kind.is_of_kubernetes() {
            if self.has_inspected(&subject.kind) {
                entry.miss(self.elapsed, self.after);
            } else {
                entry.mark_unchecked(self.elapsed, self.after);
            }
            return;
        }
        let Some(member) = self.view.members.get(&entry.node).filter(|member| !member.is_ephemeral) else {
            return entry.settle();
        };

        let answer = self.answers.get(&entry.node);
        let has_ended = match subject.kind {
            Kind::Missing => member.presence != Presence::Unknown,
            // A sender of 0.2.0 has posted every error of a node under this kind, so the fault ends when the node has
            // none.
            Kind::Unhealthy if entry.is_open() && entry.text.starts_with(ERROR_PREFIX) => {
                answer.is_some_and(|health| health.problem.is_none())
            }
            Kind::Unhealthy => answer.is_some(),
            // A k3s agent has reported that it reaches no server, and may stay off. Any inspection of Kubernetes shows
            // that a server answers again.
            Kind::K3s if subject.node.is_empty() && self.has_inspected(&Kind::Kubernetes) => true,
            // The cause has changed, but the node still runs no pods, so it has not recovered.
            Kind::K3s if entry.is_open() && answer.is_some_and(Health::runs_no_pods) => {
                entry.lasted = Duration::ZERO;
                false
            }
            _ => answer.is_some_and(|health| !health.is_partial),
        };

        let is_gone = matches!(member.presence, Presence::Left | Presence::Lost);
        if has_ended || (is_gone && !entry.is_open()) {
            entry.miss(self.elapsed, self.after);
        } else {
            entry.mark_unchecked(self.elapsed, self.after);
        }
    }

    /// Whether a node has checked for this kind in Kubernetes, or no member has k3s any more.
    fn has_inspected(&self, kind: &Kind) -> bool {
        let complete_answers = self.answers.values().filter(|health| !health.is_partial);
        let mut inspected = complete_answers.flat_map(|health| health.inspected.iter().flatten());
        if inspected.any(|it| it == kind) {
            return true;
        }

        let has_no_k3s = |health: &Health| !health.is_partial && health.inspected.is_none();
        self.view.members.keys().all(|name| self.answers.get(name).is_some_and(has_no_k3s))
    }

    fn findings(&self, journal: &Journal) -> BTreeMap<Subject, Seen<'_>> {
        // While nodes reboot in turn, the others may have a finding at each reboot. Such findings must not count as
        // flapping.
        let is_in_flux = journal.faults().any(|(subject, entry)| {
            let is_steady = entry.is_open() && entry.is_present && entry.flaps <= FLAP_WEIGHT;
            subject.kind == Kind::Missing && !is_steady
        });

        let mut seen = BTreeMap::new();
        for (node, member) in self.view.members.iter().filter(|(_, member)| !member.is_ephemeral) {
            let answer = if member.presence == Presence::Alive { self.answers.get(node) } else { None };
            let mut findings = Vec::from_iter(self.outage(node, member.presence));
            if let Some(health) = answer {
                findings.extend(health.all());
            }

            for finding in findings {
                let weight = match &finding.kind {
                    Kind::Missing if member.presence == Presence::Left => FLAP_WEIGHT / 2,
                    Kind::Missing => FLAP_WEIGHT,
                    // Each ordinary deployment lacks pods for a moment.
                    kind if is_in_flux || kind.is_of_kubernetes() => 0,
                    _ => FLAP_WEIGHT,
                };

                let scope = if finding.is_cluster_wide { String::new() } else { node.clone() };
                let subject = Subject { kind: finding.kind.clone(), node: scope, key: finding.key.clone() };
                let is_explained =
                    self.is_explained(&finding) || answer.is_some_and(|it| it.is_due_to_storage(&finding));
                seen.entry(subject).or_insert(Seen { node, finding, weight, is_explained });
            }
        }
        seen
    }

    /// The finding that a node cannot report by itself: that it is gone, or silent.
    fn outage(&self, node: &str, presence: Presence) -> Option<Finding> {
        let unhealthy = |text: &str, remedy: &str| Some(Finding::warning(Kind::Unhealthy, "", text, remedy));

        match presence {
            Presence::Unknown => None,
            Presence::Left => {
                let id = Subject { kind: Kind::Missing, node: node.to_owned(), key: String::new() }.shutdown_id();
                let step = format!("switch it on; if that is its habit: node-agent alerts mute {id}");
                Some(missing_node(node, SHUT_DOWN, &step))
            }
            Presence::Lost => Some(missing_node(node, "missing", "check its power and its network")),
            Presence::Alive if self.is_deaf() => {
                let remedy = "check that its UDP port for WireGuard is open, and run 'node-agent nodes' there";
                if node == self.own { unhealthy("gets no answer from any other member", remedy) } else { None }
            }
            Presence::Alive if self.answers.contains_key(node) => None,
            Presence::Alive if self.unreachable_from(self.own).any(|peers| peers.iter().any(|peer| peer == node)) => {
                let remedy = "check that its UDP port for WireGuard is open, and run 'node-agent status' there";
                unhealthy("alive, but its tunnel is down", remedy)
            }
            Presence::Alive => unhealthy("alive, but its node-agent does not answer", "run 'node-agent status' there"),
        }
    }

    /// The peers in each finding of `node` about its tunnels.
    fn unreachable_from(&self, node: &str) -> impl Iterator<Item = &Vec<String>> {
        let findings = self.answers.get(node).into_iter().flat_map(|health| &health.findings);
        findings.filter(|finding| finding.kind == Kind::Tunnel).map(|finding| &finding.peers)
    }

    /// Whether `finding` names peers, and each of them is to blame for it.
    fn is_explained(&self, finding: &Finding) -> bool {
        !finding.peers.is_empty() && finding.peers.iter().all(|peer| self.is_to_blame(peer, finding))
    }

    /// Whether `peer` is gone or silent, or has lost more tunnels than the node with `finding`.
    fn is_to_blame(&self, peer: &str, finding: &Finding) -> bool {
        match self.view.members.get(peer).map(|member| member.presence) {
            Some(Presence::Left | Presence::Lost) => true,
            Some(Presence::Alive) => {
                !self.answers.contains_key(peer) || self.unreachable_from(peer).any(|it| it.len() > finding.peers.len())
            }
            Some(Presence::Unknown) | None => false,
        }
    }

    /// Adds an event for each member and guest. Those that were there before alerts began count as already posted.
    fn add_arrivals<'a>(&'a self, journal: &mut Journal, seen: &mut BTreeMap<Subject, Seen<'a>>) {
        let members = self.view.members.iter().filter(|(_, member)| !member.is_ephemeral);
        let knows_members =
            journal.entries().keys().any(|known| known.kind == Kind::NewMember && !known.key.is_empty());
        // A node that was alone and now has several peers has joined an existing cluster. Its members are not new.
        let has_joined = !knows_members && members.clone().count() > 2;
        let is_baseline = !journal.entries().contains_key(&first_round()) || has_joined;
        journal.update(&first_round(), mark_reported);

        let mut arrivals: Vec<(Kind, &String, &String)> = Vec::new();
        // A node that is alone records no arrival for itself: the cluster that it may join will report it.
        if self.view.members.len() > 1 {
            arrivals.extend(members.map(|(name, member)| (Kind::NewMember, &member.id, name)));
        }
        arrivals.extend(self.view.guests.iter().map(|(key, name)| (Kind::NewGuest, key, name)));

        for (kind, key, node) in arrivals {
            let subject = Subject { kind: kind.clone(), node: String::new(), key: key.clone() };
            let is_own_arrival = !knows_members && kind == Kind::NewMember && node == self.own;
            if is_baseline || is_own_arrival {
                journal.update(&subject, mark_reported);
            }

            let name = plain_name(node);
            let (text, remedy) = if journal.entries().contains_key(&subject) {
                // The event is recorded already, so it needs no text.
                ("", String::new())
            } else if kind == Kind::NewMember {
                ("a new member", format!("if it is not yours: node-agent expel {name}"))
            } else {
                ("a new guest", format!("if it is not yours: node-agent guest remove {name}"))
            };
            let finding = Finding::event(kind, "", text, remedy);
            seen.insert(subject, Seen { node, finding, weight: 0, is_explained: false });
        }
    }
}

/// The finding about a node that is gone. `step` is what the owner should try first.
fn missing_node(node: &str, text: &str, step: &str) -> Finding {
    let remedy = format!("{step}; if it is gone for good: node-agent remove {}", plain_name(node));
    Finding::warning(Kind::Missing, "", text, remedy)
}

/// Makes `entry` an event that the owner already knows of.
fn mark_reported(entry: &mut Entry) {
    entry.is_event = true;
    entry.posts = 1;
}

/// The entry which shows that a sender has recorded the members and guests.
fn first_round() -> Subject {
    Subject { kind: Kind::NewMember, node: String::new(), key: String::new() }
}
