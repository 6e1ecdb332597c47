//! A fake kernel and its processes. Pids are reused at once. Programs may be slow or missing, ignore
//! signals, or never become ready. A built-in unit is one with the field `last`, such as logd.

use std::collections::BTreeMap;
use std::time::Duration;

use units::unit::{
    Errno, Event, ExitReason, Kill, Kind, NewMainProcess, Notice, Pid, Ready, Restart, Role, Signal, SignalScope,
    SpawnError, Table, Target, Time, UnitId,
};

use super::tables::HARMLESS_SIGNALS;
use crate::random_source::RandomSource;

/// The next action of a process, unless a signal ends it first.
#[derive(Clone, Copy, Debug, PartialEq)]
enum ProcessAction {
    Exec,
    FailExec(Errno),
    /// Reports readiness.
    Ready,
    /// Sends `WATCHDOG=1`.
    Feed,
    /// Sends `WATCHDOG=trigger`.
    Trigger,
    SendStatus,
    /// Names another process as the main one, and exits a little later.
    HandOver,
    /// Reloads its configuration, and reports the end of the reload.
    Reload,
    Reloaded,
    Exit(u8),
    Crash(Signal),
    /// The kernel kills it because memory has run out.
    OomKill,
    /// Exits and leaves a child, which PID 1 adopts.
    Orphan,
    /// A signal from PID 1 ends it.
    Die(Signal),
}

/// A simulated process.
#[derive(Clone, Debug)]
pub struct Process {
    /// The unit that the state machine knows it by; `None` for an orphan.
    pub unit: Option<UnitId>,
    pub role: Role,
    /// The unit whose cgroup contains it.
    pub cgroup: Option<UnitId>,
    /// The leader of its process group, if that is another process.
    pub group: Option<i32>,
    pub zombie: Option<ExitReason>,
    /// The state machine has received its exit. It is reaped after the state machine's actions for that exit.
    pub exit_delivered: bool,
    /// It is in uninterruptible sleep: no signal ends it.
    pub stuck: bool,
    /// The state machine has received the event that its `exec` succeeded.
    pub execed: bool,
    /// Its `exec` has failed.
    pub not_execed: bool,
    /// The watchdog interval of its unit, as the table had it when the process started.
    pub watchdog: Option<Duration>,
    /// The time of its last readiness or watchdog message.
    pub fed: Option<Time>,
    /// It has reported a failure by `WATCHDOG=trigger`.
    pub triggered: bool,
    pub spawned_at: Time,
    /// It has received a signal that asks it to stop.
    pub asked: bool,
    /// The end of its `stop-timeout`, which begins at the stop signal, or at the start of a `stop` or `finish` command.
    timeout_at: Option<Time>,
    /// It has received SIGTERM, or the SIGABRT of its watchdog.
    terminated: bool,
    /// It has received SIGKILL. PID 1 may repeat that when it gives up on it, after a reload has changed the unit's rules.
    killed: bool,
    /// It was the main process, and has named another one.
    pub former: bool,
    /// It survived a stop of its unit that did not cover the whole cgroup, and the unit has not run since.
    pub spared: bool,
    /// The time from SIGTERM to its exit; `None` if it ignores SIGTERM.
    term_delay: Option<Duration>,
    actions: Vec<(Time, ProcessAction)>,
}

impl Process {
    /// Whether SIGKILL has been sent to it.
    pub fn dying(&self) -> bool {
        self.actions.iter().any(|(_, action)| *action == ProcessAction::Die(Signal::KILL))
    }
}

/// A child that a process leaves behind at its exit.
struct NewOrphan {
    cgroup: Option<UnitId>,
    /// The leader of its process group.
    leader: i32,
    /// The signal that it has received together with its parent.
    signal: Option<Signal>,
    /// Whether it counts as asked to stop.
    asked: bool,
}

/// A process that starts a child, and names that child as the main process of `unit`.
struct HandOver {
    unit: UnitId,
    cgroup: Option<UnitId>,
    /// The leader of the sender's process group.
    leader: i32,
    sender: i32,
    /// Whether the sender was asked to stop.
    asked: bool,
}

/// The fake kernel: its processes, and the random numbers that control them.
pub struct FakeKernel {
    pub table: Table,
    pub processes: BTreeMap<i32, Process>,
    /// Whether the phase of random failures is over.
    pub calm: bool,
    /// For each unit, whether its last start failed for want of a resource, such as memory.
    pub resource_failure: Vec<bool>,
    /// The first process of a unit that got SIGKILL without an earlier request to stop.
    pub killed_unasked: Option<i32>,
    /// Describes the first signal that has cut a timeout short, or the first SIGKILL without a SIGTERM.
    pub early_kill: Option<String>,
    random: RandomSource,
    last_pid: i32,
}

/// The errors of a fork or exec that lacks a resource.
const RESOURCE_ERRORS: [i32; 7] =
    [libc::EAGAIN, libc::ENOMEM, libc::EMFILE, libc::ENFILE, libc::ENOSPC, libc::ETXTBSY, libc::EIO];

impl FakeKernel {
    pub fn new(table: Table, random: RandomSource) -> FakeKernel {
        let units = table.units.len();
        FakeKernel {
            table,
            processes: BTreeMap::new(),
            calm: false,
            resource_failure: vec![false; units],
            killed_unasked: None,
            early_kill: None,
            random,
            last_pid: 1,
        }
    }

    /// The process of this unit with this role, if its exit has not been reported.
    pub fn process_of(&self, unit: UnitId, role: Role) -> Option<Pid> {
        let is_wanted =
            |process: &Process| process.unit == Some(unit) && process.role == role && !process.exit_delivered;
        self.processes.iter().find(|(_, process)| is_wanted(process)).map(|(pid, _)| Pid(*pid))
    }

    /// Forks a process for a unit, or fails with a random resource error.
    pub fn spawn(&mut self, now: Time, id: UnitId, role: Role) -> Result<Pid, Errno> {
        let is_built_in = self.table.units[id.index()].last;
        if !self.calm && self.random.chance(6) {
            self.resource_failure[id.index()] = role == Role::Main;
            let errno = self.random.pick(&RESOURCE_ERRORS);
            return Err(Errno(errno));
        }
        if role == Role::Main {
            self.resource_failure[id.index()] = false;
        }

        // Only 24 pids, so that the pid of a reaped process is soon reused.
        loop {
            self.last_pid = if self.last_pid >= 25 { 2 } else { self.last_pid + 1 };
            // A pid is not reused while a process group has that number.
            if !self.processes.contains_key(&self.last_pid) && !self.group_has_members(Pid(self.last_pid)) {
                break;
            }
        }

        let mut process = Process {
            unit: Some(id),
            role,
            cgroup: Some(id),
            group: None,
            zombie: None,
            exit_delivered: false,
            stuck: !self.calm && !is_built_in && self.random.chance(2),
            term_delay: if self.calm || !self.random.chance(10) { Some(self.short_delay()) } else { None },
            execed: false,
            not_execed: false,
            watchdog: self.table.units[id.index()].watchdog,
            fed: None,
            triggered: false,
            spawned_at: now,
            asked: false,
            timeout_at: matches!(role, Role::Stop | Role::Finish)
                .then(|| now + self.table.units[id.index()].stop_timeout),
            terminated: false,
            killed: false,
            former: false,
            spared: false,
            actions: Vec::new(),
        };

        // Plans the life of the process: a failed exec, or an exec followed by its messages and its end.
        let mut at = now + Duration::from_micros(1 + self.random.below(3000));
        if !self.calm && self.random.chance(8) {
            let errno = if self.random.chance(50) { libc::ENOENT } else { self.random.pick(&RESOURCE_ERRORS) };
            process.actions.push((at, ProcessAction::FailExec(Errno(errno))));
            process.actions.push((at + Duration::from_micros(50), ProcessAction::Exit(127)));
        } else {
            process.actions.push((at, ProcessAction::Exec));
            let unit = &self.table.units[id.index()];
            let exits_by_itself = role != Role::Main || unit.kind == Kind::Oneshot;
            let reports_readiness = role == Role::Main && matches!(unit.ready, Ready::Notify | Ready::Fd(_));
            let has_watchdog = role == Role::Main && process.watchdog.is_some();
            let restart_always = unit.restart == Restart::Always;

            if reports_readiness && !exits_by_itself && (self.calm || self.random.chance(85)) {
                at += self.short_delay();
                process.actions.push((at, ProcessAction::Ready));
            }
            if has_watchdog && (self.calm || self.random.chance(85)) {
                process.actions.push((at, ProcessAction::Feed));
            }

            if exits_by_itself {
                // The run time may exceed the timeout of a probe. So probes exit at once after the failures have ended.
                let quick = self.calm && role == Role::Probe;
                at += if quick { Duration::from_millis(1) } else { self.short_delay() };
                let code = if self.calm { 0 } else { self.random.pick(&[0, 0, 0, 1, 3, 78]) };
                process.actions.push((at, ProcessAction::Exit(code)));
            } else if !self.calm && self.random.chance(60) {
                let max = if self.random.chance(50) { 50 } else { 100_000 };
                at += Duration::from_millis(self.random.below(max));
                let action = match self.random.below(12) {
                    0..3 => ProcessAction::Exit(self.random.pick(&[0, 1, 3, 78])),
                    3 => ProcessAction::Crash(self.random.pick(&[Signal(libc::SIGSEGV), Signal::TERM, Signal::HUP])),
                    4 => ProcessAction::Orphan,
                    5 => ProcessAction::SendStatus,
                    6 => ProcessAction::OomKill,
                    7 => ProcessAction::Trigger,
                    8 => ProcessAction::HandOver,
                    9 => ProcessAction::Reload,
                    _ => ProcessAction::Crash(Signal::KILL),
                };
                process.actions.push((at, action));
            } else if !restart_always && self.random.chance(20) {
                process.actions.push((at + self.short_delay(), ProcessAction::Exit(0)));
            }
        }

        process.actions.sort_by_key(|(at, _)| *at);
        self.processes.insert(self.last_pid, process);
        Ok(Pid(self.last_pid))
    }

    /// A random duration, in most cases less than 0.2 s.
    fn short_delay(&mut self) -> Duration {
        let span = if self.random.chance(80) { 200_000 } else { 8_000_000 };
        Duration::from_micros(self.random.below(span))
    }

    /// Delivers a signal from PID 1. The caller has checked that the target is one of its processes.
    pub fn signal(&mut self, now: Time, target: Target, signal: Signal) {
        self.deliver(now, target.pid().0, signal);
        match target {
            Target::Process(_) => {}
            Target::Group(leader) => self.signal_group(now, leader, signal, None),
            Target::Joined { pid, group } => {
                self.deliver(now, group.0, signal);
                self.signal_group(now, group, signal, Some(pid));
            }
        }
    }

    /// Delivers a signal to the rest of a process group whose leader has exited.
    pub fn signal_rest(&mut self, now: Time, leader: Pid, signal: Signal) {
        if self.is_former(leader) {
            self.deliver(now, leader.0, signal);
        }
        self.signal_group(now, leader, signal, None);
    }

    /// Sends SIGTERM to the processes that the main process of `id` has left behind.
    pub fn terminate_leftovers(&mut self, now: Time, id: UnitId, group: Pid) {
        self.signal_rest(now, group, Signal::TERM);
        if self.table.units[id.index()].kill == Kill::Cgroup {
            let is_leftover = |process: &Process| process.cgroup == Some(id) && process.unit.is_none();
            let pids: Vec<i32> = self.processes.iter().filter(|(_, p)| is_leftover(p)).map(|(pid, _)| *pid).collect();
            for pid in pids {
                self.deliver(now, pid, Signal::TERM);
            }
        }
    }

    /// Delivers a signal to the members of a group, except the leader and `but`.
    fn signal_group(&mut self, now: Time, leader: Pid, signal: Signal, but: Option<Pid>) {
        let is_member = |pid: i32, process: &Process| process.group == Some(leader.0) && but != Some(Pid(pid));
        let pids: Vec<i32> =
            self.processes.iter().filter(|(pid, p)| is_member(**pid, p)).map(|(pid, _)| *pid).collect();
        for pid in pids {
            self.deliver(now, pid, signal);
        }
    }

    /// Whether a process group still has a process besides its leader. A former main process counts, too.
    pub fn group_has_members(&self, leader: Pid) -> bool {
        self.is_former(leader) || self.processes.values().any(|process| process.group == Some(leader.0))
    }

    /// Whether the group's leader is a former main process that still runs. Any other process with that pid has merely
    /// reused the number.
    fn is_former(&self, leader: Pid) -> bool {
        self.processes.get(&leader.0).is_some_and(|process| process.former && process.zombie.is_none())
    }

    /// The main process of `unit` whose exit was reported, but which is not reaped yet.
    pub fn last_main(&self, unit: UnitId) -> Option<Pid> {
        let is_wanted =
            |process: &Process| process.unit == Some(unit) && process.role == Role::Main && process.exit_delivered;
        self.processes.iter().find(|(_, process)| is_wanted(process)).map(|(pid, _)| Pid(*pid))
    }

    /// Searches for processes that the main process of `unit` has left behind. Returns whether a stop waits for them,
    /// and the process that continues the service in the background, if there is one.
    pub fn find_leftovers(
        &mut self,
        now: Time,
        id: UnitId,
        group: Pid,
        scope: SignalScope,
    ) -> (bool, Option<NewMainProcess>) {
        let unit = self.table.units[id.index()].clone();
        let is_whole_unit = unit.searches_whole_unit(scope);
        let is_leftover =
            |process: &Process| process.cgroup == Some(id) && process.unit.is_none() && process.zombie.is_none();
        let members: Vec<i32> = if is_whole_unit {
            self.processes.iter().filter(|(_, p)| is_leftover(p)).map(|(pid, _)| *pid).collect()
        } else {
            Vec::new()
        };
        let in_group = self.group_has_members(group);

        if scope == SignalScope::None {
            let new_main = match members.first() {
                Some(&pid) if self.random.chance(70) => {
                    Some(NewMainProcess { pid: Pid(pid), group: Pid(self.processes[&pid].group.unwrap_or(pid)) })
                }
                _ => None,
            };
            return (unit.waits_for(in_group, !members.is_empty()), new_main);
        }

        if scope == SignalScope::All && unit.waits_for(in_group, false) {
            self.signal_rest(now, group, unit.stop_signal);
        }

        let others: Vec<i32> =
            members.into_iter().filter(|pid| self.processes[pid].group != Some(group.0) && *pid != group.0).collect();
        for pid in &others {
            if !self.processes[pid].asked {
                self.deliver(now, *pid, unit.stop_signal);
            }
        }
        (unit.waits_for(in_group, !others.is_empty()), None)
    }

    /// Marks the processes in the cgroup of `unit` as allowed to survive its stop.
    pub fn spare(&mut self, unit: UnitId) {
        let inside = self.processes.values_mut().filter(|process| process.cgroup == Some(unit));
        inside.for_each(|process| process.spared = true);
    }

    /// The state machine has accepted `new` as the main process of `unit`, in place of `old`.
    pub fn hand_over(&mut self, now: Time, unit: UnitId, old: Pid, new: Pid) {
        let Some(before) = self.processes.get_mut(&old.0) else { return };
        let former_unit = before.unit.take();
        let watchdog = before.watchdog;
        let fed = before.fed;
        let (timeout_at, terminated) = (before.timeout_at, before.terminated);
        let exit_time = now + self.short_delay();
        let Some(before) = self.processes.get_mut(&old.0) else { return };
        before.actions = vec![(exit_time, ProcessAction::Exit(0))];
        before.former = true;

        let Some(next) = self.processes.get_mut(&new.0) else { return };
        assert_eq!(former_unit, Some(unit), "it was the main process");
        next.unit = former_unit;
        next.execed = true;
        next.watchdog = watchdog;
        next.fed = fed;
        // A stop in progress continues with its timeout.
        next.timeout_at = timeout_at;
        next.terminated = terminated;
        if next.watchdog.is_some() {
            next.actions.push((now + Duration::from_micros(1), ProcessAction::Feed));
        }

        // The old process exits before it can report that the service is ready, so the new one does that.
        if self.calm {
            next.actions.push((now + Duration::from_secs(4), ProcessAction::Ready));
        }
        next.actions.sort_by_key(|(at, _)| *at);
    }

    /// Delivers a signal to one process, and schedules its end if the signal ends it.
    fn deliver(&mut self, now: Time, pid: i32, signal: Signal) {
        let Some(process) = self.processes.get_mut(&pid) else { return };

        let is_harmless = signal == Signal::CONT || HARMLESS_SIGNALS.contains(&signal);
        // Built-in units, and stop, finish and probe commands, may be killed without an earlier request.
        let needs_no_request =
            process.unit.is_some_and(|unit| self.table.units[unit.index()].last) || process.role != Role::Main;
        let has_ended = process.zombie.is_some() || process.dying();
        if signal == Signal::KILL && !process.asked && !needs_no_request && !has_ended {
            self.killed_unasked.get_or_insert(pid);
        }

        let unit = process.unit.map(|unit| &self.table.units[unit.index()]).filter(|unit| !unit.last);
        if let (Some(unit), false, false) = (unit, is_harmless || has_ended, process.role == Role::Probe) {
            let is_early = process.timeout_at.is_some_and(|at| now < at);
            process.timeout_at.get_or_insert(now + unit.stop_timeout);
            let fault = match signal {
                Signal::KILL if is_early => Some("is killed before its timeout"),
                Signal::KILL if !process.terminated && !process.killed && unit.supervisor.is_none() => {
                    Some("is killed without a SIGTERM")
                }
                Signal::TERM if is_early && !process.terminated => Some("gets SIGTERM before its timeout"),
                _ => None,
            };
            if let Some(fault) = fault {
                self.early_kill.get_or_insert(format!("pid {pid} of {} {fault}", unit.name));
            }
        }

        process.terminated |= signal == Signal::TERM || signal == Signal::ABRT;
        process.killed |= signal == Signal::KILL;
        process.asked |= !is_harmless;
        if has_ended || process.stuck || is_harmless {
            return;
        }

        let is_built_in = process.unit.is_some_and(|unit| self.table.units[unit.index()].last);
        // The time until the process dies; `None` if it ignores the signal, as the built-in units do.
        let after = match (signal, process.term_delay) {
            (Signal::KILL, _) => Some(Duration::from_micros(10)),
            // Before `exec`, signals have their default actions.
            (_, _) if process.actions.iter().any(|(_, action)| *action == ProcessAction::Exec) => {
                Some(Duration::from_micros(5))
            }
            (_, _) if is_built_in => None,
            (_, term_delay) => term_delay,
        };
        if let Some(after) = after {
            process.actions.retain(|(at, action)| *at <= now + after && !matches!(action, ProcessAction::Die(_)));
            process.actions.push((now + after, ProcessAction::Die(signal)));
            process.actions.sort_by_key(|(at, _)| *at);
        }
    }

    /// Sends SIGKILL to every process in the unit's cgroup, orphans included.
    pub fn kill_cgroup(&mut self, now: Time, unit: UnitId) {
        let inside = |process: &Process| process.cgroup == Some(unit);
        let pids: Vec<i32> = self.processes.iter().filter(|(_, p)| inside(p)).map(|(pid, _)| *pid).collect();
        for pid in pids {
            self.deliver(now, pid, Signal::KILL);
        }
    }

    /// Sends a signal to all living processes except those of built-in units. Returns their number.
    pub fn sweep(&mut self, now: Time, signal: Signal) -> usize {
        let pids: Vec<i32> = self.others().collect();
        for pid in &pids {
            self.deliver(now, *pid, signal);
        }
        pids.len()
    }

    /// All living processes except those of built-in units.
    pub fn others(&self) -> impl Iterator<Item = i32> + '_ {
        let is_built_in = |process: &Process| process.unit.is_some_and(|unit| self.table.units[unit.index()].last);
        self.processes.iter().filter(move |(_, p)| p.zombie.is_none() && !is_built_in(p)).map(|(pid, _)| *pid)
    }

    /// `logd` has read all pipes to their end, and exits.
    pub fn close_logs(&mut self, now: Time) {
        let after =
            if self.calm || !self.random.chance(10) { Duration::from_millis(1) } else { Duration::from_secs(60) };
        for process in self.processes.values_mut() {
            if process.unit.is_some_and(|unit| self.table.units[unit.index()].last) {
                process.actions = vec![(now + after, ProcessAction::Exit(0))];
            }
        }
    }

    /// The time of the next action of any process.
    pub fn next_action_time(&self) -> Option<Time> {
        self.processes.values().filter_map(|process| process.actions.first().map(|(at, _)| *at)).min()
    }

    /// Performs all due actions. Returns the events in the order in which PID 1 reads them: exec pipes and
    /// notify sockets before exits.
    pub fn run_due_actions(&mut self, now: Time) -> Vec<Event> {
        let mut events = Vec::new();
        let mut exits = Vec::new();
        let mut orphans = Vec::new();
        let mut hand_overs = Vec::new();

        for (&pid, process) in &mut self.processes {
            while let Some(&(due, action)) = process.actions.first()
                && due <= now
            {
                process.actions.remove(0);
                if process.zombie.is_some() {
                    continue;
                }
                let ending = match action {
                    ProcessAction::Exec => {
                        events.push(Event::Execed { pid: Pid(pid) });
                        None
                    }
                    ProcessAction::FailExec(errno) => {
                        process.not_execed = true;
                        events.push(Event::ExecFailed { pid: Pid(pid), error: SpawnError::exec(errno) });
                        None
                    }
                    ProcessAction::Ready => {
                        let unit = process.unit.expect("only units notify");
                        events.push(match self.table.units[unit.index()].ready {
                            Ready::Fd(_) => Event::Newline { pid: Pid(pid) },
                            _ => Event::Notify { unit, pid: Pid(pid), kin: false, notices: vec![Notice::Ready] },
                        });
                        None
                    }
                    ProcessAction::Feed => {
                        let unit = process.unit.expect("only units notify");
                        events.push(Event::Notify { unit, pid: Pid(pid), kin: false, notices: vec![Notice::Watchdog] });
                        let span = process.watchdog.unwrap_or(Duration::from_secs(60));
                        if self.calm || self.random.chance(90) {
                            process.actions.push((now + span / 2, ProcessAction::Feed));
                            process.actions.sort_by_key(|(at, _)| *at);
                        }
                        None
                    }
                    ProcessAction::Trigger => {
                        let unit = process.unit.expect("only units notify");
                        let notices = vec![Notice::Watchdog, Notice::WatchdogTrigger];
                        events.push(Event::Notify { unit, pid: Pid(pid), kin: false, notices });
                        process.triggered = true;
                        None
                    }
                    ProcessAction::SendStatus => {
                        let unit = process.unit.expect("only units notify");
                        let notices = vec![
                            Notice::Status("busy".into()),
                            Notice::ExtendTimeout(Duration::from_secs(40)),
                            Notice::Stopping,
                        ];
                        events.push(Event::Notify { unit, pid: Pid(pid), kin: false, notices });
                        None
                    }
                    ProcessAction::HandOver => {
                        let leader = process.group.unwrap_or(pid);
                        // PID 1's built-in units have no notify socket.
                        let notifying_unit = process.unit.filter(|unit| !self.table.units[unit.index()].last);
                        if let Some(unit) = notifying_unit {
                            hand_overs.push(HandOver {
                                unit,
                                cgroup: process.cgroup,
                                leader,
                                sender: pid,
                                asked: process.asked,
                            });
                        }
                        None
                    }
                    ProcessAction::Reload | ProcessAction::Reloaded => {
                        let unit = process.unit.expect("only units notify");
                        let notice = if action == ProcessAction::Reload { Notice::Reloading } else { Notice::Ready };
                        if action == ProcessAction::Reload {
                            process
                                .actions
                                .push((now + Duration::from_millis(self.random.below(3000)), ProcessAction::Reloaded));
                            process.actions.sort_by_key(|(at, _)| *at);
                        }
                        events.push(Event::Notify { unit, pid: Pid(pid), kin: false, notices: vec![notice] });
                        None
                    }
                    ProcessAction::Orphan => {
                        // PID 1's built-in units exit after the final SIGTERM to all processes, so their leftovers get
                        // only the final SIGKILL.
                        let is_built_in = process.unit.is_some_and(|unit| self.table.units[unit.index()].last);
                        let asked = process.asked || is_built_in;
                        orphans.push(NewOrphan { cgroup: process.cgroup, leader: pid, signal: None, asked });
                        Some(ExitReason::Code(0))
                    }
                    ProcessAction::Exit(code) => Some(ExitReason::Code(code)),
                    ProcessAction::Crash(signal) => {
                        Some(ExitReason::Signal { signal, core: signal == Signal(libc::SIGSEGV) })
                    }
                    ProcessAction::OomKill => Some(ExitReason::OutOfMemory),
                    ProcessAction::Die(signal) => {
                        // The main process may be a shell whose child survives it.
                        let shell = process.unit.is_some() && process.role == Role::Main;
                        // A process whose exec has failed cannot have been a shell.
                        if signal != Signal::KILL && shell && self.random.chance(20) && !process.not_execed {
                            // The child has received the same signal.
                            orphans.push(NewOrphan {
                                cgroup: process.cgroup,
                                leader: pid,
                                signal: Some(signal),
                                asked: true,
                            });
                        }
                        Some(ExitReason::Signal { signal, core: false })
                    }
                };
                if let Some(how) = ending {
                    process.zombie = Some(how);
                    exits.push(Event::Exited { pid: Pid(pid), how });
                }
            }
        }

        for NewOrphan { cgroup, leader, signal, asked } in orphans {
            let Some(pid) = self.add_orphan(now, cgroup, leader, asked) else { continue };
            if let Some(signal) = signal {
                self.deliver(now, pid, signal);
            }
        }

        for HandOver { unit, cgroup, leader, sender, asked } in hand_overs {
            // The child leads its own group, or stays in its parent's.
            if let Some(new_main) = self.add_orphan(now, cgroup, leader, asked) {
                let group = if self.random.chance(30) { new_main } else { leader };
                if let Some(process) = self.processes.get_mut(&new_main) {
                    process.group = if group == new_main { None } else { Some(group) };
                }
                let group = if self.random.chance(90) { Some(Pid(group)) } else { None };
                let notices = vec![Notice::MainPid { pid: Pid(new_main), group }];
                events.push(Event::Notify { unit, pid: Pid(sender), kin: false, notices });
            }
        }

        if !self.calm && self.random.chance(3) {
            // A message on a unit's socket from a process outside the unit.
            let unit = UnitId(self.random.below(self.table.units.len() as u64) as u16);
            events.push(Event::Notify { unit, pid: Pid(9999), kin: false, notices: vec![Notice::Ready] });
        }

        events.extend(exits);
        events
    }

    /// Adds a child that PID 1 has adopted, and returns its pid; `None` if no pid is free. With `asked`, its parent was
    /// already asked to stop, so the child counts as asked too.
    fn add_orphan(&mut self, now: Time, cgroup: Option<UnitId>, leader: i32, asked: bool) -> Option<i32> {
        // The kernel does not reuse the id of a process group that still has a process.
        let pid = (26..60).find(|pid| !self.processes.contains_key(pid) && !self.group_has_members(Pid(*pid)))?;
        let term_delay = if self.random.chance(70) { Some(self.short_delay()) } else { None };
        let stuck = self.random.chance(5) && !self.calm;
        let until = now + Duration::from_millis(self.random.below(60_000));
        let actions = if self.random.chance(50) && !stuck { vec![(until, ProcessAction::Exit(0))] } else { Vec::new() };

        self.processes.insert(
            pid,
            Process {
                unit: None,
                role: Role::Main,
                cgroup,
                group: Some(leader),
                zombie: None,
                exit_delivered: false,
                stuck,
                execed: false,
                not_execed: false,
                watchdog: None,
                fed: None,
                triggered: false,
                spawned_at: now,
                asked,
                timeout_at: None,
                terminated: false,
                killed: false,
                former: false,
                spared: false,
                term_delay,
                actions,
            },
        );
        Some(pid)
    }

    /// Ends all random failures, and wakes the processes in uninterruptible sleep.
    pub fn end_faults(&mut self, now: Time) {
        self.calm = true;
        for process in self.processes.values_mut() {
            if process.stuck {
                process.stuck = false;
                process.actions = vec![(now + Duration::from_millis(1), ProcessAction::Die(Signal::KILL))];
            }

            process.term_delay = Some(Duration::from_millis(10));
            process.actions.retain(|(_, action)| {
                matches!(
                    action,
                    ProcessAction::Exec
                        | ProcessAction::Feed
                        | ProcessAction::Exit(_)
                        | ProcessAction::Die(_)
                        | ProcessAction::Reloaded
                )
            });

            // Units that have not reported readiness do so now.
            if process.unit.is_some() && process.role == Role::Main && process.zombie.is_none() {
                process.actions.push((now + Duration::from_secs(4), ProcessAction::Ready));
                process.actions.push((now + Duration::from_secs(4), ProcessAction::Feed));
                process.actions.sort_by_key(|(at, _)| *at);
            }
        }
    }
}
