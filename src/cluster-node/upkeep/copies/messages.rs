//! The requests between nodes about copies. Each may be repeated.

use serde::{Deserialize, Serialize};

use super::adoption::Adoption;
use super::held::{Contents, Held};
use base::UnixTime;
use mesh::NodeId;

/// The TCP port of the store on the mesh address. It is among the ports that are closed to guests.
pub const PORT: u16 = cluster::clocks::PORT + 1;

#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Request {
    Offer,
    /// Prepare the sender's copy for a run.
    Open,
    /// The sender's run has ended.
    Report(Contents),
    /// Give access to the copy of this node.
    Read(NodeId),
    /// The copy of this node is no longer needed: it is the sender, or the sender has adopted its data.
    Release(NodeId),
    /// Make a copy that begins after the first request with this number.
    LastCopy(u64),
    /// Fail if any pod runs.
    NoPods,
    /// Take over the data of a node once that is removed.
    Adopt(Adoption),
    /// The removal of this node is cancelled.
    Abandon(NodeId),
}

/// It has no `Debug`, because of the password.
#[derive(Deserialize, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Answer {
    Offer(Offer),
    Access(Access),
    Done,
    /// The work goes on, and the sender asks again.
    Pending,
}

/// What a node holds, and what it could take.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default)]
pub struct Offer {
    /// Why it takes no copies.
    pub refusal: Option<String>,
    /// The bytes that copies may still add.
    pub room: u64,
    /// The bytes of volumes that it could adopt.
    pub room_for_volumes: u64,
    pub runs_k3s: bool,
    /// Whether it copies its own data.
    pub is_source: bool,
    /// Whether it has lately been asked for a last copy, which then must not give way.
    pub is_leaving: bool,
    pub held: Vec<Held>,
    /// The adoptions that it has not ended.
    pub adoptions: Vec<Adoption>,
}

impl Offer {
    pub fn copy_of(&self, id: &NodeId) -> Option<&Held> {
        self.held.iter().find(|held| held.id == *id)
    }

    /// When the last run of that node began, of those that have ended here.
    pub fn time_of_copy(&self, id: &NodeId) -> Option<UnixTime> {
        Some(self.copy_of(id)?.contents.as_ref()?.time)
    }
}

#[derive(Deserialize, Serialize)]
pub struct Access {
    /// That of the repository.
    pub password: String,
    /// The size of what interrupted runs have uploaded, which the next run need not add again.
    pub unrecorded_bytes: u64,
}
