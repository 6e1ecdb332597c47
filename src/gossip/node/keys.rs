//! Changes this node's keyring, and reports operations on the keys of all members to the clients that requested them.

use super::Node;
use super::event::{Action, Link};
use crate::gossip::Name;
use crate::gossip::rpc::{Answer, Level, OwnKey};
use crate::gossip::serf::{KeyChange, KeyOutcome, KeyReport};
use crate::gossip::wire::crypt::{Key, Keyring};
use crate::unit::Time;

/// The key of a change of this node's keyring alone. Serf's keys for operations on all members count from one.
const OWN: u64 = u64::MAX;

impl Node {
    /// Applies an operation that a member has sent to all nodes. A changed keyring is saved before the response is
    /// sent.
    pub(super) fn change_keys(&mut self, now: Time, key: u64, change: KeyChange) {
        let outcome = match &mut self.keyring {
            Some(ring) => {
                if let KeyChange::Install(bytes) = &change
                    && let Ok(new) = Key::new(bytes)
                    && !ring.keys().any(|held| *held == new)
                {
                    self.unkept.insert(key, new);
                }
                changed(ring, change, &mut self.quiet)
            }
            None => KeyOutcome::Failed("No keyring to modify (encryption not enabled)".to_owned()),
        };
        match (&outcome, &self.keyring) {
            (KeyOutcome::Done, Some(ring)) => {
                let keys = told(ring, &self.quiet).map(Key::base64).collect();
                self.actions.push_back(Action::Keyring { key, keys });
            }
            _ => {
                self.unkept.remove(&key);
                self.serf.key_changed(now, key, outcome);
            }
        }
    }

    /// Responds to an operation whose keys were saved, or could not be. A new key that could not be saved is removed
    /// from memory again: otherwise the cluster could change to a key that this node loses at its next start. Serf
    /// keeps it in memory, as this node does with every other change.
    pub(super) fn keys_kept(&mut self, now: Time, key: u64, why: Option<String>) {
        if key == OWN {
            return self.own_kept(why);
        }
        let new = self.unkept.remove(&key);
        if let (Some(ring), Some(new), true) = (&mut self.keyring, new, why.is_some()) {
            // The primary key cannot be removed: this node encrypts with it.
            let _ = ring.remove(new.bytes());
        }
        let failed = |why| KeyOutcome::Failed(format!("Failed to write keyring file: {why}"));
        self.serf.key_changed(now, key, why.map_or(KeyOutcome::Done, failed));
    }

    /// Changes the keyring of this node alone, for a client. `None` if the answer follows once the keys are saved.
    pub(super) fn change_own(&mut self, link: Link, step: OwnKey, key: Key) -> Option<Answer> {
        let Some(ring) = &mut self.keyring else {
            return Some(Answer::Refused("No keyring to modify (encryption not enabled)".to_owned()));
        };
        let mut fallback = ring.clone();
        let done = match step {
            OwnKey::Hear => match ring.install(key.clone()) {
                Ok(new) => {
                    self.quiet.extend(new.then_some(key));
                    return Some(Answer::Done);
                }
                Err(error) => Err(error),
            },
            OwnKey::Use => ring.install(key.clone()).and_then(|_| ring.use_key(key.bytes())),
            OwnKey::Alone => Keyring::new(key).map(|alone| *ring = alone),
            OwnKey::Switch | OwnKey::SwitchUnsaved => Keyring::new(key).map(|alone| {
                // A queued query came from a holder of the old key. Sent on with the new key, it could make the other
                // nodes install a key of that holder, and then list the new one to it.
                self.serf.drop_queued_queries();
                self.quiet.clear();
                (*ring, fallback) = (alone.clone(), alone);
            }),
        };
        if let Err(error) = done {
            return Some(Answer::Refused(error.to_string()));
        }
        if step == OwnKey::SwitchUnsaved {
            return Some(Answer::Done);
        }
        self.actions.push_back(Action::Keyring { key: OWN, keys: ring.keys().map(Key::base64).collect() });
        self.own_keys = Some((link, fallback, std::mem::take(&mut self.quiet)));
        None
    }

    /// Answers the client of [`Node::change_own`] once the keys are saved. If they could not be saved, the change is
    /// undone, unless it was a switch.
    fn own_kept(&mut self, why: Option<String>) {
        let Some((link, fallback, quiet)) = self.own_keys.take() else { return };
        let answer = match why {
            None => Answer::Done,
            Some(why) => {
                (self.keyring, self.quiet) = (Some(fallback), quiet);
                Answer::Refused(format!("Failed to write keyring file: {why}"))
            }
        };
        self.answer_late(link, answer);
    }

    /// Answers the client whose operation on the keys of all members has ended.
    pub(super) fn keys_reported(&mut self, key: u64, report: KeyReport) {
        let Some(link) = self.key_askers.remove(&key) else { return };
        if !report.error.is_empty() {
            self.log(Level::Err, format!("agent: keys: {}", report.error));
        }
        self.answer_late(link, Answer::Keys(report));
    }
}

/// The keys of the ring without the quiet ones, which are neither saved nor listed.
fn told<'a>(ring: &'a Keyring, quiet: &'a [Key]) -> impl Iterator<Item = &'a Key> {
    ring.keys().filter(|key| !quiet.contains(key))
}

/// Applies an operation to the keyring, and returns the result for the response.
fn changed(ring: &mut Keyring, change: KeyChange, quiet: &mut Vec<Key>) -> KeyOutcome {
    if let KeyChange::Install(bytes) | KeyChange::Use(bytes) | KeyChange::Remove(bytes) = &change {
        // The client sends this key to all nodes, so it is no longer quiet.
        quiet.retain(|quiet| quiet.bytes() != bytes.as_slice());
    }
    let done = match change {
        KeyChange::Install(bytes) => Key::new(&bytes).and_then(|key| ring.install(key)).map(drop),
        KeyChange::Use(bytes) => ring.use_key(&bytes),
        KeyChange::Remove(bytes) => ring.remove(&bytes).map(drop),
        KeyChange::List => {
            let told = told(ring, quiet);
            return KeyOutcome::Keys(told.map(|key| Name::from(key.base64().as_str())).collect());
        }
    };
    done.map_or_else(|error| KeyOutcome::Failed(error.to_string()), |()| KeyOutcome::Done)
}
