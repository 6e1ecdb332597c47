//! The journal that the simulated agents write for the oracles (the invariant checks). It holds raw statements and
//! messages, but nothing derived by the ledger, which is under test.

use std::collections::BTreeSet;

use clusteros_init::cluster::membership::{Ledger, Secret, Stored};
use clusteros_init::mesh::{Identity, NodeId, sealed};
use serde_json::Value;

use super::cluster::Cluster;

/// An entry of the journal. The number is that of the machine.
pub enum JournalEntry {
    /// The set of statements in the agent's memory has changed.
    Holds(usize, Held),
    /// The agent has written `membership.json`.
    Wrote(usize, Box<Stored>),
    Log(usize, String),
    /// A direct request or response is on the network.
    Direct(Vec<u8>),
}

/// The statements of a node, invalid ones included.
#[derive(Default)]
pub struct Held {
    pub barriers: Vec<Barrier>,
    /// The digest of each statement that names a key, and the id of that key.
    pub keys: Vec<(String, String)>,
    /// The node ids of the joins.
    pub joined: BTreeSet<String>,
}

/// An expulsion or a rotation.
#[derive(Clone)]
pub struct Barrier {
    pub digest: String,
    pub author: NodeId,
    pub expels: Vec<NodeId>,
    pub knows: BTreeSet<NodeId>,
}

impl Held {
    pub fn of(ledger: &Ledger) -> Held {
        let mut held = Held::default();
        for (digest, entry) in ledger.entries() {
            if let Some(barrier) = ledger.barrier(digest) {
                let expels = barrier.expels.iter().map(|one| one.node_id.clone()).collect();
                let author = barrier.author.clone();
                let knows = barrier.knows.clone();
                if barrier.rekeys() {
                    held.barriers.push(Barrier { digest: digest.to_string(), author, expels, knows });
                }
            } else {
                let body = serde_json::to_value(&entry.statement.body).expect("JSON");
                // A summary restates old keys with the number 0. Its author has not chosen them.
                if body["key"]["number"] != 0
                    && let Some(key) = body["key"]["key"].as_str()
                {
                    held.keys.push((digest.to_string(), key.to_owned()));
                }
                held.joined.extend(body["join"]["node"].as_str().map(str::to_owned));
            }
        }
        held
    }

    /// Whether a statement names `key` as the next one.
    pub fn names(&self, key: &Secret) -> bool {
        let id = key_id(key);
        self.keys.iter().any(|(_, named)| *named == id)
    }
}

/// The id by which statements name a key.
pub fn key_id(key: &Secret) -> String {
    serde_json::to_value(key.id()).expect("JSON").as_str().expect("a string").to_owned()
}

/// The content of a direct message, if it is sealed for `identity`.
pub fn open(identity: &Identity, message: &[u8]) -> Option<Value> {
    let (_, text) = sealed::open(identity, message.get(1..)?)?;
    Some(serde_json::from_slice(&text[1..]).expect("a sealed message is JSON"))
}

/// The node ids that a statement in a direct message expels.
pub fn expelled_by(statement: &Value) -> impl Iterator<Item = &str> {
    let expels = statement["body"]["barrier"]["expels"].as_array().into_iter().flatten();
    expels.map(|one| one["node_id"].as_str().expect("a node id"))
}

impl Cluster {
    /// Adds an entry to the journal, if one is kept.
    pub(super) fn add_to_journal(&mut self, entry: impl FnOnce() -> JournalEntry) {
        if let Some(journal) = &mut self.journal {
            journal.push(entry());
        }
    }

    /// Records the statements of the agent `at`, if their number has changed.
    pub(super) fn record_statements(&mut self, at: usize) {
        let Some(journal) = &mut self.journal else { return };
        let agent = &mut self.agents[at];
        let ledger = agent.reconciler.membership().ledger();
        let count = ledger.entries().size_hint().0;
        if agent.noted != Some(count) {
            agent.noted = Some(count);
            journal.push(JournalEntry::Holds(at, Held::of(ledger)));
        }
    }
}
