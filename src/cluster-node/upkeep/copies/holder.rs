//! Chooses the holder of a node's copy.

use std::cmp::Reverse;
use std::time::Duration;

/// Round trips that differ by less than this count as equally near.
const NEAR: Duration = Duration::from_millis(10);

/// A peer with a direct path that has offered to hold the copy.
#[derive(Clone, Debug)]
pub struct Candidate {
    /// `None` if gossip has no estimate yet.
    pub round_trip: Option<Duration>,
    /// The bytes that it can add.
    pub room: u64,
    /// The bytes of this node's data that it has already.
    pub has_bytes: u64,
    pub is_holder: bool,
    /// The number of other nodes whose copies it holds.
    pub load: usize,
}

impl Candidate {
    fn capacity(&self) -> u64 {
        self.room.saturating_add(self.has_bytes)
    }

    fn fits(&self, needed: u64) -> bool {
        self.room > 0 && self.capacity() >= needed
    }
}

/// The index of the holder for `needed` bytes. Each change of the holder costs a full upload, so the present one stays
/// unless it lacks room, and another has it.
pub fn choose(all: &[Candidate], needed: u64) -> Option<usize> {
    let fitting = || all.iter().enumerate().filter(|(_, it)| it.fits(needed));
    let present = all.iter().position(|it| it.is_holder);
    if let Some((index, _)) = fitting().find(|(_, it)| it.is_holder) {
        return Some(index);
    }

    let nearest = fitting().filter_map(|(_, it)| it.round_trip).min().unwrap_or_default();
    let is_far = |it: &Candidate| it.round_trip.is_some_and(|time| time > nearest + NEAR);
    let best = fitting().min_by_key(|(_, it)| (is_far(it), it.has_bytes == 0, it.load, Reverse(it.room)));
    if let Some((index, _)) = best {
        return Some(index);
    }

    // No node has room for all, so the smaller volumes go where most of them fit.
    let with_room = all.iter().enumerate().filter(|(_, it)| it.room > 0);
    let (largest, candidate) = with_room.max_by_key(|(_, it)| it.capacity()).unzip();
    let is_much_larger = |it: &Candidate| candidate.is_some_and(|other| other.capacity() / 2 > it.capacity());
    match present {
        Some(index) if !all.get(index).is_some_and(is_much_larger) => Some(index),
        _ => largest,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn peer(millis: u64, room: u64) -> Candidate {
        Candidate { round_trip: Some(Duration::from_millis(millis)), room, has_bytes: 0, is_holder: false, load: 0 }
    }

    #[test]
    fn room_comes_before_nearness_and_nearness_before_size() {
        assert_eq!(choose(&[peer(1, 50), peer(40, 900), peer(2, 200)], 100), Some(2));
        assert_eq!(choose(&[peer(1, 50), peer(40, 900)], 100), Some(1));
    }

    #[test]
    fn the_copies_spread_over_equal_peers() {
        assert_eq!(choose(&[Candidate { load: 1, ..peer(1, 900) }, peer(2, 200)], 100), Some(1));
    }

    #[test]
    fn a_holder_stays_while_it_has_room() {
        let holder = Candidate { is_holder: true, has_bytes: 95, ..peer(40, 10) };
        assert_eq!(choose(&[peer(1, 900), holder.clone()], 100), Some(1));
        assert_eq!(choose(&[peer(1, 900), holder], 200), Some(0));
    }

    #[test]
    fn without_room_for_all_only_a_much_larger_disk_takes_over() {
        let holder = Candidate { is_holder: true, has_bytes: 30, ..peer(1, 0) };
        assert_eq!(choose(&[peer(1, 40), holder.clone()], 1000), Some(1));
        assert_eq!(choose(&[peer(1, 400), holder], 1000), Some(0));
        assert_eq!(choose(&[peer(1, 0)], 1), None);
    }
}
