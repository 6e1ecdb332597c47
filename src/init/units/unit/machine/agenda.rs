//! The units that the state machine has to evaluate: those that changed, those that refer to them or that they refer
//! to, and those whose deadline has passed. So the cost does not depend on the number of units.

use super::runtimes::BitSet;
use super::shutdown::NodePhase;
use super::state::{NEVER, UnitRuntime};
use crate::unit::table::dependency_index::edges;
use crate::unit::{Machine, UnitId};
use base::Time;

/// The order of the units and the phase of the shutdown. If either changes, every unit is evaluated.
type Epoch = (u64, (u8, bool, bool));

/// Which units to evaluate, and when. A unit is named by its position in the order of
/// [`crate::unit::table::dependency_index::DependencyIndex`].
#[derive(Debug, Default)]
pub(crate) struct Agenda {
    /// Units to evaluate now.
    due: BitSet,
    /// Units whose flag in `leaving` may be out of date.
    recheck_leaving: BitSet,
    /// When to evaluate the other units.
    alarms: Alarms,
    /// The order and the phase for which the agenda is valid.
    epoch: Option<Epoch>,
    /// The unit for which the shutdown waited at its last check, where the next check begins.
    pub(crate) awaited: usize,
}

impl Agenda {
    /// Whether no unit is due. The first alarm is then the next deadline.
    fn is_idle(&self, epoch: Epoch) -> bool {
        self.epoch == Some(epoch) && self.due.next(0).is_none() && self.recheck_leaving.next(0).is_none()
    }

    /// The earliest deadline of the units that were evaluated.
    pub fn first_alarm(&self) -> Option<Time> {
        self.alarms.first()
    }

    /// Removes and returns the next unit. It is always the first in the order, so that the result depends only on the
    /// states of the units, and not on the order of their changes.
    pub fn next(&mut self) -> Option<usize> {
        let next = self.due.next(0)?;
        self.due.remove(next);
        Some(next)
    }

    /// The unit at `position` needs no evaluation before `until`; `None`: before its next change.
    pub fn set_alarm(&mut self, position: usize, until: Option<Time>) {
        self.alarms.set(position, until.unwrap_or(NEVER));
    }
}

/// When to evaluate each unit, as a tournament tree: the earliest time is at the root, and a change takes as many steps
/// as the tree has levels.
#[derive(Debug, Default)]
struct Alarms(Vec<Time>);

impl Alarms {
    /// The tree for `count` units, without any time.
    fn of(count: usize) -> Alarms {
        Alarms(vec![NEVER; count * 2])
    }

    /// The earliest time at or below `node`.
    fn of_node(&self, node: usize) -> Time {
        self.0.get(node).copied().unwrap_or(NEVER)
    }

    /// Sets the time of the unit at `position`.
    fn set(&mut self, position: usize, time: Time) {
        let mut node = self.0.len() / 2 + position;
        let mut first = time;
        // The leaves are the second half of the vector. `node ^ 1` is the sibling, and `node / 2` the parent.
        // The loop ends at an unchanged node, because the nodes above it are unchanged, too.
        while let Some(known) = self.0.get_mut(node)
            && node > 0
            && *known != first
        {
            *known = first;
            first = first.min(self.of_node(node ^ 1));
            node /= 2;
        }
    }

    /// The earliest time of all units.
    fn first(&self) -> Option<Time> {
        let root = self.of_node(1);
        (root < NEVER).then_some(root)
    }

    /// A unit whose time has come; `None` if there is none.
    fn due_unit(&self, now: Time) -> Option<usize> {
        if self.first()? > now {
            return None;
        }
        let mut node = 1;
        while node < self.0.len() / 2 {
            node = if self.of_node(node * 2) <= now { node * 2 } else { node * 2 + 1 };
        }
        node.checked_sub(self.0.len() / 2)
    }
}

impl Machine {
    /// The current order and phase.
    fn epoch(&self) -> Epoch {
        (self.runtimes.order(), self.phase.rank())
    }

    /// Queues the units whose next transition may have changed since they were last evaluated.
    pub(crate) fn update_agenda(&mut self, now: Time) {
        let epoch = self.epoch();
        if self.agenda.epoch != Some(epoch) {
            self.agenda = Agenda { alarms: Alarms::of(self.runtimes.len()), epoch: Some(epoch), ..Agenda::default() };
            self.runtimes.mark_all_changed();
        }

        let Agenda { due, recheck_leaving, alarms, .. } = &mut self.agenda;
        while let Some(id) = self.runtimes.next_unevaluated() {
            let position = self.dependency_index.position(id);
            due.add(position);
            recheck_leaving.add(position);
            if let Some(unit) = self.table.units.get(id.index()) {
                edges(unit).for_each(|neighbour| due.add(self.dependency_index.position(neighbour)));
                if unit.supervisor.is_some() {
                    queue_earlier(due, position, &self.phase);
                }
            }
            for neighbour in self.dependency_index.dependents(id) {
                due.add(self.dependency_index.position(*neighbour));
            }
            for bound in self.dependency_index.bound(id) {
                recheck_leaving.add(self.dependency_index.position(*bound));
            }
        }

        // Bound units come later in the order, so that one pass is enough.
        let mut from = 0;
        while let Some(position) = recheck_leaving.next(from) {
            recheck_leaving.remove(position);
            from = position + 1;
            let Some(id) = self.dependency_index.order.get(position).copied() else { continue };
            let must_stop = must_stop(&self.table.units, &self.runtimes, &self.leaving, id);
            let Some(flag) = self.leaving.get_mut(id.index()) else { continue };
            if *flag != must_stop {
                *flag = must_stop;
                due.add(position);
                for neighbour in self.dependency_index.dependents(id) {
                    due.add(self.dependency_index.position(*neighbour));
                }
                for bound in self.dependency_index.bound(id) {
                    recheck_leaving.add(self.dependency_index.position(*bound));
                }
            }
        }

        while let Some(position) = alarms.due_unit(now) {
            alarms.set(position, NEVER);
            due.add(position);
        }
    }

    /// Computes `leaving` for every unit. Dependencies come first, because a unit that must leave takes along the units
    /// that are bound to it.
    pub(crate) fn mark_leaving(&mut self) {
        for id in &self.dependency_index.order {
            let must_stop = must_stop(&self.table.units, &self.runtimes, &self.leaving, *id);
            if let Some(flag) = self.leaving.get_mut(id.index()) {
                *flag = must_stop;
            }
        }
    }

    /// When the next unit must be evaluated; `None` after the halt.
    pub(crate) fn units_deadline(&self) -> Option<Time> {
        if self.verdict().is_some() {
            return None;
        }
        if self.agenda.is_idle(self.epoch()) && !self.runtimes.changed() {
            return self.agenda.alarms.first();
        }
        self.dependency_index.order.iter().filter_map(|id| self.deadline_of(*id)).min()
    }

    /// When this unit must be evaluated again.
    pub(crate) fn deadline_of(&self, id: UnitId) -> Option<Time> {
        let unit = self.unit(id)?;
        let runtime = self.runtime(id)?;
        self.unit_deadline(id, runtime, unit).into_iter().chain(self.probe_deadline(id)).min()
    }

    /// For tests. Evaluates every unit, and describes the first change that the agenda has missed. There must be none
    /// once [`Machine::next`] has returned `None`.
    pub fn missed_change(&self, now: Time) -> Option<String> {
        let wrong = |id: &UnitId| {
            let must_stop = must_stop(&self.table.units, &self.runtimes, &self.leaving, *id);
            must_stop != self.must_leave(*id) || self.decide(now, *id).is_some()
        };
        if self.verdict().is_some() {
            return None;
        }
        if let Some(id) = self.dependency_index.order.iter().find(|id| wrong(id)) {
            return Some(format!("{id:?} was to be looked at: {:?}", self.runtime(*id)));
        }
        let deadline = self.dependency_index.order.iter().filter_map(|id| self.deadline_of(*id)).min();
        let cached = self.units_deadline();
        let known = deadline.filter(|deadline| *deadline < NEVER);
        (cached != known).then(|| format!("the deadline is {known:?} and not {cached:?}"))
    }
}

/// In a shutdown, queues all units before `position`: those with `supervisor` stop one after the other, so any of them
/// may have waited for the unit at `position`.
#[cold]
#[inline(never)]
fn queue_earlier(due: &mut BitSet, position: usize, phase: &NodePhase) {
    if phase.stops_units() {
        (0..position).for_each(|earlier| due.add(earlier));
    }
}

/// Whether the unit must stop: it is not wanted, is to be restarted or skipped, or a unit to which it is bound is not
/// up or must stop, too.
fn must_stop(units: &[crate::unit::table::Unit], runtimes: &[UnitRuntime], leaving: &[bool], id: UnitId) -> bool {
    let (Some(unit), Some(runtime)) = (units.get(id.index()), runtimes.get(id.index())) else { return true };
    let is_lost = |bind: &UnitId| {
        let is_up = runtimes.get(bind.index()).is_some_and(UnitRuntime::satisfied);
        !is_up || leaving.get(bind.index()).copied().unwrap_or(true)
    };
    !runtime.wanted || runtime.restart_pending || runtime.skip.is_some() || unit.binds.iter().any(is_lost)
}

#[cfg(test)]
mod tests {
    use super::*;
    use base::Time;

    #[test]
    fn the_first_alarm_is_known_and_each_rings_once() {
        for count in 0..20 {
            let mut alarms = Alarms::of(count);
            assert_eq!(alarms.first(), None);
            assert_eq!(alarms.due_unit(Time::from_nanos(99)), None);
            let time = |position: usize| Time::from_nanos((position as u64 * 7 + 3) % 10);
            (0..count).for_each(|position| alarms.set(position, time(position)));

            for now in 0..10 {
                let mut rung = Vec::new();
                assert_eq!(alarms.first(), (0..count).map(time).filter(|time| time.nanos() >= now).min());
                while let Some(position) = alarms.due_unit(Time::from_nanos(now)) {
                    alarms.set(position, NEVER);
                    rung.push(position);
                }
                rung.sort_unstable();
                let wanted: Vec<usize> = (0..count).filter(|position| time(*position).nanos() == now).collect();
                assert_eq!(rung, wanted);
            }
        }
    }
}
