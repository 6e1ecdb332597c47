//! Replaces the unit table during a lifetime. Unchanged units must not be affected, removed ones must end, and data
//! that is stored by unit number must move with the unit.

use units::unit::{Action, Event, IdMap, Kind, Need, ReloadEffect, Restart, Role, Table, Unit, UnitId, UnitView, When};

use super::lifetime::Lifetime;
use super::tables;
use crate::random_source::RandomSource;

/// The visible state of a unit.
#[derive(Clone, Debug, PartialEq)]
struct VisibleState {
    name: String,
    state: &'static str,
    pid: Option<i32>,
    restarts: u32,
    pending: bool,
}

impl Lifetime {
    /// Replaces the table by a slightly changed one, and checks the effects.
    pub fn reload(&mut self, random: &mut RandomSource) -> Result<(), String> {
        // Handles events that are due now, so that their effects are not attributed to the new table.
        self.event(Event::Tick)?;
        if self.halted {
            return Ok(());
        }

        let table = changed(random, &self.kernel.table, &mut self.highest_name_number);
        let mut skips: Vec<Option<String>> = Vec::new();
        for unit in &table.units {
            let is_skipped = unit.when.path.is_some() && random.chance(60);
            skips.push(is_skipped.then(|| "no".into()));
        }

        if self.trace {
            eprintln!("{:>14} a new table", self.now.nanos());
            for unit in &table.units {
                eprintln!("{unit:?}");
            }
        }

        self.check_leftovers()?;
        let before: Vec<VisibleState> = self.visible_states();
        // A unit that was stopping only because of `binds` keeps running if the new table removes the bind. Its
        // watchdog is then active again. So the check below leaves out the units that had binds before the reload.
        let formerly_bound: Vec<String> = self
            .kernel
            .table
            .units
            .iter()
            .filter(|unit| !unit.binds.is_empty())
            .map(|unit| unit.name.clone())
            .collect();

        let reloaded = match (self.machine.reload(self.now, table.clone(), skips.clone()), self.shutdowns) {
            (Ok(reloaded), 0) => reloaded,
            (Err(_), 1..) => return Ok(()),
            (Ok(_), _) => return Err("a new table was taken in a shutdown".into()),
            (Err(why), 0) => return Err(format!("a new table was refused: {why}")),
        };

        if random.chance(50) {
            self.machine.restart_builtin_units();
        }

        self.renumber(&reloaded.moves)?;
        let state = |name: &str| before.iter().find(|seen| seen.name == name).map(|seen| seen.state);
        self.record_reload(&reloaded.differences, &table, &skips, state);
        self.names_now = table.units.iter().map(|unit| unit.name.clone()).collect();
        self.signalled.clear();
        self.drain(false)?;

        let after = self.visible_states();
        for found in reloaded.differences {
            let Some(then) = before.iter().find(|seen| seen.name == found.unit) else { continue };
            let now = after.iter().find(|seen| seen.name == found.unit);
            let unit = table.units.iter().find(|unit| unit.name == found.unit);
            match (found.fate, unit, now) {
                (ReloadEffect::Removed, _, Some(now))
                    if now.pid.is_none() && !matches!(now.state, "done" | "stopping" | "up") =>
                {
                    return Err(format!("{} was removed and is still there: {now:?}", found.unit));
                }
                // A running unit that the reload does not restart must stay as it was. Two kinds of unit are not
                // checked: a unit with binds follows other units, and a pending request may become possible by the
                // reload.
                (ReloadEffect::Same | ReloadEffect::Changed, Some(unit), Some(now))
                    if unit.binds.is_empty()
                        && !formerly_bound.contains(&unit.name)
                        && !found.keys.contains(&"when")
                        && !then.pending
                        && matches!(then.state, "starting" | "up" | "stopping" | "stuck") =>
                {
                    let may_have_timed_out = found.keys.contains(&"start-timeout") && then.state == "starting";
                    let was_signalled = then.pid.is_some_and(|pid| self.signalled.contains(&pid));
                    if !may_have_timed_out && (now != then || was_signalled) {
                        return Err(format!("{:?} touched {then:?}, which is {now:?} now", found.fate));
                    }
                }
                (_, Some(_), None) => return Err(format!("{} is lost", found.unit)),
                _ => {}
            }
        }

        Ok(())
    }

    /// The visible state of all units.
    fn visible_states(&self) -> Vec<VisibleState> {
        let visible = |view: UnitView<'_>| VisibleState {
            name: view.name.to_owned(),
            state: view.state.word(),
            pid: view.pid.map(|pid| pid.0),
            restarts: view.restarts,
            pending: view.pending.is_some(),
        };
        self.machine.views(self.now).into_iter().map(visible).collect()
    }

    /// Moves the data that is stored by unit number to the new numbers.
    fn renumber(&mut self, moves: &IdMap) -> Result<(), String> {
        self.kernel.table = self.machine.table().clone();
        let count = self.kernel.table.units.len();

        for (pid, process) in &mut self.kernel.processes {
            process.cgroup = process.cgroup.and_then(|id| moves.of(id));
            let Some(id) = process.unit else { continue };
            process.unit = moves.of(id);
            if process.unit.is_none() && process.role == Role::Main && !process.exit_delivered {
                return Err(format!("pid {pid} belongs to no unit any more"));
            }
        }

        self.up = moved_flags(&self.up, moves, count);
        self.finish_due = moved_flags(&self.finish_due, moves, count);
        self.ended = moved_flags(&self.ended, moves, count);
        self.kernel.resource_failure = moved_flags(&self.kernel.resource_failure, moves, count);
        Ok(())
    }

    /// Checks that a forgotten unit has no process.
    pub fn check_forgotten(&self, id: UnitId) -> Result<(), String> {
        match self.kernel.process_of(id, Role::Main) {
            Some(pid) => Err(format!("{} is forgotten while {pid:?} runs", self.kernel.table.units[id.index()].name)),
            None => Ok(()),
        }
    }

    /// Records which processes receive a signal.
    pub fn record_action(&mut self, action: &Action) {
        if let Action::Signal { target, .. } = action {
            self.signalled.push(target.pid().0);
        }
    }
}

/// Moves the flag of each unit to its new number in a table of `count` units. The flag of an added unit is false.
fn moved_flags(flags: &[bool], moves: &IdMap, count: usize) -> Vec<bool> {
    let mut moved = vec![false; count];
    for (at, flag) in (0u16..).zip(flags) {
        if let Some(id) = moves.of(UnitId(at)) {
            moved[id.index()] = *flag;
        }
    }
    moved
}

/// A random variation of the table `running`, without the built-in units. `names` is the highest number in a unit's
/// name so far.
fn changed(random: &mut RandomSource, running: &Table, names: &mut u16) -> Table {
    let kept: Vec<usize> = (0..running.units.len())
        .filter(|at| !running.units[*at].main && !running.units[*at].last && !random.chance(12))
        .collect();

    let mut units: Vec<Unit> = Vec::new();
    let added = random.below(3) as u16;
    for _ in 0..added {
        // Sometimes reuses the name of a removed unit, which may still be stopping.
        *names += 1;
        let name = if random.chance(30) { random.below(u64::from(*names)) as u16 } else { *names };
        let unit = tables::unit(random, name);
        let is_kept_name =
            running.units.iter().enumerate().any(|(at, known)| kept.contains(&at) && known.name == unit.name);
        let is_added_name = units.iter().any(|known| known.name == unit.name);
        if !is_kept_name && !is_added_name {
            units.push(Unit { needs: vec![], binds: vec![], wants: vec![], ..unit });
        }
    }

    // The new units come first, so the index of each kept unit grows by their number.
    let first = units.len() as u16;
    let new_id = |id: UnitId| kept.iter().position(|at| *at == id.index()).map(|at| UnitId(at as u16 + first));
    for (at, before) in kept.iter().map(|at| &running.units[*at]).enumerate() {
        let mut unit = before.clone();
        unit.needs = unit.needs.iter().filter_map(|need| Some(Need { unit: new_id(need.unit)?, ..*need })).collect();
        unit.binds = unit.binds.iter().filter_map(|id| new_id(*id)).collect();
        unit.wants = unit.wants.iter().filter_map(|id| new_id(*id)).collect();

        // A re-added unit may now precede the units that it refers to. Such references are removed to avoid cycles.
        let earlier = |id: &UnitId| id.0 < at as u16 + first;
        unit.needs.retain(|need| earlier(&need.unit));
        unit.binds.retain(earlier);
        unit.wants.retain(earlier);

        if random.chance(15) {
            unit.exec.push("x".into());
        }
        if random.chance(10) {
            unit.enabled = !unit.enabled;
        }
        if random.chance(10) {
            unit.restart = random.pick(&[Restart::Always, Restart::OnFailure, Restart::Never]);
        }
        if random.chance(10) {
            let millis = 100 + random.below(20_000);
            unit.start_timeout = random.chance(50).then(|| std::time::Duration::from_millis(millis));
        }
        if random.chance(10) {
            let other = tables::unit(random, 0);
            match random.below(7) {
                0 => unit.stop = other.stop,
                1 => unit.finish = other.finish,
                2 => unit.give_up = other.give_up,
                3 => unit.stop_timeout = other.stop_timeout,
                4 => unit.backoff = other.backoff,
                5 => unit.stop_signal = other.stop_signal,
                _ => drop(unit.env.insert("A".to_owned(), random.below(3).to_string())),
            }
        }
        if random.chance(5) {
            unit.kind = if unit.kind == Kind::Service { Kind::Oneshot } else { Kind::Service };
            unit.schedule = None;
            unit.supervisor = None;
        }
        if random.chance(10) {
            unit.when = When { path: random.chance(50).then(|| format!("/{}", random.below(100))), ..When::default() };
        }
        if random.chance(10) {
            tables::edges(random, &mut unit, at as u16 + first, None);
        }
        units.push(unit);
    }

    if units.is_empty() {
        units.push(Unit { needs: vec![], binds: vec![], wants: vec![], ..tables::unit(random, 0) });
    }
    Table { units }
}
