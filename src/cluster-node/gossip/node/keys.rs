//! Changes this node's keyring, and reports the results of cluster-wide key operations to the requesting clients.

use super::{Action, ConnectionId, Node};
use crate::Name;
use crate::rpc::{Level, NodeResponse, OwnKey};
use crate::serf::{KeyChange, KeyOutcome, KeyReport};
use crate::wire::crypt::{Key, KeyError, Keyring};
use base::Time;

/// The operation id of a change to the local keyring only. Serf's ids for cluster-wide operations count up from 1.
const OWN_KEYS_OPERATION: u64 = u64::MAX;

/// A change of the local keyring that is being saved.
#[derive(Debug)]
pub(super) struct PendingKeyChange {
    client: ConnectionId,
    /// The keyring to use if the write fails.
    fallback: Keyring,
    /// The unlisted keys to restore if the write fails.
    unlisted_keys: Vec<Key>,
}

impl Node {
    /// Applies a cluster-wide key operation to the local keyring. A changed keyring is saved before the response is
    /// sent.
    pub(super) fn change_keys(&mut self, now: Time, operation_id: u64, change: KeyChange) {
        let outcome = match &mut self.keyring {
            Some(ring) => {
                if let KeyChange::Install(bytes) = &change
                    && let Ok(new) = Key::new(bytes)
                    && !ring.keys().any(|installed| *installed == new)
                {
                    self.unsaved_keys.insert(operation_id, new);
                }
                apply_change(ring, change, &mut self.unlisted_keys)
            }
            None => KeyOutcome::Failed("No keyring to modify (encryption not enabled)".to_owned()),
        };

        match (&outcome, &self.keyring) {
            (KeyOutcome::Done, Some(ring)) => {
                let keys = listed(ring, &self.unlisted_keys).map(Key::base64).collect();
                self.actions.push_back(Action::Keyring { key: operation_id, keys });
            }
            _ => {
                self.unsaved_keys.remove(&operation_id);
                self.serf.key_changed(now, operation_id, outcome);
            }
        }
    }

    /// Responds to a key operation after the keyring file was written, or the write failed. A new key that could not be
    /// saved is removed from memory: otherwise the cluster could switch to a key that this node loses at its next
    /// start. `serf agent` keeps such a key. Any other change stays in memory even if the write failed, as in
    /// `serf agent`.
    pub(super) fn keys_saved(&mut self, now: Time, operation_id: u64, write_error: Option<String>) {
        if operation_id == OWN_KEYS_OPERATION {
            return self.own_keys_saved(write_error);
        }
        let new = self.unsaved_keys.remove(&operation_id);
        if write_error.is_some()
            && let Some(ring) = &mut self.keyring
            && let Some(new) = new
        {
            // Fails only for the primary key, which must stay because this node encrypts with it.
            let _ = ring.remove(new.bytes());
        }
        let outcome = match write_error {
            Some(write_error) => KeyOutcome::Failed(format!("Failed to write keyring file: {write_error}")),
            None => KeyOutcome::Done,
        };
        self.serf.key_changed(now, operation_id, outcome);
    }

    /// Changes only the local keyring, for a client. `None` if the response is deferred until the keys are saved.
    pub(super) fn change_own_keys(&mut self, conn_id: ConnectionId, step: OwnKey, key: Key) -> Option<NodeResponse> {
        match self.try_change_own_keys(conn_id, step, key) {
            Ok(response) => response,
            Err(error) => Some(NodeResponse::Refused(error.to_string())),
        }
    }

    fn try_change_own_keys(
        &mut self,
        client: ConnectionId,
        step: OwnKey,
        key: Key,
    ) -> Result<Option<NodeResponse>, KeyError> {
        let Some(ring) = &mut self.keyring else {
            return Ok(Some(NodeResponse::Refused("No keyring to modify (encryption not enabled)".to_owned())));
        };

        // The keyring to use if the keyring file cannot be written.
        let mut fallback = ring.clone();
        match step {
            OwnKey::Hear => {
                let is_new = ring.install(key.clone())?;
                if is_new {
                    self.unlisted_keys.push(key);
                }
                return Ok(Some(NodeResponse::Done));
            }
            OwnKey::Use => {
                ring.install(key.clone())?;
                ring.use_key(key.bytes())?;
            }
            OwnKey::Alone => *ring = Keyring::new(key)?,
            OwnKey::Switch | OwnKey::SwitchUnsaved => {
                let alone = Keyring::new(key)?;
                // A queued query came from a holder of the old key. If it were rebroadcast under the new key, the query
                // could make the other nodes install a key that the holder has chosen, and then reveal the new key to
                // the holder by `list-keys`.
                self.serf.drop_queued_queries();
                self.unlisted_keys.clear();
                *ring = alone.clone();
                fallback = alone;
            }
        }
        if step == OwnKey::SwitchUnsaved {
            return Ok(Some(NodeResponse::Done));
        }

        let keys = ring.keys().map(Key::base64).collect();
        self.actions.push_back(Action::Keyring { key: OWN_KEYS_OPERATION, keys });
        let unlisted_keys = std::mem::take(&mut self.unlisted_keys);
        self.pending_key_change = Some(PendingKeyChange { client, fallback, unlisted_keys });
        Ok(None)
    }

    /// Answers the client of [`Node::change_own_keys`] after the write of the keyring file. If the write failed, the
    /// change is rolled back, unless it was a switch.
    fn own_keys_saved(&mut self, write_error: Option<String>) {
        let Some(PendingKeyChange { client, fallback, unlisted_keys }) = self.pending_key_change.take() else { return };
        let answer = match write_error {
            None => NodeResponse::Done,
            Some(write_error) => {
                self.keyring = Some(fallback);
                self.unlisted_keys = unlisted_keys;
                NodeResponse::Refused(format!("Failed to write keyring file: {write_error}"))
            }
        };
        self.answer_deferred(client, answer);
    }

    /// Answers the client whose cluster-wide key operation has finished.
    pub(super) fn keys_reported(&mut self, operation_id: u64, report: KeyReport) {
        let Some(conn_id) = self.key_requests.remove(&operation_id) else { return };
        if !report.error.is_empty() {
            self.log(Level::Err, format!("agent: keys: {}", report.error));
        }
        self.answer_deferred(conn_id, NodeResponse::Keys(report));
    }
}

/// The keys of the keyring that are saved and listed: all but the unlisted ones.
fn listed<'a>(ring: &'a Keyring, unlisted_keys: &'a [Key]) -> impl Iterator<Item = &'a Key> {
    ring.keys().filter(|key| !unlisted_keys.contains(key))
}

/// Applies an operation to the keyring, and returns the result for the response.
fn apply_change(ring: &mut Keyring, change: KeyChange, unlisted_keys: &mut Vec<Key>) -> KeyOutcome {
    if let KeyChange::Install(bytes) | KeyChange::Use(bytes) | KeyChange::Remove(bytes) = &change {
        // A cluster-wide operation names this key, so the key is no longer unlisted.
        unlisted_keys.retain(|key| key.bytes() != bytes.as_slice());
    }
    let done = match change {
        KeyChange::Install(bytes) => Key::new(&bytes).and_then(|key| ring.install(key)).map(drop),
        KeyChange::Use(bytes) => ring.use_key(&bytes),
        KeyChange::Remove(bytes) => ring.remove(&bytes).map(drop),
        KeyChange::List => {
            let listed = listed(ring, unlisted_keys);
            return KeyOutcome::Keys(listed.map(|key| Name::from(key.base64().as_str())).collect());
        }
    };
    match done {
        Ok(()) => KeyOutcome::Done,
        Err(error) => KeyOutcome::Failed(error.to_string()),
    }
}
