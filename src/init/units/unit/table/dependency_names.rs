//! The units to which a unit refers, by name.

use super::{Table, Unit, UnitId};

/// The names of the units that a unit needs, to which it is bound, and that it wants.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct DependencyNames<'a> {
    of: Option<(&'a Table, &'a Unit)>,
}

impl<'a> DependencyNames<'a> {
    /// The references of `unit`, which is in `table`.
    pub const fn new(table: &'a Table, unit: &'a Unit) -> DependencyNames<'a> {
        DependencyNames { of: Some((table, unit)) }
    }

    /// The units that it needs. A `?` at the end means that it also starts if that unit is skipped or disabled.
    pub fn needs(self) -> impl Iterator<Item = String> + 'a {
        let needs = self.of.into_iter().flat_map(|(_, unit)| &unit.needs);
        needs.filter_map(move |need| Some(format!("{}{}", self.name(need.unit)?, if need.optional { "?" } else { "" })))
    }

    /// The units to which it is bound.
    pub fn binds(self) -> impl Iterator<Item = &'a str> {
        let binds = self.of.into_iter().flat_map(|(_, unit)| &unit.binds);
        binds.filter_map(move |id| self.name(*id))
    }

    /// The units that it wants.
    pub fn wants(self) -> impl Iterator<Item = &'a str> {
        let wants = self.of.into_iter().flat_map(|(_, unit)| &unit.wants);
        wants.filter_map(move |id| self.name(*id))
    }

    fn name(self, id: UnitId) -> Option<&'a str> {
        self.of.and_then(|(table, _)| table.units.get(id.index())).map(|unit| unit.name.as_str())
    }
}
