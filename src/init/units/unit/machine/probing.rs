//! Probes: a command of a unit runs repeatedly, until it reports that the service is ready. With `health`, another
//! command runs repeatedly while the service is up. A unit has at most one probe at a time.

use std::borrow::Cow;
use std::time::Duration;

use super::shutdown::NodePhase;
use super::state::{DownReason, Probing, State, UnitRuntime};
use super::transitions::Decision;
use crate::unit::event::{Action, Errno, ExitReason, Level, Pid, Role, SpawnError, Target};
use crate::unit::{Kind, Machine, Probe, Ready, Unit, UnitId, messages};
use base::{Signal, Time};

impl Unit {
    /// The unit's probe, if that decides when the unit is ready.
    pub(crate) fn probe(&self) -> Option<&Probe> {
        if self.kind == Kind::Service { self.ready.probe() } else { None }
    }
}

impl UnitRuntime {
    /// The live process of the probe, if there is one.
    pub fn probe_pid(&self) -> Option<Pid> {
        match self.probing {
            Probing::Runs { pid, .. } | Probing::Killed { pid, .. } => Some(pid),
            Probing::None | Probing::Due(_) | Probing::Asked => None,
        }
    }

    /// The probe that `unit` needs in its current state.
    pub(super) fn probe<'a>(&self, unit: &'a Unit) -> Option<&'a Probe> {
        match self.state {
            State::Starting { pid: Some(_), .. } => unit.probe(),
            State::Up { .. } => unit.health.as_ref().map(|health| &health.probe),
            _ => None,
        }
    }

    /// Discards the results of probes after a reload has changed `health`. Returns the action that kills a running
    /// probe.
    pub(crate) fn restart_health_probe(&mut self, unit: &Unit, now: Time) -> Option<Action> {
        if !matches!(self.state, State::Up { .. }) {
            return None;
        }
        Machine::reset_probing(self);
        if let Some(pid) = self.probe_pid() {
            self.probing = Probing::Killed { pid, again: true };
            return Some(Action::Signal { target: Target::Group(pid), signal: Signal::KILL });
        }
        if self.probing != Probing::Asked {
            self.probing = schedule_next_probe(unit, self, now);
        }
        None
    }
}

impl Machine {
    /// The definition of a unit for its probe: `ready` is the probe that the unit needs now. `None` if it needs none.
    pub fn as_probed(&self, id: UnitId) -> Option<Cow<'_, Unit>> {
        let unit = self.unit(id)?;
        let probe = self.runtime(id)?.probe(unit)?.clone();
        Some(Cow::Owned(Unit { ready: Ready::Probe(probe), ..unit.clone() }))
    }

    /// Schedules the first probe: a readiness probe right after exec, a health probe one interval after the unit is up.
    pub(crate) fn begin_probing(&mut self, now: Time, id: UnitId) {
        let Some((unit, runtime)) = self.unit_mut(id) else { return };
        let Some(probe) = runtime.probe(unit) else { return };
        let is_up = matches!(runtime.state, State::Up { .. });
        match &mut runtime.probing {
            Probing::None => runtime.probing = Probing::Due(if is_up { now + probe.every } else { now }),
            Probing::Due(at) if is_up => *at = now + probe.every,
            Probing::Killed { again, .. } => *again = true,
            Probing::Due(_) | Probing::Asked | Probing::Runs { .. } => {}
        }
    }

    /// The step that is due now, if there is one.
    pub(crate) fn decide_probe(&self, now: Time, id: UnitId) -> Option<Decision> {
        let runtime = self.runtime(id)?;
        match runtime.probing {
            Probing::Runs { until, .. } => {
                (now >= until || runtime.probe(self.unit(id)?).is_none()).then_some(Decision::KillProbe)
            }
            Probing::Due(at) => (self.needs_probes(id) && now >= at).then_some(Decision::RunProbe),
            Probing::None | Probing::Asked | Probing::Killed { .. } => None,
        }
    }

    /// When the next step is due.
    pub(crate) fn probe_deadline(&self, id: UnitId) -> Option<Time> {
        let runtime = self.runtime(id)?;
        match runtime.probing {
            Probing::Runs { until, .. } => Some(until),
            Probing::Due(at) => self.needs_probes(id).then_some(at),
            Probing::None | Probing::Asked | Probing::Killed { .. } => None,
        }
    }

    /// Whether the unit needs probes.
    fn needs_probes(&self, id: UnitId) -> bool {
        let (Some(unit), Some(runtime)) = (self.unit(id), self.runtime(id)) else { return false };
        let running = matches!(self.phase, NodePhase::Running);
        running && !self.must_leave(id) && runtime.probe(unit).is_some()
    }

    /// Kills a probe that takes too long, or that is not needed any more.
    pub(crate) fn kill_probe(&mut self, id: UnitId) {
        // `None` if the unit needs no probe any more.
        let hang_message = self.as_probed(id).map(|unit| messages::probe_hangs(&unit));
        let Some((_, runtime)) = self.unit_mut(id) else { return };
        let Probing::Runs { pid, .. } = runtime.probing else { return };
        runtime.probing = Probing::Killed { pid, again: hang_message.is_some() };
        if matches!(runtime.state, State::Up { .. }) {
            runtime.failed_probes = runtime.failed_probes.saturating_add(1);
        }
        self.queue.push_back(Action::Signal { target: Target::Group(pid), signal: Signal::KILL });
        if let Some(text) = hang_message {
            self.log_probe_error(id, text);
        }
    }

    /// Handles the result of the fork of a probe.
    pub(crate) fn probe_spawned(&mut self, now: Time, id: UnitId, outcome: Result<Pid, Errno>) {
        let Some((unit, runtime)) = self.unit_mut(id) else { return };
        if runtime.probing != Probing::Asked {
            return;
        }

        match outcome {
            Ok(pid) => {
                let limit = runtime.probe(unit).map_or(Duration::ZERO, |probe| probe.timeout);
                if let State::Up { .. } = runtime.state {
                    runtime.deadline_extended = false;
                }
                runtime.probing = Probing::Runs { pid, until: now + limit };
                self.process_created(id, pid);
            }
            Err(errno) => {
                runtime.probing = schedule_next_probe(unit, runtime, now);
                let why = DownReason::Fork(errno);
                let text = self.as_probed(id).map(|unit| messages::probe_failed(&unit, &messages::cause(&unit, &why)));
                self.log_probe_error(id, text.unwrap_or_default());
            }
        }
    }

    /// Handles a failed exec of a probe. Its exit is a separate event, which says nothing about the unit. The status
    /// shows the unit as unhealthy, but it is not restarted: that would not repair the probe.
    pub(crate) fn probe_exec_failed(&mut self, id: UnitId, error: SpawnError) {
        let Some(unit) = self.as_probed(id) else { return };
        let text = messages::probe_failed(&unit, &messages::not_run(&unit, Role::Probe, &error));
        if let Some((_, runtime)) = self.unit_mut(id)
            && let (State::Up { .. }, Probing::Runs { pid, .. }) = (&runtime.state, runtime.probing)
        {
            runtime.probing = Probing::Killed { pid, again: true };
            runtime.probe_error = Some(error);
        }
        self.log_probe_error(id, text);
    }

    /// Handles the exit of a probe, and schedules the next one. If it succeeded, the unit is ready, or healthy.
    pub(crate) fn probe_ended(&mut self, now: Time, id: UnitId, how: ExitReason) {
        let Some((unit, runtime)) = self.unit_mut(id) else { return };
        let (ran, again) = match runtime.probing {
            Probing::Runs { .. } => (true, true),
            Probing::Killed { again, .. } => (false, again),
            Probing::None | Probing::Due(_) | Probing::Asked => (false, false),
        };
        runtime.probing = if again { schedule_next_probe(unit, runtime, now) } else { Probing::None };
        if ran {
            runtime.probe_error = None;
        }
        match runtime.state {
            State::Starting { pid: Some(pid), .. } if ran && how == ExitReason::Code(0) => self.ready(now, id, pid),
            State::Up { .. } if ran && how == ExitReason::Code(0) => runtime.failed_probes = 0,
            State::Up { .. } if ran => runtime.failed_probes = runtime.failed_probes.saturating_add(1),
            _ => {}
        }
    }

    /// Handles a newline from the main process on the descriptor of `ready = "fd:N"`.
    pub(crate) fn wrote_newline(&mut self, now: Time, pid: Pid) {
        let Some((id, Role::Main)) = self.owner(pid) else { return };
        let Some((unit, runtime)) = self.unit_mut(id) else { return };
        let expects_newline = unit.kind == Kind::Service && matches!(unit.ready, Ready::Fd(_));
        if expects_newline && matches!(runtime.state, State::Starting { pid: Some(_), .. }) {
            self.ready(now, id, pid);
        }
    }

    /// Resets the probe state for a new start: no probe runs before exec succeeds.
    pub(crate) fn reset_probing(runtime: &mut UnitRuntime) {
        runtime.probe_error_logged = false;
        runtime.failed_probes = 0;
        runtime.probe_error = None;
        match &mut runtime.probing {
            Probing::Due(_) => runtime.probing = Probing::None,
            Probing::Killed { again, .. } => *again = false,
            Probing::None | Probing::Asked | Probing::Runs { .. } => {}
        }
    }

    /// Logs a failed probe, but only once for each start: it may fail every second.
    fn log_probe_error(&mut self, id: UnitId, text: String) {
        let Some(runtime) = self.runtimes.touch(id) else { return };
        if !runtime.probe_error_logged {
            runtime.probe_error_logged = true;
            self.log(Level::Warning, text);
        }
    }
}

/// The state of probing after a probe has exited: the next probe is scheduled, if the unit still needs one.
fn schedule_next_probe(unit: &Unit, runtime: &UnitRuntime, now: Time) -> Probing {
    runtime.probe(unit).map_or(Probing::None, |probe| Probing::Due(now + probe.every))
}
