//! The units that PID 1 itself adds to a table. Their names are reserved, so that no table has them already.

use std::collections::BTreeMap;
use std::time::Duration;

use super::{Kill, Restart, Table, Unit, UnitId};
use base::signal::Signal;

/// The unit that starts the jobs at their times.
pub const JOBD: &str = "jobd";
/// Its command. PID 1 looks for `initctl` beside `logd` first, then in PATH.
const JOBD_COMMAND: [&str; 2] = ["initctl", JOBD];

impl Unit {
    /// Whether this is the unit [`JOBD`] that [`Table::with_jobd`] has added.
    pub fn starts_jobs(&self) -> bool {
        self.name == JOBD && self.exec == JOBD_COMMAND
    }
}

impl Table {
    /// Appends the unit [`JOBD`] if a unit has a `schedule`.
    pub(crate) fn with_jobd(mut self) -> Table {
        if self.units.iter().any(|unit| unit.schedule.is_some()) {
            let mut jobd = Unit::new(JOBD, JOBD_COMMAND.map(str::to_owned).to_vec());
            jobd.description = "starts the units with a schedule".to_owned();
            self.units.push(jobd);
        }
        self
    }

    /// Appends the units `names`, which are no longer in the table. Each is taken from the first table of `old_tables`
    /// that has it. They keep their references to units of the new table, and to one another.
    pub fn with_removed(mut self, names: &[String], old_tables: &[Table]) -> Table {
        let first_removed = self.units.len();
        let find = |name: &String| {
            old_tables.iter().find_map(|table| Some((table, table.units.iter().find(|unit| unit.name == *name)?)))
        };
        let found: Vec<Option<(&Table, &Unit)>> = names.iter().map(find).collect();
        for (name, found) in names.iter().zip(&found) {
            self.units.push(found.map_or_else(|| Unit::new(name, Vec::new()), |(_, unit)| unit.clone()));
        }
        let ids: BTreeMap<String, UnitId> =
            self.units.iter().map(|unit| unit.name.clone()).zip((0u16..).map(UnitId)).collect();
        for (unit, found) in self.units.iter_mut().skip(first_removed).zip(found) {
            // An id refers to the old table. It is translated by the name of the unit.
            unit.renumber(|id| {
                let (old_table, _) = found?;
                let name = &old_table.units.get(id.index())?.name;
                ids.get(name).copied()
            });
        }
        self
    }

    /// Appends the command of the command line as the unit `main`. It starts after every unit of the boot has settled,
    /// or at the deadline of `machine/set_up.rs`, and is never restarted. Its exit shuts the node down. An empty `argv` adds nothing.
    pub fn with_main(mut self, argv: Vec<String>) -> Table {
        if argv.is_empty() {
            return self;
        }
        let mut main = Unit::new("main", argv);
        main.description = "the command of the command line".to_owned();
        main.restart = Restart::Never;
        main.main = true;
        main.follows_runtime = true;
        main.wants = (0u16..)
            .map(UnitId)
            .zip(&self.units)
            .filter(|(_, unit)| unit.starts_automatically() && !unit.last)
            .map(|(id, _)| id)
            .collect();
        self.units.push(main);
        self
    }

    /// Appends `exec` as the unit `logd`, which starts before and stops after all others. It exits by itself when its
    /// pipes are closed, and a stop only signals its main process. An empty `exec` adds nothing.
    pub fn with_logd(mut self, exec: Vec<String>) -> Table {
        if exec.is_empty() {
            return self;
        }
        let mut logd = Unit::new("logd", exec);
        logd.description = "the units' output, to files and to stdout".to_owned();
        logd.kill = Kill::Main;
        // `logd` ignores the usual termination signals. At SIGUSR1 it writes out what it has read, and leaves the rest
        // to the next `logd`.
        logd.stop_signal = Signal(libc::SIGUSR1);
        logd.last = true;
        // While `logd` is down, the pipes fill up and block the units that write to them.
        logd.backoff.cap = Duration::from_secs(1);
        self.units.push(logd);
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::unit::table::{Restart, Table, Unit};

    #[test]
    fn main_wants_the_enabled_units_except_logd() {
        let mut off = Unit::new("off", vec!["x".to_owned()]);
        off.enabled = false;
        let table = Table { units: vec![Unit::new("a", vec!["x".to_owned()]), off] };
        let table = table.with_logd(vec!["logd".to_owned()]).with_main(vec!["sh".to_owned()]);
        let names: Vec<&str> = table.units.iter().map(|unit| unit.name.as_str()).collect();
        assert_eq!(names, ["a", "off", "logd", "main"]);
        assert_eq!(table.units[3].wants, [UnitId(0)]);
        assert!(table.units[3].main);
        assert!(table.units[2].last);
        assert_eq!(table.units[3].restart, Restart::Never);
        assert_eq!(table.order().len(), 4);
    }

    #[test]
    fn removed_units_keep_their_dependencies_on_present_units() {
        let unit = |name: &str| Unit::new(name, vec!["x".to_owned()]);
        let need = |unit| crate::unit::Need { unit: UnitId(unit), optional: false };
        // `web` comes before `db`, which it needs, and both before `net`.
        let web = Unit { needs: vec![need(1), need(3)], wants: vec![UnitId(2)], ..unit("web") };
        let db = Unit { binds: vec![UnitId(2)], ..unit("db") };
        let old_tables = [Table { units: vec![web, db, unit("net"), unit("gone")] }];
        let names = ["web", "db", "unknown"].map(str::to_owned);

        let table = Table { units: vec![unit("new"), unit("net")] }.with_removed(&names, &old_tables);

        let found: Vec<&str> = table.units.iter().map(|unit| unit.name.as_str()).collect();
        assert_eq!(found, ["new", "net", "web", "db", "unknown"]);
        assert_eq!(&table.units[2].needs, &vec![need(3)]);
        assert_eq!(&table.units[2].wants, &vec![UnitId(1)]);
        assert_eq!(table.units[3].binds, [UnitId(1)]);
        assert_eq!(table.units[4], Unit::new("unknown", Vec::new()));
    }

    #[test]
    fn no_command_adds_nothing() {
        assert_eq!(Table::default().with_main(Vec::new()), Table::default());
    }
}
