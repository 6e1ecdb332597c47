//! Replicates the guests. Every report has the whole guest ledger, and a node polls each live member until that member
//! reports the same statements. So a removal spreads even if the node that signed it goes down.
//!
//! A *survey* asks every live member to read its device and to report the guests' handshakes, for a command of the
//! owner.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use log::Level;
use serde::{Deserialize, Serialize};

use super::ledger::{Change, Signed, state_of};
use crate::membership::Membership;
use crate::membership::statement::Digest;
use crate::span::millis;
use base::UnixTime;
use mesh::{NodeId, WgKey};

/// A handshake this far in the future comes from a wrong clock, and would hide all later ones.
const MAX_CLOCK_LEAD: Duration = Duration::from_secs(300);
/// The handshakes of a guest cause at most one write of the stored state in this interval.
const HANDSHAKE_STORE_INTERVAL: Duration = Duration::from_secs(3_600);

/// The section about guests in a member's report. A version without guests sends none.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct GuestReport {
    pub(super) statements: BTreeMap<Digest, Signed>,
    #[serde(with = "base::time::seconds")]
    handshakes: BTreeMap<WgKey, UnixTime>,
    /// For other nodes: the endpoint through which the sender has joined them, if they do not announce it.
    #[serde(default)]
    joined_endpoints: BTreeMap<WgKey, SocketAddr>,
    /// Whether the receiver is to read its device, because the owner waits for the result.
    survey: bool,
    /// How long ago the sender read its device, in milliseconds; `None` if the guests have changed since.
    checked_ago_ms: Option<u64>,
    /// Why the sender admits no guest, or would forget a change at its next start.
    failure: Option<String>,
}

impl GuestReport {
    /// The author of each statement, unverified.
    pub(in crate::membership) fn authors(&self) -> impl Iterator<Item = &NodeId> {
        self.statements.values().map(|one| one.change.author())
    }
}

/// What this node knows of the guests on another member.
#[derive(Debug, Default)]
pub(super) struct Peer {
    /// The digest of the statements in its last report.
    pub state: Option<Digest>,
    /// Whether its version has guests; `None` before its first report.
    pub has_guests: Option<bool>,
    /// Whether the last survey still waits for it.
    pub is_surveyed: bool,
    /// Whether that survey has asked it a second time.
    is_asked_again: bool,
    /// `failure` and `joined_endpoints` are from its last report.
    pub failure: Option<String>,
    pub joined_endpoints: BTreeMap<WgKey, SocketAddr>,
}

impl Membership {
    /// The report for the member with the key `to`.
    pub(in crate::membership) fn guest_report(&self, to: WgKey) -> GuestReport {
        let guests = &self.stored.guests;
        GuestReport {
            statements: guests
                .valid_statements(&self.guests.valid)
                .map(|(digest, one)| (*digest, one.clone()))
                .collect(),
            handshakes: guests.handshakes.clone(),
            joined_endpoints: self.guests.joined_endpoints.clone(),
            survey: self.guests.peers.get(&to).is_some_and(|peer| peer.is_surveyed),
            checked_ago_ms: self.guests.checked_at.map(|at| millis(self.now.boot().since(at))),
            failure: self.guest_failure(),
        }
    }

    /// Why this node admits no guest, or has not stored them.
    pub(super) fn guest_failure(&self) -> Option<String> {
        self.guests.device.failure.clone().or_else(|| self.storage.failure.as_ref().map(|(cause, _)| cause.clone()))
    }

    /// Merges the section about guests in a report by the member with the key `from`.
    pub(in crate::membership) fn merge_guest_report(&mut self, from: WgKey, report: Option<GuestReport>) {
        let Some(GuestReport { statements, handshakes, joined_endpoints, survey, checked_ago_ms, failure }) = report
        else {
            // The peer's version has no guests. It is polled again after the next change; once upgraded, it polls by
            // itself.
            let peer = Peer { state: self.guests.state, has_guests: Some(false), ..Peer::default() };
            self.guests.peers.insert(from, peer);
            return;
        };

        let state = state_of(statements.keys());
        if state != self.guests.state {
            self.merge_guests(statements);
        }
        self.record_handshakes(&handshakes);
        self.guests.check_wanted |= survey && !self.stored.guests.is_empty();

        // The survey waits until the member has read its device since the survey began.
        let survey_age_ms = millis(self.now.boot().since(self.guests.surveyed_at));
        let is_fresh = checked_ago_ms.is_some_and(|ago_ms| ago_ms <= survey_age_ms);
        // A member is exempt if it has no guests, or if it is in no guest's file and has read its device since the
        // guests last changed.
        let is_exempt = state.is_none() || (checked_ago_ms.is_some() && !self.is_entry(from));

        let peer = self.guests.peers.entry(from).or_default();
        peer.state = state;
        peer.has_guests = Some(true);
        peer.failure = failure;
        peer.joined_endpoints = joined_endpoints;
        if is_fresh || is_exempt {
            peer.is_surveyed = false;
        }

        // An agent checks its device right after the first request, so the second one need not wait for the backoff.
        if peer.is_surveyed && !peer.is_asked_again {
            peer.is_asked_again = true;
            self.push_to(from);
        }
    }

    /// Merges the valid statements into the guest ledger, and logs them.
    pub(super) fn merge_guests(&mut self, statements: BTreeMap<Digest, Signed>) {
        let names: BTreeMap<Digest, String> =
            self.stored.guests.additions().map(|(digest, guest)| (*digest, guest.name.clone())).collect();
        let new = self.stored.guests.merge(statements, &self.ledger);
        if new.is_empty() {
            return;
        }

        for change in new {
            let text = match change {
                Change::Add(guest) => {
                    Some(format!("{} adds the guest {} at {}", self.name_of(&guest.author), guest.name, guest.address))
                }
                Change::Remove { author, addition, .. } => {
                    names.get(&addition).map(|name| format!("{} removes the guest {name}", self.name_of(&author)))
                }
            };
            if let Some(text) = text {
                self.log(Level::Info, text);
            }
        }

        self.evaluate_guests();
        self.storage.outdated = true;
        self.changed = true;
    }

    /// Keeps the latest handshake of each guest.
    pub(super) fn record_handshakes(&mut self, seen: &BTreeMap<WgKey, UnixTime>) {
        let guests = &mut self.stored.guests;
        let max_plausible = self.now.whole_seconds().unix() + MAX_CLOCK_LEAD;
        let interval_of = |time: UnixTime| time.secs() / HANDSHAKE_STORE_INTERVAL.as_secs();
        for (key, at) in seen.iter().filter(|(_, at)| **at <= max_plausible) {
            let known = match guests.handshakes.get(key) {
                Some(&known) if known <= max_plausible => known,
                _ => UnixTime::EPOCH,
            };
            if *at > known && guests.additions().any(|(_, guest)| guest.key == *key) {
                guests.handshakes.insert(*key, *at);
                self.storage.outdated |= interval_of(*at) != interval_of(known);
            }
        }
    }

    /// Whether the member with this key has yet to report this node's statements, or to answer a survey.
    pub(in crate::membership) fn lacks_guests(&self, member: WgKey) -> bool {
        let peer = self.guests.peers.get(&member);
        let is_behind = self.guests.state.is_some() && peer.and_then(|peer| peer.state) != self.guests.state;
        self.is_member() && (is_behind || peer.is_some_and(|peer| peer.is_surveyed))
    }

    /// Asks this node's device and every live member for the current state of the guests.
    pub(in crate::membership) fn survey_guests(&mut self) {
        for (key, _) in self.direct_peers() {
            let peer = self.guests.peers.entry(key).or_default();
            peer.is_surveyed = true;
            peer.is_asked_again = false;
            self.push_to(key);
        }
        self.guests.surveyed_at = self.now.boot();
        self.guests.check_wanted |= !self.stored.guests.is_empty();
    }

    /// Whether the node with this key is in the file of a guest. Only such a node is expected to see handshakes.
    pub(super) fn is_entry(&self, key: WgKey) -> bool {
        let mut entries = self.stored.guests.additions().flat_map(|(_, guest)| &guest.entries);
        entries.any(|node| self.ledger.join_of(node).is_some_and(|join| join.wireguard == key))
    }
}
