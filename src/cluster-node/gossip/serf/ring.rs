//! A ring buffer of recent events or queries, with 512 slots indexed by Lamport time, so that each is handled once.

use std::collections::BTreeSet;

use crate::wire::serf::RING_SLOTS;

/// Number of slots, and how far an item may be behind the clock.
pub const SLOT_COUNT: usize = RING_SLOTS;

/// The result of [`Ring::admit`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Admission {
    /// The item is new, and is now remembered.
    New,
    /// The item is a duplicate.
    Seen,
    /// The item is from before the time given to [`Ring::ignore_before`], or from an evicted slot.
    BeforeMinimum,
    /// The item is older than the ring covers, or ahead of the clock.
    Old,
    /// Too many items of this time are remembered already.
    Full,
}

#[derive(Debug)]
struct Slot<T> {
    time: u64,
    items: BTreeSet<T>,
    weight: usize,
}

/// The items of the last 512 times of a clock.
#[derive(Debug)]
pub struct Ring<T> {
    slots: Vec<Slot<T>>,
    minimum: u64,
    weight: usize,
    capacity: usize,
}

impl<T: Ord + Clone> Ring<T> {
    /// Creates a ring whose items have a total weight of at most `capacity`. Serf's ring has no such limit. At the
    /// limit the oldest slots are evicted, and items of their times are refused from then on.
    pub fn new(capacity: usize) -> Ring<T> {
        Ring { slots: Vec::new(), minimum: 0, weight: 0, capacity }
    }

    /// Refuses items from before `time` from now on.
    pub fn ignore_before(&mut self, time: u64) {
        self.minimum = self.minimum.max(time);
    }

    /// Accepts an item of `time`, unless it was accepted before or is too old. The `clock` must have witnessed `time`.
    /// `weight` is what the item counts towards the capacity.
    pub fn admit(&mut self, time: u64, clock: u64, item: &T, weight: usize) -> Admission {
        if time < self.minimum {
            return Admission::BeforeMinimum;
        }
        if time < clock.saturating_sub(SLOT_COUNT as u64) || time > clock {
            return Admission::Old;
        }

        if self.slots.is_empty() {
            self.slots.resize_with(SLOT_COUNT, || Slot { time: 0, items: BTreeSet::new(), weight: 0 });
        }

        // Times that differ by a multiple of `SLOT_COUNT` share a slot, and the newer time takes the slot over.
        let index = (time % SLOT_COUNT as u64) as usize;
        if let Some(slot) = self.slots.get_mut(index)
            && slot.time != time
        {
            if slot.time > time {
                return Admission::Old;
            }
            self.weight -= slot.weight;
            *slot = Slot { time, items: BTreeSet::new(), weight: 0 };
        }

        if self.slots.get(index).is_some_and(|slot| slot.items.contains(item)) {
            return Admission::Seen;
        }
        while self.weight.saturating_add(weight) > self.capacity {
            if !self.evict_oldest_before(time) {
                return Admission::Full;
            }
        }

        if let Some(slot) = self.slots.get_mut(index) {
            slot.items.insert(item.clone());
            slot.weight += weight;
            self.weight += weight;
        }
        Admission::New
    }

    /// Forgets the oldest slot from before `time`. False if there is none.
    fn evict_oldest_before(&mut self, time: u64) -> bool {
        let older = self.slots.iter_mut().filter(|slot| slot.time < time && !slot.items.is_empty());
        let Some(oldest) = older.min_by_key(|slot| slot.time) else { return false };
        self.weight -= oldest.weight;
        self.minimum = self.minimum.max(oldest.time.saturating_add(1));
        oldest.items = BTreeSet::new();
        oldest.weight = 0;
        true
    }

    /// All slots in their order; `None` for an empty one.
    pub fn slots(&self) -> impl Iterator<Item = Option<(u64, &BTreeSet<T>)>> {
        (0..SLOT_COUNT).map(move |index| {
            self.slots.get(index).filter(|slot| !slot.items.is_empty()).map(|slot| (slot.time, &slot.items))
        })
    }

    /// The weight of all items.
    #[cfg(test)]
    pub fn weight(&self) -> usize {
        self.weight
    }
}

#[cfg(test)]
mod tests {
    use super::{Admission, Ring};

    #[test]
    fn a_repeated_message_is_refused() {
        let mut ring = Ring::new(1000);
        assert_eq!(ring.admit(1, 2, &"a", 1), Admission::New);
        assert_eq!(ring.admit(1, 2, &"a", 1), Admission::Seen);
        assert_eq!(ring.admit(1, 2, &"b", 1), Admission::New);
        assert_eq!(ring.admit(2, 3, &"a", 1), Admission::New);
    }

    #[test]
    fn a_message_more_than_512_behind_the_clock_is_refused() {
        let mut ring = Ring::new(1000);
        assert_eq!(ring.admit(600, 601, &"a", 1), Admission::New);
        assert_eq!(ring.admit(88, 601, &"a", 1), Admission::Old);
        assert_eq!(ring.admit(89, 601, &"a", 1), Admission::New);
        // A new time replaces the slot that is 512 older.
        assert_eq!(ring.admit(601, 602, &"b", 1), Admission::New);
        assert_eq!(ring.weight(), 2);
        assert_eq!(ring.admit(0, 513, &"c", 1), Admission::Old);
        assert_eq!(Ring::new(9).admit(0, 512, &"c", 1), Admission::New);
    }

    #[test]
    fn a_newer_time_keeps_its_slot() {
        let mut ring = Ring::new(1000);
        let last = u64::MAX;
        assert_eq!(ring.admit(last, last, &"a", 1), Admission::New);
        assert_eq!(ring.admit(last - 512, last, &"b", 1), Admission::Old);
        assert_eq!(ring.admit(last, last, &"a", 1), Admission::Seen);
    }

    #[test]
    fn a_message_below_the_minimum_time_is_refused() {
        let mut ring = Ring::new(1000);
        ring.ignore_before(5);
        ring.ignore_before(3);
        assert_eq!(ring.admit(4, 5, &"a", 1), Admission::BeforeMinimum);
        assert_eq!(ring.admit(5, 6, &"a", 1), Admission::New);
    }

    #[test]
    fn a_full_ring_evicts_its_oldest_slot_and_then_refuses_that_time() {
        let mut ring = Ring::new(3);
        for (time, item) in [(1, 'a'), (2, 'a'), (2, 'b')] {
            assert_eq!(ring.admit(time, 3, &item, 1), Admission::New);
        }
        assert_eq!(ring.admit(3, 4, &'a', 1), Admission::New);
        assert_eq!(ring.admit(1, 4, &'a', 1), Admission::BeforeMinimum);
        assert_eq!(ring.weight(), 3);
        assert_eq!(ring.admit(9, 10, &'x', 4), Admission::Full);
    }

    #[test]
    fn a_ring_filled_by_one_lamport_time_refuses_new_items_of_that_time() {
        let mut ring = Ring::new(2);
        assert_eq!(ring.admit(1, 2, &'a', 1), Admission::New);
        assert_eq!(ring.admit(1, 2, &'b', 1), Admission::New);
        assert_eq!(ring.admit(1, 2, &'c', 1), Admission::Full);
        assert_eq!(ring.admit(1, 2, &'b', 1), Admission::Seen);
        assert_eq!(ring.weight(), 2);
    }

    #[test]
    fn an_idle_ring_has_512_empty_slots() {
        let mut ring = Ring::<char>::new(2);
        assert_eq!(ring.slots().filter(Option::is_none).count(), 512);
        ring.admit(513, 514, &'a', 1);
        assert_eq!(ring.slots().nth(1).flatten().map(|(time, items)| (time, items.len())), Some((513, 1)));
    }
}
