//! Records for each unit what was requested and what has happened, and checks the state machine against it: every
//! accepted request is performed once, with the settings from the table.

use std::time::Duration;

use units::unit::stop_env::Reason;
use units::unit::{
    Action, Difference, Event, Kill, Kind, Need, Operation, ReloadEffect, Request, Restart, Role, Signal, Table, Time,
    Unit, UnitId, UnitView,
};

use super::lifetime::Lifetime;

/// The history of one unit.
#[derive(Clone, Debug, Default)]
pub struct UnitModel {
    /// The unit's settings at its last start.
    pub started: Option<Unit>,
    /// The time of its last start.
    pub started_at: Time,
    /// The restart count at the time of the last request that requires another start.
    restart_due_after: Option<u32>,
    /// Whether the last request or table wants it to run.
    wanted: Option<bool>,
    /// Whether its `when` condition was false at the last check; `None` if it was not checked yet.
    skipped: Option<bool>,
    /// Whether there was a request or a reload since its last start. Another start is then allowed.
    may_restart: bool,
    /// Its last process has ended, and it must not start again without a request.
    must_stay_down: bool,
    /// It has completed its work, and its `stop` command has not run yet.
    stop_command_due: bool,
    /// The reason that its last `stop` command received.
    stop_reason: Option<Reason>,
}

/// A request, with the state of the unit before it.
pub struct PendingRequest {
    request: Request,
    /// The number of requests that the unit had accepted before.
    taken: u64,
    state: &'static str,
    restarts: u32,
    /// The unit has completed its work, and the request starts it again.
    runs_again: bool,
}

/// The exit of a unit with `supervisor` that was up.
pub struct SupervisedExit {
    unit: UnitId,
    /// Whether the unit exited before its `start_time` was over.
    is_early: bool,
    retries: u32,
}

/// Whether `later` must stop before `unit` because of `supervisor`. A unit without dependencies starts before all later
/// units of the table, and so stops after them, unless both are in the same stop group.
pub fn is_in_another_stop_group(unit: &Unit, later: &Unit) -> bool {
    let Some((own, other)) = unit.supervisor.as_ref().zip(later.supervisor.as_ref()) else { return false };
    let is_free = unit.needs.is_empty() && unit.binds.is_empty() && unit.wants.is_empty();
    is_free && (own.stop_group.is_none() || own.stop_group != other.stop_group)
}

/// Whether the unit has a limit of failures. PID 1 applies it only after the stop command has run, so that command may
/// be told of a restart that never comes.
fn may_give_up(unit: &Unit) -> bool {
    unit.give_up.is_some() || unit.supervisor.is_some()
}

impl Lifetime {
    /// Whether `action` is the SIGKILL of `kill-group`, which also reaches processes that got no stop signal.
    pub fn is_kill_of_group(&self, action: &Action) -> bool {
        let Action::Signal { target, signal: Signal::KILL } = action else { return false };
        let Some(main) = self.kernel.processes.get(&target.pid().0) else { return false };
        let Some(id) = main.unit else { return false };
        main.asked && self.unit(id).supervisor.as_ref().is_some_and(|rules| rules.kills_group)
    }

    /// Describes `event` if it is the exit of a main process, and only the rules of `supervisor` decide what follows.
    pub fn expected_retry(&self, event: &Event) -> Option<SupervisedExit> {
        let Event::Exited { pid, .. } = event else { return None };
        let id = self.kernel.processes.get(&pid.0)?.unit.filter(|id| self.machine.main_process(*id) == Some(*pid))?;
        let unit = self.unit(id);
        let rules = unit.supervisor.as_ref()?;
        let view = self.machine.views(self.now).into_iter().find(|view| view.name == unit.name)?;

        let has_other_rule = unit.kill == Kill::Cgroup || unit.give_up.is_some() || self.started(id)?.finish.is_some();
        let is_early = self.now.since(self.model.get(&unit.name)?.started_at) < rules.start_time;
        if has_other_rule || view.state.word() != "up" || view.pending.is_some() {
            return None;
        }
        Some(SupervisedExit { unit: id, is_early, retries: rules.start_retries })
    }

    /// Checks the reaction to `exit`. After a failed start, the unit waits for a whole number of seconds, or gives up.
    /// After any other exit it waits at most one second.
    pub fn check_retry(&self, exit: &SupervisedExit) -> Result<(), String> {
        let views = self.machine.views(self.now);
        let Some(view) = views.iter().find(|view| view.name == self.unit(exit.unit).name) else { return Ok(()) };
        let delay = view.until.map_or(Duration::ZERO, |until| until.since(self.now));
        let gave_up = format!("gave up after {} ", exit.retries + 1);
        let fine = match view.state.word() {
            "backoff" if exit.is_early => (1..=exit.retries).any(|count| delay == Duration::from_secs(count.into())),
            "backoff" => delay <= Duration::from_secs(1),
            "failed" => view.why.as_ref().is_some_and(|why| why.starts_with(&gave_up)) == exit.is_early,
            "done" => !exit.is_early,
            state => state == "off",
        };
        if fine { Ok(()) } else { Err(format!("an exit (early: {}) has led to {view:?}", exit.is_early)) }
    }

    fn unit(&self, id: UnitId) -> &Unit {
        &self.kernel.table.units[id.index()]
    }

    fn model(&mut self, id: UnitId) -> &mut UnitModel {
        self.model.entry(self.kernel.table.units[id.index()].name.clone()).or_default()
    }

    /// Records the state of the unit before a request.
    pub fn before_request(&self, request: Request) -> Option<PendingRequest> {
        let views = self.machine.views(self.now);
        let view = views.iter().find(|view| view.name == self.unit(request.unit).name)?;

        let is_active = |other: &UnitView<'_>| matches!(other.state.word(), "starting" | "up" | "done" | "stopping");
        let is_running_dependent = |unit: &Unit| {
            unit.binds.contains(&request.unit) && views.iter().any(|other| other.name == unit.name && is_active(other))
        };
        // A start request does not run a completed unit again if it is a oneshot and no job, if it has a stop command,
        // if it has left a service running (then `why` has a value), or if a running unit binds to it.
        let stays_done = (self.unit(request.unit).kind == Kind::Oneshot && self.unit(request.unit).schedule.is_none())
            || self.started(request.unit).is_some_and(|unit| unit.stop.is_some())
            || (view.state.word() == "done" && view.why.is_some())
            || self.kernel.table.units.iter().any(is_running_dependent);

        let runs_again = request.wish == Operation::Start && view.state.word() == "done" && !stays_done;
        Some(PendingRequest {
            request,
            taken: view.requests.taken,
            state: view.state.word(),
            restarts: view.restarts,
            runs_again,
        })
    }

    /// The settings with which the unit was last started.
    pub fn started(&self, id: UnitId) -> Option<&Unit> {
        self.model.get(&self.unit(id).name)?.started.as_ref()
    }

    /// Records an accepted request.
    pub fn record_request(&mut self, asked: &PendingRequest) {
        let PendingRequest { request: Request { unit, wish }, taken, state, restarts, runs_again } = *asked;
        // If the count of accepted requests is unchanged, the request was refused.
        if wish == Operation::Reload || self.before_request(asked.request).is_none_or(|now| now.taken == taken) {
            return;
        }
        let model = self.model(unit);
        model.wanted = Some(wish != Operation::Stop);
        model.may_restart = true;
        let stops_active_unit = wish != Operation::Start && matches!(state, "starting" | "up" | "done" | "stopping");
        if runs_again || stops_active_unit {
            model.restart_due_after = Some(restarts);
        }
    }

    /// Checks that an accepted request has been performed, or is in progress.
    pub fn check_request(&self, asked: &PendingRequest) -> Result<(), String> {
        let PendingRequest { request: Request { unit, wish }, taken, .. } = *asked;
        let views = self.machine.views(self.now);
        let Some(view) = views.iter().find(|view| view.name == self.unit(unit).name) else { return Ok(()) };
        let fine = match wish {
            _ if view.requests.taken == taken => true,
            Operation::Stop => matches!(view.state.word(), "off" | "stopping") || view.pending == Some(Operation::Stop),
            Operation::Start | Operation::Restart => {
                // A job that has run stays off if a unit to which it is bound stopped.
                let is_over = self.has_run_as_job(unit);
                match view.state.word() {
                    _ if view.pending == Some(Operation::Stop) => false,
                    "off" => is_over,
                    "failed" => false,
                    "backoff" => !self.kernel.calm,
                    _ => true,
                }
            }
            Operation::Reload => true,
        };
        if fine { Ok(()) } else { Err(format!("{wish:?} was taken, and now: {view:?}")) }
    }

    /// Whether the unit has run as a scheduled job. It then stays off, even if a reload turns it into a disabled unit
    /// of another kind.
    fn has_run_as_job(&self, id: UnitId) -> bool {
        self.started(id).is_some_and(|old| old.schedule.is_some() || self.unit(id).schedule.is_some())
    }

    /// Records the end of the main process. `stays` means that it was successful and the unit does not restart. `ran`
    /// means that it had executed its program.
    pub fn record_end(&mut self, id: UnitId, stays: bool, ran: bool) {
        let unit = self.unit(id);
        let running_state = if unit.kind == Kind::Oneshot { "starting" } else { "up" };
        let done = stays && self.state(&unit.name) == running_state;
        let must_stay_down = ran && unit.binds.is_empty() && (done || unit.restart == Restart::Never);
        let stop_command_due = done && self.started(id).is_some_and(|unit| unit.stop.is_some());
        let model = self.model(id);
        model.must_stay_down = must_stay_down;
        model.stop_command_due = stop_command_due;
    }

    /// Records that another process has become the main process.
    pub fn record_new_main(&mut self, id: UnitId) {
        let model = self.model(id);
        model.must_stay_down = false;
        model.stop_command_due = false;
    }

    /// Records the start of a process, and checks that it is allowed.
    pub fn record_spawn(&mut self, id: UnitId, role: Role) -> Result<(), String> {
        let unit = self.unit(id);
        let name = unit.name.clone();
        let started = unit.clone();
        if matches!(role, Role::Stop | Role::Finish) {
            self.check_stop_settings(id)?;
        }

        let stop_reason = self.machine.stopping(self.now, id).map(|stop_context| stop_context.reason);
        let started_at = self.now;
        let model = self.model(id);
        match role {
            Role::Stop => {
                model.stop_command_due = false;
                model.stop_reason = stop_reason;
            }
            Role::Main if model.must_stay_down && !model.may_restart => {
                return Err(format!("{name} starts again without a request"));
            }
            Role::Main if model.stop_command_due => {
                return Err(format!("{name} starts again, and its stop command did not run"));
            }
            Role::Main if model.stop_reason == Some(Reason::Stop) && !model.may_restart => {
                return Err(format!("{name} starts again, and its stop command was told that it does not"));
            }
            Role::Main => {
                let UnitModel { restart_due_after, wanted, skipped, .. } = *model;
                *model = UnitModel {
                    started: Some(started),
                    started_at,
                    restart_due_after,
                    wanted,
                    skipped,
                    ..UnitModel::default()
                };
                self.up[id.index()] = false;
            }
            Role::Finish | Role::Probe => {}
        }

        Ok(())
    }

    /// Checks that the stop and finish commands, the stop signal and the environment are those of the last start, even
    /// after a reload.
    fn check_stop_settings(&self, id: UnitId) -> Result<(), String> {
        let keys = |unit: &Unit| (unit.stop.clone(), unit.finish.clone(), unit.stop_signal, unit.env.clone());
        let started = self.started(id).map(keys);
        let undone = self.machine.as_started(id).map(|unit| keys(&unit));
        if started == undone {
            return Ok(());
        }
        Err(format!("{} was started as {started:?} and is undone as {undone:?}", self.unit(id).name))
    }

    /// Records a reload with the new `table`. `skips` has, for each unit, the reason why its `when` condition does not
    /// hold. `before` returns the previous state of a unit.
    pub fn record_reload(
        &mut self,
        found: &[Difference],
        table: &Table,
        skips: &[Option<String>],
        before: impl Fn(&str) -> Option<&'static str>,
    ) {
        self.model.values_mut().for_each(|model| model.may_restart = true);
        for Difference { unit: name, fate, keys, .. } in found {
            let model = self.model.entry(name.clone()).or_default();
            let Some(at) = table.units.iter().position(|unit| unit.name == *name) else {
                // If the unit is added again, its `when` condition is checked again.
                let started = model.started.take();
                let stop_command_due = model.stop_command_due;
                *model = UnitModel {
                    started,
                    stop_command_due,
                    skipped: Some(true),
                    may_restart: true,
                    ..UnitModel::default()
                };
                continue;
            };

            let enabled = table.units[at].enabled;
            let switched = keys.contains(&"enabled");
            let runs = matches!(before(name), Some("starting" | "up" | "done"));
            // These are the cases in which a reload evaluates the unit's `when` condition.
            if keys.contains(&"when")
                || *fate == ReloadEffect::Added
                || model.skipped == Some(true)
                || before(name) == Some("skipped")
                || (switched && enabled && !runs)
            {
                model.skipped = Some(skips[at].is_some());
            }

            // A new or newly enabled unit is wanted, unless it is a job: a job waits for a request. A unit also counts
            // as new if it becomes a job, or stops being one.
            let is_job = table.units[at].schedule.is_some();
            let is_new = if is_job { keys.contains(&"type") } else { enabled && keys.contains(&"schedule") };
            let is_enabled_job = is_job && enabled;
            let follows_switch = switched && !is_enabled_job;
            if *fate == ReloadEffect::Added || is_new || follows_switch {
                model.restart_due_after = None;
                model.wanted = Some(enabled && !is_job);
            }
        }
    }

    /// Checks at the end of the node that every required `stop` command has run.
    pub fn check_stop_commands_ran(&self) -> Result<(), String> {
        let left = |unit: &&Unit| self.model.get(&unit.name).is_some_and(|model| model.stop_command_due);
        let forced = self.is_forced();
        match self.kernel.table.units.iter().find(left) {
            Some(unit) if !forced => Err(format!("the node ends, and the stop command of {} did not run", unit.name)),
            _ => Ok(()),
        }
    }

    /// Checks a unit long after the last fault and the last request.
    pub fn check_model(&self, view: &UnitView<'_>) -> Result<(), String> {
        let at = self.index_of(view.name);
        let unit = &self.kernel.table.units[at];
        let unknown = UnitModel::default();
        let model = self.model.get(view.name).unwrap_or(&unknown);

        let state = |id: UnitId| self.state(&self.unit(id).name);
        let is_up = |id: &UnitId| matches!(state(*id), "up" | "done");
        let met = |need: &Need| is_up(&need.unit) || (need.optional && matches!(state(need.unit), "off" | "skipped"));
        let binds_are_up = unit.binds.iter().all(is_up);
        let runs = matches!(view.state.word(), "up" | "done");
        let down = matches!(view.state.word(), "off" | "failed");

        let is_outdated = model
            .started
            .as_ref()
            .is_some_and(|old| (&old.exec, old.kind, &old.env) != (&unit.exec, unit.kind, &unit.env));

        // Each row is a condition that must not hold, and its description.
        let violations = [
            (runs && unit.schedule.is_none() && is_outdated, "it is not what the table says"),
            (runs && model.restart_due_after.is_some_and(|before| view.restarts <= before), "it was to begin anew"),
            (runs && !binds_are_up, "what it is bound to is not there"),
            (view.state.word() == "waiting" && binds_are_up && unit.needs.iter().all(met), "it waits for nothing"),
            (view.pending.is_some() && view.state.word() != "waiting", "what was asked for is never done"),
            (view.state.word() == "skipped" && model.skipped == Some(false), "its `when` holds"),
            (
                !matches!(view.state.word(), "skipped" | "off") && model.skipped == Some(true),
                "its `when` does not hold",
            ),
            (
                view.state.word() == "off"
                    && model.wanted == Some(true)
                    && !self.has_run_as_job(UnitId(u16::try_from(at).expect("a unit"))),
                "it was asked for",
            ),
            (
                !matches!(view.state.word(), "skipped" | "off")
                    && model.wanted == Some(false)
                    // If a reload turns a failed service into a job, it stays failed until its next run.
                    && !(unit.schedule.is_some() && down),
                "it was to stop",
            ),
            (
                down && model.stop_reason == Some(Reason::Restart) && !model.may_restart && !may_give_up(unit),
                "its stop command was told that it starts again",
            ),
            (self.finish_due[at], "its finish command did not run"),
        ];

        match violations.into_iter().find(|(is_violated, _)| *is_violated) {
            Some((_, why)) => Err(format!("long after the last fault {why}: {model:?}, {view:?}")),
            None => Ok(()),
        }
    }
}
