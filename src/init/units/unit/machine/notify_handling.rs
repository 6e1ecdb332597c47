//! Handles the sd_notify messages of units.

use std::time::Duration;

use super::shutdown::NodePhase;
use super::state::{Reloading, State, Stop, StopStep, UnitRuntime};
use crate::unit::{Action, Level, Machine, Notice, NotifyFrom, Pid, Ready, Target, Unit, UnitId, messages};
use base::Time;

/// Timeout for `RELOADING=1` after the `reload-signal`. A unit that does not send it counts as reloaded.
const RELOADING_TIMEOUT: Duration = Duration::from_secs(1);

impl UnitRuntime {
    /// Records that the main process got its `reload-signal`.
    pub(crate) fn reload_asked(&mut self, unit: &Unit, now: Time) {
        if unit.ready == Ready::Notify && matches!(self.reloading, Reloading::No) {
            self.reloading = Reloading::Asked(now + RELOADING_TIMEOUT);
        }
    }

    /// The next deadline that follows from the messages of a unit that is up.
    pub(crate) fn notice_deadline(&self) -> Option<Time> {
        let reply = match self.reloading {
            Reloading::Asked(until) => Some(until),
            Reloading::No | Reloading::Runs(_) => None,
        };
        reply.into_iter().chain(self.stopping_deadline).min()
    }
}

impl Machine {
    /// Handles the messages in a datagram from `sender`. `kin`: the unit has `notify-from = "cgroup"`, and `sender` is
    /// one of its processes.
    pub(crate) fn notified(&mut self, now: Time, id: UnitId, (sender, kin): (Pid, bool), notices: Vec<Notice>) {
        let Some((unit, runtime)) = self.unit_mut(id) else { return };
        let is_allowed = match runtime.main_pid() {
            Some(main) => main == sender || (kin && unit.notify_from == NotifyFrom::Cgroup),
            None => false,
        };
        if !is_allowed {
            // Remember the sender, which may become the main process later. Pids 0 (a sender outside the pid namespace)
            // and 1 are left out, because a snapshot accepts only pids that a unit's process can have.
            if notices.contains(&Notice::Ready) && sender.0 > 1 {
                runtime.other_ready = Some(sender);
            }
            let text = messages::foreign_notice(unit, sender);
            if !runtime.foreign_notice_logged && !notices.is_empty() {
                runtime.foreign_notice_logged = true;
                self.log(Level::Warning, text);
            }
            return;
        }

        for notice in notices {
            // The main pid is looked up for each message: `MAINPID=` may come before `READY=1` in one datagram.
            let Some(main) = self.runtime(id).and_then(UnitRuntime::main_pid) else { return };
            self.handle_notice(now, id, main, notice);
        }
    }

    /// Handles one message, which is attributed to the main process.
    fn handle_notice(&mut self, now: Time, id: UnitId, main: Pid, notice: Notice) {
        let Some((unit, runtime)) = self.unit_mut(id) else { return };
        let up = matches!(runtime.state, State::Up { .. });
        match notice {
            Notice::Ready if up => self.reloaded(now, id),
            Notice::Ready => {
                if unit.readied_by(&Ready::Notify) && matches!(runtime.state, State::Starting { .. }) {
                    self.ready(now, id, main);
                }
            }
            Notice::Reloading => {
                if up && !matches!(runtime.reloading, Reloading::Runs(_)) {
                    runtime.reloading = Reloading::Runs(now);
                }
            }
            // The unit stops by itself, and its exit will follow. It has as much time as after a stop signal.
            Notice::Stopping => {
                runtime.watchdog.relax(now, unit.stop_timeout);
                if up && runtime.stopping_deadline.is_none() {
                    runtime.stopping_deadline = Some(now + unit.stop_timeout);
                }
            }
            Notice::Status(text) => runtime.status = Some(text),
            Notice::Watchdog => {
                if up {
                    runtime.watchdog.feed(now);
                }
            }
            Notice::WatchdogTrigger => {
                if up || matches!(runtime.state, State::Starting { .. }) {
                    runtime.watchdog.trigger(now);
                }
            }
            Notice::WatchdogSpan(span) => runtime.watchdog.set(now, span, up),
            Notice::ExtendTimeout(span) => self.extend_timeout(now, id, span),
            Notice::MainPid { pid, group } => {
                if pid != main {
                    self.hand_over(now, id, main, pid, group);
                }
            }
        }
    }

    /// Moves the deadline of the current step to `span` from now, each time that the unit requests it. A budget
    /// limits the extension: the units that stop later keep half of what was left when this unit began to stop.
    fn extend_timeout(&mut self, now: Time, id: UnitId, span: Duration) {
        let hurried = matches!(self.phase, NodePhase::Stopping(progress) if progress.hurried);
        let until = (now + span).min(self.end_of_budget_share(now, id));

        let Some((_, runtime)) = self.unit_mut(id) else { return };
        let deadline = match &mut runtime.state {
            State::Starting { deadline: Some(deadline), .. } => deadline,
            State::Stopping(Stop { step: StopStep::Command(_) | StopStep::Signalled(_), deadline, .. }) if !hurried => {
                deadline
            }
            State::Up { .. } => match &mut runtime.stopping_deadline {
                Some(deadline) => deadline,
                None => return,
            },
            _ => return,
        };
        *deadline = until.max(*deadline);
    }

    /// The latest deadline for the stop of a unit that leaves the units after it their part of a shutdown's budget.
    pub(super) fn end_of_budget_share(&self, now: Time, id: UnitId) -> Time {
        let began = match (self.phase, self.runtime(id)) {
            (NodePhase::Stopping(progress), Some(runtime)) => runtime.since.max(progress.started),
            _ => now,
        };
        began + self.time_limit(began, id, Duration::MAX)
    }

    /// Completes the reload of a unit: the unit has reported that, or has not reported a reload at all.
    pub(crate) fn reloaded(&mut self, now: Time, id: UnitId) {
        let Some((unit, runtime)) = self.unit_mut(id) else { return };
        let before = std::mem::take(&mut runtime.reloading);
        if let Reloading::Runs(began) = before {
            let text = messages::reloaded(unit, now.since(began));
            self.log(Level::Info, text);
        }
    }

    /// Handles `MAINPID=`: `new` replaces `old` as the main process. `group`: the process group of `new`; `None` if
    /// `new` is not one of the unit's processes.
    fn hand_over(&mut self, now: Time, id: UnitId, old: Pid, new: Pid, group: Option<Pid>) {
        let is_pid_free = self.owner(new).is_none();
        let Some((unit, runtime)) = self.unit_mut(id) else { return };
        let may_hand_over = is_pid_free && !unit.main;
        let (Some(group), true) = (group, may_hand_over) else {
            let text = messages::foreign_main(unit, new);
            if !runtime.foreign_notice_logged {
                runtime.foreign_notice_logged = true;
                self.log(Level::Warning, text);
            }
            return;
        };

        let was_signalled = match &mut runtime.state {
            State::Starting { pid: Some(pid), .. } | State::Up { pid } => {
                *pid = new;
                false
            }
            State::Stopping(Stop {
                main: Some(pid),
                step: step @ (StopStep::Command(_) | StopStep::Signalled(_)),
                ..
            }) => {
                *pid = new;
                matches!(step, StopStep::Signalled(_))
            }
            // The main process was killed or has exited, and the unit's other processes are searched for.
            _ => return,
        };

        runtime.group = if group == new { None } else { Some(group) };
        if unit.attributes.pid_file.is_some() {
            runtime.other_ready = Some(new);
        }
        // `STOPPING=1` was about the old main process.
        runtime.stopping_deadline = None;

        let text = messages::handed_over(unit, old, new);
        let signal = runtime.stop_signal(unit);
        self.remove_process(old);
        self.add_process(id, new);
        self.log(Level::Info, text);

        if was_signalled {
            // `new` may have been forked after the stop signal was sent.
            self.queue.push_back(Action::Signal { target: Target::Process(new), signal });
        }

        self.count_earlier_ready(now, id, new);
    }

    /// Applies a `READY=1` that `main` sent before it became the main process of the unit.
    pub(crate) fn count_earlier_ready(&mut self, now: Time, id: UnitId, main: Pid) {
        let Some((unit, runtime)) = self.unit_mut(id) else { return };
        let was_ready = runtime.other_ready.take_if(|pid| *pid == main).is_some();
        if was_ready && unit.readied_by(&Ready::Notify) && matches!(runtime.state, State::Starting { .. }) {
            self.ready(now, id, main);
        }
    }
}
