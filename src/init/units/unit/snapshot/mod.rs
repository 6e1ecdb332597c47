//! Writes the whole state machine as text, and reads it back, so that a re-executed PID 1 continues where the old one
//! was.
//!
//! The unit table is passed on as the texts of its files. Everything else is here, with units by name. Every field is
//! listed, so that a new one cannot be forgotten. Times are stored unchanged, because the clock continues. Later
//! changes are appended as deltas.

pub mod codec;
mod scalar;

mod action;
mod attribute;
mod runtime;

use std::time::Duration;

use toml::Spanned;
use toml::de::{DeTable, DeValue};

use super::machine::pid_index::PidIndex;
use super::machine::shutdown::{NodePhase, ShutdownProgress};
use super::machine::state::{Probing, State, Stop, StopStep, UnitRuntime};
use super::machine::stop_order::SIGNAL_WINDOW;
use super::table::dependency_index::{DependencyIndex, numbered};
use super::{Action, Goal, Machine, Options, Role, Table, UnitId};
pub(super) use attribute::ATTRIBUTES;
use base::Time;
use codec::{Codec, Record, choice, push_word, quote, record};

/// The version of the format. It must increase if an older program could not continue correctly without the new
/// entries. Other entries that a program does not know are ignored.
pub const VERSION: u32 = 2;

/// Precedes each delta that is appended to a snapshot. A section of a delta replaces the earlier one of the same name.
/// Values contain no line breaks, so none can contain this text.
pub const DELTA_MARKER: &str = "\n# more\n";
/// Tables whose sections are replaced one by one by a delta.
const MERGED_TABLES: [&str; 2] = ["unit", "process"];

impl Machine {
    /// Appends a complete snapshot to `out`. The caller may append sections of its own.
    pub fn write(&mut self, out: &mut String) {
        let mut version = VERSION;
        Codec::write(out, &self.table).required("version", &mut version);
        self.write_units(true, out);
    }

    /// Appends a delta to `out`: the units that have changed since the last saved snapshot. The caller may append
    /// sections of its own.
    pub fn write_delta(&mut self, out: &mut String) {
        out.push_str(DELTA_MARKER);
        self.write_units(false, out);
    }

    /// Writes the section of the state machine, and those of all units or, unless `whole`, of the changed ones.
    fn write_units(&mut self, whole: bool, out: &mut String) {
        // Take the table out of `self`: the codec borrows it while `self` is changed.
        let table = std::mem::take(&mut self.table);
        out.push_str("[machine]\n");
        self.visit(&mut Codec::write(out, &table));
        self.runtimes.write(whole, &mut |unit, runtime| {
            let Some(unit) = table.units.get(unit.index()) else { return };
            push_word("[unit.", out);
            quote(&unit.name, out);
            push_word("]\n", out);
            runtime.visit(&mut Codec::write(out, &table));
        });
        self.table = table;
    }

    /// Writes or reads everything that belongs to no unit.
    fn visit(&mut self, codec: &mut Codec<'_>) {
        let Machine {
            table: _,
            runtimes: _,
            leaving: _,
            dependency_index: _,
            agenda: _,
            pid_index: _,
            options,
            phase,
            queue,
            main_status,
            cause_status,
            set_up_cut_short,
            killed,
            signal_was_refused: _,
            request_counts,
        } = self;

        options.visit(codec);
        codec.nested("life", phase);
        let mut actions = Vec::from(std::mem::take(queue));
        codec.list("queue", &mut actions);
        *queue = actions.into();
        codec.defaulted("main-status", main_status);
        codec.defaulted("cause-status", cause_status);
        codec.defaulted("set-up-cut-short", set_up_cut_short);
        codec.defaulted("killed", killed);
        request_counts.visit(codec);
    }
}

impl Record for Options {
    fn visit(&mut self, codec: &mut Codec<'_>) {
        let Options { seed, budget, goal } = self;
        // 0.4.1 requires a budget, so it gets its own default.
        let default = if *goal == Goal::Exit { SIGNAL_WINDOW } else { Duration::from_secs(60) };
        let mut stored = budget.unwrap_or(default);
        let mut is_default = budget.is_none();

        codec.required("seed", seed);
        codec.required("budget", &mut stored);
        codec.defaulted("no-budget", &mut is_default);
        codec.required("goal", goal);
        *budget = (!is_default).then_some(stored);
    }
}

record! {
    ShutdownProgress {
        goal: required "goal",
        started: required "begun",
        until: required "until",
        runtime_waits: defaulted "runtime-waits",
        hurried: defaulted "hurried",
        forced: defaulted "forced",
    }
}

choice! {
    NodePhase "is" {
        "running" Running,
        "stopping" Stopping(progress: flat),
        "sweeping" Sweeping { progress: flat, signal: required "signal", due: defaulted "due", until: required "sweeping-until" },
        "logs" Logs { progress: flat, killed: defaulted "killed", until: required "logs-until" },
        "halted" Halted(goal: required "goal"),
    }
}

pub struct Snapshot<'a>(DeTable<'a>);

impl<'a> Snapshot<'a> {
    /// Parses a snapshot and its deltas.
    ///
    /// # Errors
    /// If the text is damaged, or has another version.
    pub fn parse(text: &'a str) -> Result<Snapshot<'a>, String> {
        let mut root = DeTable::new();
        for part in text.split(DELTA_MARKER) {
            let part = DeTable::parse(part).map_err(|error| format!("it is damaged: {}", error.message()))?;
            for (key, value) in part.into_inner() {
                let is_merged = MERGED_TABLES.contains(&key.get_ref().as_ref());
                match (root.get_mut(&key).map(|known| known.get_mut()), value.into_inner()) {
                    (Some(DeValue::Table(known)), DeValue::Table(more)) if is_merged => known.extend(more),
                    (Some(known), value) => *known = value,
                    (None, value) => {
                        root.insert(key, Spanned::new(0..0, value));
                    }
                }
            }
        }

        let mut version = 0;
        let mut refusal = None;
        Codec::read(&root, "the snapshot", &mut refusal, &Table::default()).required("version", &mut version);

        match (refusal, version) {
            (Some(refusal), _) => Err(refusal),
            (None, VERSION) => Ok(Snapshot(root)),
            (None, other) => Err(format!("it is of version {other}, and this program reads version {VERSION}")),
        }
    }

    /// Reads the section `name`. Names of units in it refer to `table`.
    ///
    /// # Errors
    /// If the section is missing or invalid.
    pub fn section(&self, name: &str, table: &Table, visit: &mut dyn FnMut(&mut Codec<'_>)) -> Result<(), String> {
        let Some(DeValue::Table(found)) = self.0.get(name).map(|found| found.get_ref()) else {
            return Err(format!("it has no section {name}"));
        };
        let mut refusal = None;
        visit(&mut Codec::read(found, name, &mut refusal, table));
        match refusal {
            Some(why) => Err(why),
            None => Ok(()),
        }
    }

    /// Reads every section of the table `name`, if there is one, and passes the name of each to `visit`.
    ///
    /// # Errors
    /// If a section is invalid.
    pub fn sections(
        &self,
        name: &str,
        table: &Table,
        visit: &mut dyn FnMut(&str, &mut Codec<'_>),
    ) -> Result<(), String> {
        let Some(DeValue::Table(all)) = self.0.get(name).map(|found| found.get_ref()) else { return Ok(()) };
        let mut refusal = None;
        for (key, value) in all {
            match value.get_ref() {
                DeValue::Table(found) => visit(key.get_ref(), &mut Codec::read(found, name, &mut refusal, table)),
                _ => return Err(format!("{} of {name} makes no sense", key.get_ref())),
            }
        }
        match refusal {
            Some(why) => Err(why),
            None => Ok(()),
        }
    }

    /// Restores the state machine. `table` must be the table that it had.
    ///
    /// # Errors
    /// If the snapshot is invalid, or does not fit `table`.
    pub fn machine(&self, table: Table) -> Result<Machine, String> {
        let Some(DeValue::Table(units)) = self.0.get("unit").map(|found| found.get_ref()) else {
            return Err("it has no units".to_owned());
        };

        let index = table.index();
        if let Some(name) = units.keys().find(|name| !index.contains_key(name.get_ref().as_ref())) {
            return Err(format!("the unit table has no unit {}", name.get_ref()));
        }

        let mut runtimes: Vec<UnitRuntime> = Vec::with_capacity(table.units.len());
        let mut pid_index = PidIndex::default();
        for (id, unit) in numbered(&table) {
            let Some(DeValue::Table(found)) = units.get(unit.name.as_str()).map(|found| found.get_ref()) else {
                return Err(format!("it knows nothing of unit {}", unit.name));
            };

            let mut runtime = UnitRuntime::default();
            let mut refusal = None;
            runtime.visit(&mut Codec::read(found, &unit.name, &mut refusal, &table));
            if let Some(refusal) = refusal {
                return Err(refusal);
            }

            // Earlier versions stored an implicit start deadline for oneshots and for services with a probe. It is
            // dropped unless the table has a `start-timeout`.
            if let (State::Starting { deadline, .. }, None) = (&mut runtime.state, unit.start_timeout) {
                *deadline = None;
            }
            if !pid_index.claim(id, &runtime) {
                return Err(format!("a process of unit {} is another unit's, too", unit.name));
            }
            runtimes.push(runtime);
        }

        let leaving = vec![false; table.units.len()];
        let dependency_index = DependencyIndex::new(&table);
        let mut machine = Machine {
            runtimes: runtimes.into_iter().collect(),
            leaving,
            dependency_index,
            pid_index,
            ..Machine::default()
        };

        self.section("machine", &table, &mut |codec| machine.visit(codec))?;
        machine.table = table;
        machine.clear_wanted();
        machine.mark_leaving();
        Ok(machine)
    }
}

impl Machine {
    /// The units that a reload has removed, but that still have an id. They follow the units of the table, in this
    /// order.
    pub fn removed_units(&self) -> Vec<String> {
        let first = self.runtimes.iter().rposition(|runtime| !runtime.removed).map_or(0, |last| last + 1);
        self.table.units.iter().skip(first).map(|unit| unit.name.clone()).collect()
    }

    /// The processes that were requested by an action, but not confirmed. If PID 1 had an internal error, it was
    /// probably forking one of them.
    pub fn unconfirmed_spawns(&self) -> Vec<(UnitId, Role)> {
        let is_queued =
            |(unit, role): &(UnitId, Role)| self.queue.contains(&Action::Spawn { unit: *unit, role: *role });
        let requested_probe =
            |(id, runtime): (UnitId, &UnitRuntime)| (runtime.probing == Probing::Asked).then_some((id, Role::Probe));
        let runtimes = || (0..=u16::MAX).map(UnitId).zip(&*self.runtimes);
        runtimes()
            .filter_map(requested_process)
            .chain(runtimes().filter_map(requested_probe))
            .filter(|spawn| !is_queued(spawn))
            .collect()
    }

    /// Repeats requests whose answer was lost with the previous program: the sweep of a shutdown, and the scan for
    /// processes that a main process has left behind.
    pub fn repeat_lost_queries(&mut self) {
        // This makes the sweep due again, as the exit of a child does.
        self.phase.child_ended();
        let polled_unit = |action: &Action| match action {
            Action::FindLeftovers { unit, .. } => Some(*unit),
            _ => None,
        };
        let queued: Vec<UnitId> = self.queue.iter().filter_map(polled_unit).collect();
        for (id, runtime) in (0..=u16::MAX).map(UnitId).zip(self.runtimes.touch_all_transient()) {
            // While a scan awaits its answer, `next_poll` equals the deadline. Such a scan is made due at once.
            if let State::Stopping(Stop { step: StopStep::GroupLeftovers { next_poll, .. }, deadline, .. }) =
                &mut runtime.state
                && next_poll == deadline
                && !queued.contains(&id)
            {
                *next_poll = Time::ZERO;
            }
        }
    }
}

/// The process, other than a probe, that the unit has requested and whose pid it does not know yet.
fn requested_process((id, runtime): (UnitId, &UnitRuntime)) -> Option<(UnitId, Role)> {
    match &runtime.state {
        State::Starting { pid: None, .. } => Some((id, Role::Main)),
        State::Stopping(Stop { step: StopStep::Command(None), .. }) => Some((id, Role::Stop)),
        State::Stopping(Stop { step: StopStep::Finish(None), .. }) => Some((id, Role::Finish)),
        State::Off
        | State::Skipped(_)
        | State::Waiting
        | State::Backoff { .. }
        | State::Starting { pid: Some(_), .. }
        | State::Up { .. }
        | State::Done
        | State::Stopping(_)
        | State::Stuck { .. }
        | State::Failed(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::unit::event::{Action, Event, ExitReason, Goal, Level, Notice, Operation, Pid, Request};
    use crate::unit::machine::Machine;
    use crate::unit::table::Unit;
    use base::Time;
    use base::signal::Signal;

    fn table() -> Table {
        let mut units = ["web", "a.b"].map(|name| Unit::new(name, vec!["x".to_owned()]));
        units[1].needs = vec![crate::unit::Need { unit: UnitId(0), optional: false }];
        Table { units: units.into() }
    }

    /// `web` is up as process 7 after it has ended once, and `a.b` is about to start.
    fn machine() -> Machine {
        let options = Options { seed: u64::MAX, budget: None, goal: Goal::Exit };
        let mut machine = Machine::new(table(), Vec::new(), options, Time::from_nanos(1));

        let mut now = Time::from_nanos(2);
        for (pid, how) in [(6, Some(ExitReason::Signal { signal: Signal(libc::SIGSEGV), core: true })), (7, None)] {
            while let Some(action) = machine.next(now) {
                if let Action::Spawn { unit: UnitId(0), role } = action {
                    machine.handle(now, Event::Spawned { unit: UnitId(0), role, outcome: Ok(Pid(pid)) });
                }
            }
            if let Some(how) = how {
                machine.handle(now, Event::Exited { pid: Pid(pid), how });
                while let Some(action) = machine.next(now) {
                    if let Action::FindLeftovers { unit, .. } = action {
                        machine.handle(now, Event::LeftoversFound { unit, left: false, new_main: None });
                    }
                }
                now = machine.deadline().unwrap();
            }
        }

        let status = Notice::Status("50 \"%\"\u{1b}".to_owned());
        machine.handle(now, Event::Notify { unit: UnitId(0), pid: Pid(7), kin: false, notices: vec![status] });
        machine.handle(now, Event::Request(Request { unit: UnitId(9), wish: Operation::Stop }));
        machine.handle(now, Event::Execed { pid: Pid(7) });
        machine
    }

    fn written(machine: &mut Machine) -> String {
        let mut text = String::new();
        machine.write(&mut text);
        text
    }

    fn read(text: &str) -> Result<Machine, String> {
        Snapshot::parse(text)?.machine(table())
    }

    #[test]
    fn a_machine_survives_a_round_trip() {
        let text = written(&mut machine());
        assert_eq!(written(&mut read(&text).unwrap()), text);
        assert!(text.contains("[unit.\"a.b\"]\nstate={is=\"waiting\"}\n"), "{text}");
        assert!(text.contains("state={is=\"up\",pid=7}"), "{text}");
        assert!(text.contains("queue=[{is=\"say\",level=\"info\",text=\"web is up after 0 ms (pid 7)\"},]"), "{text}");
        assert!(text.contains("last-exit=\"core 11\""), "{text}");
        let first = read(&text).unwrap().next(Time::from_nanos(9));
        assert_eq!(first, Some(Action::Log(Level::Info, "web is up after 0 ms (pid 7)".to_owned())));
    }

    #[test]
    fn a_forgotten_unit_keeps_its_name_while_it_has_a_slot() {
        let now = Time::from_nanos(9);
        let units = ["web", "old", "top"].map(|name| Unit::new(name, vec!["x".to_owned()]));
        let options = Options { seed: 7, budget: None, goal: Goal::Exit };
        let mut machine = Machine::new(Table { units: units.to_vec() }, Vec::new(), options, now);
        while let Some(action) = machine.next(now) {
            if let Action::Spawn { unit, role } = action {
                machine.handle(now, Event::Spawned { unit, role, outcome: Ok(Pid(20 + i32::from(unit.0))) });
            }
        }

        machine.reload(now, Table { units: vec![units[2].clone()] }, Vec::new()).unwrap();
        while machine.next(now).is_some() {}
        assert_eq!(machine.removed_units(), ["web", "old"]);

        for unit in [0, 1] {
            machine.handle(now, Event::Exited { pid: Pid(20 + unit), how: ExitReason::Code(0) });
            machine.handle(now, Event::LeftoversFound { unit: UnitId(1 + unit as u16), left: false, new_main: None });
        }
        while machine.next(now) != Some(Action::Forget { unit: UnitId(1) }) {}
        machine.queue.push_back(Action::Forget { unit: UnitId(2) });

        let text = written(&mut machine);
        assert!(text.contains("queue=[{is=\"forget\",unit=\"old\"},]"), "{text}");
        assert!(text.contains("[unit.\"web\"]"), "{text}");
        assert!(text.contains("[unit.\"old\"]"), "{text}");
        assert_eq!(machine.removed_units(), ["web", "old"]);

        let mut copy = Snapshot::parse(&text).unwrap().machine(machine.table().clone()).unwrap();
        assert_eq!(written(&mut copy), text);
    }

    #[test]
    fn a_snapshot_with_its_deltas_restores_the_current_state() {
        let mut machine = machine();
        let mut text = written(&mut machine);
        machine.snapshot_saved();

        for (unit, wish) in [(0, Operation::Stop), (1, Operation::Stop), (0, Operation::Start)] {
            let now = Time::from_nanos(u64::MAX / 2);
            machine.handle(now, Event::Request(Request { unit: UnitId(unit), wish }));
            while machine.next(now).is_some() {}

            let mut more = String::new();
            machine.write_delta(&mut more);
            machine.snapshot_saved();
            text.push_str(&more);
            assert_eq!(written(&mut read(&text).unwrap()), written(&mut machine));
        }

        let mut nothing = String::new();
        machine.write_delta(&mut nothing);
        assert!(!nothing.contains("[unit."), "{nothing}");
    }

    #[test]
    fn unknown_entries_of_a_newer_program_are_ignored() {
        let text = written(&mut machine());
        let newer = text.replace("wanted=true\n", "wanted=true\nmood=\"fine\"\n").replace("pid=7", "pid=7,x=1");
        assert!(newer.contains("mood"), "{newer}");
        assert!(newer.contains(",x=1"), "{newer}");
        assert_eq!(written(&mut read(&newer).unwrap()), text);
    }

    #[test]
    fn invalid_snapshots_are_refused_with_their_cause() {
        let text = written(&mut machine());
        for (from, to, why) in [
            ("version=2", "version=3", "it is of version 3, and this program reads version 2"),
            ("version=2", "version=1", "it is of version 1, and this program reads version 2"),
            ("version=2\n", "", "the snapshot has no version"),
            ("pid=7", "pid=1", "pid of web makes no sense"),
            ("pid=7", "pid=-7", "pid of web makes no sense"),
            ("is=\"up\",pid", "is=\"up\",pit", "web has no pid"),
            ("is=\"up\"", "is=\"upside down\"", "is of web makes no sense"),
            ("is=\"waiting\"}\n", "is=\"up\",pid=7}\n", "a process of unit a.b is another unit's, too"),
            ("wanted=true\n", "", "web has no wanted"),
            ("[machine]", "[machinery]", "it has no section machine"),
            ("[unit.\"a.b\"]", "[unit.\"a.c\"]", "the unit table has no unit a.c"),
            ("[unit.\"a.b\"]", "[other]", "it knows nothing of unit a.b"),
            ("is=\"say\"", "is=\"sing\"", "is of machine makes no sense"),
            ("queue=[", "queue=", "it is damaged"),
        ] {
            assert!(text.contains(from), "{from} is not in {text}");
            let changed = text.replacen(from, to, 1);
            let error = read(&changed).map(|mut machine| written(&mut machine)).unwrap_err();
            assert!(error.starts_with(why), "{from:?} to {to:?}: {error}");
        }

        assert!(read("").is_err());
        assert!(read("\0").is_err());
        assert!(read("[unit]").is_err());
    }
}
