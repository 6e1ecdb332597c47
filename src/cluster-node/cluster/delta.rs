//! The changes between two updates of the roster, as lines for the log.

use std::fmt::{self, Display, Formatter};
use std::time::Duration;

use crate::member::{Original, Refusal, Status, Verified};
use mesh::NodeId;
use mesh::record::RecordError;

/// A peer that gossip no longer shows, or shows with an invalid record, is kept for this long. A restarted
/// gossip daemon knows no member at first, and a tag may arrive incomplete: neither is a reason to close a tunnel.
pub const GRACE: Duration = Duration::from_secs(600);
/// [`GRACE`] in seconds, for messages.
const GRACE_SECS: u64 = GRACE.as_secs();

/// A change since the last update. Each is reported once.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Delta {
    /// A member has become a peer.
    Added(Verified),
    /// A peer announces another endpoint, address or key.
    Changed(Verified),
    /// A peer does not answer gossip any more. It stays a peer.
    Failed(String),
    /// A peer answers gossip again.
    Returned(String),
    /// A member is not a peer, for this reason.
    Refused(String, Refusal),
    /// A peer announces an invalid record. It stays a peer, with its last valid one, for [`GRACE`].
    InvalidRecord(String, Refusal),
    /// Another node has the name of a peer, and replaces it: the id of the old peer, and the new one.
    Replaced(NodeId, Verified),
    /// This node is a copy of another one, which is up: it has no peers.
    Copy(Original),
    /// A peer left: it is not a peer any more.
    Left(String),
    /// Gossip has not shown a peer for [`GRACE`]: it is not a peer any more.
    Forgotten(String),
}

impl Delta {
    /// Whether it needs an operator's attention.
    pub fn is_warning(&self) -> bool {
        match self {
            // At each change of the key some nodes are a moment ahead of the others.
            Delta::InvalidRecord(_, Refusal::Record(RecordError::Foreign(_))) => false,
            Delta::Refused(..) | Delta::InvalidRecord(..) | Delta::Replaced(..) | Delta::Copy(_) => true,
            Delta::Added(peer) | Delta::Changed(peer) => peer.gossip_address_error().is_some(),
            Delta::Failed(_) | Delta::Returned(_) | Delta::Left(_) | Delta::Forgotten(_) => false,
        }
    }
}

impl Display for Delta {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        match self {
            Delta::Added(peer) => {
                write!(f, "node {} authenticated successfully: {}", peer.record().name, PeerSummary(peer))
            }
            Delta::Changed(peer) => write!(f, "node {} announces a change: {}", peer.record().name, PeerSummary(peer)),
            Delta::Failed(name) => write!(f, "node {name} does not answer gossip; its tunnel stays"),
            Delta::Returned(name) => write!(f, "node {name} answers gossip again"),
            Delta::Refused(name, refusal) => {
                write!(f, "unable to let member {name} in: {refusal}; {name} stays out until this changes")
            }
            Delta::InvalidRecord(name, refusal @ Refusal::Older { .. }) => {
                write!(
                    f,
                    "unable to accept the new record of node {name}: {refusal}; its tunnel stays, and the record \
                     counts if there is no newer one within {GRACE_SECS} s"
                )
            }
            Delta::InvalidRecord(name, Refusal::Record(RecordError::Foreign(_))) => {
                write!(f, "node {name} has another key than this one; its tunnel stays for {GRACE_SECS} s as it was")
            }
            Delta::InvalidRecord(name, refusal) => {
                write!(
                    f,
                    "unable to read the new record of node {name}: {refusal}; its tunnel stays for {GRACE_SECS} s as it was"
                )
            }
            Delta::Replaced(old, peer) => {
                write!(
                    f,
                    "unable to tell whether node {} is still the same node: it had node id {old}, and has {} now; if \
                     you did not set it up again, another node has taken its name",
                    peer.record().name,
                    PeerSummary(peer)
                )
            }
            Delta::Copy(original) => write!(f, "unable to have tunnels: {original}"),
            Delta::Left(name) => write!(f, "node {name} left; its tunnel is closed"),
            Delta::Forgotten(name) => {
                write!(f, "gossip has not shown node {name} for {GRACE_SECS} s; its tunnel is closed until it is back")
            }
        }
    }
}

struct PeerSummary<'a>(&'a Verified);

impl Display for PeerSummary<'_> {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let record = self.0.record();
        write!(f, "node id {}, {}, endpoint ", record.node_id, record.address)?;
        let announced = self.0.announced();
        let unsigned = announced.gossip.filter(|endpoint| !announced.signed.contains(endpoint));
        let endpoints: Vec<String> = announced.signed.iter().chain(&unsigned).map(ToString::to_string).collect();
        f.write_str(&endpoints.join(" or "))?;
        match self.0.gossip_address_error() {
            Some(refusal) => write!(f, "; its address in gossip is not used: {refusal}"),
            None => Ok(()),
        }
    }
}

/// Reports the change of a peer called `name` from `old` to `new`. With `refused`, nothing is added for a peer that is
/// gone: the caller reports the refusal.
pub(super) fn push_deltas(
    name: &str,
    old: Option<&Verified>,
    new: Option<&Verified>,
    refused: bool,
    deltas: &mut Vec<Delta>,
) {
    match (old, new) {
        (None, Some(new)) => deltas.push(Delta::Added(new.clone())),
        (Some(old), Some(new)) if old.record().node_id != new.record().node_id => {
            deltas.push(Delta::Replaced(old.record().node_id.clone(), new.clone()));
        }
        (Some(old), Some(new)) => {
            if !old.announces_same(new) {
                deltas.push(Delta::Changed(new.clone()));
            }
            match (old.status(), new.status()) {
                (Status::Failed, Status::Alive) => deltas.push(Delta::Returned(name.to_owned())),
                (old, Status::Failed) if old != Status::Failed => deltas.push(Delta::Failed(name.to_owned())),
                _ => {}
            }
        }
        (Some(_), None) if refused => {}
        (Some(old), None) if old.status() == Status::Unknown => deltas.push(Delta::Forgotten(name.to_owned())),
        (Some(_), None) => deltas.push(Delta::Left(name.to_owned())),
        (None, None) => {}
    }
}
