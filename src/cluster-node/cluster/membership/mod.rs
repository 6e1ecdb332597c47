//! Membership and the cluster key as replicated state.
//!
//! Each node keeps a ledger of signed statements, and two nodes merge their ledgers whenever they meet:
//!
//! | statement | signed by | meaning |
//! |---|---|---|
//! | join | a key derived from a cluster key | this identity has proved possession of that cluster key |
//! | barrier | a member | only the listed identities, less the expelled ones, and holders of a later key are members |
//! | key | a member | this is the next key, chosen with knowledge of exactly these barriers |
//!
//! `expel` and `rotate` sign a barrier and a key. A node uses a key only if it was chosen after all barriers that are
//! valid on that node. After concurrent commands there is no such key, so the first live member generates another. No
//! later step depends on the node that ran the command. A statement is stored before gossip saves its key, and
//! before it is sent unless the disk fails or is slow. A statement names its cluster's first key, and is invalid in any other cluster.
//!
//! A node that moves to another cluster must not bring statements or expulsions with it. Two clusters can have the same
//! first key, so a barrier is valid only if it comes after its author's admission (`verdict`). A node keeps its list of
//! expelled identities under a new key only if its whole cluster has changed to that key (`arrival`). A node that has
//! lost its ledger does not fetch it again from a cluster that it has since left (`former_cluster`).
//!
//! The ledger stays small. Each author replaces its own old statements by a summary (`summary`), and each node drops
//! the joins of ephemeral members that are gone (`forgetting`). A node serializes a statement again to verify it, so
//! a statement can get no new field, and there can be no new kind.
//!
//! The exchange is encrypted for the identities of the two nodes, and `gossipd` only relays it through its TCP port. So
//! it works between nodes with different cluster keys. `docs/guide/keys.md` has the rules for users.
//!
//! | term | meaning |
//! |---|---|
//! | valid | a statement that satisfies the rules in `verdict`; a barrier that arrives later can invalidate it |
//! | rekeying barrier | a rotation or an expulsion, which requires a new key; an imported expulsion does not |
//! | superseded | a key that was not chosen after every valid rekeying barrier |
//! | excluded | an identity that a barrier expels, or that it omits and that has only a superseded key |
//! | target key, settled key | the key that the ledger selects; the last target to which this node has fully switched |
//! | uphold | to sign an invalidated expulsion again, as a witness that it predates its signer's exclusion |
//! | summary | a barrier that replaces earlier statements of its author, and repeats their expulsions |
//! | to omit | of a rekeying barrier: not to list an identity, because the author did not know it |
//! | report | the state of a member, which it adds to its messages to other members |
//! | dispute | two partitions have each excluded a signer of the other's barriers |
//!
//! `ledger` stores the statements, `exchange` merges them, and `rollout` switches gossip to the target key. The caller
//! passes facts and events, performs every action of [`Membership::next`], and calls that again at
//! [`Membership::deadline`].

mod arrival;
mod attendance;
mod authoring;
mod broadcast;
mod command;
mod contacts;
mod departures;
mod dormant;
mod event;
mod exchange;
mod execution;
mod forgetting;
mod former_cluster;
mod generations;
mod guests;
mod imports;
mod ledger;
mod mark;
mod message;
mod observation;
mod recovery;
mod rollout;
mod secret;
mod statement;
mod status;
mod stored;
mod summary;
#[cfg(test)]
mod tests;
mod thefts;
mod unsigned_facts;
mod verdict;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt::{self, Debug, Formatter};
use std::sync::Arc;
use std::time::Duration;

use log::Level;

use crate::Member;
use crate::now::Now;
use base::{Time, UnixTime};
use broadcast::Broadcast;
pub use command::{Command, NodeProgress, Progress, Reach, Recorded, Refused, Reply};
use contacts::Contacts;
use departures::Absences;
pub use event::{Action, Event, KeySet, KeyUse, NoResponse, Ticket};
use generations::Generations;
use guests::Guests;
pub use guests::{
    Concern, EntryNode, Guest, GuestDevice, GuestLine, GuestRefusal, GuestRequest, Overview, Profile, Renewal, Review,
    is_guest_name,
};
use imports::Imports;
pub use ledger::Ledger;
pub use mark::EPHEMERAL_TAG;
use mesh::keyring::Fingerprint;
use mesh::{Expelled, Identity, Keyring, NodeId, WgKey};
use observation::Observation;
use recovery::Recovery;
use rollout::Rollout;
pub use secret::{Generator, KeyId, Secret};
pub use statement::{TAG, TAG_VALUE};
pub use status::{Dispute, Standing, Status, Wait};
pub use stored::{Configured, Stored};

/// Interval between attempts after a write or a request to gossip has failed.
const RETRY_INTERVAL: Duration = Duration::from_secs(3);
/// A stored time is corrected if the wall clock was set by more than this.
const CLOCK_SLACK: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub struct Setup {
    pub identity: Arc<Identity>,
    /// Its name in gossip.
    pub name: String,
    /// Its gossip port, which is also the default for nodes whose port is unknown.
    pub port: u16,
    /// Its stored state.
    pub stored: Stored,
    /// The keys in its configuration.
    pub configured: Vec<Fingerprint>,
    /// Whether the other members may forget it.
    pub ephemeral: bool,
    /// The source of keys, salts and nonces.
    pub generator: Generator,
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
    /// The keys in gossip's keyring file, the primary first.
    saved_ring: Vec<Secret>,
    /// Whether this node's gossip relays direct requests.
    direct: bool,
    /// Whether the other members may forget this node.
    ephemeral: bool,
    absences: Absences,
    /// Since when gossip's RPC has been answering without interruption.
    connected_since: Option<Time>,
    /// When the ledger was last empty, if that was during this run of the agent.
    empty_since: Option<Time>,
    /// The members of gossip, by name.
    observed: BTreeMap<String, Observation>,
    /// The identities that are excluded because they have only a superseded key.
    barred: BTreeMap<NodeId, WgKey>,
    contacts: Contacts,
    generations: Generations,
    /// When each entry of `stored.forgotten` may be dropped. An entry from the file has none yet.
    forgotten_until: BTreeMap<NodeId, Time>,
    guests: Guests,
    recovery: Recovery,
    rollout: Rollout,
    broadcast: Broadcast,
    imports: Imports,
    /// Whether anything has changed since the last pass over all tasks.
    changed: bool,
    /// The time of the boot by the wall clock, at the last pass.
    booted: UnixTime,
    /// When the next pass is due without a change.
    due: Option<Time>,
    actions: VecDeque<Action>,
}

/// The state of `membership.json`.
#[derive(Debug, Default)]
struct Storage {
    /// Whether the file is older than the state in memory.
    outdated: bool,
    /// Why the last write failed, and when.
    failure: Option<(String, Time)>,
    /// Whether a delayed write is running.
    is_writing: bool,
}

impl Storage {
    /// Whether the node goes on although the file may lack statements.
    fn lags(&self) -> bool {
        self.is_writing || self.failure.is_some()
    }
}

impl Membership {
    /// Creates the state machine. It does nothing until it has a keyring and the members of gossip.
    pub fn new(now: Now, setup: Setup) -> Membership {
        let Setup { identity, name, port, mut stored, configured, ephemeral, generator } = setup;
        let outdated = stored.damaged || configured.iter().any(|key| !stored.former.contains(key));
        stored.former.extend(configured);

        let mut membership = Membership {
            now,
            wireguard: identity.wireguard_key(),
            identity,
            name,
            port,
            generator,
            ledger: Ledger::new(std::mem::take(&mut stored.statements)),
            saved_ring: vec![stored.key.clone()],
            stored,
            storage: Storage { outdated, ..Storage::default() },
            direct: true,
            ephemeral,
            absences: Absences::default(),
            connected_since: None,
            empty_since: None,
            observed: BTreeMap::new(),
            barred: BTreeMap::new(),
            contacts: Contacts::default(),
            generations: Generations::default(),
            forgotten_until: BTreeMap::new(),
            guests: Guests::default(),
            recovery: Recovery::default(),
            rollout: Rollout::default(),
            broadcast: Broadcast::default(),
            imports: Imports::default(),
            changed: true,
            booted: UnixTime::EPOCH,
            due: None,
            actions: VecDeque::new(),
        };

        membership.rollout.gossiped_keys.extend(membership.stored.inherited.take());
        membership.ledger.dormant.clone_from(&membership.stored.dormant);
        membership.evaluate_guests();
        membership
    }

    /// Records the keys in gossip's keyring file.
    pub fn set_keyring(&mut self, now: Now, keyring: &Keyring) {
        self.now = now;
        let has_changed = self.saved_ring.iter().map(Secret::fingerprint).ne(keyring.fingerprints());
        if has_changed && keyring.keys().next().is_some() {
            self.saved_ring = keyring.keys().filter_map(Secret::new).collect();
            self.ring_changed();
        }
    }

    /// Records the identities in the file `expelled`.
    pub fn set_expelled_file(&mut self, now: Now, listed: Expelled) {
        self.now = now;
        if self.imports.file.as_ref() != Some(&listed) {
            self.read_expelled_file(listed);
            self.changed = true;
        }
    }

    /// Records the members of gossip; `None` while gossip does not answer.
    pub fn set_members(&mut self, now: Now, members: Option<&[Member]>) {
        self.now = now;
        self.changed = true;
        match members {
            Some(members) => {
                self.connected_since.get_or_insert(now.boot());
                self.observe(members);
            }
            None => {
                self.connected_since = None;
                self.gossip_lost();
            }
        }
    }

    /// Records the seeds, through which this node tries to join while it is alone.
    pub fn set_targets(&mut self, targets: &[String]) {
        targets.clone_into(&mut self.contacts.targets);
    }

    pub fn handle(&mut self, now: Now, event: Event) {
        self.now = now;
        self.changed = true;
        match event {
            Event::Direct(direct) => self.direct = direct,
            Event::Request(ticket, bytes) => {
                let response = self.serve(&bytes).unwrap_or_default();
                self.actions.push_back(Action::Respond(ticket, response));
            }
            Event::Response(ticket, response) => self.responded(ticket, response),
            Event::Resolved(target, addresses) => self.probe(&target, &addresses),
            Event::Command(ticket, command) => {
                let outcome = self.execute(command);
                self.advance();
                self.actions.push_back(Action::Reply(ticket, Box::new(Reply { outcome, progress: self.progress() })));
            }
            Event::Stored(result) => self.written(result),
            Event::StoreDelayed => self.storage.is_writing = true,
            Event::Reset => self.reset(),
            Event::KeySet(result) => self.key_set(result),
            Event::Broadcast(result) => self.broadcast_ended(result),
        }
    }

    /// The next action; `None` when nothing is left to do before the next event or the deadline.
    pub fn next(&mut self, now: Now) -> Option<Action> {
        self.now = now;
        self.changed |= now.booted().abs_diff(self.booted) > CLOCK_SLACK;
        loop {
            // The write comes before all other actions: a statement must be on the disk before any other node receives
            // it, and before gossip saves its key.
            let may_retry = self.storage.failure.as_ref().is_none_or(|(_, at)| now.boot() >= *at + RETRY_INTERVAL);
            if self.storage.outdated && may_retry && !self.storage.is_writing {
                self.storage.outdated = false;
                let statements = self.ledger.entries().map(|(_, entry)| entry.clone()).collect();
                let mut stored = Box::new(self.stored.clone());
                stored.statements = statements;
                return Some(Action::Store(stored));
            }

            match self.actions.pop_front() {
                // The ledger is not on the disk, so gossip must not save the key either. Otherwise a restarted node
                // would have that key without the barriers that say which nodes must not get it.
                Some(Action::SetKey(KeyUse::Switch, key)) if self.storage.lags() => {
                    self.rollout.is_setting_unsaved = true;
                    return Some(Action::SetKey(KeyUse::SwitchUnsaved, key));
                }
                Some(Action::StoreExpelled(_)) if self.storage.lags() => self.imports.written = None,
                Some(action) => return Some(action),
                None if self.changed || self.due.is_some_and(|due| due <= now.boot()) => self.advance(),
                None => return None,
            }
        }
    }

    /// When [`Membership::next`] has to be called at the latest.
    pub fn deadline(&self) -> Option<Time> {
        let retry_at = match &self.storage.failure {
            Some((_, at)) if !self.storage.is_writing => Some(*at + RETRY_INTERVAL),
            _ => None,
        };
        self.due.into_iter().chain(retry_at).min()
    }

    pub fn ledger(&self) -> &Ledger {
        &self.ledger
    }

    /// The keys of this node's gossip: those of the keyring file, or the last key if that could not be saved.
    pub fn keyring(&self) -> Keyring {
        Keyring::new(self.ring().iter().map(Secret::bytes))
    }

    /// The key of this node's gossip, if the keyring file lacks it.
    pub fn unsaved_key(&self) -> Option<&Secret> {
        self.rollout.unsaved.as_ref()
    }

    /// The key in use; `None` while the ledger is damaged.
    pub(crate) fn intact_key(&self) -> Option<Fingerprint> {
        if self.stored.damaged { None } else { Some(self.primary().fingerprint()) }
    }

    pub fn expelled(&self) -> Expelled {
        let mut expelled = self.ledger.expelled().clone();
        for queued in &self.imports.queued {
            expelled.add(queued.clone());
        }
        // A damaged ledger may have lost expulsions, so those in the file `expelled` count too.
        if self.stored.damaged
            && let Some(file) = &self.imports.file
        {
            for listed in file.iter() {
                expelled.add(listed.clone());
            }
        }
        expelled
    }

    /// The identities that are excluded because they have only a superseded key.
    pub fn barred(&self) -> &BTreeMap<NodeId, WgKey> {
        &self.barred
    }

    /// This node's name in gossip.
    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    /// Whether this node is the only member, and knows that from a removal or a rotation. A node that has yet to find
    /// its cluster is also the only member of its ledger.
    pub fn is_last_member(&self) -> bool {
        let is_only_member = self.is_member() && self.ledger.members().all(|join| join.node == *self.own_id());
        is_only_member && self.ledger.is_rekeyed() && !self.stored.damaged
    }

    /// Whether the other members may forget this node.
    pub(crate) fn is_own_ephemeral(&self) -> bool {
        self.ephemeral
    }

    /// Whether this node announces [`TAG`].
    pub fn is_direct(&self) -> bool {
        self.direct
    }

    /// Runs one pass over all tasks. Each task compares whole states, and schedules the next pass by
    /// [`Self::poll_deadline`].
    fn advance(&mut self) {
        self.changed = false;
        self.due = None;
        self.booted = self.now.booted();
        if self.connected_since.is_none() {
            return;
        }

        if self.ledger.bytes() == 0 {
            self.empty_since = Some(self.now.boot());
        }
        self.record_joins();
        self.recover();
        if self.stored.damaged {
            return self.contact();
        }

        self.wake_dormant();
        self.track_departures();
        self.forget_absent();
        self.expire_forgotten();
        self.store_age();
        self.record_versions();
        self.drop_receipts();
        self.announce_mark();
        self.settle_arrival();
        self.import();

        self.roll_out();
        self.contact();
        self.prune_excluded();
    }

    /// Whether the time `due` has come. If not, a pass is scheduled for that time.
    fn poll_deadline(&mut self, due: Time) -> bool {
        self.wake_at(due);
        due <= self.now.boot()
    }

    /// Schedules a pass for the time `due`, if that is in the future.
    fn wake_at(&mut self, due: Time) {
        if self.now.boot() < due {
            self.due = Some(self.due.map_or(due, |earlier| earlier.min(due)));
        }
    }

    /// Handles the result of [`Action::Store`].
    fn written(&mut self, result: base::Result<()>) {
        if std::mem::take(&mut self.storage.is_writing) {
            self.rollout.retry_at = Time::ZERO;
        }

        match (result, self.storage.failure.take()) {
            (Ok(()), None) => {}
            (Ok(()), Some(_)) => self.log(Level::Info, "the state of the cluster is stored again".to_owned()),
            (Err(cause), before) => {
                if before.is_none() {
                    self.log(Level::Warn, format!("{cause}; it counts until this node restarts, and is tried again"));
                }
                self.storage.outdated = true;
                self.storage.failure = Some((cause.to_string(), self.now.boot()));
            }
        }
    }

    /// Discards the ledger, and starts as a new node with the primary key.
    fn reset(&mut self) {
        let key = self.primary().clone();
        // The expulsions are queued for the new ledger, unless this node was excluded or in a dispute.
        let expulsions = if self.stored.contested { Expelled::default() } else { self.expelled() };
        self.log(
            Level::Info,
            format!("key {} is not of this node's cluster: it begins anew with it", key.fingerprint()),
        );
        let former_ledger = std::mem::take(&mut self.ledger);
        let previous = std::mem::replace(&mut self.stored, Stored::arriving(key, &former_ledger));
        self.stored.thefts = previous.thefts.clone();
        self.stored.recall_previous(previous);
        self.rollout = Rollout::default();
        self.imports.queued = Vec::new();
        self.contacts.clear();
        self.queue_imports(expulsions);
        self.ledger_changed();
    }

    fn own_id(&self) -> &NodeId {
        self.identity.node_id()
    }

    fn is_member(&self) -> bool {
        self.ledger.is_member(self.own_id())
    }

    /// The keyring of this node's gossip, the primary key first.
    fn ring(&self) -> &[Secret] {
        match &self.rollout.unsaved {
            Some(key) => std::slice::from_ref(key),
            None => &self.saved_ring,
        }
    }

    /// The key with which this node's gossip encrypts.
    fn primary(&self) -> &Secret {
        self.ring().first().unwrap_or(&self.stored.key)
    }

    /// The keys in the keyring that belong to this cluster. Any other key may have been copied from another cluster.
    fn own_keys(&self) -> BTreeSet<KeyId> {
        let known = self.ledger.keys();
        let is_own = |key: &&Secret| **key == self.stored.key || known.contains(key.id());
        self.ring().iter().filter(is_own).map(|key| key.id().clone()).collect()
    }

    fn ledger_changed(&mut self) {
        self.observed.values_mut().for_each(Observation::recheck);
        self.drop_outdated_reports();
        self.evaluate_guests();
        if !self.stored.damaged {
            self.drop_departed();
            self.stored.contested |= self.ledger.is_expelled(self.identity.node_id());
            self.stored.contested |= self.ledger.omitted().any(|join| join.node == *self.identity.node_id());
        }
        self.storage.outdated = true;
        self.changed = true;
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
