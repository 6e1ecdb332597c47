//! Serf's part of memberlist's push/pull.

use std::collections::BTreeMap;

use crate::Name;
use crate::wire::msgpack::{Malformed, Pack, Reader, Unpack, Writer, record};

/// Number of slots in Serf's ring of recent events, and in that of recent queries.
pub const RING_SLOTS: usize = 512;

/// A recent event.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PastEvent {
    pub name: Name,
    pub payload: Vec<u8>,
}
record!(PastEvent { "Name" => name, "Payload" => payload });

/// The events of one Lamport time.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Slot {
    /// The Lamport time.
    pub ltime: u64,
    pub events: Vec<PastEvent>,
}
record!(Slot { "LTime" => ltime, "Events" => events });

/// Serf's state of a node, which is exchanged in a push/pull.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UserState {
    /// The Lamport clock of members.
    pub ltime: u64,
    /// For each member, the Lamport time of its last intent.
    pub status_ltimes: BTreeMap<Name, u64>,
    /// The members that have left.
    pub left: Vec<Name>,
    /// The Lamport clock of user events.
    pub event_ltime: u64,
    /// Recent events.
    pub events: Ring,
    /// The Lamport clock of queries.
    pub query_ltime: u64,
}
record!(UserState {
    "LTime" => ltime, "StatusLTimes" => status_ltimes, "LeftMembers" => left, "EventLTime" => event_ltime, "Events" => events,
    "QueryLTime" => query_ltime,
});

/// The ring of recent events: its filled slots, in any order. On the wire they are an array of [`RING_SLOTS`] slots,
/// each at its index. If two have the same index, the last one is sent.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Ring(pub Vec<Slot>);

impl Pack for Ring {
    fn pack(&self, out: &mut Writer) {
        let mut entries = [None; RING_SLOTS];
        for slot in &self.0 {
            if let Some(entry) = entries.get_mut(slot.ltime as usize % RING_SLOTS) {
                *entry = Some(slot);
            }
        }
        out.array(entries.len());
        entries.iter().for_each(|slot| slot.pack(out));
    }
}

impl Unpack for Ring {
    fn unpack(reader: &mut Reader<'_>) -> Result<Ring, Malformed> {
        let slots: Vec<Option<Slot>> = Vec::unpack(reader)?;
        Ok(Ring(slots.into_iter().flatten().collect()))
    }
}
