//! The table of all members. It finds members by name, picks random ones, and returns the next one to probe.

use std::collections::HashMap;
use std::time::Duration;

use super::member::{Member, State};
use crate::Name;
use base::Time;
use base::rng::{Rng, shuffle};

/// The index of a member. It is reused after the member was forgotten.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct Slot(u32);

/// The index of this node, which is never forgotten.
pub(super) const ME: Slot = Slot(0);

/// Up to this number of members, a random pick scans them all. A larger cluster is sampled.
const MAX_SCANNED_MEMBERS: usize = 64;

/// How long members are remembered that are dead or have left.
#[derive(Clone, Copy)]
pub(super) struct Retention<'a> {
    pub dead: Duration,
    pub left: Duration,
    /// Whether the delegate still lists a member. If it does not, a member that has left is kept only as long as a dead
    /// one.
    pub is_listed: &'a dyn Fn(&Name) -> bool,
}

impl Retention<'_> {
    fn has_expired(&self, now: Time, member: &Member) -> bool {
        match member.state {
            State::Alive | State::Suspect => false,
            State::Left if (self.is_listed)(&member.name) => now.since(member.since) > self.left,
            State::Dead | State::Left => now.since(member.since) > self.dead,
        }
    }
}

#[derive(Clone, Debug)]
pub(super) struct MemberTable {
    slots: Vec<Option<Member>>,
    free: Vec<Slot>,
    /// Never iterated, since its order is undefined.
    names: HashMap<Name, Slot>,
    /// The members in the order of probing; `cursor` is the position of the next one.
    ring: Vec<Slot>,
    cursor: usize,
    /// Number of members that are alive or suspected.
    present: usize,
    /// Number of other members that have left.
    left: usize,
    capacity: usize,
}

impl MemberTable {
    /// Creates a table with only this node, limited to `capacity` members.
    pub fn new(me: Member, capacity: usize) -> MemberTable {
        let names = HashMap::from([(me.name.clone(), ME)]);
        let present = if me.state.is_gone() { 0 } else { 1 };
        MemberTable {
            slots: vec![Some(me)],
            free: Vec::new(),
            names,
            ring: vec![ME],
            cursor: 0,
            present,
            left: 0,
            capacity,
        }
    }

    /// Number of members, including this node and those that are gone but still remembered.
    pub fn len(&self) -> usize {
        self.ring.len()
    }

    /// Number of members, excluding other nodes that have left. The protocol's timing scales with this number: members
    /// that have left are remembered for a long time, but take no part.
    pub fn len_without_left(&self) -> usize {
        self.len() - self.left
    }

    /// Number of other members that are alive or suspected.
    pub fn present_others(&self) -> usize {
        let is_self_present = self.get(ME).is_some_and(|me| !me.state.is_gone());
        if is_self_present { self.present.saturating_sub(1) } else { self.present }
    }

    /// The index of a member, by name.
    pub fn find(&self, name: &Name) -> Option<Slot> {
        self.names.get(name).copied()
    }

    pub fn get(&self, slot: Slot) -> Option<&Member> {
        self.slots.get(slot.0 as usize)?.as_ref()
    }

    /// Changes a member, and updates the counts.
    pub fn change(&mut self, slot: Slot, change: impl FnOnce(&mut Member)) {
        let Some(Some(member)) = self.slots.get_mut(slot.0 as usize) else { return };
        let before = member.state;
        change(member);
        let after = member.state;

        self.add_to_counts(slot, after);
        self.remove_from_counts(slot, before);
    }

    fn add_to_counts(&mut self, slot: Slot, state: State) {
        match state {
            State::Alive | State::Suspect => self.present += 1,
            State::Left if slot != ME => self.left += 1,
            State::Left | State::Dead => {}
        }
    }

    fn remove_from_counts(&mut self, slot: Slot, state: State) {
        match state {
            State::Alive | State::Suspect => self.present -= 1,
            State::Left if slot != ME => self.left -= 1,
            State::Left | State::Dead => {}
        }
    }

    pub fn iter(&self) -> impl Iterator<Item = &Member> {
        self.ring.iter().filter_map(|slot| self.get(*slot))
    }

    /// Adds a member at a random position in the probe order. `None` if the table is full or the name is taken.
    pub fn insert(&mut self, member: Member, rng: &mut dyn Rng) -> Option<Slot> {
        if self.len() >= self.capacity || self.names.contains_key(&member.name) {
            return None;
        }

        let name = member.name.clone();

        let slot = match self.free.pop() {
            Some(slot) => slot,
            None => {
                self.slots.push(None);
                Slot(self.slots.len() as u32 - 1)
            }
        };
        self.add_to_counts(slot, member.state);
        if let Some(entry) = self.slots.get_mut(slot.0 as usize) {
            *entry = Some(member);
        }
        self.names.insert(name, slot);

        let last = self.ring.len();
        let position = rng.below(last);
        self.ring.push(slot);
        self.ring.swap(position, last);
        Some(slot)
    }

    /// Reserves memory for `more` members.
    pub fn reserve(&mut self, more: usize) {
        self.slots.reserve_exact(more);
        self.names.reserve(more);
        self.ring.reserve_exact(more);
    }

    /// Whether the table can take another member.
    pub fn has_capacity(&self) -> bool {
        self.len() < self.capacity
    }

    /// Forgets members that have been gone for longer than `keep`.
    pub fn forget(&mut self, now: Time, keep: Retention<'_>) {
        let MemberTable { slots, free, names, ring, left, .. } = self;
        ring.retain(|slot| {
            let Some(entry) = slots.get_mut(slot.0 as usize) else { return false };
            let is_expired = *slot != ME && entry.as_ref().is_some_and(|member| keep.has_expired(now, member));
            if !is_expired {
                return true;
            }

            if let Some(member) = entry.take() {
                names.remove(&member.name);
                if member.state == State::Left {
                    *left -= 1;
                }
            }
            free.push(*slot);
            false
        });
    }

    /// Returns the next member to probe. Each round covers every other member that is alive or suspected. After a round
    /// the order is shuffled, and members that have been gone for longer than `keep` are forgotten.
    pub fn next_to_probe(&mut self, now: Time, keep: Retention<'_>, rng: &mut dyn Rng) -> Option<Slot> {
        let mut steps = 0;
        while steps < self.ring.len() {
            let Some(slot) = self.ring.get(self.cursor).copied() else {
                // The round is over.
                self.forget(now, keep);
                shuffle(rng, &mut self.ring);
                self.cursor = 0;
                steps += 1;
                continue;
            };
            self.cursor += 1;
            if slot != ME && self.get(slot).is_some_and(|member| !member.state.is_gone()) {
                return Some(slot);
            }
            steps += 1;
        }
        None
    }

    /// Picks up to `count` random other members that `fits` accepts. In a large cluster it may miss some.
    pub fn pick(&self, count: usize, rng: &mut dyn Rng, fits: impl Fn(Slot, &Member) -> bool) -> Vec<Slot> {
        let is_candidate = |slot: Slot| slot != ME && self.get(slot).is_some_and(|member| fits(slot, member));
        let mut picked = Vec::with_capacity(count.min(8));

        if self.ring.len() <= MAX_SCANNED_MEMBERS {
            let mut candidates: Vec<_> = self.ring.iter().copied().filter(|slot| is_candidate(*slot)).collect();
            while picked.len() < count && !candidates.is_empty() {
                picked.push(candidates.swap_remove(rng.below(candidates.len())));
            }
            return picked;
        }

        // As in memberlist, the sampling gives up after three tries for each member.
        for _ in 0..3 * self.ring.len() {
            if picked.len() >= count {
                break;
            }
            let Some(slot) = self.ring.get(rng.below(self.ring.len())).copied() else { break };
            if is_candidate(slot) && !picked.contains(&slot) {
                picked.push(slot);
            }
        }
        picked
    }

    /// Picks up to `count` random members that are alive, other than this node and `except`.
    pub fn pick_alive(&self, count: usize, rng: &mut dyn Rng, except: Option<Slot>) -> Vec<Slot> {
        self.pick(count, rng, |slot, member| member.state == State::Alive && Some(slot) != except)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::sync::Arc;
    use std::time::Duration;

    use super::{ME, MemberTable, Retention};
    use crate::Name;
    use crate::swim::member::{Member, Record, State};
    use crate::wire::message::{Addr, VSN};
    use base::Time;
    use base::rng::SplitMix64;

    const RETENTION: Retention<'_> =
        Retention { dead: Duration::from_secs(30), left: Duration::from_secs(3600), is_listed: &|_| true };

    fn member(name: usize, state: State) -> Member {
        let name = Name::from(name.to_string().as_str());
        let record = Record { name, addr: Addr(vec![10, 0, 0, 1]), port: 7946, meta: Vec::new(), vsn: VSN };
        Member { record: Arc::new(record), incarnation: 1, state, since: Time::ZERO }
    }

    fn table(others: usize, capacity: usize) -> MemberTable {
        let mut table = MemberTable::new(member(0, State::Alive), capacity);
        (1..=others).for_each(|name| {
            table.insert(member(name, State::Alive), &mut SplitMix64(name as u64));
        });
        table
    }

    #[test]
    fn each_round_probes_every_other_member_once() {
        let mut table = table(20, 100);
        let mut rng = SplitMix64(1);
        let gone = table.find(&"7".into()).expect("it is there");
        table.change(gone, |member| member.state = State::Left);

        // Each round ends before the next one begins.
        for round in 0..5 {
            let now = Time::ZERO + Duration::from_secs(round);
            let probed: BTreeSet<_> =
                (0..19).map(|_| table.next_to_probe(now, RETENTION, &mut rng).expect("a member is there")).collect();
            assert_eq!(probed.len(), 19, "round {round}");
            assert!(!probed.contains(&ME), "{probed:?}");
            assert!(!probed.contains(&gone), "{probed:?}");
        }
    }

    #[test]
    fn members_gone_for_long_are_forgotten_with_the_next_round() {
        let mut table = table(3, 100);
        let mut rng = SplitMix64(1);
        for (name, state) in [("1", State::Dead), ("2", State::Left)] {
            let slot = table.find(&name.into()).expect("it is there");
            table.change(slot, |member| member.state = state);
        }
        assert_eq!(table.present_others(), 1);
        assert_eq!(table.len_without_left(), 3);

        let second = Duration::from_secs(1);
        for (after, known) in [
            (RETENTION.dead, [true, true]),
            (RETENTION.dead + second, [false, true]),
            (RETENTION.left + second, [false, false]),
        ] {
            for _ in 0..4 {
                table.next_to_probe(Time::ZERO + after, RETENTION, &mut rng);
            }
            assert_eq!(["1", "2"].map(|name| table.find(&name.into()).is_some()), known, "{after:?}");
        }
        assert_eq!(table.len(), 2);
        assert_eq!(table.len_without_left(), 2);

        // The indices of forgotten members are reused.
        let inserted = table.insert(member(9, State::Alive), &mut rng);
        assert!(inserted.is_some_and(|slot| slot.0 <= 2), "{inserted:?}");
        assert_eq!(table.iter().count(), 3);
    }

    #[test]
    fn the_search_for_a_probe_target_ends_without_one() {
        let mut table = table(1, 100);
        let mut rng = SplitMix64(1);
        let slot = table.find(&"1".into()).expect("it is there");
        table.change(slot, |member| member.state = State::Dead);
        assert_eq!(table.next_to_probe(Time::ZERO, RETENTION, &mut rng), None);
        let mut alone = MemberTable::new(member(0, State::Alive), 10);
        assert_eq!(alone.next_to_probe(Time::ZERO, RETENTION, &mut rng), None);
    }

    #[test]
    fn the_table_has_a_capacity() {
        let mut table = table(20, 10);
        assert_eq!(table.len(), 10);
        assert!(!table.has_capacity());
        assert_eq!(table.insert(member(1, State::Alive), &mut SplitMix64(1)), None);
    }

    #[test]
    fn members_are_picked_at_random() {
        for others in [10, 500] {
            let table = table(others, 1000);
            let mut rng = SplitMix64(1);
            let mut times = vec![0; others + 1];

            for _ in 0..others * 100 {
                let picked = table.pick_alive(3, &mut rng, None);
                let different: BTreeSet<_> = picked.iter().collect();
                assert_eq!(different.len(), 3);
                picked.iter().for_each(|slot| times[slot.0 as usize] += 1);
            }

            assert_eq!(times[0], 0);
            assert!(times[1..].iter().all(|times| (200..400).contains(times)), "{times:?}");
        }

        assert_eq!(table(2, 10).pick_alive(3, &mut SplitMix64(1), None).len(), 2);
    }
}
