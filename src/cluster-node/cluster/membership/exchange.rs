//! The exchange of statements between two nodes. The target key travels in a report, which only a member gets.
//!
//! A request lists the digests of its sender's statements, and the response carries the statements that the sender
//! lacks. If the responder lacks some too, a second request carries those.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use log::Level;

use super::contacts::{Attempt, Request};
use super::event::{NoResponse, Ticket};
use super::mark::Marks;
use super::message::{Message, PROBE, Probe, REQUEST, RESPONSE, Report};
use super::statement::{Barrier, Body, Bytes, Digest, Statement};
use super::status::Dispute;
use super::verdict::Anchors;
use super::{Action, Membership};
use crate::span::millis;
use mesh::WgKey;

/// Maximum number of addresses of one target that are probed.
const MAX_PROBED_ADDRESSES: usize = 4;

impl Membership {
    /// Sends a request. For a second request, `theirs` has the digests from the receiver's response.
    pub(super) fn request(&mut self, to: WgKey, address: SocketAddr, theirs: Option<&BTreeSet<Digest>>) {
        let nonce = Bytes(*self.generator.draw());
        let is_member = self.ledger.member_with(to).is_some();
        let mut statements = match theirs {
            // This node has lost an expulsion, so it sends no statements. A member that is recovering too fetches them
            // by its own requests.
            Some(_) if self.lacks_expulsion() => Vec::new(),
            Some(theirs) => self.missing(theirs),
            None => self.exclusion_proof(to, &[]),
        };
        statements.extend(self.own_join());

        let have = if is_member { self.ledger.valid().clone() } else { BTreeSet::new() };
        let message = Message { nonce, have, statements, report: self.report_for(to, theirs) };
        if let Some(bytes) = message.seal(REQUEST, &self.identity, to, &self.generator.draw()) {
            let ticket = self.contacts.begin(Request::Exchange { to, address, nonce, follow_up: theirs.is_some() });
            self.actions.push_back(Action::Send(ticket, self.contacts.route(to, address), bytes));
        }
    }

    /// The response to a direct request; `None` if it is not for this node.
    pub(super) fn serve(&mut self, bytes: &[u8]) -> Option<Vec<u8>> {
        if bytes.first() == Some(&PROBE) {
            let probe = Probe::decode(bytes, self.ledger.keys())?;
            let in_use = self.ring().iter().chain(self.target_key()).any(|key| *key.id() == probe.key);
            if in_use || !self.is_member() || self.stored.damaged {
                return None;
            }
            return Some(probe.answer(self.wireguard));
        }

        let (from, request) = Message::open(REQUEST, &self.identity, bytes)?;
        if self.is_distrusted(from) {
            return None;
        }
        let Message { nonce, have: theirs, mut statements, report } = request;
        let is_sender_intact = report.as_ref().is_some_and(|report| !report.damaged);
        let forgotten = self.strip_forgotten(&mut statements, report.as_ref());
        let joins = self.merge_message(from, statements, report);

        let response = if self.ledger.member_with(from).is_some() {
            let withholds = is_sender_intact && self.lacks_expulsion();
            let statements = if withholds { Vec::new() } else { self.missing(&theirs) };
            let report = self.report_for(from, Some(&theirs)).map(|report| Report { forgotten, ..report });
            Message { nonce, have: self.ledger.valid().clone(), statements, report }
        } else {
            Message { nonce, have: BTreeSet::new(), statements: self.exclusion_proof(from, &joins), report: None }
        };

        response.seal(RESPONSE, &self.identity, from, &self.generator.draw())
    }

    /// Handles the response to a request or a probe.
    pub(super) fn responded(&mut self, ticket: Ticket, response: Result<Vec<u8>, NoResponse>) {
        match self.contacts.requests.remove(&ticket) {
            Some(Request::Exchange { to, address, nonce, follow_up }) => {
                let opened = response.and_then(|bytes| self.open_response(&bytes, to, nonce));

                let is_reached = !matches!(opened, Err(NoResponse::Unreachable));
                let attempt = Attempt { ended_at: self.now.boot(), address, is_reached };
                self.contacts.peers.entry(to).or_default().last_attempt = Some(attempt);
                match opened {
                    Ok(message) => self.answered(to, address, message, follow_up),
                    Err(silence) => {
                        let contact = self.contacts.peers.entry(to).or_default();
                        contact.outcome = Some(Err(silence));
                        contact.report = None;
                        contact.address_index += 1;
                    }
                }
            }
            Some(Request::Probe { target, address, probe }) => {
                let answerer = response.ok().and_then(|bytes| probe.answerer(&bytes));
                if let Some(wireguard) = answerer
                    && probe.key == *self.primary().id()
                {
                    // Any former holder of the key can answer a probe. So only a node that is alone concludes that its
                    // key is superseded; other nodes wait for signed statements.
                    if self.is_alone() {
                        self.contacts.superseded = Some((target, self.now.boot()));
                    }
                    if self.ledger.member_with(wireguard).is_some() {
                        self.contacts.peers.entry(wireguard).or_default().probed = Some(address);
                    }
                    self.request(wireguard, address, None);
                }
            }
            None => {}
        }
    }

    /// Decrypts the response of the node `from` to the request with `nonce`.
    fn open_response(&self, bytes: &[u8], from: WgKey, nonce: Bytes<32>) -> Result<Message, NoResponse> {
        // Another identity at that address cannot open the request, and answers with no bytes.
        let (sender, message) = Message::open(RESPONSE, &self.identity, bytes).ok_or(NoResponse::Unreachable)?;
        if sender != from || message.nonce != nonce || self.is_distrusted(from) {
            return Err(NoResponse::Unreachable);
        }
        Ok(message)
    }

    fn answered(&mut self, from: WgKey, address: SocketAddr, response: Message, follow_up: bool) {
        let Message { have: theirs, mut statements, report, .. } = response;
        self.strip_forgotten(&mut statements, report.as_ref());
        let same_key = report.as_ref().is_some_and(|report| report.uses == *self.primary().id());
        let intact_key = report.as_ref().filter(|report| !report.damaged).map(|report| report.uses.clone());
        self.contacts.synced |= intact_key.is_some();
        self.merge_message(from, statements, report);

        if !theirs.is_empty() {
            self.record_statements_of(from, intact_key);
        }

        let member = self.ledger.member_with(from).map(|join| join.node.clone());
        let sent_all = follow_up || member.is_none() || self.ledger.valid().is_subset(&theirs);
        if let Some(contact) = self.contacts.peers.get_mut(&from) {
            contact.outcome = if sent_all { Some(Ok(())) } else { None };
        }

        let Some(node) = member else { return };
        if self.stored.addresses.insert(node.clone(), address) != Some(address) {
            self.storage.outdated = true;
        }
        if !sent_all {
            self.request(from, address, Some(&theirs));
        }

        // Gossip messages between the two nodes were dropped while their keys differed. A join resynchronizes them at
        // once.
        let is_current_in_gossip =
            self.by_node().get(&node).is_some_and(|seen| seen.is_alive() && seen.uses(self.primary()));
        if same_key && !is_current_in_gossip && self.is_member() {
            self.actions.push_back(Action::Join(self.contacts.route(from, address)));
        }
    }

    /// Merges the statements and the report from the peer with the WireGuard key `from`. Returns up to two of the
    /// peer's own `Join` statements, unverified.
    fn merge_message(&mut self, from: WgKey, statements: Vec<Statement>, mut report: Option<Report>) -> Vec<Statement> {
        let is_own_join = |one: &&Statement| matches!(&one.body, Body::Join(join) if join.wireguard == from);
        let joins: Vec<Statement> = statements.iter().filter(is_own_join).take(2).cloned().collect();

        let keys = self.own_keys();
        let open = if self.ledger.member_with(from).is_some() { None } else { Some(keys.clone()) };
        let anchors = Anchors { keys, open };
        // The sender's statements must chain to a key of this node, unless its receipts prove that it had this node's
        // key.
        let has_valid_receipts = report.as_ref().is_some_and(|report| self.accepts_receipts(from, &report.receipts));
        let anchors = if has_valid_receipts { None } else { Some(&anchors) };

        if self.is_of_former_cluster(from, &statements, report.as_ref(), anchors) {
            return joins;
        }
        let refused = self.merge(statements, anchors);
        self.follow_target();

        if let Some(report) = &mut report
            && self.ledger.member_with(from).is_some()
        {
            self.merge_guest_report(from, report.guests.take());
            self.merge_marks(report);
            self.merge_seen_generation(report);
            self.record_founders(std::mem::take(&mut report.founders));
            self.change_thefts(|thefts| thefts.merge(std::mem::take(&mut report.thefts)));
            let facts = std::mem::take(&mut report.facts);
            self.storage.outdated |= self.stored.facts.merge(facts, |node| self.ledger.is_member(node));
        }

        // Takes the target key from the report, if the ledger names that key and this node lacks it.
        if let Some(report) = &report
            && let Some(key) = &report.target
            && self.ledger.target().is_some_and(|(_, new)| new.key == *key.id())
            && self.target_key().is_none()
        {
            self.stored.next = Some(key.clone());
            self.storage.outdated = true;
        }

        let Some(join) = self.ledger.identities().find(|join| join.wireguard == from) else { return joins };
        let is_member = self.ledger.member_with(from).is_some();
        // A peer that has moved shows the barriers of its new cluster: they have another origin, or predate it.
        let has_moved = refused.iter().any(|one| one.omits(&join.node) || !self.ledger.keys().contains(&one.origin));
        let dispute = if has_moved {
            None
        } else {
            refused.iter().find_map(|theirs| self.dispute(theirs, &join.name, is_member))
        };

        let now = self.now.boot();
        let contact = self.contacts.peers.entry(from).or_default();
        contact.reported_at = now;
        contact.report = if is_member { report.map(|report| Report { target: None, ..report }) } else { None };
        // A dispute with a member has ended when that member uses this node's key.
        let uses_own_key = contact.report.as_ref().is_some_and(|report| report.uses == *self.stored.key.id());
        if dispute.is_none() && uses_own_key {
            contact.dispute.take_if(|(known, _)| known.member);
        }

        if let Some(dispute) = dispute {
            let is_new = contact.dispute.is_none();
            contact.dispute = Some((dispute.clone(), now));
            if is_new {
                self.log(Level::Warn, dispute.to_string());
            }
        }
        // Only a dispute with a current member sets `contested`; an expelled node must not be able to set it.
        if is_member && self.contacts.peers.get(&from).is_some_and(|contact| contact.dispute.is_some()) {
            if !self.stored.contested {
                self.storage.outdated = true;
            }
            self.stored.contested = true;
        }

        joins
    }

    /// Returns a `Dispute` if the peer's rejected barrier and a valid local one each exclude a signer of the other.
    fn dispute(&self, theirs: &Barrier, peer: &str, member: bool) -> Option<Dispute> {
        let is_mutual = |ours: &Barrier| excludes_signer(ours, theirs, member) && excludes_signer(theirs, ours, member);
        let (_, ours) = self.ledger.barriers().find(|(_, ours)| is_mutual(ours))?;
        let [ours, theirs] = [ours, theirs].map(|one| self.name_of(one.orderer.as_ref().unwrap_or(&one.author)));
        Some(Dispute { ours, theirs, peer: peer.to_owned(), member })
    }

    /// The report for the node with the key `to`; `None` unless both nodes are members. `theirs` has the digests
    /// from its last message.
    fn report_for(&self, to: WgKey, theirs: Option<&BTreeSet<Digest>>) -> Option<Report> {
        if self.ledger.member_with(to).is_none() || !self.is_member() {
            return None;
        }

        let shares_history = theirs.is_none_or(|theirs| self.ledger.barriers().any(|(one, _)| theirs.contains(&one)));
        Some(Report {
            address: self.observed.get(&self.name).map(|own| own.address),
            target: if self.stored.damaged { None } else { self.target_key().cloned() },
            uses: self.primary().id().clone(),
            direct: self.direct,
            holding: self.is_holding(),
            unsaved: self.unsaved_cause().map(str::to_owned),
            is_storing: self.is_storing(),
            guests: Some(self.guest_report(to)),
            age_ms: Some(millis(self.age())),
            marks: self.member_marks(),
            forgotten: Marks::new(),
            damaged: self.stored.damaged,
            facts: self.stored.facts.clone(),
            receipts: if shares_history { BTreeSet::new() } else { self.receipts_for(to) },
            founders: self.stored.founders.clone(),
            seen_generation: self.seen_generation_of(to),
            thefts: self.reported_thefts(),
        })
    }

    /// The valid statements of the local ledger whose digests are not in `theirs`.
    fn missing(&self, theirs: &BTreeSet<Digest>) -> Vec<Statement> {
        self.ledger.statements().filter(|(digest, _)| !theirs.contains(digest)).map(|(_, one)| one.clone()).collect()
    }

    /// The statements that prove to the peer `to` that it is excluded. Empty for a member, and unless the ledger or one
    /// of `joins` proves that the peer once held a cluster key.
    fn exclusion_proof(&self, to: WgKey, joins: &[Statement]) -> Vec<Statement> {
        if self.ledger.member_with(to).is_some() || self.stored.damaged {
            return Vec::new();
        }
        let keys = self.ledger.keys();
        let offered: Vec<_> = joins
            .iter()
            .filter_map(|one| match &one.body {
                Body::Join(join) if keys.contains(&join.key) && one.is_authentic() => Some(join),
                Body::Join(_) | Body::Barrier(_) | Body::Key(_) => None,
            })
            .collect();

        let held = offered.iter().map(|join| &join.key).collect();
        let mut peer_joins = self.ledger.identities().filter(|join| join.wireguard == to).chain(offered);
        let barrier = peer_joins.find_map(|join| self.ledger.excluding(&join.node, &join.key));
        barrier.map(|barrier| self.ledger.proof(barrier, &held)).unwrap_or_default()
    }

    /// This node's `Join` statement, even if a barrier has invalidated it.
    fn own_join(&self) -> Option<Statement> {
        if let Some(valid) = self.ledger.statement_of(self.own_id()) {
            return Some(valid.clone());
        }

        let mut all = self.ledger.entries().map(|(_, entry)| &entry.statement);
        all.find(|one| matches!(&one.body, Body::Join(join) if join.node == *self.own_id())).cloned()
    }

    /// Asks the node at `target` whether this node's key is an earlier one of its cluster.
    pub(super) fn probe(&mut self, target: &str, addresses: &[SocketAddr]) {
        for address in addresses.iter().copied().take(MAX_PROBED_ADDRESSES) {
            let probe = Probe { key: self.primary().id().clone(), nonce: *self.generator.draw() };
            let bytes = probe.encode();
            let ticket = self.contacts.begin(Request::Probe { target: target.to_owned(), address, probe });
            self.actions.push_back(Action::Send(ticket, address, bytes));
        }
    }
}

/// Whether `barrier` excludes a signer of `other`. Omitting a signer counts only if the peer in the dispute is a
/// member, since an expelled node can omit any identity.
fn excludes_signer(barrier: &Barrier, other: &Barrier, peer_is_member: bool) -> bool {
    let mut signers = other.authorities().chain(other.upholds.iter().map(|(node, _)| node));
    signers.any(|node| barrier.expels(node) || (peer_is_member && barrier.omits(node)))
}
