//! Guests: computers with stock WireGuard that reach the mesh, and are not members.
//!
//! Signed additions and removals (`ledger`) are replicated in the reports of members (`replication`), outside the
//! membership ledger. So a version without guests still parses every message and the stored state, and ignores the
//! guests. A guest's tunnels have no preshared key: nothing that it holds derives from a key of the cluster.

mod command;
mod entries;
mod ledger;
mod overview;
mod replication;
mod request;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use super::Membership;
use super::statement::Digest;
use crate::now::Now;
use base::{Time, UnixTime};
pub use entries::{EntryNode, Profile};
pub(super) use ledger::GuestLedger;
pub use ledger::{Guest, is_guest_name};
use mesh::{NodeId, Subnet, WgKey};
pub use overview::{Concern, GuestLine, Overview, Renewal, Review};
pub(super) use replication::GuestReport;
use replication::Peer;
pub use request::{GuestRefusal, GuestRequest};

/// The state derived from this node's [`GuestLedger`], and what the other members have reported of theirs.
#[derive(Debug, Default)]
pub(super) struct Guests {
    /// The digests of the valid statements.
    valid: BTreeSet<Digest>,
    /// The digest of the set `valid`; `None` if it is empty.
    state: Option<Digest>,
    peers: BTreeMap<WgKey, Peer>,
    /// For other nodes: the endpoint through which this node has joined them, if they do not announce it.
    joined_endpoints: BTreeMap<WgKey, SocketAddr>,
    /// The nodes whose WireGuard port seems closed.
    unreached: BTreeSet<WgKey>,
    /// When the owner last asked for the state of all nodes.
    surveyed_at: Time,
    /// Whether the device has to be read and updated.
    check_wanted: bool,
    /// The result of the last check of the device.
    device: GuestDevice,
    /// When the device was last checked; `None` if the guests have changed since.
    checked_at: Option<Time>,
}

impl Guests {
    /// Drops the reports of all nodes but those with these keys.
    pub fn retain_peers(&mut self, keys: &BTreeSet<WgKey>) {
        self.peers.retain(|key, _| keys.contains(key));
    }
}

/// The state of the guests on this node's device.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GuestDevice {
    /// The last handshake with each guest.
    pub handshakes: BTreeMap<WgKey, UnixTime>,
    /// The guests whose address a node or an earlier guest has.
    pub displaced: BTreeSet<WgKey>,
    /// The subnet of the mesh; `None` until the device was read.
    pub mesh: Option<Subnet>,
    /// Why the firewall rules for guests could not be applied. No guest is admitted then.
    pub failure: Option<String>,
}

impl Membership {
    /// The guests that this node admits, the earliest first. An excluded node would miss removals, and admits none.
    pub fn guests(&self) -> Vec<&Guest> {
        if !self.is_member() {
            return Vec::new();
        }

        let valid = self.stored.guests.additions().filter(|(digest, _)| self.guests.valid.contains(digest));
        let mut all: Vec<&Guest> = valid.map(|(_, guest)| guest).collect();
        all.retain(|guest| !self.is_node_key(guest.key));
        all.sort_by_key(|guest| guest.at_ms);
        all
    }

    /// The keys of all present and former guests.
    pub fn guest_keys(&self) -> BTreeSet<WgKey> {
        self.stored.guests.keys().filter(|key| !self.is_node_key(*key)).collect()
    }

    /// Whether a node has or had this WireGuard key.
    pub fn is_node_key(&self, key: WgKey) -> bool {
        key == self.wireguard
            || self.ledger.identities().any(|join| join.wireguard == key)
            || self.ledger.expelled().iter().any(|one| one.key == key)
    }

    /// Whether the guests have changed since the last call, or the owner has asked for their handshakes.
    pub fn take_guest_check(&mut self) -> bool {
        std::mem::take(&mut self.guests.check_wanted)
    }

    /// Records the state of the guests on the device, which was just read.
    pub fn set_guest_device(&mut self, now: Now, device: GuestDevice) {
        self.now = now;
        self.record_handshakes(&device.handshakes);
        self.guests.device = device;
        self.guests.checked_at = Some(now.boot());
    }

    /// Records the endpoints through which this node has joined other nodes, if those nodes do not announce them.
    pub fn set_joined_endpoints(&mut self, endpoints: BTreeMap<WgKey, SocketAddr>) {
        self.guests.joined_endpoints = endpoints;
    }

    /// Records the nodes whose WireGuard port seems closed, so that a new guest's file avoids them.
    pub fn set_unreached(&mut self, keys: BTreeSet<WgKey>) {
        self.guests.unreached = keys;
    }

    /// The valid statements that these identities have signed, for `accepts` of a barrier that expels them.
    pub(super) fn guests_by(&self, is_author: impl Fn(&NodeId) -> bool) -> Vec<Digest> {
        let signed = self.stored.guests.authors().filter(|(_, author)| is_author(author));
        signed.map(|(digest, _)| *digest).filter(|digest| self.guests.valid.contains(digest)).collect()
    }

    /// Decides which statements are valid, after a change of either ledger.
    pub(super) fn evaluate_guests(&mut self) {
        self.guests.valid = self.stored.guests.settle(&self.ledger);
        let guests = &self.stored.guests;
        let state = ledger::state_of(guests.valid_statements(&self.guests.valid).map(|(digest, _)| digest));
        let changed = self.guests.state != state;
        self.guests.state = state;

        self.guests.check_wanted |= changed || state.is_some();
        if changed {
            self.guests.checked_at = None;
            self.expect_push();
        }
    }
}
