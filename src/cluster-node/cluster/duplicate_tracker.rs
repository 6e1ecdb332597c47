//! Keeps this node's record newer than those of its copies.

use crate::duplicate_identity::duplicates;
use crate::{LocalNode, Member, Refusal, Roster};
use mesh::Record;

/// Tracks the highest generation of the records of this node's copies, while one of them is alive.
#[derive(Debug, Default)]
pub struct DuplicateTracker {
    highest_generation: Option<u64>,
}

impl DuplicateTracker {
    /// Updates the state from `members`, which `roster` has already verified. Returns the generation that this node's
    /// record must exceed, since other nodes otherwise prefer the record of a copy.
    ///
    /// If this node is settled and no copy is, the generation is returned at once. Otherwise it is returned when the
    /// last copy is gone.
    pub fn follow(&mut self, members: &[Member], roster: &Roster, local: &LocalNode) -> Option<u64> {
        let refused: Vec<&str> = roster
            .refused()
            .filter(|(_, refusal)| matches!(refusal, Refusal::Own { .. }))
            .map(|(name, _)| name)
            .collect();
        let own = &local.record;
        let copies: Vec<Record> =
            duplicates(members, |name| refused.contains(&name), local).map(|(_, record)| record).collect();

        let Some(newest) = copies.iter().map(|record| record.generation).max() else {
            return self.highest_generation.take();
        };

        self.highest_generation = self.highest_generation.max(Some(newest));
        let is_original = own.settled && copies.iter().all(|record| !record.settled);
        if is_original && newest >= own.generation { Some(newest) } else { None }
    }
}
