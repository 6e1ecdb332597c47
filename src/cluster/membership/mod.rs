//! Membership and the cluster's key as replicated state.
//!
//! A command records a signed statement. Every node stores the statements (`ledger`), merges them on contact
//! (`exchange`), decides which of them are valid (`verdict`), and brings its own gossip to the key that follows from
//! them (`rollout`). No step depends on the node that took the command. `docs/reference/keys.md` has the rules.
//!
//! The caller passes facts and events, then performs every action of [`Membership::next`], and calls that again at
//! [`Membership::deadline`].

mod authoring;
mod command;
mod contacts;
mod event;
mod exchange;
mod guests;
mod ledger;
mod legacy_nodes;
mod message;
mod order;
mod rollout;
mod secret;
mod sighting;
mod statement;
mod status;
mod stored;
#[cfg(test)]
mod tests;
mod verdict;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt::{self, Debug, Formatter};
use std::sync::Arc;

use log::Level;
use zeroize::Zeroizing;

use crate::Member;
use crate::reconciler::Now;
pub use command::{Command, NodeProgress, Progress, Reach, Recorded, Refused, Reply};
use contacts::Contacts;
pub use event::{Action, Event, KeySet, KeyUse, NoResponse, Ticket};
use guests::Guests;
pub use guests::{
    Concern, EntryNode, Guest, GuestDevice, GuestLine, GuestRefusal, GuestRequest, Overview, Profile, Renewal, Review,
    is_guest_name,
};
pub use ledger::Ledger;
use legacy_nodes::LegacyState;
use mesh::keyring::Fingerprint;
use mesh::{Expelled, Identity, Keyring, NodeId, WgKey};
pub use order::{Order, OrderStep};
use rollout::Rollout;
use secret::Generator;
pub use secret::{KeyId, Secret};
use sighting::Sighting;
pub use status::{Dispute, Standing, Status, Wait};
pub use stored::{Configured, Stored};

/// The gossip tag of a node that takes direct requests. A node without it is older, or runs a `serf agent`.
pub const TAG: &str = "m";

/// Interval between attempts after a write or a request to gossip has failed.
const RETRY_MS: u64 = 3_000;

/// What a node starts from.
#[derive(Debug)]
pub struct Setup {
    /// Its identity.
    pub identity: Arc<Identity>,
    /// Its name in gossip.
    pub name: String,
    /// The port of its gossip. It is tried on nodes whose own port is not known.
    pub port: u16,
    /// Its stored state.
    pub stored: Stored,
    /// The keys in its configuration.
    pub configured: Vec<Fingerprint>,
    /// Random bytes, from which new keys are made.
    pub seed: Zeroizing<[u8; 32]>,
}

/// The state machine with which one node replicates the members and the key of the cluster.
pub struct Membership {
    now: Now,
    identity: Arc<Identity>,
    wireguard: WgKey,
    name: String,
    port: u16,
    generator: Generator,
    /// The stored state without its statements, which are in `ledger`.
    stored: Stored,
    ledger: Ledger,
    storage: Storage,
    /// The keys in gossip's file, the primary first.
    saved_ring: Vec<Secret>,
    /// Whether this node's gossip passes direct requests on.
    direct: bool,
    /// Since when gossip has shown its members without a break.
    connected_ms: Option<u64>,
    /// The members of gossip, by name.
    sightings: BTreeMap<String, Sighting>,
    /// The identities that have shown a superseded key, and are no members.
    barred: BTreeMap<NodeId, WgKey>,
    contacts: Contacts,
    guests: Guests,
    rollout: Rollout,
    older: LegacyState,
    /// Whether anything has changed since the last pass over all tasks.
    changed: bool,
    /// When the next pass is due without a change.
    due_ms: Option<u64>,
    actions: VecDeque<Action>,
}

/// The state of `membership.json`.
#[derive(Debug, Default)]
struct Storage {
    /// Whether the file is older than the state in memory.
    outdated: bool,
    /// Why the last write failed, and when.
    failure: Option<(String, u64)>,
}

impl Membership {
    /// Creates the state machine. It does nothing until it has a keyring and the members of gossip.
    pub fn new(now: Now, setup: Setup) -> Membership {
        let Setup { identity, name, port, mut stored, configured, seed } = setup;
        let outdated = configured.iter().any(|key| !stored.former.contains(key));
        stored.former.extend(configured);
        let mut membership = Membership {
            now,
            wireguard: identity.wireguard_key(),
            identity,
            name,
            port,
            generator: Generator::new(&seed),
            ledger: Ledger::new(std::mem::take(&mut stored.statements)),
            saved_ring: vec![stored.key.clone()],
            stored,
            storage: Storage { outdated, failure: None },
            direct: true,
            connected_ms: None,
            sightings: BTreeMap::new(),
            barred: BTreeMap::new(),
            contacts: Contacts::default(),
            guests: Guests::default(),
            rollout: Rollout::default(),
            older: LegacyState::default(),
            changed: true,
            due_ms: None,
            actions: VecDeque::new(),
        };
        membership.evaluate_guests();
        membership
    }

    /// Records the keys in gossip's file.
    pub fn set_keyring(&mut self, now: Now, keyring: &Keyring) {
        self.now = now;
        if self.saved_ring.iter().map(Secret::fingerprint).ne(keyring.fingerprints()) && keyring.keys().next().is_some()
        {
            self.saved_ring = keyring.keys().filter_map(Secret::new).collect();
            self.ring_changed();
        }
    }

    /// Records the identities in the file `expelled`.
    pub fn set_expelled_file(&mut self, now: Now, listed: Expelled) {
        self.now = now;
        if self.older.file.as_ref() != Some(&listed) {
            self.read_expelled_file(listed);
            self.changed = true;
        }
    }

    /// Records the members of gossip; `None` while gossip does not answer.
    pub fn set_members(&mut self, now: Now, members: Option<&[Member]>) {
        (self.now, self.changed) = (now, true);
        match members {
            Some(members) => {
                self.connected_ms.get_or_insert(now.boot_ms);
                self.sight(members);
            }
            None => {
                self.connected_ms = None;
                self.gossip_lost();
            }
        }
    }

    /// Records the addresses at which this node searches for others while it is alone.
    pub fn set_targets(&mut self, targets: &[String]) {
        targets.clone_into(&mut self.contacts.targets);
    }

    /// Handles an event.
    pub fn handle(&mut self, now: Now, event: Event) {
        (self.now, self.changed) = (now, true);
        match event {
            Event::Direct(direct) => self.direct = direct,
            Event::Request(ticket, bytes) => {
                let response = self.serve(&bytes).unwrap_or_default();
                self.actions.push_back(Action::Respond(ticket, response));
            }
            Event::Response(ticket, response) => self.responded(ticket, response),
            Event::Resolved(target, addresses) => self.probe(&target, &addresses),
            Event::Command(ticket, command) => {
                let outcome = self.obey(command);
                self.advance();
                self.actions.push_back(Action::Reply(ticket, Box::new(Reply { outcome, progress: self.progress() })));
            }
            Event::Stored(result) => self.written(result),
            Event::Reset => self.reset(),
            Event::KeySet(result) => self.key_set(result),
            Event::Broadcast(result) => self.broadcast_ended(result),
            Event::Ordered(name, result) => self.order_ended(name, result),
            Event::Order(ticket, sealed) => {
                let step = self.take_order(&sealed);
                self.actions.push_back(Action::Obey(ticket, step));
            }
            Event::Listed(name, listed) => self.read_list(&name, listed),
        }
    }

    /// The next action; `None` when nothing is left to do before the next event or the deadline.
    pub fn next(&mut self, now: Now) -> Option<Action> {
        self.now = now;
        loop {
            // A statement is on the disk before any other node receives it, and before gossip saves its key.
            let may_retry = self.storage.failure.as_ref().is_none_or(|(_, at_ms)| now.boot_ms >= at_ms + RETRY_MS);
            if self.storage.outdated && may_retry {
                self.storage.outdated = false;
                let statements = self.ledger.entries().map(|(_, entry)| entry.clone()).collect();
                let mut stored = Box::new(self.stored.clone());
                stored.statements = statements;
                return Some(Action::Store(stored));
            }
            match self.actions.pop_front() {
                // After a restart the node would have the new key, but not the statements that say which nodes must not
                // get it.
                Some(Action::SetKey(KeyUse::Switch, key)) if self.storage.failure.is_some() => {
                    return Some(Action::SetKey(KeyUse::SwitchUnsaved, key));
                }
                Some(Action::StoreExpelled(_)) if self.storage.failure.is_some() => self.older.written = None,
                Some(action) => return Some(action),
                None if self.changed || self.due_ms.is_some_and(|due_ms| due_ms <= now.boot_ms) => self.advance(),
                None => return None,
            }
        }
    }

    /// When [`Membership::next`] has to be called at the latest, in milliseconds since boot.
    pub fn deadline(&self) -> Option<u64> {
        let retry_ms = self.storage.failure.as_ref().map(|(_, at_ms)| at_ms + RETRY_MS);
        self.due_ms.into_iter().chain(retry_ms).min()
    }

    /// The statements of this node.
    pub fn ledger(&self) -> &Ledger {
        &self.ledger
    }

    /// The keys that this node's gossip has: those of its file, unless the last one could not be saved.
    pub fn keyring(&self) -> Keyring {
        Keyring::new(self.ring().iter().map(Secret::bytes))
    }

    /// The expelled identities.
    pub fn expelled(&self) -> Expelled {
        let mut expelled = self.ledger.expelled().clone();
        for import in &self.older.imports {
            expelled.add(import.expulsion.clone());
        }
        expelled
    }

    /// The identities that are not members because the cluster key that they have shown is superseded.
    pub fn barred(&self) -> &BTreeMap<NodeId, WgKey> {
        &self.barred
    }

    /// Whether this node announces [`TAG`].
    pub fn is_direct(&self) -> bool {
        self.direct
    }

    /// Runs one pass over all tasks. Each task compares whole states, and schedules the next pass by [`Self::reached`].
    fn advance(&mut self) {
        (self.changed, self.due_ms) = (false, None);
        if self.connected_ms.is_none() {
            return;
        }
        self.record_joins();
        self.import();
        self.roll_out();
        self.contact();
        self.forget_outsiders();
    }

    /// Whether the time `due_ms` has come. If not, a pass is scheduled for it.
    fn reached(&mut self, due_ms: u64) -> bool {
        let reached = due_ms <= self.now.boot_ms;
        if !reached {
            self.due_ms = Some(self.due_ms.map_or(due_ms, |earlier| earlier.min(due_ms)));
        }
        reached
    }

    fn written(&mut self, result: Result<(), String>) {
        match (result, self.storage.failure.take()) {
            (Ok(()), None) => {}
            (Ok(()), Some(_)) => self.log(Level::Info, "the state of the cluster is stored again".to_owned()),
            (Err(cause), before) => {
                if before.is_none() {
                    self.log(Level::Warn, format!("{cause}; it counts until this node restarts, and is tried again"));
                }
                self.storage = Storage { outdated: true, failure: Some((cause, self.now.boot_ms)) };
            }
        }
    }

    /// Forgets the cluster, and begins with the key in use as a new node does.
    fn reset(&mut self) {
        let key = self.primary().clone();
        let refused = if self.stored.contested { Expelled::default() } else { self.expelled() };
        self.log(
            Level::Info,
            format!("key {} is not of this node's cluster: it begins anew with it", key.fingerprint()),
        );
        (self.stored, self.ledger) = (Stored::new(key), Ledger::default());
        (self.rollout, self.older.imports) = (Rollout::default(), Vec::new());
        self.contacts.clear();
        self.queue_imports(refused, None);
        self.ledger_changed();
    }

    fn own_id(&self) -> &NodeId {
        self.identity.node_id()
    }

    fn is_member(&self) -> bool {
        self.ledger.is_member(self.own_id())
    }

    /// The keys of this node's gossip, the primary first.
    fn ring(&self) -> &[Secret] {
        self.rollout.unsaved.as_ref().map_or(&self.saved_ring, std::slice::from_ref)
    }

    /// The key that this node's gossip uses.
    fn primary(&self) -> &Secret {
        self.ring().first().unwrap_or(&self.stored.key)
    }

    /// The keys of the ring that belong to this cluster. Any other one may have been copied from another cluster.
    fn own_keys(&self) -> BTreeSet<KeyId> {
        let known = self.ledger.keys();
        let is_own = |key: &&Secret| **key == self.stored.key || known.contains(key.id());
        self.ring().iter().filter(is_own).map(|key| key.id().clone()).collect()
    }

    fn ledger_changed(&mut self) {
        self.sightings.values_mut().for_each(Sighting::recheck);
        self.drop_outdated_reports();
        self.evaluate_guests();
        self.stored.contested |= self.ledger.join_of(self.own_id()).is_some() && !self.is_member();
        self.stored.contested |= self.ledger.left_out().any(|join| join.node == *self.identity.node_id());
        (self.storage.outdated, self.changed) = (true, true);
    }

    fn log(&mut self, level: Level, text: String) {
        self.actions.push_back(Action::Log(level, text));
    }
}

impl Debug for Membership {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        f.debug_struct("Membership").field("name", &self.name).field("ledger", &self.ledger).finish_non_exhaustive()
    }
}
