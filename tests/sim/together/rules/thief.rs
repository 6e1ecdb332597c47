//! The attacker who holds a stolen node. It captures all network traffic, even across partitions, and keeps every key
//! that it finds.

use std::collections::BTreeMap;

use clusteros_init::cluster::membership::Secret;
use clusteros_init::gossip::wire::crypt::{Key, Keyring};
use clusteros_init::gossip::wire::message::Message;
use clusteros_init::gossip::wire::serf::SerfMessage;
use clusteros_init::gossip::wire::{Layers, Refusal, packet};
use serde_json::Value;

use crate::cluster::Cluster;
use crate::journal::{key_id, open};

pub struct Thief {
    /// Indices of the attacker's machines: first the stolen one, then those on which the attacker has created new
    /// identities.
    pub machines: Vec<usize>,
    /// Its keys by their ids, each with the source from which it has read the key.
    pub stolen_keys: BTreeMap<String, (Secret, &'static str)>,
    /// The same keys, to decrypt gossip.
    ring: Keyring,
    /// The datagrams that it could not decrypt. It retries them with each new key.
    recorded: Vec<Vec<u8>>,
    has_new_key: bool,
}

impl Thief {
    /// Steals the machine `at`.
    pub fn new(cluster: &Cluster, at: usize) -> Thief {
        let disk = &cluster.agents[at].disk;
        let stolen_keys = BTreeMap::new();
        let ring = disk.ring.clone();
        let mut thief = Thief { machines: vec![at], stolen_keys, ring, recorded: Vec::new(), has_new_key: false };
        disk.ring.keys().for_each(|key| thief.keep(key.bytes(), "its keyring"));
        thief
    }

    /// Keeps `bytes` if they are a key.
    pub fn keep(&mut self, bytes: &[u8], source: &'static str) {
        let is_known = self.stolen_keys.values().any(|(key, _)| key.bytes() == bytes);
        if !is_known && let Some(key) = Secret::new(bytes) {
            self.ring.install(Key::new(bytes).expect("a key")).expect("no story has more keys than a ring holds");
            self.stolen_keys.insert(key_id(&key), (key, source));
            self.has_new_key = true;
        }
    }

    /// Keeps every string in a document that is a key in base64, whatever its field is called.
    pub fn read_json(&mut self, value: &Value, source: &'static str) {
        match value {
            Value::String(text) => {
                if let Ok(key) = Key::from_base64(text) {
                    self.keep(key.bytes(), source);
                }
            }
            Value::Array(items) => items.iter().for_each(|item| self.read_json(item, source)),
            Value::Object(fields) => {
                // Skips the WireGuard keys in statements, which look like cluster keys. Digests and nonces cannot be
                // mistaken for keys: they have no base64 padding.
                let other_fields = fields.iter().filter(|(name, _)| *name != "statements");
                other_fields.for_each(|(_, item)| self.read_json(item, source));
            }
            Value::Null | Value::Bool(_) | Value::Number(_) => {}
        }
    }

    /// Tries to open a direct message with each of its identities.
    pub fn read_direct(&mut self, cluster: &Cluster, message: &[u8]) {
        let content = self.machines.iter().find_map(|at| open(&cluster.agents[*at].disk.own.identity, message));
        if let Some(content) = content {
            self.read_json(&content, "a direct message");
        }
    }

    /// Reads a datagram of gossip. Returns whether one of its keys opens it.
    pub fn read_datagram(&mut self, bytes: &[u8]) -> bool {
        let decoded = packet::decode(bytes, &Layers { keyring: Some(&self.ring), compress: true });
        if matches!(decoded, Err(Refusal::Key)) {
            self.recorded.push(bytes.to_vec());
            return false;
        }
        for message in decoded.expect("gossip sends valid packets").messages {
            if let Message::User(bytes) = message {
                self.read_serf(&bytes);
            }
        }
        true
    }

    fn read_serf(&mut self, bytes: &[u8]) {
        match SerfMessage::decode(bytes) {
            Ok(SerfMessage::Query(query)) => self.read_serf(&query.payload),
            Ok(SerfMessage::Response(response)) => self.read_serf(&response.payload),
            Ok(SerfMessage::Relay(relay)) => self.read_serf(&relay.message),
            Ok(SerfMessage::KeyRequest(request)) => self.keep(&request.key, "a request of Serf"),
            Ok(SerfMessage::KeyResponse(response)) => {
                let mut texts = Vec::from_iter(response.keys.into_iter().flatten());
                texts.push(response.primary);
                for key in texts.into_iter().filter_map(|text| Key::from_base64(&text.to_string()).ok()) {
                    self.keep(key.bytes(), "a response of Serf");
                }
            }
            Ok(_) | Err(_) => {}
        }
    }

    /// Reads the keyring files of its machines, and the recorded datagrams if it has a new key.
    pub fn review(&mut self, cluster: &Cluster) {
        for at in self.machines.clone() {
            let keys = cluster.world.hosts[at].keyring.iter().flat_map(Keyring::keys);
            keys.for_each(|key| self.keep(key.bytes(), "its keyring"));
        }
        while self.has_new_key {
            self.has_new_key = false;
            for bytes in std::mem::take(&mut self.recorded) {
                self.read_datagram(&bytes);
            }
        }
    }
}
