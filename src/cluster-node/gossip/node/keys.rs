//! Changes this node's keyring, and reports the results of cluster-wide key operations to the requesting clients.

use super::{Action, ConnectionId, Node};
use crate::Name;
use crate::rpc::{Level, NodeResponse, OwnKey};
use crate::serf::{KeyChange, KeyOutcome, KeyReport};
use crate::wire::crypt::{Key, KeyError, Keyring};
use base::Time;

/// The operation id of a change to the local keyring only. Serf's ids for cluster-wide operations count up from 1.
const OWN_KEYS_OPERATION: u64 = u64::MAX;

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
                apply_change(ring, change)
            }
            None => KeyOutcome::Failed("No keyring to modify (encryption not enabled)".to_owned()),
        };

        match (&outcome, &self.keyring) {
            (KeyOutcome::Done, Some(ring)) => {
                let keys = ring.keys().map(Key::base64).collect();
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

        *ring = Keyring::new(key)?;
        // A queued query came from a holder of the old key. If it were rebroadcast under the new key, the query could
        // make the other nodes install a key that the holder has chosen, and then reveal the new key to the holder by
        // `list-keys`.
        self.serf.drop_queued_queries();
        if step == OwnKey::SwitchUnsaved {
            return Ok(Some(NodeResponse::Done));
        }

        let keys = ring.keys().map(Key::base64).collect();
        self.actions.push_back(Action::Keyring { key: OWN_KEYS_OPERATION, keys });
        // A slow disk may still be writing the key of an earlier request.
        if let Some(earlier) = self.key_client.replace(client) {
            self.answer_deferred(earlier, NodeResponse::Refused("A later request has replaced the key".to_owned()));
        }
        Ok(None)
    }

    /// Answers the client of [`Node::change_own_keys`] after the write of the keyring file. The key stays in use even
    /// if the write has failed.
    fn own_keys_saved(&mut self, write_error: Option<String>) {
        let Some(client) = self.key_client.take() else { return };
        let answer = match write_error {
            None => NodeResponse::Done,
            Some(write_error) => NodeResponse::Refused(format!("Failed to write keyring file: {write_error}")),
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

/// Applies an operation to the keyring, and returns the result for the response.
fn apply_change(ring: &mut Keyring, change: KeyChange) -> KeyOutcome {
    let done = match change {
        KeyChange::Install(bytes) => Key::new(&bytes).and_then(|key| ring.install(key)).map(drop),
        KeyChange::Use(bytes) => ring.use_key(&bytes),
        KeyChange::Remove(bytes) => ring.remove(&bytes).map(drop),
        KeyChange::List => {
            return KeyOutcome::Keys(ring.keys().map(|key| Name::from(key.base64().as_str())).collect());
        }
    };
    match done {
        Ok(()) => KeyOutcome::Done,
        Err(error) => KeyOutcome::Failed(error.to_string()),
    }
}
