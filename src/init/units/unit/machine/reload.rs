//! Replaces the running table by another one.
//!
//! Every unit that is in both tables keeps its state and its process, but may get another id. A removed unit stays at
//! the end of the table until it is down, and then forgotten.

use super::shutdown::NodePhase;
use super::state::{AfterStop, State, Stop, UnitRuntime};
use crate::unit::parser::MAX_UNITS;
use crate::unit::table::dependency_index::DependencyIndex;
use crate::unit::{Action, Difference, Machine, ReloadEffect, Table, Unit, UnitId, difference, messages};
use base::Time;

/// The new id of each unit of the old table. Everything else that is stored by [`UnitId`] must be renumbered by it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct IdMap(Vec<Option<UnitId>>);

impl IdMap {
    /// The new id of the unit that had the id `old`; `None` if it is forgotten.
    pub fn of(&self, old: UnitId) -> Option<UnitId> {
        self.0.get(old.index()).copied().flatten()
    }
}

/// The result of a reload.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReloadResult {
    pub moves: IdMap,
    /// The effect on each unit.
    pub differences: Vec<Difference>,
}

impl Machine {
    /// Replaces the running table by `table`, which must not contain the built-in units: these continue unchanged.
    /// `skips`: for each unit of `table`, the reason if its `when` does not hold. [`Machine::next`] returns the
    /// resulting actions.
    ///
    /// # Errors
    /// The reason why nothing was changed.
    pub fn reload(
        &mut self,
        now: Time,
        table: Table,
        skips: Vec<Option<String>>,
    ) -> Result<ReloadResult, &'static str> {
        if self.phase != NodePhase::Running {
            return Err("the node is shutting down");
        }
        let removed_count = self.runtimes.iter().filter(|runtime| runtime.removed && !runtime.forgotten).count();
        if removed_count > MAX_UNITS {
            return Err("too many units that were removed before are still stopping");
        }

        let mut differences = difference(&self.table, &table);
        let old_index = self.table.index();
        differences.retain_mut(|found| match old_index.get(found.unit.as_str()) {
            // An earlier reload has removed the unit. Report it only if it comes back.
            Some(at) if self.runtimes.get(*at).is_some_and(|runtime| runtime.removed) => {
                let is_back = found.fate != ReloadEffect::Removed;
                found.fate = ReloadEffect::Added;
                found.keys.clear();
                is_back
            }
            Some(_) | None => true,
        });

        let mut skips = skips.into_iter().chain(std::iter::repeat(None));
        let table = self.with_builtin_units(table);
        let moves = self.moves(&table);
        let old_indices: Vec<Option<usize>> =
            table.units.iter().map(|unit| old_index.get(unit.name.as_str()).copied()).collect();
        let mut old: Vec<Option<(Unit, UnitRuntime)>> =
            std::mem::take(&mut self.table.units).into_iter().zip(self.runtimes.take()).map(Some).collect();

        let mut runtimes = Vec::with_capacity(table.units.len());
        // The differences are in the order of the table, and without the built-in units.
        let mut remaining_differences = differences.iter_mut();
        for (unit, index) in table.units.iter().zip(old_indices) {
            let skip = skips.next().flatten();
            let old_slot = index.and_then(|at| old.get_mut(at));
            let before = old_slot.and_then(|slot| slot.take_if(|(_, runtime)| !runtime.forgotten));
            let found = if unit.main || unit.last { None } else { remaining_differences.next() };
            runtimes.push(match (before, found) {
                (Some((old_unit, mut runtime)), Some(found)) => {
                    runtime.save_stop_settings(&old_unit, unit);
                    let skipped = matches!(runtime.state, State::Skipped(_));
                    let idle = skipped || matches!(runtime.state, State::Off | State::Waiting);
                    let was_wanted = runtime.wanted;
                    runtime.adopt(unit, found, skip, now);

                    if old_unit.health != unit.health {
                        self.queue.extend(runtime.restart_health_probe(unit, now));
                    }
                    // The comparison of the tables does not know the unit's state, so the reported effect is corrected
                    // here. Only a unit that runs, is wanted and is no job is really restarted.
                    if found.fate == ReloadEffect::Restarted {
                        if !idle && was_wanted && !runtime.wanted {
                            // It became a job.
                            found.fate = ReloadEffect::SwitchedOff;
                        } else if idle || !runtime.wanted || unit.schedule.is_some() {
                            found.fate = ReloadEffect::Changed;
                        }
                    }

                    if runtime.skip.is_some() {
                        found.fate = ReloadEffect::Skipped;
                    } else if skipped && !matches!(runtime.state, State::Skipped(_)) && runtime.wanted {
                        found.fate = ReloadEffect::Unskipped;
                    }
                    runtime
                }
                // One of the built-in units.
                (Some((_, runtime)), None) => runtime,
                (None, _) => UnitRuntime::new(unit.starts_automatically(), skip, now),
            });
        }

        self.table = table;
        for (mut unit, runtime) in old.into_iter().flatten() {
            if !runtime.forgotten {
                unit.renumber(|id| moves.of(id));
                self.table.units.push(unit);
                runtimes.push(runtime.left_behind(now));
            }
        }

        self.runtimes.replace(runtimes);
        self.leaving = vec![false; self.table.units.len()];
        self.dependency_index = DependencyIndex::new(&self.table);
        self.rebuild_pid_index();

        // Actions for a unit that is now forgotten are dropped. The others get its new id.
        self.queue.retain_mut(|action| match action {
            Action::Spawn { unit, .. }
            | Action::KillCgroup { unit }
            | Action::FindLeftovers { unit, .. }
            | Action::TerminateLeftovers { unit, .. }
            | Action::KillLeftovers { unit, .. }
            | Action::Forget { unit } => {
                let Some(new_id) = moves.of(*unit) else { return false };
                *unit = new_id;
                true
            }
            Action::Signal { .. } | Action::Sweep { .. } | Action::CloseLogs | Action::Log(..) | Action::Halt(_) => {
                true
            }
        });
        Ok(ReloadResult { moves, differences })
    }

    /// Restarts the built-in units, because the arguments of their start have changed. Does nothing in a shutdown, or
    /// if they do not run: then their next start uses the new arguments.
    pub fn restart_builtin_units(&mut self) {
        for (unit, runtime) in self.table.units.iter().zip(self.runtimes.touch_all()) {
            if unit.last && matches!(runtime.state, State::Starting { .. } | State::Up { .. }) {
                runtime.restart_pending = matches!(self.phase, NodePhase::Running);
            }
        }
    }

    /// Restarts the unit `id` if it runs, because its program was replaced. Does nothing in a shutdown.
    pub fn restart_replaced(&mut self, id: UnitId) {
        if self.phase == NodePhase::Running
            && let Some((_, runtime)) = self.unit_mut(id)
        {
            runtime.restart_pending |=
                runtime.wanted && matches!(runtime.state, State::Starting { .. } | State::Up { .. });
        }
    }

    /// Adds the built-in units to `table`, as they are in the running one.
    fn with_builtin_units(&self, table: Table) -> Table {
        let builtin = |wanted: fn(&Unit) -> bool| self.table.units.iter().find(|unit| wanted(unit));
        let table = match builtin(|unit| unit.last) {
            Some(logd) => table.with_logd(logd.exec.clone()),
            None => table,
        };
        match builtin(|unit| unit.main) {
            Some(main) => table.with_main(main.exec.clone()),
            None => table,
        }
    }

    /// The new id of each unit of the running table after `table` has replaced it.
    fn moves(&self, table: &Table) -> IdMap {
        let mut ids_after_table = (0..=u16::MAX).skip(table.units.len()).map(UnitId);
        let new_index = table.index();
        let new_id = |(unit, runtime): (&Unit, &UnitRuntime)| {
            if runtime.forgotten {
                return None;
            }
            let kept = new_index.get(unit.name.as_str()).and_then(|at| u16::try_from(*at).ok()).map(UnitId);
            kept.or_else(|| ids_after_table.next())
        };
        IdMap(self.table.units.iter().zip(&*self.runtimes).map(new_id).collect())
    }

    /// Deletes forgotten units at the end of the table. Others stay until they are at the end, since no id may change.
    pub(crate) fn clear_forgotten(&mut self) {
        let mut cleared = false;
        while self.runtimes.last().is_some_and(|runtime| runtime.forgotten) {
            self.runtimes.pop();
            self.table.units.pop();
            self.leaving.pop();
            cleared = true;
        }
        if cleared {
            self.dependency_index = DependencyIndex::new(&self.table);
        }
    }
}

impl UnitRuntime {
    /// Applies a reload to the state. `unit` is the new definition, and `found` the difference to the old one. `skip`:
    /// the reason if its `when` does not hold.
    fn adopt(&mut self, unit: &Unit, found: &Difference, skip: Option<String>, now: Time) {
        let is_back = std::mem::take(&mut self.removed);
        match found.fate {
            ReloadEffect::SwitchedOff => {
                self.wanted = false;
                self.restart_pending = false;
                self.switched_off = true;
                if let State::Failed(_) = self.state {
                    self.enter_because(State::Off, now, messages::SWITCHED_OFF);
                }
            }
            ReloadEffect::SwitchedOn if unit.starts_automatically() => self.want(now),
            ReloadEffect::SwitchedOn => self.switched_off = false,
            ReloadEffect::Added if is_back && unit.starts_automatically() => self.want(now),
            // The unit is no longer a job.
            _ if found.keys.contains(&"schedule") && unit.schedule.is_none() && unit.enabled => self.want(now),
            _ if found.keys.contains(&"run-at-start") && unit.starts_automatically() && self.starts == 0 => {
                self.want(now);
            }
            ReloadEffect::Same
            | ReloadEffect::Changed
            | ReloadEffect::Restarted
            | ReloadEffect::Added
            | ReloadEffect::Removed
            | ReloadEffect::Skipped
            | ReloadEffect::Unskipped => {}
        }

        // A job uses its new keys at its next run. A service that became a job stops.
        if unit.schedule.is_none() || (unit.run_at_start && found.keys.contains(&"type")) {
            if found.stale {
                self.renew(now);
            }
        } else if found.keys.contains(&"type") {
            self.wanted = false;
            self.restart_pending = false;
        }

        if found.keys.contains(&"start-timeout")
            && let State::Starting { deadline, .. } = &mut self.state
        {
            *deadline = unit.start_timeout.map(|limit| self.last_start + limit);
        }

        let down = self.down() || matches!(self.state, State::Stopping(_));
        match (&mut self.state, skip) {
            (State::Skipped(why), Some(still)) => *why = still,
            (State::Skipped(_), None) => {
                self.wanted_since = now;
                self.wants_over = false;
                self.enter_because(State::Off, now, messages::NOT_SKIPPED);
            }
            // While a unit runs, a new result of `when` only counts if the key has changed, if an earlier result is not
            // applied yet, or if the unit is added again or enabled.
            (_, skip)
                if is_back
                    || self.skip.is_some()
                    || (found.fate == ReloadEffect::SwitchedOn && down)
                    || found.keys.contains(&"when") =>
            {
                self.skip = skip;
            }
            (_, _) => {}
        }
    }

    /// Whether a start request needs a new process: the current one does not match the table, or the unit is being
    /// stopped after a failure.
    pub(crate) fn needs_new_process(&self) -> bool {
        match &self.state {
            State::Starting { .. } | State::Up { .. } | State::Done => self.stale,
            State::Stopping(Stop { after_stop, .. }) | State::Stuck { after_stop, .. } => {
                self.stale || after_stop.as_ref().is_some_and(AfterStop::is_retry_or_failure)
            }
            State::Off | State::Skipped(_) | State::Waiting | State::Backoff { .. } | State::Failed(_) => false,
        }
    }

    /// Makes the unit wanted and forgets its failures, as a start request does.
    fn want(&mut self, now: Time) {
        self.wanted = true;
        self.wanted_since = now;
        self.wants_over = false;
        self.failures = 0;
        self.failed.forget();
        self.restart_pending |= self.needs_new_process();
        if let State::Failed(_) = self.state {
            self.enter_because(State::Waiting, now, messages::SWITCHED_ON);
        }
    }

    /// Restarts the unit, because its process does not match the table any more.
    fn renew(&mut self, now: Time) {
        self.stale = matches!(self.state, State::Starting { .. } | State::Up { .. } | State::Done | State::Stopping(_));
        if !self.wanted {
            return;
        }

        match self.state {
            State::Starting { .. } | State::Up { .. } | State::Done | State::Stopping(_) | State::Stuck { .. } => {
                self.failures = 0;
                self.failed.forget();
                self.restart_pending = true;
            }
            // It failed with the old keys: try the new ones at once.
            State::Backoff { .. } | State::Failed(_) => {
                self.failures = 0;
                self.failed.forget();
                self.enter_because(State::Waiting, now, messages::CHANGED);
            }
            State::Off | State::Skipped(_) | State::Waiting => {}
        }
    }

    /// Marks the unit as removed from the table, so that it stops.
    fn left_behind(mut self, now: Time) -> UnitRuntime {
        self.removed = true;
        self.wanted = false;
        self.restart_pending = false;
        self.skip = None;
        if let State::Skipped(_) | State::Failed(_) = self.state {
            self.enter_because(State::Off, now, messages::REMOVED);
        }
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::unit::event::{Action, Event, ExitReason, Goal, Pid};
    use crate::unit::machine::{Machine, Options};
    use crate::unit::table::Unit;
    use base::Time;

    fn table(names: &[&str]) -> Table {
        Table { units: names.iter().map(|name| Unit::new(name, vec!["x".to_owned()])).collect() }
    }

    /// Returns all pending actions. Each process that they request gets the pid 20 plus the number of its unit.
    fn drain(machine: &mut Machine, now: Time) -> Vec<Action> {
        let mut actions = Vec::new();
        while let Some(action) = machine.next(now) {
            if let Action::Spawn { unit, role } = action {
                machine.handle(now, Event::Spawned { unit, role, outcome: Ok(Pid(20 + i32::from(unit.0))) });
            }
            actions.push(action);
        }
        actions
    }

    #[test]
    fn actions_for_a_forgotten_unit_reach_no_other_unit() {
        let now = Time::from_nanos(9);
        let options = Options { seed: 7, budget: None, goal: Goal::Exit };
        let mut machine = Machine::new(table(&["web", "old", "top"]), Vec::new(), options, now);
        drain(&mut machine, now);

        machine.reload(now, table(&["top"]), Vec::new()).unwrap();
        drain(&mut machine, now);
        for unit in [0, 1] {
            machine.handle(now, Event::Exited { pid: Pid(20 + unit), how: ExitReason::Code(0) });
            machine.handle(now, Event::LeftoversFound { unit: UnitId(1 + unit as u16), left: false, new_main: None });
        }
        while machine.next(now) != Some(Action::Forget { unit: UnitId(1) }) {}

        let reloaded = machine.reload(now, table(&["top", "a", "b"]), Vec::new()).unwrap();
        // `web` is forgotten. `old` is down, but not forgotten yet.
        let moves: Vec<_> = (0..3).map(|old| reloaded.moves.of(UnitId(old))).collect();
        assert_eq!(moves, [Some(UnitId(0)), None, Some(UnitId(3))]);

        let mut actions = drain(&mut machine, now);
        actions.retain(|action| matches!(action, Action::Forget { .. }));
        assert_eq!(actions, [Action::Forget { unit: UnitId(3) }]);
        assert_eq!(machine.table().units.len(), 3);
    }
}
