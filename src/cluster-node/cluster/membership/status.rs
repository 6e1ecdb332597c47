//! The state of this node's membership and key, for `node-agent status`.

use std::collections::BTreeSet;
use std::fmt::{self, Display, Formatter};
use std::net::IpAddr;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::Membership;
use super::guests::Review;
use super::ledger::MAX_ROUTINE_BYTES;
use base::Time;
use findings::{Finding, Kind, Severity, key_of, message_key};
use mesh::keyring::Fingerprint;

/// How long a dispute or a probe's answer stays valid. The other node is asked again well before that.
const PEER_INFO_TTL: Duration = Duration::from_secs(120);
/// How long `status` reports an invalidated expulsion.
const INVALID_EXPULSION_TTL: Duration = Duration::from_hours(24);
/// The ledger is reported as full when less than this is left for joins and rotations.
const RESERVE_BYTES: usize = 64 * 1024;

/// The message for a full ledger. A node compacts only its own statements.
pub(super) const FULL: &str = "the record of this cluster's members is full: upgrade every node, remove those that are \
                               gone, and run 'node-agent keys rotate' on each node; if it stays full, give every node \
                               a new CLUSTER_AUTH_KEY (with k3s, first read 'A full history' in the manual)";

/// The state of a node with a damaged file, and the advice for it.
pub(super) const DAMAGED: &str = "membership.json was damaged, and this node waits for the statements of another member; \
                                  start the other nodes; if they run, give this node the key of \
                                  'node-agent invite' on one of them; if they are gone for good, remove \
                                  /var/lib/cluster-os/membership.json; then restart this node";

/// Advice for a node that needs the present key.
const INVITE: &str = "run 'node-agent invite' on a node of the cluster, give this node the key that it prints, \
                      then restart this node";

/// The state of this node's membership and key.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub struct Status {
    pub key: Option<Fingerprint>,
    pub standing: Standing,
    /// What a change of the key waits for; `None` if there is none.
    pub waiting: Option<Wait>,
    /// The expelled nodes that may know the primary key.
    pub exposed_to: Vec<String>,
    /// The disputes between this node and other partitions.
    pub disputes: Vec<Dispute>,
    /// The nodes whose expulsion was invalidated, each with the node that had expelled it.
    pub void_expulsions: Vec<(String, String)>,
    /// Why the statements or the key are not on the disk.
    pub unsaved: Option<String>,
    /// Whether the reason is only a write that has not finished.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_storing: bool,
    /// Whether no further node or rotation can be recorded.
    pub full: bool,
    /// Whether `membership.json` was damaged, and no member has supplied the lost statements yet.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub damaged: bool,
    /// The guests that the owner should review.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub guests_to_review: Vec<Review>,
    /// Why this node admits no guest, although it is a peer in a guest's file.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub guests_refused: Option<String>,
}

/// Whether a node belongs to the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "kebab-case", tag = "state")]
pub enum Standing {
    /// It is a member according to its own ledger.
    #[default]
    Member,
    /// It was expelled.
    Expelled {
        /// The node that did it.
        by: String,
    },
    /// The cluster has changed its key without it.
    Superseded {
        /// The node or the seed that has reported it.
        says: String,
    },
}

/// What a change of the key waits for.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "kebab-case", tag = "for")]
pub enum Wait {
    /// A member has to generate the new key, or to send it.
    Key,
    /// This node's gossip has to switch to the new key.
    Gossip {
        /// Why it has not.
        cause: Option<String>,
    },
    /// The new key is being delivered to nodes with `serf agent`.
    Older {
        /// Their names; none if only another member sees them.
        nodes: Vec<String>,
    },
    /// These nodes support no encrypted delivery of a key.
    Upgrade {
        /// Their names.
        nodes: Vec<String>,
    },
    /// These members of gossip could read the new key while it is broadcast.
    Strangers {
        /// Their names.
        nodes: Vec<String>,
    },
    /// A step of Serf has failed.
    Refusal {
        /// The message that names the nodes on which it failed.
        cause: String,
    },
}

/// Two partitions have each excluded a node that has signed statements of the other.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct Dispute {
    /// The signer of the barrier that is valid here.
    pub ours: String,
    /// The signer of the barrier that is valid on the other side.
    pub theirs: String,
    /// A node of the other side.
    pub peer: String,
    /// Whether that node is a member here. If not, this side has lost no member, and is healthy.
    pub member: bool,
}

impl Wait {
    /// Whether the wait ends only when the owner acts.
    pub fn needs_owner(&self) -> bool {
        matches!(self, Wait::Upgrade { .. } | Wait::Refusal { .. })
    }
}

impl Display for Wait {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        match self {
            Wait::Key => f.write_str("a member to choose the new key"),
            Wait::Gossip { cause: None } => f.write_str("gossip to take the new key"),
            Wait::Gossip { cause: Some(cause) } => {
                write!(f, "gossip to take the new key: {cause}; look at the unit gossip")
            }
            Wait::Older { nodes } if nodes.is_empty() => {
                f.write_str("nodes with serf agent; 'node-agent status' on a member that sees them names them")
            }
            Wait::Older { nodes } => write!(f, "the serf agent of {} to take the new key", nodes.join(", ")),
            Wait::Upgrade { nodes } => write!(
                f,
                "{}, which cannot be given the key in secret (a serf agent, or an older version): upgrade it to this \
                 version with gossipd, or switch it off",
                nodes.join(", ")
            ),
            Wait::Strangers { nodes } => write!(
                f,
                "{}, which would read the new key on its way to the nodes with serf agent: start node-agent there, or \
                 expel it, or run gossipd on those nodes",
                nodes.join(", ")
            ),
            Wait::Refusal { cause } => write!(f, "nodes with serf agent: {cause}; repair the node that fails"),
        }
    }
}

impl Display for Dispute {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let Dispute { ours, theirs, peer, .. } = self;
        write!(
            f,
            "{ours} and {theirs} have expelled each other: this node follows {ours}, and {peer} follows {theirs}; choose \
             the side to keep, run 'node-agent invite' there, and restart each node of the other side with that key; \
             one that was expelled comes back only as a new node, as its status says"
        )
    }
}

impl Status {
    /// The problems that fail a health check, each with its remedy. An expulsion of this node is not among them.
    pub fn problems(&self) -> Vec<Finding> {
        let mut all = Vec::new();
        let mut add = |key: &str, message: &str| {
            all.push(Finding::from_message(Severity::Error, Kind::Membership, key, message));
        };

        if let Standing::Superseded { says } = &self.standing {
            let key = key_of(format!("this-node-s-key-is-superseded-says {says}"));
            let text =
                format!("this node's key is superseded, says {says}: the cluster has changed it without this node");
            add(&key, &format!("{text}; {INVITE}"));
        }
        for dispute in self.disputes.iter().filter(|dispute| dispute.member) {
            let key = key_of(format!("{} and {} have-expelled-each-other", dispute.ours, dispute.theirs));
            add(&key, &dispute.to_string());
        }

        if !self.exposed_to.is_empty() && self.standing == Standing::Member {
            let names = self.exposed_to.join(", ");
            let wait = self.waiting.as_ref().unwrap_or(&Wait::Key);
            let alone = if self.waiting.is_none() { "; without another member, expel that node again" } else { "" };
            let key = key_of(format!("the-expelled {names} may-know-the-key-in-use"));
            add(&key, &format!("the expelled {names} may know the key in use: waiting for {wait}{alone}"));
        }

        if let Some(cause) = &self.unsaved
            && !self.is_storing
        {
            add(&message_key::of(cause), &format!("{cause}; make room or repair the disk, and it is tried again"));
        }
        if self.damaged {
            add("membership.json-was-damaged-and-this-node-waits-for-the-statements-of-another-member", DAMAGED);
        }
        if self.full {
            add("the-record-of-this-cluster-s-members-is-full", FULL);
        }

        all
    }

    /// What the owner should know, although this node is healthy.
    pub fn notes(&self) -> Vec<String> {
        let mut all: Vec<String> = self.disputes.iter().filter(|one| !one.member).map(ToString::to_string).collect();
        if let Some(wait) = &self.waiting
            && self.exposed_to.is_empty()
        {
            all.push(format!("the key is being changed: waiting for {wait}"));
        }

        for (name, by) in &self.void_expulsions {
            let remedy = format!("if it is not to be: node-agent expel {name}");
            all.push(format!("{by} was shut out before it expelled {name}, so {name} is a member; {remedy}"));
        }

        all.extend(self.guests_to_review.iter().map(ToString::to_string));
        all.extend(self.guests_refused.iter().map(|cause| format!("no guest is admitted here: {cause}")));
        all
    }
}

impl Membership {
    /// The state of this node's membership and key.
    pub fn status(&self) -> Status {
        let is_fresh = |at: &Time| self.now.boot() < *at + PEER_INFO_TTL;
        let mut disputes: Vec<Dispute> = self
            .contacts
            .peers
            .values()
            .filter_map(|contact| contact.dispute.as_ref())
            .filter(|(_, at)| is_fresh(at))
            .map(|(one, _)| one.clone())
            .collect();
        // Of the disputes between the same two signers only the first is kept below, so those with a member come first.
        disputes
            .sort_by(|a, b| (&a.ours, &a.theirs, !a.member, &a.peer).cmp(&(&b.ours, &b.theirs, !b.member, &b.peer)));
        // Drops a dispute with an expelled node if a live member has its name: the owner has set up a new node there.
        disputes.retain(|dispute| dispute.member || !self.live_peers().any(|peer| *peer.name == dispute.peer));
        disputes.dedup_by(|a, b| (&a.ours, &a.theirs) == (&b.ours, &b.theirs));

        // The expulsions in recently accepted barriers that have become invalid, if their targets are members.
        let recent =
            self.ledger.entries().filter(|(_, entry)| self.now.unix() < entry.accepted() + INVALID_EXPULSION_TTL);
        let invalid = recent
            .filter(|(digest, _)| !self.ledger.is_valid(digest))
            .filter_map(|(digest, _)| self.ledger.barrier(digest))
            .flat_map(|barrier| &barrier.expels)
            .filter(|one| self.ledger.is_member(&one.node_id));

        let own = self.own_id();
        let standing = if let Some(expulsion) = self.expelled().of(own) {
            Standing::Expelled { by: expulsion.by.clone() }
        } else if let Some(barrier) = self.ledger.excluding(own, self.primary().id())
            && self.barred.contains_key(own)
            && !self.stored.damaged
        {
            Standing::Superseded { says: self.name_of(&barrier.author) }
        } else if let Some((target, at)) = &self.contacts.superseded
            && is_fresh(at)
            && self.is_settled()
        {
            Standing::Superseded { says: target.clone() }
        } else {
            Standing::Member
        };

        Status {
            key: Some(self.primary().fingerprint()),
            standing,
            waiting: self.waiting(),
            exposed_to: self.exposure().into_iter().map(str::to_owned).collect(),
            disputes,
            void_expulsions: invalid.map(|one| (one.name.clone(), one.by.clone())).collect(),
            unsaved: self.unsaved_cause().map(str::to_owned),
            is_storing: self.is_storing(),
            full: self.is_full(),
            damaged: self.stored.damaged,
            guests_to_review: self.guest_reviews(),
            guests_refused: self.entry_failure(),
        }
    }

    pub(super) fn is_full(&self) -> bool {
        self.ledger.bytes() + RESERVE_BYTES > MAX_ROUTINE_BYTES
    }

    fn waiting(&self) -> Option<Wait> {
        if self.is_settled() || !self.is_member() || self.stored.damaged {
            return None;
        }
        if self.target_key().is_none() {
            return Some(Wait::Key);
        }
        let is_held = self.contacts.held_until().is_some_and(|until| self.now.boot() < until);
        let cause = if self.connected_since.is_some() {
            self.rollout.failure.clone()
        } else {
            Some("it does not answer".to_owned())
        };

        if let Some(wait) = self.broadcast_wait() {
            Some(wait)
        } else if is_held && cause.is_none() {
            Some(Wait::Older { nodes: Vec::new() })
        } else {
            Some(Wait::Gossip { cause })
        }
    }

    /// The hosts of all known identities, expelled ones included, except those with `serf agent`. A key mismatch
    /// with one of these hosts needs no action by the owner.
    pub fn known_hosts(&self) -> BTreeSet<IpAddr> {
        let listed = self.by_node();
        let runs_serf = |node| self.ledger.is_member(node) && listed.get(node).is_some_and(|seen| !seen.direct);
        let known = self.stored.addresses.iter().filter(|(node, _)| !runs_serf(*node)).map(|(_, address)| *address);
        known.chain(self.abandoned_addresses()).map(|address| address.ip()).collect()
    }
}
