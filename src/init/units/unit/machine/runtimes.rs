//! The runtime state of all units, with dirty tracking. States that change are marked, and only these are evaluated and
//! written to the snapshot again.

use std::ops::Deref;

use super::state::UnitRuntime;
use crate::unit::table::UnitId;

/// A set of numbers. `words` has one bit for each number, and `used` one bit for each word that is not empty, so that a
/// search skips 64 empty words at a time.
#[derive(Clone, Debug, Default)]
pub(crate) struct BitSet {
    words: Vec<u64>,
    used: Vec<u64>,
}

impl BitSet {
    pub fn add(&mut self, number: usize) {
        let (at, bit) = word_and_bit(number);
        if self.words.len() <= at {
            self.words.resize(at + 1, 0);
            self.used.resize(at / 64 + 1, 0);
        }
        let Some(word) = self.words.get_mut(at) else { return };
        if *word == 0
            && let (used_at, used_bit) = word_and_bit(at)
            && let Some(used) = self.used.get_mut(used_at)
        {
            *used |= used_bit;
        }
        *word |= bit;
    }

    pub fn remove(&mut self, number: usize) {
        let (at, bit) = word_and_bit(number);
        let Some(word) = self.words.get_mut(at) else { return };
        *word &= !bit;
        if *word == 0
            && let (used_at, used_bit) = word_and_bit(at)
            && let Some(used) = self.used.get_mut(used_at)
        {
            *used &= !used_bit;
        }
    }

    /// The smallest number from `from` on.
    pub fn next(&self, from: usize) -> Option<usize> {
        let (at, bit) = word_and_bit(from);
        // `!(bit - 1)` masks out the lower bits.
        let word = self.words.get(at)? & !(bit - 1);
        if word != 0 {
            return Some(first(at, word));
        }
        // Nothing is left in that word, so `used` is searched for the next word that is not empty.
        let (mut used_at, used_bit) = word_and_bit(at + 1);
        let mut used = self.used.get(used_at)? & !(used_bit - 1);
        while used == 0 {
            used_at += 1;
            used = *self.used.get(used_at)?;
        }
        let word_at = first(used_at, used);
        self.words.get(word_at).map(|word| first(word_at, *word))
    }

    pub fn clear(&mut self) {
        self.words.fill(0);
        self.used.fill(0);
    }
}

/// The index of the word that has the bit of `number`, and this bit.
#[inline(always)]
fn word_and_bit(number: usize) -> (usize, u64) {
    (number / 64, 1 << (number % 64))
}

/// The smallest number in `word`, which is at the index `at` and is not empty.
#[inline(always)]
fn first(at: usize, word: u64) -> usize {
    at * 64 + word.trailing_zeros() as usize
}

/// The runtime state of each unit. A runtime state can only be changed through `touch` and its variants, which mark it.
#[derive(Debug, Default)]
pub(crate) struct Runtimes {
    all: Vec<UnitRuntime>,
    /// The runtime states that changed since the last snapshot.
    unsaved: BitSet,
    /// The runtime states that changed since the state machine last evaluated them.
    unevaluated: BitSet,
    /// How often units were added, removed or moved.
    order: u64,
    /// How often any runtime state changed.
    touches: u64,
}

impl Deref for Runtimes {
    type Target = [UnitRuntime];

    fn deref(&self) -> &[UnitRuntime] {
        &self.all
    }
}

impl FromIterator<UnitRuntime> for Runtimes {
    fn from_iter<T: IntoIterator<Item = UnitRuntime>>(runtimes: T) -> Runtimes {
        Runtimes { all: runtimes.into_iter().collect(), ..Runtimes::default() }
    }
}

impl Runtimes {
    /// Marks the runtime state of `unit`, and returns it to be changed.
    pub fn touch(&mut self, unit: UnitId) -> Option<&mut UnitRuntime> {
        let runtime = self.all.get_mut(unit.index())?;
        self.unsaved.add(unit.index());
        self.unevaluated.add(unit.index());
        self.touches = self.touches.wrapping_add(1);
        Some(runtime)
    }

    /// Marks every runtime state, and returns them to be changed, in the order of the units.
    pub fn touch_all(&mut self) -> impl Iterator<Item = &mut UnitRuntime> {
        (0..self.all.len()).for_each(|unit| self.unsaved.add(unit));
        self.touch_all_transient()
    }

    /// Like `touch_all`, but does not mark the states dirty for the snapshot, because a resumed PID 1 repeats this
    /// change.
    pub fn touch_all_transient(&mut self) -> impl Iterator<Item = &mut UnitRuntime> {
        self.touches = self.touches.wrapping_add(1);
        self.mark_all_changed();
        self.all.iter_mut()
    }

    /// Replaces all runtime states, and removes all marks.
    pub fn replace(&mut self, runtimes: Vec<UnitRuntime>) {
        self.all = runtimes;
        self.reordered();
    }

    /// Removes and returns all runtime states, before others replace them.
    pub fn take(&mut self) -> Vec<UnitRuntime> {
        self.reordered();
        std::mem::take(&mut self.all)
    }

    /// Removes the last runtime state.
    pub fn pop(&mut self) {
        self.all.pop();
        self.reordered();
    }

    /// Clears all marks, which are invalid after units were added, removed or moved.
    fn reordered(&mut self) {
        self.unsaved.clear();
        self.unevaluated.clear();
        self.order = self.order.wrapping_add(1);
        self.touches = self.touches.wrapping_add(1);
    }

    /// Marks every unit to be evaluated.
    pub fn mark_all_changed(&mut self) {
        (0..self.all.len()).for_each(|unit| self.unevaluated.add(unit));
    }

    /// Returns the next unit that the state machine has to evaluate, and removes its mark.
    pub fn next_unevaluated(&mut self) -> Option<UnitId> {
        let next = self.unevaluated.next(0)?;
        self.unevaluated.remove(next);
        u16::try_from(next).ok().map(UnitId)
    }

    /// Whether the state machine has to evaluate any unit.
    pub fn changed(&self) -> bool {
        self.unevaluated.next(0).is_some()
    }

    /// Calls `write` for every runtime state if `whole`, otherwise for those that changed since the last snapshot.
    /// `write` gets a mutable runtime state because the same code also reads snapshots; here it changes nothing.
    pub fn write(&mut self, whole: bool, write: &mut dyn FnMut(UnitId, &mut UnitRuntime)) {
        let mut at = 0;
        while let Some(next) = if whole { Some(at) } else { self.unsaved.next(at) }
            && let Some(runtime) = self.all.get_mut(next)
            && let Ok(number) = u16::try_from(next)
        {
            write(UnitId(number), runtime);
            at = next + 1;
        }
    }

    /// Clears the dirty marks after a snapshot was written.
    pub fn mark_saved(&mut self) {
        self.unsaved.clear();
    }

    /// A counter that changes whenever units are added, removed or moved.
    pub fn order(&self) -> u64 {
        self.order
    }

    /// A counter that changes whenever any runtime state changes.
    pub fn touches(&self) -> u64 {
        self.touches
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn marks_are_found_in_order_and_once() {
        let mut marks = BitSet::default();
        assert_eq!(marks.next(0), None);

        for number in [700, 0, 63, 64, 700, 70_000] {
            marks.add(number);
        }
        let found = std::iter::successors(marks.next(0), |last| marks.next(last + 1));
        assert_eq!(found.collect::<Vec<usize>>(), [0, 63, 64, 700, 70_000]);
        assert_eq!(marks.next(65), Some(700));

        [700, 5, 100_000].into_iter().for_each(|number| marks.remove(number));
        assert_eq!(marks.next(65), Some(70_000));
        assert_eq!(marks.next(70_001), None);

        marks.clear();
        assert_eq!(marks.next(0), None);
    }
}
