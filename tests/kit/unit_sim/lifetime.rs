//! Simulates one lifetime of PID 1 from a seed, and checks invariants after every step.
//!
//! A lifetime begins with a storm: a period of random faults and requests. Half of the lifetimes then continue without
//! faults, and must recover. Each ends with a shutdown.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::Duration;

use units::unit::{
    Action, Event, ExitReason, GiveUpAction, Goal, Kill, Kind, Machine, NewMainProcess, Notice, Operation, Options,
    Pid, Ready, Request, Restart, Role, Signal, Snapshot, Target, Time, Unit, UnitId, UnitView,
};

use super::fake_kernel::{FakeKernel, Process};
use super::tables;
use super::unit_model::{UnitModel, is_in_another_stop_group};
use crate::random_source::RandomSource;

/// Timeout from the end of all faults until every wanted unit is up: enough for a chain of eight units, each with its
/// longest backoff, wait for `wants`, and stop timeout.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(900);
/// Requests continue for this long after the last fault.
const REQUEST_PERIOD: Duration = Duration::from_secs(60);
/// Time that a shutdown may take beyond its budget: the last kill (10 s), orphans (5 s + 2 s), logd (2 s + 2 s).
const SHUTDOWN_SLACK: Duration = Duration::from_secs(25);
/// The longest stop of a generated unit: the time of a job, all steps with their SIGTERM and SIGKILL, and an extension.
const LONGEST_STOP: Duration = Duration::from_secs(200);
/// Without a budget, every unit of a container begins to stop within this time.
const SIGNAL_WINDOW: Duration = Duration::from_secs(9);

/// One lifetime: the state machine, the simulated processes, and what the checks must remember.
pub struct Lifetime {
    pub machine: Machine,
    pub kernel: FakeKernel,
    pub now: Time,
    /// The state machine's next deadline, read after the last event.
    deadline: Option<Time>,
    pub shutdown_at: Option<Time>,
    /// The number of requests for a shutdown so far.
    pub shutdowns: u32,
    /// How often the owner has hurried the shutdown. The second time kills all units.
    hurries: u32,
    /// By unit: whether it was stopping at the first request for a shutdown.
    pub was_stopping: Vec<bool>,
    budget: Option<Duration>,
    /// By unit: whether it is ready, according to the delivered events.
    pub up: Vec<bool>,
    /// By unit: whether its main process has ended and its `finish` command must still run.
    pub finish_due: Vec<bool>,
    /// By unit: whether its main process has exited, and neither a new one nor the `finish` command has started since.
    /// Unlike `finish_due`, this is independent of the unit's settings.
    pub ended: Vec<bool>,
    /// The exit reason of the command, once it has ended.
    pub main_ended: Option<ExitReason>,
    /// `Some` if a unit gave up and thereby shut the node down. It holds the unit's last exit reason, if there is one.
    pub cause: Option<Option<ExitReason>>,
    pub halted: bool,
    pub trace: bool,
    pub resumer: Resumer,
    /// The names of the units in the table of the last reload; empty before the first reload.
    pub names_now: Vec<String>,
    /// The highest number in the name of any unit so far.
    pub highest_name_number: u16,
    /// The processes that have received a signal since this list was last cleared.
    pub signalled: Vec<i32>,
    /// What the checks know about each unit, by name.
    pub model: BTreeMap<String, UnitModel>,
    /// A unit that exited successfully after running for at least a second, and the deadline for its restart.
    worked: Option<(UnitId, Time)>,
}

/// Simulates the lifetime with this seed, and returns the number of steps. The error names the broken invariant.
pub fn simulate(seed: u64, trace: bool) -> Result<u64, String> {
    simulate_seed(seed, trace, Resumer::default()).map(|(steps, _)| steps)
}

/// Simulates a lifetime twice. In the second run the state machine is repeatedly replaced by a copy that is resumed
/// from its snapshot. The error is a difference between the runs.
pub fn simulate_with_resumes(seed: u64) -> Result<u64, String> {
    let new_resumer = |random| Resumer { random, seen: Some(DefaultHasher::new()), ..Resumer::default() };
    let (steps, plain) = simulate_seed(seed, false, new_resumer(None))?;
    let (again, renewed) = simulate_seed(seed, false, new_resumer(Some(RandomSource::new(!seed))))?;
    let hash_of_actions = |resumer: Resumer| resumer.seen.map(|seen| seen.finish());
    let count = renewed.count;
    if steps != again || hash_of_actions(plain) != hash_of_actions(renewed) {
        return Err(format!("{steps} steps without renewal, {again} with {count}; or what was done is not the same"));
    }
    Ok(count)
}

/// Simulates a lifetime from given random numbers.
pub fn live_with(random: RandomSource, trace: bool) -> Result<u64, String> {
    run_lifetime(random, 0, trace, Resumer::default()).map(|(steps, _)| steps)
}

/// Like [`simulate`]. Also replaces the state machine by copies, under the control of `resumer`.
fn simulate_seed(seed: u64, trace: bool, resumer: Resumer) -> Result<(u64, Resumer), String> {
    run_lifetime(RandomSource::new(seed), seed, trace, resumer)
}

/// Draws a table and options, and simulates the lifetime. Returns the number of steps, and the resumer.
fn run_lifetime(mut random: RandomSource, seed: u64, trace: bool, resumer: Resumer) -> Result<(u64, Resumer), String> {
    let table = tables::table(&mut random);
    let mut skips = Vec::new();
    for unit in &table.units {
        let is_skipped = !unit.main && !unit.last && random.chance(5);
        skips.push(is_skipped.then(|| "no".into()));
    }

    if trace {
        for unit in &table.units {
            eprintln!("{unit:?}");
        }
    }

    let count = table.units.len();
    let millis = 500 + random.below(60_000);
    let budget = millis.is_multiple_of(2).then(|| Duration::from_millis(millis));
    let now = Time::from_nanos(1 + random.below(1_000_000_000));
    let options = Options { seed, budget, goal: Goal::Exit };

    let mut life = Lifetime {
        machine: Machine::new(table.clone(), skips, options, now),
        kernel: FakeKernel::new(table, RandomSource::new(random.number())),
        now,
        deadline: None,
        shutdown_at: None,
        shutdowns: 0,
        hurries: 0,
        was_stopping: Vec::new(),
        budget,
        up: vec![false; count],
        finish_due: vec![false; count],
        ended: vec![false; count],
        main_ended: None,
        cause: None,
        halted: false,
        trace,
        resumer,
        names_now: Vec::new(),
        highest_name_number: 10,
        signalled: Vec::new(),
        model: BTreeMap::new(),
        worked: None,
    };
    life.run(&mut random).map(|steps| (steps, life.resumer))
}

/// Replaces the state machine by a copy, resumed from its snapshot, at random moments. Stores a hash of all actions.
#[derive(Default)]
pub struct Resumer {
    /// `None` in the run without replacements.
    random: Option<RandomSource>,
    /// The hash of all actions so far.
    seen: Option<DefaultHasher>,
    /// The last full snapshot with its incremental updates; `None` if the next snapshot must be a full one.
    kept: Option<SavedSnapshot>,
    /// The number of replacements.
    count: u64,
}

/// A snapshot to which changes are appended.
struct SavedSnapshot {
    /// The value of [`Machine::order`] at the time of the snapshot.
    order: u64,
    text: String,
}

impl Resumer {
    /// Sometimes updates the snapshot, and sometimes replaces the state machine by the copy that is resumed from it.
    fn maybe_resume(&mut self, machine: &mut Machine) -> Result<(), String> {
        let Some(random) = &mut self.random else { return Ok(()) };
        if !random.chance(20) {
            return Ok(());
        }

        let kept = match self.kept.take() {
            Some(SavedSnapshot { order, mut text }) if order == machine.order() => {
                machine.write_delta(&mut text);
                SavedSnapshot { order, text }
            }
            Some(_) | None => {
                let mut text = String::new();
                machine.write(&mut text);
                SavedSnapshot { order: machine.order(), text }
            }
        };
        machine.snapshot_saved();
        let text = &self.kept.insert(kept).text;

        if !random.chance(10) {
            return Ok(());
        }

        let mut whole = String::new();
        machine.write(&mut whole);
        let refused = |why| format!("a snapshot is refused: {why}\n{text}");
        let mut copy = Snapshot::parse(text).and_then(|read| read.machine(machine.table().clone())).map_err(refused)?;
        let mut again = String::new();
        copy.write(&mut again);
        if whole != again {
            return Err(format!("the copy is another one:\n{whole}\n{again}\nfrom\n{text}"));
        }

        self.kept = None;
        std::mem::swap(machine, &mut copy);
        self.count += 1;
        Ok(())
    }

    /// Adds an action to the hash.
    fn hash_action(&mut self, now: Time, action: &Action) {
        if let Some(seen) = &mut self.seen {
            (now, format!("{action:?}")).hash(seen);
        }
    }
}

impl Lifetime {
    /// Simulates until the node halts, and returns the number of steps.
    fn run(&mut self, random: &mut RandomSource) -> Result<u64, String> {
        let mut steps = 0;
        self.drain(false)?;
        let storm_ends = self.now + Duration::from_millis(random.below(120_000));
        let recovers = random.chance(50);
        let mut last_asked = None;
        let mut next_request = self.now + Duration::from_millis(random.below(20_000));

        while !self.halted {
            steps += 1;
            if steps > 200_000 {
                return Err("no end after 200,000 steps: a busy loop".into());
            }

            let stop_at = if recovers && self.shutdowns == 0 {
                storm_ends + REQUEST_PERIOD + RECOVERY_TIMEOUT
            } else {
                storm_ends
            };
            let due =
                [self.deadline, self.kernel.next_action_time(), Some(next_request), Some(storm_ends), Some(stop_at)];
            self.now = due
                .into_iter()
                .flatten()
                .filter(|at| *at > self.now)
                .min()
                .unwrap_or(self.now + Duration::from_secs(1));

            // A suspended host: time passes, but neither PID 1 nor any other process runs.
            if self.shutdowns == 0 && random.chance(1) {
                let began = self.now;
                let later = self.now + Duration::from_millis(random.below(100_000));
                if later < storm_ends {
                    self.now = later;
                    self.machine.extend_deadlines_after_suspend(began, later);
                }
            }

            if recovers && self.shutdowns == 0 && self.now >= storm_ends && !self.kernel.calm {
                self.kernel.end_faults(self.now);
                // Starts most units, regardless of earlier requests.
                for unit in 0..self.kernel.table.units.len() as u16 {
                    let wish = if random.chance(15) { Operation::Stop } else { Operation::Start };
                    self.event(Event::Request(Request { unit: UnitId(unit), wish }))?;
                }
            }

            for event in self.kernel.run_due_actions(self.now) {
                self.event(event)?;
                if self.halted {
                    return Ok(steps);
                }
            }

            if self.now >= next_request && (!self.kernel.calm || self.now < storm_ends + REQUEST_PERIOD) {
                if random.chance(15) {
                    self.reload(random)?;
                    if self.halted {
                        return Ok(steps);
                    }
                }

                // Often the same unit as before, while its last request is still in progress.
                let count = self.kernel.table.units.len() as u64;
                let unit = match last_asked {
                    Some(UnitId(last)) if random.chance(50) && u64::from(last) < count => UnitId(last),
                    _ => UnitId(random.below(count) as u16),
                };
                last_asked = Some(unit);
                let wish = random.pick(&[Operation::Start, Operation::Stop, Operation::Restart, Operation::Reload]);
                self.event(Event::Request(Request { unit, wish }))?;
                let max = if random.chance(40) { 300 } else { 40_000 };
                next_request = self.now + Duration::from_millis(random.below(max));
                self.event(Event::Forwarded(Signal(libc::SIGWINCH)))?;
                // A shutdown is requested at times during the storm, and more often while one is already running.
                if (!self.kernel.calm && random.chance(8)) || (self.shutdowns > 0 && random.chance(30)) {
                    let goal = random.pick(&[Goal::Exit, Goal::PowerOff, Goal::Reboot]);
                    let hurries = self.shutdowns > 0 && goal == Goal::Reboot;
                    self.event(if hurries { Event::Hurry } else { Event::Shutdown(goal) })?;
                    next_request = self.now + Duration::from_millis(random.below(3_000));
                }
            }

            if self.now >= stop_at && self.shutdowns == 0 {
                if recovers {
                    self.check_recovered()?;
                }
                self.event(Event::Shutdown(Goal::Exit))?;
                // No runtime kills here, so only a budget ends a command that ignores its signal.
                if self.budget.is_some() {
                    self.event(Event::RuntimeWaits)?;
                }
            }

            self.event(Event::Tick)?;
            self.check_shutdown_time()?;
            self.check_signal_window()?;
            self.check_leftovers()?;
        }

        Ok(steps)
    }

    /// Passes an event to the state machine, performs the resulting actions, and checks the invariants.
    pub fn event(&mut self, event: Event) -> Result<(), String> {
        if self.trace {
            eprintln!("{:>14} {event:?}", self.now.nanos());
        }

        let retry = self.expected_retry(&event);
        let reaped = match &event {
            Event::Exited { pid, how } => {
                self.record_probe(*pid, *how);
                self.record_exit(*pid, *how);
                if let Some(process) = self.kernel.processes.get_mut(&pid.0) {
                    process.exit_delivered = true;
                }
                Some(*pid)
            }
            Event::ExecFailed { pid, .. } => {
                if let Some(process) = self.kernel.processes.get_mut(&pid.0) {
                    process.not_execed = true;
                }
                None
            }
            Event::Execed { pid } => {
                self.record_ready(*pid, &Ready::Exec);
                if let Some(process) = self.kernel.processes.get_mut(&pid.0) {
                    process.execed = true;
                }
                None
            }
            Event::Newline { pid } => {
                self.record_ready(*pid, &Ready::Fd(3));
                None
            }
            Event::Notify { pid, notices, .. } => {
                if notices.contains(&Notice::Ready) {
                    self.record_ready(*pid, &Ready::Notify);
                }
                if notices.contains(&Notice::Watchdog)
                    && let Some(process) = self.kernel.processes.get_mut(&pid.0)
                {
                    process.fed = Some(self.now);
                }
                None
            }
            Event::Hurry => {
                self.hurries += 1;
                None
            }
            Event::Shutdown(_) => {
                self.record_shutdown();
                None
            }
            _ => None,
        };

        let is_exit = matches!(event, Event::Exited { .. });
        let asked = match &event {
            Event::Request(request) => self.before_request(*request),
            _ => None,
        };
        // For a `MAINPID` message: the unit, the sender, and the process that it names.
        let new_main_notice = match &event {
            Event::Notify { unit, pid, notices, .. } => notices.iter().find_map(|notice| match notice {
                Notice::MainPid { pid: new, .. } => Some((*unit, *pid, *new)),
                _ => None,
            }),
            _ => None,
        };

        self.machine.handle(self.now, event);
        if let Some(retry) = &retry {
            self.check_retry(retry)?;
        }
        if let Some((unit, old, new)) = new_main_notice
            && self.machine.main_process(unit) == Some(new)
        {
            self.kernel.hand_over(self.now, unit, old, new);
        }
        if let Some(asked) = &asked {
            self.record_request(asked);
        }

        self.record_give_up()?;
        self.drain(is_exit)?;
        self.check_worked()?;
        if self.shutdowns == 0
            && let Some(asked) = asked
        {
            self.check_request(&asked)?;
        }

        if let Some(pid) = reaped {
            self.kernel.processes.remove(&pid.0);
        }

        // PID 1 gets no event when a leftover process exits, so the state machine polls for that.
        let polls_for_leftovers = |view: &UnitView<'_>| {
            view.why.as_deref().is_some_and(|why| why.ends_with("others of its processes have not"))
        };
        let is_all_gone = self.shutdowns > 0 && self.kernel.processes.is_empty() && !self.halted;
        if is_all_gone && !self.machine.views(self.now).iter().any(polls_for_leftovers) {
            return Err("nothing is left, and yet it waits".into());
        }
        Ok(())
    }

    /// Checks that a service that ended successfully after some work restarts without the backoff of a failure.
    fn check_worked(&mut self) -> Result<(), String> {
        let Some((id, until)) = self.worked.take() else { return Ok(()) };
        if self.kernel.resource_failure[id.index()] {
            return Ok(());
        }
        let name = &self.kernel.table.units[id.index()].name;
        let views = self.machine.views(self.now);
        // Exception: the service had sent STOPPING=1 but did not end, and PID 1 had to stop it.
        let has_lingered =
            |view: &UnitView<'_>| view.why.as_deref().is_some_and(|why| why.starts_with("it said STOPPING=1"));
        let waits_too_long =
            |view: &&UnitView<'_>| view.state.word() == "backoff" && view.until > Some(until) && !has_lingered(view);
        match views.iter().find(|view| view.name == name && waits_too_long(view)) {
            Some(view) => Err(format!("it did its work, and waits as after a failure: {view:?}")),
            None => Ok(()),
        }
    }

    /// Records a request for a shutdown.
    fn record_shutdown(&mut self) {
        if self.shutdowns == 0 {
            let units = self.kernel.table.units.iter();
            self.was_stopping = units.map(|unit| self.state(&unit.name) == "stopping").collect();
        }
        self.shutdowns += 1;
        self.shutdown_at.get_or_insert(self.now);
    }

    /// Records a shutdown without a request. It is correct only if a unit has given up.
    fn record_give_up(&mut self) -> Result<(), String> {
        if self.shutdowns > 0 || self.machine.goal().is_none() {
            return Ok(());
        }
        let views = self.machine.views(self.now);
        let ends_node = |unit: &Unit| unit.give_up.is_some_and(|rule| rule.then != GiveUpAction::Stay);
        let gave_up = |view: &&UnitView<'_>| view.why.as_deref().is_some_and(|why| why.starts_with("gave up after "));
        let mut candidates =
            views.iter().zip(&self.kernel.table.units).filter(|(view, unit)| gave_up(view) && ends_node(unit));
        let Some((view, _)) = candidates.find(|(view, _)| view.since == self.now) else {
            return Err(format!("it shuts down without a request: {views:?}"));
        };
        self.cause = Some(view.last_exit);
        self.record_shutdown();
        Ok(())
    }

    /// Records that a unit is ready, if its `ready` setting equals `by`, the way in which it has reported readiness.
    fn record_ready(&mut self, pid: Pid, by: &Ready) {
        let Some(process) = self.kernel.processes.get(&pid.0) else { return };
        let (Some(id), Role::Main) = (process.unit, process.role) else { return };

        let unit = &self.kernel.table.units[id.index()];
        if unit.kind == Kind::Service && unit.ready == *by {
            let was_up = std::mem::replace(&mut self.up[id.index()], true);
            if !was_up && let Some(process) = self.kernel.processes.get_mut(&pid.0) {
                process.fed = Some(self.now);
            }
        }
    }

    /// Records that a unit is ready after a successful probe.
    fn record_probe(&mut self, pid: Pid, how: ExitReason) {
        let Some(process) = self.kernel.processes.get(&pid.0) else { return };
        let (Some(id), Role::Probe) = (process.unit, process.role) else { return };
        // A probe that PID 1 has killed does not count, even if it exited with 0 first.
        if process.asked || how != ExitReason::Code(0) {
            return;
        }
        let Some(main) = self.kernel.process_of(id, Role::Main) else { return };

        let ready = self.kernel.table.units[id.index()].ready.clone();
        if matches!(ready, Ready::Probe(_)) {
            self.record_ready(main, &ready);
        }
    }

    /// Records the end of a process, and the expected reaction of the state machine.
    fn record_exit(&mut self, pid: Pid, how: ExitReason) {
        let Some(process) = self.kernel.processes.get(&pid.0) else { return };
        let (Some(id), Role::Main) = (process.unit, process.role) else { return };

        self.ended[id.index()] = !process.not_execed;
        self.finish_due[id.index()] = self.started(id).is_some_and(|unit| unit.finish.is_some()) && !process.not_execed;
        let unit = &self.kernel.table.units[id.index()];

        let success = match (&unit.success_exit, how) {
            (_, ExitReason::Code(0)) => true,
            (Some(_), how) => how == ExitReason::Code(3),
            (
                None,
                ExitReason::Signal {
                    signal: Signal(libc::SIGHUP | libc::SIGINT | libc::SIGPIPE | libc::SIGTERM), ..
                },
            ) => unit.kind == Kind::Service,
            (None, _) => false,
        };
        // An exit with a status implies that the exec has worked.
        let executed = unit.ready == Ready::Exec && matches!(how, ExitReason::Code(_));
        // Whether the unit counts as done, and so is not restarted.
        let stays = match (unit.kind, unit.restart) {
            (Kind::Oneshot, _) => success,
            (_, Restart::Never) => success && (self.up[id.index()] || executed),
            (_, Restart::OnFailure) => success && self.up[id.index()],
            (_, Restart::Always) => false,
        };

        let is_restarted_after_success =
            success && self.up[id.index()] && unit.restart == Restart::Always && unit.kind == Kind::Service;
        // The main process may be a child of an earlier main process. PID 1 counts its uptime from the last start of
        // the unit.
        let unit_started_at = self.model.get(&unit.name).map_or(process.spawned_at, |model| model.started_at);
        let uptime = self.now.since(unit_started_at);
        let started_at = unit_started_at.max(process.spawned_at);
        let has_run_a_second = self.now.since(started_at) >= Duration::from_secs(1);
        let is_failed_start =
            unit.supervisor.as_ref().is_some_and(|rules| !self.up[id.index()] || uptime < rules.start_time);
        // With `supervisor`, an exit before `start_time` is a failed start, whatever its status.
        let stays = stays && !is_failed_start;
        let ran = !process.not_execed && !is_failed_start;

        // A unit that is being stopped after a failure has not exited by itself.
        if is_restarted_after_success
            && has_run_a_second
            && !is_failed_start
            && !self.finish_due[id.index()]
            && self.state(&unit.name) == "up"
        {
            // The latest allowed restart: the first backoff delay, plus an eighth for jitter.
            let latest_restart = started_at + unit.backoff.first * 9 / 8 + Duration::from_millis(1);
            self.worked = Some((id, latest_restart.max(self.now)));
        }

        self.up[id.index()] = stays;
        let main = unit.main;
        self.record_end(id, stays, ran);
        if main {
            self.main_ended = Some(how);
            self.record_shutdown();
        }
    }

    /// Performs all actions of the state machine. With `after_exit`, a process has just exited, and the log lines come
    /// after the other actions, as in PID 1.
    pub fn drain(&mut self, after_exit: bool) -> Result<(), String> {
        let mut actions = 0;
        self.resumer.maybe_resume(&mut self.machine)?;

        loop {
            let non_log = if after_exit { self.machine.next_non_log_action(self.now) } else { None };
            let Some(action) = non_log.or_else(|| self.machine.next(self.now)) else { break };
            self.resumer.hash_action(self.now, &action);
            self.resumer.maybe_resume(&mut self.machine)?;
            self.record_give_up()?;

            actions += 1;
            if actions > 2_000 {
                return Err(format!("one event led to 2,000 actions; the last: {action:?}"));
            }
            if self.halted {
                return Err(format!("after the halt: {action:?}"));
            }
            if self.trace {
                eprintln!("{:>14}   -> {action:?}", self.now.nanos());
            }

            self.record_action(&action);
            let kills_group = self.is_kill_of_group(&action);
            self.perform(action)?;
            let forced = self.is_forced();
            let killed = self.kernel.killed_unasked.take();
            if let Some(pid) = killed
                && !forced
                && !kills_group
            {
                return Err(format!("pid {pid} is killed, and was not asked to end before"));
            }

            let owner_limits_time = self.hurries > 0 || (self.shutdowns > 0 && self.budget.is_some());
            if let Some(fault) = self.kernel.early_kill.take()
                && !owner_limits_time
            {
                return Err(fault);
            }
        }

        if let Some(found) = self.machine.missed_change(self.now) {
            return Err(found);
        }
        self.deadline = self.machine.deadline();
        if self.deadline.is_some_and(|deadline| deadline <= self.now) {
            return Err(format!("a deadline that passed is still asked for: {:?}", self.machine.views(self.now)));
        }
        Ok(())
    }

    /// Performs an action in the simulated world, after checking that it is allowed.
    fn perform(&mut self, action: Action) -> Result<(), String> {
        match action {
            Action::Spawn { unit, role } => {
                self.check_spawn(unit, role)?;
                if role == Role::Finish {
                    self.finish_due[unit.index()] = false;
                }
                if matches!(role, Role::Main | Role::Finish) {
                    self.ended[unit.index()] = false;
                }
                self.record_spawn(unit, role)?;
                let outcome = self.kernel.spawn(self.now, unit, role);
                self.machine.handle(self.now, Event::Spawned { unit, role, outcome });
            }
            Action::Signal { target, signal } => {
                self.check_signal(target, signal)?;
                self.kernel.signal(self.now, target, signal);
            }
            Action::Sweep { signal } => {
                self.check_units_down()?;
                let left = self.kernel.sweep(self.now, signal);
                self.machine.handle(self.now, Event::Swept { left });
            }
            Action::FindLeftovers { unit, group, scope } => {
                let (left, new_main) = self.kernel.find_leftovers(self.now, unit, group, scope);
                let old = self.kernel.last_main(unit);
                self.machine.handle(self.now, Event::LeftoversFound { unit, left, new_main });
                if new_main.is_some() && self.state(&self.kernel.table.units[unit.index()].name.clone()) == "done" {
                    // The service that a oneshot has started keeps running.
                    self.kernel.spare(unit);
                }
                if let (Some(old), Some(NewMainProcess { pid: new, .. })) = (old, new_main)
                    && self.machine.main_process(unit) == Some(new)
                {
                    self.kernel.hand_over(self.now, unit, old, new);
                    self.record_background(unit);
                }
            }
            Action::TerminateLeftovers { unit, group } => self.kernel.terminate_leftovers(self.now, unit, group),
            Action::KillLeftovers { group, .. } => self.kernel.signal_rest(self.now, group, Signal::KILL),
            Action::KillCgroup { unit } => {
                self.check_kill(unit)?;
                self.kernel.kill_cgroup(self.now, unit);
            }
            Action::Forget { unit } => self.check_forgotten(unit)?,
            Action::CloseLogs => self.kernel.close_logs(self.now),
            Action::Log(_, text) => {
                if text.is_empty() || text.contains('\n') {
                    return Err(format!("not a line: {text:?}"));
                }
                // A oneshot whose `finish` cannot be forked is done only now, and its service keeps running too.
                if let Some((name, _)) = text.split_once(" left a service in the background")
                    && self.state(name) == "done"
                    && let Some(index) = self.kernel.table.units.iter().position(|unit| unit.name == name)
                {
                    self.kernel.spare(UnitId(index as u16));
                }
            }
            Action::Halt(verdict) => {
                self.halted = true;
                self.check_stop_commands_ran()?;
                if self.shutdowns == 0 {
                    return Err("halted without a request".into());
                }

                // The exit status follows from the unit that gave up, or else from the command. Giving up is never a
                // success.
                let expected = match self.cause.unwrap_or(self.main_ended) {
                    Some(ExitReason::Code(0)) | None if self.cause.is_some() => 1,
                    Some(ExitReason::Code(code)) => code,
                    Some(ExitReason::Signal { signal, .. }) => 128 + signal.0 as u8,
                    Some(ExitReason::Lost) => 70,
                    Some(ExitReason::OutOfMemory) => 128 + libc::SIGKILL as u8,
                    None => verdict.status,
                };
                // A failed exec always exits with 127 here, but PID 1 chooses between 126 and 127 by the errno.
                let not_execed = self.main_ended == Some(ExitReason::Code(127)) && matches!(verdict.status, 126 | 127);
                // A oneshot that was cut short turns a success of the command into 1.
                let has_set_up = self.kernel.table.units.iter().any(|unit| unit.kind == Kind::Oneshot);
                let is_cut_short = has_set_up && (expected, verdict.status) == (0, 1);
                if verdict.status != expected && !not_execed && !is_cut_short {
                    return Err(format!("the command ended with {expected}, the verdict is {verdict:?}"));
                }
            }
        }
        Ok(())
    }

    /// Records that another process has become the main process of the unit.
    fn record_background(&mut self, id: UnitId) {
        self.finish_due[id.index()] = false;
        self.ended[id.index()] = false;
        self.up[id.index()] = self.state(&self.kernel.table.units[id.index()].name.clone()) == "up";
        self.record_new_main(id);
    }

    /// Checks that the unit may start a process in this role now.
    fn check_spawn(&self, id: UnitId, role: Role) -> Result<(), String> {
        let unit = &self.kernel.table.units[id.index()];
        if let Some(pid) = self.kernel.process_of(id, role) {
            return Err(format!("a second {role:?} process of {} beside {pid:?}", unit.name));
        }

        match role {
            Role::Stop => return Ok(()),
            Role::Finish if self.started(id).is_none_or(|unit| unit.finish.is_none()) || !self.ended[id.index()] => {
                return Err(format!("{} finishes, and its main process did not end", unit.name));
            }
            Role::Finish if self.over_budget() => {
                return Err(format!("{} finishes in a shutdown that kills", unit.name));
            }
            Role::Finish => return Ok(()),
            Role::Probe => {
                let main = self.kernel.process_of(id, Role::Main).map(|Pid(pid)| &self.kernel.processes[&pid]);
                let is_running = main.is_some_and(|main| main.execed);
                if self.shutdowns > 0 || !is_running {
                    return Err(format!("{} is probed, and does not run, or is to end", unit.name));
                }
                return match (self.state(&unit.name), &unit.health) {
                    ("starting", _) | ("up", Some(_)) => Ok(()),
                    (state, _) => Err(format!("{} is probed, and is {state}", unit.name)),
                };
            }
            Role::Main if self.finish_due[id.index()] => {
                return Err(format!("{} starts, and its finish command did not run", unit.name));
            }
            Role::Main => {}
        }

        // Exception: a logd that a reload was restarting starts again, to store the log lines of the shutdown.
        if self.shutdowns > 0 && !unit.last {
            return Err(format!("{} starts after the shutdown was asked for", unit.name));
        }

        let name = |id: UnitId| self.kernel.table.units[id.index()].name.as_str();
        // The unit's process with this role, unless it is stuck in the kernel.
        let runs = |other: UnitId, role| {
            let pid = self.kernel.process_of(other, role)?;
            let process = self.kernel.processes.get(&pid.0)?;
            if self.state(name(other)) == "stuck" { None } else { Some(process) }
        };
        // Zombies do not count: after a suspend their exit may not have been handled yet.
        let command = |role| runs(id, role).filter(|process| process.zombie.is_none());
        if command(Role::Stop).is_some() || command(Role::Finish).is_some() {
            return Err(format!("{} starts while its stop or finish command runs", unit.name));
        }

        for (at, other) in self.kernel.table.units.iter().enumerate() {
            if other.binds.contains(&id) && runs(UnitId(at as u16), Role::Main).is_some() {
                return Err(format!("{} starts while {}, which binds to it, still runs", unit.name, other.name));
            }
        }

        for need in &unit.needs {
            let absent = || need.optional && matches!(self.state(name(need.unit)), "skipped" | "off");
            if !self.up[need.unit.index()] && !absent() {
                return Err(format!("{} starts before {} is up", unit.name, name(need.unit)));
            }
        }
        for bind in &unit.binds {
            if !self.up[bind.index()] {
                return Err(format!("{} starts before {}, which it binds to", unit.name, name(*bind)));
            }
        }

        Ok(())
    }

    /// Checks that a process may receive this signal now.
    fn check_signal(&self, target: Target, signal: Signal) -> Result<(), String> {
        let pid = target.pid();
        let Some(process) = self.kernel.processes.get(&pid.0) else {
            return Err(format!("{signal:?} to {pid:?}, which was reaped"));
        };
        let Some(id) = process.unit else {
            return Err(format!("{signal:?} to {pid:?}, which is no unit's process"));
        };

        let unit = &self.kernel.table.units[id.index()];
        if signal == Signal::ABRT {
            let has_missed_watchdog =
                process.fed.is_none_or(|fed| self.now.since(fed) >= process.watchdog.unwrap_or(Duration::MAX));
            return if has_missed_watchdog || process.triggered {
                Ok(())
            } else {
                Err(format!("{} is ended by its watchdog, which was fed", unit.name))
            };
        }

        if tables::HARMLESS_SIGNALS.contains(&signal) {
            return Ok(());
        }
        // The fake kernel checks the time of the SIGTERM that follows a timeout.
        let is_after_timeout = signal == Signal::TERM && (process.asked || process.role != Role::Main);
        let is_other_signal = self.started(id).is_some_and(|unit| unit.stop_signal != signal);
        if tables::STOP_SIGNALS.contains(&signal) && is_other_signal && !is_after_timeout {
            return Err(format!("{} is stopped by {signal:?}, and was started with another", unit.name));
        }

        let forced = self.is_forced();
        // In an orderly shutdown, a unit is stopped only after all units that depend on it.
        if self.shutdowns > 0 && process.zombie.is_none() && process.role == Role::Main && !forced && !unit.last {
            for (at, other) in self.kernel.table.units.iter().enumerate() {
                let depends_on_it = other.needs.iter().any(|need| need.unit == id)
                    || other.binds.contains(&id)
                    || other.wants.contains(&id)
                    || (at > id.index() && is_in_another_stop_group(unit, other));
                if !depends_on_it {
                    continue;
                }

                let Some(Pid(running)) = self.kernel.process_of(UnitId(at as u16), Role::Main) else { continue };
                let process = &self.kernel.processes[&running];
                // Without a budget, a unit stops beside one whose turn is over.
                let has_had_turn =
                    self.budget.is_none() && (self.state(&other.name) == "stopping" || other.schedule.is_some());
                if process.zombie.is_none() && !process.stuck && !self.was_stopping[id.index()] && !has_had_turn {
                    return Err(format!("{} is stopped before {}", unit.name, other.name));
                }
            }
        }
        Ok(())
    }

    /// The state of a unit. It is looked up by name: the views omit forgotten units, so their indexes are not unit ids.
    pub fn state(&self, name: &str) -> &'static str {
        let views = self.machine.views(self.now);
        views.into_iter().find(|view| view.name == name).map_or("off", |view| view.state.word())
    }

    /// Checks that the cgroup of a unit may be killed now: `kill` or a shutdown allows it, and the main process has
    /// ended or is being stopped.
    fn check_kill(&self, id: UnitId) -> Result<(), String> {
        let unit = &self.kernel.table.units[id.index()];
        let is_alive = |process: &Process| process.zombie.is_none() && !process.stuck;
        let lives = |role| self.kernel.process_of(id, role).is_some_and(|pid| is_alive(&self.kernel.processes[&pid.0]));
        let kills_cgroup = unit.kill == Kill::Cgroup && !unit.main;
        let is_allowed = kills_cgroup || self.shutdowns > 0;
        if unit.last || !is_allowed {
            return Err(format!("the cgroup of {} is killed, against its key kill", unit.name));
        }
        if !lives(Role::Main) && !lives(Role::Stop) {
            return Ok(());
        }
        match self.state(&unit.name) {
            "stopping" | "stuck" => Ok(()),
            state => Err(format!("the cgroup of {} is killed while it is {state}", unit.name)),
        }
    }

    /// Checks that after the end of a unit no process remains in its cgroup, unless `kill` allows that.
    pub fn check_leftovers(&mut self) -> Result<(), String> {
        let mut states = None;
        let has_run = |process: &&Process| process.role == Role::Main && process.execed;
        let ran: Vec<UnitId> =
            self.kernel.processes.values().filter(has_run).filter_map(|process| process.unit).collect();

        for (pid, process) in &mut self.kernel.processes {
            let orphan = process.unit.is_none() && process.zombie.is_none();
            if !orphan || process.stuck || process.dying() {
                continue;
            }
            let Some(id) = process.cgroup else { continue };

            let unit = &self.kernel.table.units[id.index()];
            let states = states.get_or_insert_with(|| self.machine.views(self.now));
            // Looks up by name: the views omit forgotten units, so their indexes are not unit ids.
            let state = states.iter().find(|view| view.name == unit.name).map_or("off", |view| view.state.word());
            let down = !matches!(state, "starting" | "up" | "stopping" | "stuck");
            let ends_all = unit.kill == Kill::Cgroup && !unit.main && !unit.last;

            // If a reload has changed `kill`, the new value applies only after the unit has run again.
            if down && !ends_all {
                process.spared = true;
            } else if !down && ran.contains(&id) {
                process.spared = false;
            }
            if down && !process.spared {
                return Err(format!("{} is {}, and pid {pid} is left of it", unit.name, state));
            }
        }

        Ok(())
    }

    /// Whether the time budget of the shutdown is used up.
    pub fn over_budget(&self) -> bool {
        self.shutdown_at.zip(self.budget).is_some_and(|(at, budget)| self.now >= at + budget)
    }

    /// Whether the shutdown kills without waiting.
    pub fn is_forced(&self) -> bool {
        self.hurries >= 2 || self.over_budget()
    }

    /// Checks that a runtime that waits for 10 s sees the stop of every unit begin, unless the owner has set a budget.
    fn check_signal_window(&self) -> Result<(), String> {
        let is_over = self.shutdown_at.is_some_and(|at| self.now >= at + SIGNAL_WINDOW);
        if !is_over || self.budget.is_some() || self.hurries > 0 {
            return Ok(());
        }

        for (pid, process) in &self.kernel.processes {
            let (Some(id), Role::Main, None) = (process.unit, process.role, process.zombie) else { continue };
            let unit = &self.kernel.table.units[id.index()];
            let is_stopping = matches!(self.state(&unit.name), "stopping" | "stuck");
            // With a raised `stop-timeout`, a job and a `stop` command delay the signal to their own unit.
            let is_raised = unit.stop_timeout > Duration::from_secs(10);
            let is_in_time = process.asked || (is_raised && (is_stopping || unit.schedule.is_some()));
            if !is_in_time && !unit.last {
                return Err(format!("{} (pid {pid}) has had no stop signal after {SIGNAL_WINDOW:?}", unit.name));
            }
        }
        Ok(())
    }

    /// Checks that all units have ended before the remaining processes are killed.
    fn check_units_down(&self) -> Result<(), String> {
        for (pid, process) in &self.kernel.processes {
            let Some(id) = process.unit else { continue };
            let unit = &self.kernel.table.units[id.index()];
            if process.zombie.is_none() && !process.stuck && !unit.last && process.role == Role::Main {
                return Err(format!("orphans are swept while {} (pid {pid}) still runs", unit.name));
            }
        }
        Ok(())
    }

    /// Checks that a shutdown does not exceed its timeout.
    fn check_shutdown_time(&self) -> Result<(), String> {
        let Some(at) = self.shutdown_at else { return Ok(()) };
        let limit = self.budget.unwrap_or(SIGNAL_WINDOW + LONGEST_STOP) + SHUTDOWN_SLACK;
        if self.now.since(at) > limit && !self.halted {
            return Err(format!("still not down {limit:?} after the shutdown: {:?}", self.machine.views(self.now)));
        }
        Ok(())
    }

    /// Checks every unit long after the last fault: it is in the requested state, or reports what it is waiting for.
    fn check_recovered(&self) -> Result<(), String> {
        for view in &self.machine.views(self.now) {
            let is_built_in = self.kernel.table.units[self.index_of(view.name)].main || view.name == "logd";
            if !is_built_in && !self.names_now.is_empty() && !self.names_now.iter().any(|name| name == view.name) {
                return Err(format!("long after it was removed: {view:?}"));
            }

            let is_valid_state = match view.state.word() {
                "up" | "done" | "skipped" => true,
                "off" => view.pending.is_none(),
                "failed" => !self.kernel.resource_failure[self.index_of(view.name)],
                "waiting" => {
                    view.why.as_ref().is_some_and(|why| !why.contains("(backoff)") && !why.contains("(starting)"))
                }
                _ => false,
            };

            if !is_valid_state || view.failed_probes.is_some_and(|failed| failed > 0) {
                return Err(format!("long after the last fault: {view:?}"));
            }
            if !is_built_in {
                self.check_model(view)?;
            }
        }
        Ok(())
    }

    pub fn index_of(&self, name: &str) -> usize {
        self.kernel.table.units.iter().position(|unit| unit.name == name).unwrap_or_default()
    }
}
