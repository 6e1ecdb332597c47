//! The messages about alerts between nodes, and their datagrams. They go to the port of the summaries.
//! Like a request for a summary, each proves the cluster's key.

use std::net::Ipv4Addr;

use serde::{Deserialize, Serialize};

pub use super::health::Health;
use super::journal::{Entry, Subject};
use crate::summary::MAX_DATAGRAM_BYTES;
use findings::Finding;
use mesh::Keyring;
use mesh::keyring::MAC_BYTES;

/// The first bytes of a datagram.
pub const PREFIX: [u8; 4] = *b"ALR1";
/// Separates this MAC from the others that are made with the cluster's key.
const LABEL: &[u8] = b"clusteros-init alerts 1";
const MAX_BODY_BYTES: usize = MAX_DATAGRAM_BYTES - PREFIX.len() - MAC_BYTES;

/// How the sender is doing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Delivery {
    /// Nothing is asked of the others.
    Ok,
    /// The sender has no heartbeat URL, or does not reach it. The others send the heartbeats.
    NeedsHeartbeat,
    /// Alerts are waiting after a failed post.
    Failing,
    /// The service has asked for a pause of this many more seconds.
    Paused(u64),
}

/// What a node with a URL adds to its answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct Standby {
    /// The digest of its journal.
    pub digest: u32,
    /// Whether it would try a post now.
    pub is_ready: bool,
    /// The time since its last post failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failed_ms_ago: Option<u64>,
}

/// A message between two nodes.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Message {
    /// The sender asks for an answer. The fields are the sender's term, which grows with each change of the sender, the
    /// digest of its journal, and the state of its deliveries. They have no names, to keep the datagram small: polls
    /// are nearly all that a sender at rest sends.
    Poll(u64, u32, Delivery),
    /// The answer to a poll.
    Answer(Health, Option<Standby>),
    /// Findings that do not fit into the answer which follows.
    Findings(Vec<Finding>),
    /// A command on this node mutes the finding with this id (`true`), or unmutes it.
    Mute(String, bool),
    /// A part of a journal.
    Entries(Vec<(Subject, Entry)>),
    /// The sender of this term is unable to post, and asks the receiver to take over.
    Handover(u64),
}

impl Message {
    /// The datagrams from the mesh address `from` to `to`. Entries and findings take as many as they need.
    pub fn datagrams(self, keyring: &Keyring, from: Ipv4Addr, to: Ipv4Addr) -> Vec<Vec<u8>> {
        let body = serde_json::to_vec(&self).unwrap_or_default();
        if body.len() <= MAX_BODY_BYTES {
            let tag = keyring.tag(&authenticated(from, to, &body));
            return vec![[&PREFIX[..], &tag, &body].concat()];
        }

        // A message that is too large is split in halves, recursively. One that cannot be split is dropped.
        let parts = match self {
            Message::Entries(mut first) if first.len() > 1 => {
                let second = first.split_off(first.len() / 2);
                vec![Message::Entries(first), Message::Entries(second)]
            }
            Message::Answer(mut health, standby) if !health.findings.is_empty() => {
                health.total.get_or_insert(health.findings.len());
                let ahead = health.findings.split_off(health.findings.len() / 2);
                vec![Message::Findings(ahead), Message::Answer(health, standby)]
            }
            Message::Findings(mut first) if first.len() > 1 => {
                let second = first.split_off(first.len() / 2);
                vec![Message::Findings(first), Message::Findings(second)]
            }
            _ => Vec::new(),
        };
        parts.into_iter().flat_map(|part| part.datagrams(keyring, from, to)).collect()
    }

    /// The message in a datagram; `None` unless it was made for these addresses with a key of `keyring`.
    pub fn parse(keyring: &Keyring, from: Ipv4Addr, to: Ipv4Addr, datagram: &[u8]) -> Option<Message> {
        let (tag, body) = datagram.strip_prefix(&PREFIX)?.split_first_chunk()?;
        if !keyring.verify_tag(&authenticated(from, to, body), tag) {
            return None;
        }
        serde_json::from_slice(body).ok()
    }
}

fn authenticated(from: Ipv4Addr, to: Ipv4Addr, body: &[u8]) -> Vec<u8> {
    [LABEL, &from.octets(), &to.octets(), body].concat()
}

#[cfg(test)]
mod tests {
    use super::{Entry, Finding, Health, Ipv4Addr, Keyring, MAX_DATAGRAM_BYTES, Message, Subject};
    use findings::Kind;

    const ONE: Ipv4Addr = Ipv4Addr::new(10, 42, 0, 1);
    const OTHER: Ipv4Addr = Ipv4Addr::new(10, 42, 0, 2);

    #[test]
    fn a_message_needs_a_key_of_the_cluster_and_its_own_addresses() {
        let keyring = Keyring::new([&[1; 32][..]]);
        let datagram = Message::Handover(7).datagrams(&keyring, ONE, OTHER).remove(0);
        assert_eq!(Message::parse(&keyring, ONE, OTHER, &datagram), Some(Message::Handover(7)));
        assert_eq!(Message::parse(&Keyring::new([&[2; 32][..]]), ONE, OTHER, &datagram), None);
        assert_eq!(Message::parse(&keyring, OTHER, ONE, &datagram), None);
        for at in 0..datagram.len() {
            let mut changed = datagram.clone();
            changed[at] ^= 1;
            assert_eq!(Message::parse(&keyring, ONE, OTHER, &changed), None, "byte {at} is changed");
            assert_eq!(Message::parse(&keyring, ONE, OTHER, &datagram[..at]), None, "cut at {at}");
        }
    }

    #[test]
    fn long_messages_fit_into_datagrams() {
        let keyring = Keyring::new([&[1; 32][..]]);
        let received = |message: Message| -> Vec<Message> {
            let datagrams = message.datagrams(&keyring, ONE, OTHER);
            assert!(datagrams.iter().all(|datagram| datagram.len() <= MAX_DATAGRAM_BYTES));
            datagrams.iter().map(|datagram| Message::parse(&keyring, ONE, OTHER, datagram).unwrap()).collect()
        };
        let finding = Finding::warning(Kind::Smart, "🚀".repeat(999), "🚀".repeat(999), "").sanitized();
        let subject = Subject { kind: Kind::Smart, node: finding.key.clone(), key: finding.key.clone() };
        let entry = Entry { text: finding.text.clone(), ..Entry::default() };
        let entries = |count| Message::Entries(vec![(subject.clone(), entry.clone()); count]);
        // Nine entries are halved until each part fits, which it does with two.
        assert_eq!(received(entries(9)), [2, 2, 2, 1, 2].map(entries));

        let findings = (0..30).map(|key: u32| Finding { key: key.to_string(), ..finding.clone() }).collect();
        let mut parts = received(Message::Answer(Health { findings, ..Health::default() }, None));
        let Some(Message::Answer(health, _)) = parts.pop() else { panic!("the answer is not the last") };
        let whole = health.clone().with(findings_in(&parts));
        assert_eq!(whole.findings.len(), 30);
        assert!(!whole.is_partial);

        let without_first_part = health.with(findings_in(&parts[1..]));
        assert!(without_first_part.is_partial);
    }

    fn findings_in(messages: &[Message]) -> Vec<Finding> {
        let mut all = Vec::new();
        for message in messages {
            if let Message::Findings(findings) = message {
                all.extend_from_slice(findings);
            }
        }
        all
    }
}
