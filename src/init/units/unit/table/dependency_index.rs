//! The references between the units of a table, in the forms that the state machine needs.

use super::{Table, Unit, UnitId};

/// The references between units, by [`UnitId`].
#[derive(Clone, Debug, Default)]
pub(crate) struct DependencyIndex {
    /// All units, each after those to which it refers. Among the units that refer to no other, `logd` (the unit with
    /// `last`) comes last. No unit has to wait for it, because output that is written before it is up stays in the
    /// pipes.
    pub order: Vec<UnitId>,
    /// The position of each unit in `order`.
    positions: Vec<u16>,
    /// For each unit, those that refer to it in any way. They stop before it in a shutdown.
    dependents: Vec<Vec<UnitId>>,
    /// For each unit, those that are bound to it. They always stop before it.
    bound: Vec<Vec<UnitId>>,
}

impl DependencyIndex {
    pub fn new(table: &Table) -> DependencyIndex {
        let mut dependency_index = DependencyIndex {
            order: Vec::with_capacity(table.units.len()),
            positions: vec![0; table.units.len()],
            dependents: vec![Vec::new(); table.units.len()],
            bound: vec![Vec::new(); table.units.len()],
        };

        for (id, unit) in numbered(table) {
            for dependency in edges(unit) {
                push(&mut dependency_index.dependents, dependency, id);
            }
            for dependency in &unit.binds {
                push(&mut dependency_index.bound, *dependency, id);
            }
        }

        dependency_index.sort(table);
        for (position, id) in (0..=u16::MAX).zip(&dependency_index.order) {
            if let Some(known) = dependency_index.positions.get_mut(id.index()) {
                *known = position;
            }
        }
        dependency_index
    }

    /// The position of a unit in `order`.
    pub fn position(&self, id: UnitId) -> usize {
        self.positions.get(id.index()).copied().map_or(0, usize::from)
    }

    pub fn dependents(&self, id: UnitId) -> &[UnitId] {
        self.dependents.get(id.index()).map_or(&[], Vec::as_slice)
    }

    pub fn bound(&self, id: UnitId) -> &[UnitId] {
        self.bound.get(id.index()).map_or(&[], Vec::as_slice)
    }

    /// Fills `order` with Kahn's algorithm. A table that was read has no cycle; units in a cycle would come last, in
    /// the table's order.
    fn sort(&mut self, table: &Table) {
        let mut unsorted_dependencies: Vec<usize> = table.units.iter().map(|unit| edges(unit).count()).collect();
        let mut sorted = vec![false; table.units.len()];
        let mut ready: Vec<UnitId> =
            numbered(table).filter(|(_, unit)| edges(unit).count() == 0).map(|(id, _)| id).collect();
        ready.sort_unstable_by_key(|id| (table.units.get(id.index()).is_some_and(|unit| unit.last), *id));

        let mut at = 0;
        while let Some(&id) = ready.get(at) {
            at += 1;
            self.order.push(id);
            if let Some(flag) = sorted.get_mut(id.index()) {
                *flag = true;
            }
            for dependent in self.dependents(id).to_vec() {
                if let Some(count) = unsorted_dependencies.get_mut(dependent.index()) {
                    *count = count.saturating_sub(1);
                    if *count == 0 {
                        ready.push(dependent);
                    }
                }
            }
        }

        for ((id, _), sorted) in numbered(table).zip(sorted) {
            if !sorted {
                self.order.push(id);
            }
        }
    }
}

/// All units to which this one refers.
pub(crate) fn edges(unit: &Unit) -> impl Iterator<Item = UnitId> + '_ {
    unit.needs.iter().map(|need| need.unit).chain(unit.binds.iter().copied()).chain(unit.wants.iter().copied())
}

/// The units with their ids.
pub(crate) fn numbered(table: &Table) -> impl Iterator<Item = (UnitId, &Unit)> {
    (0..=u16::MAX).map(UnitId).zip(&table.units)
}

fn push(lists: &mut [Vec<UnitId>], at: UnitId, id: UnitId) {
    if let Some(list) = lists.get_mut(at.index()) {
        list.push(id);
    }
}
