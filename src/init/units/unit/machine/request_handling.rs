//! Handles the requests of `initctl`, and forwards signals to units.

use super::shutdown::NodePhase;
use super::state::{State, Stop, UnitRuntime};
use crate::unit::{Action, Kind, Level, Machine, Operation, Request, Target, UnitId, messages};
use base::{Signal, Time};

/// `when` is only evaluated when the table is read, because PID 1 itself reads no files.
const SKIPPED: &str = "its `when` did not hold when the table was read; `initctl reload` evaluates it again";
const BUILT_IN: &str = "it belongs to PID 1 itself";

impl Machine {
    /// Forwards `signal` to the units that are up. A process that is still starting may not handle the signal yet, and
    /// would be killed by it.
    pub(crate) fn forwarded(&mut self, signal: Signal) {
        for (unit, runtime) in self.table.units.iter().zip(&*self.runtimes) {
            if let State::Up { pid } = runtime.state
                && let Some(passed) = unit.passes(signal)
            {
                // SIGHUP makes a service read its files again. It could kill the other processes of the group.
                let target = if signal == Signal::HUP { Target::Process(pid) } else { runtime.target(unit, pid) };
                self.queue.push_back(Action::Signal { target, signal: passed });
            }
        }
    }

    /// Which units get `signal`, as the end of a sentence; `None` if no unit has it in `forward`.
    pub fn forwards(&self, signal: Signal) -> Option<String> {
        let mut up: Vec<&str> = Vec::new();
        let mut not_up: Vec<&str> = Vec::new();
        for (unit, runtime) in self.table.units.iter().zip(&*self.runtimes) {
            if unit.forward.contains(&signal) && !runtime.removed {
                let names = if matches!(runtime.state, State::Up { .. }) { &mut up } else { &mut not_up };
                names.push(unit.name.as_str());
            }
        }

        if up.is_empty() && not_up.is_empty() { None } else { Some(messages::forwards(&up, &not_up)) }
    }

    /// Whether a start request runs a unit that is `done` again. A job always runs again, and another oneshot never: a
    /// start with `--wait` is also the way to wait for it. A service does only if it needs no stop first, and if all
    /// units that are bound to it are down.
    fn runs_again(&self, id: UnitId) -> bool {
        let (Some(unit), Some(runtime)) = (self.unit(id), self.runtime(id)) else { return false };
        let bound_are_down =
            || self.dependency_index.bound(id).iter().all(|bound| self.runtime(*bound).is_none_or(UnitRuntime::down));
        match unit.kind {
            _ if runtime.state != State::Done => false,
            Kind::Oneshot => unit.schedule.is_some(),
            Kind::Service => !runtime.stops_when_done(unit) && bound_are_down(),
        }
    }

    /// Sends `signal` to the main process of a unit, also in a shutdown. An exit that follows counts like any other.
    pub(crate) fn kill_requested(&mut self, id: UnitId, signal: Signal) {
        let Some((unit, runtime)) = self.unit_mut(id) else { return };
        match runtime.main_pid() {
            Some(pid) if !unit.last => {
                runtime.requests.take();
                runtime.requests.refusal = None;
                self.request_counts.take();
                self.queue.push_back(Action::Signal { target: Target::Process(pid), signal });
            }
            _ => {
                let cause = if unit.last { BUILT_IN.to_owned() } else { messages::no_process(runtime) };
                let text = messages::kill_refused(unit, signal, &cause);
                runtime.requests.refuse(cause);
                self.request_counts.refuse(text.clone());
                self.log(Level::Warning, text);
            }
        }
    }

    /// Sets the exit status, and begins a shutdown unless one is in progress.
    pub(crate) fn status_requested(&mut self, now: Time, status: u8) {
        self.request_counts.take();
        self.cause_status = Some(status);
        if self.phase == NodePhase::Running {
            self.shut_down(now, self.options.goal);
        }
    }

    /// Performs a request, or refuses it with a reason.
    pub(crate) fn requested(&mut self, now: Time, request: Request) {
        let running = matches!(self.phase, NodePhase::Running);
        let runs_again = request.wish == Operation::Start && self.runs_again(request.unit);
        let Some((unit, runtime)) = self.unit_mut(request.unit) else { return };

        let refusal = match &runtime.state {
            _ if !running => Some("the node is shutting down"),
            _ if unit.main => Some("its end would end the node; send the node a SIGTERM for that"),
            _ if unit.last && request.wish != Operation::Restart => Some(BUILT_IN),
            _ if runtime.removed => Some("it was removed from the unit table"),
            _ if runtime.skip.is_some() => Some(SKIPPED),
            State::Skipped(_) => Some(SKIPPED),
            _ if request.wish != Operation::Reload => None,
            _ if unit.reload_signal.is_none() => Some("the unit table gives it no reload-signal, such as \"HUP\""),
            State::Up { .. } => None,
            State::Off
            | State::Waiting
            | State::Backoff { .. }
            | State::Starting { .. }
            | State::Done
            | State::Stopping(_)
            | State::Stuck { .. }
            | State::Failed(_) => Some("it is not up"),
        };

        if let Some(cause) = refusal {
            let text = messages::refused(unit, request.wish, cause);
            runtime.requests.refuse(cause.to_owned());
            self.request_counts.refuse(text.clone());
            self.log(Level::Warning, text);
            return;
        }

        // `take` counts an accepted request, as `refuse` counts a refused one.
        runtime.requests.take();
        runtime.requests.refusal = None;
        match request.wish {
            Operation::Stop => {
                if !runtime.start_has_effects() {
                    runtime.stop_failed = None;
                }
                runtime.wanted = false;
                runtime.restart_pending = false;
                runtime.switched_off = false;
                if let State::Failed(_) = runtime.state {
                    runtime.enter_because(State::Off, now, messages::asked(request.wish));
                }
            }
            Operation::Start | Operation::Restart => {
                // A start request after a stop request means a restart, also if that stop has not begun because it
                // waits for other units.
                let has_pending_stop =
                    !runtime.wanted && !matches!(&runtime.state, State::Stopping(Stop { after_stop: None, .. }));
                if !runtime.wanted {
                    runtime.wanted = true;
                    runtime.wanted_since = now;
                    runtime.wants_over = false;
                }

                runtime.failures = 0;
                // Each run of a job begins with a request, so a request must not reset the count of its failed runs.
                if !unit.counts_failed_runs() {
                    runtime.failed.forget();
                }

                match &runtime.state {
                    State::Backoff { .. } | State::Failed(_) => {
                        runtime.enter_because(State::Waiting, now, messages::asked(request.wish));
                    }
                    State::Starting { .. }
                    | State::Up { .. }
                    | State::Done
                    | State::Stopping(_)
                    | State::Stuck { .. } => {
                        runtime.restart_pending |= has_pending_stop
                            || runs_again
                            || request.wish == Operation::Restart
                            || runtime.needs_new_process();
                    }
                    State::Off | State::Skipped(_) | State::Waiting => {}
                }
            }
            Operation::Reload => {
                if let (Some(signal), State::Up { pid }) = (unit.reload_signal, &runtime.state) {
                    let target = Target::Process(*pid);
                    let text = messages::reloading(unit, signal);
                    runtime.reload_asked(unit, now);
                    self.queue.push_back(Action::Signal { target, signal });
                    self.log(Level::Info, text);
                }
            }
        }

        self.request_counts.take();
    }
}
