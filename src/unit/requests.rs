//! Handles the requests of a person to a unit, and passes signals on to units.

use super::event::{Action, Level, Request, Target, Wish};
use super::machine::{Machine, SIGHUP};
use super::shutdown::Life;
use super::state::{State, Stop, UnitRuntime};
use super::table::{Signal, Unit, UnitId};
use super::time::Time;
use super::words;

/// `when` is only evaluated when the table is read, because PID 1 itself reads no files.
const SKIPPED: &str = "its `when` did not hold when the table was read; `initctl reload` evaluates it again";

impl Machine {
    /// Passes `signal` on to the units that are up. A process that is still starting may not handle the signal yet, and
    /// would be killed by it.
    pub(super) fn forwarded(&mut self, signal: Signal) {
        for (unit, cell) in self.table.units.iter().zip(&*self.cells) {
            if let State::Up { pid } = cell.state
                && let Some(passed) = unit.passes(signal)
            {
                // SIGHUP makes a service read its files again. It could kill the other processes of the group.
                let target = if signal == SIGHUP { Target::Process(pid) } else { cell.target(unit, pid) };
                self.queue.push_back(Action::Signal { target, signal: passed });
            }
        }
    }

    /// Which units get `signal`, as the end of a sentence; `None` if no unit has it in `forward`.
    pub fn forwards(&self, signal: Signal) -> Option<String> {
        let lists = |(unit, cell): &(&Unit, &UnitRuntime)| unit.forward.contains(&signal) && !cell.removed;
        let listed: Vec<(&Unit, &UnitRuntime)> = self.table.units.iter().zip(&*self.cells).filter(lists).collect();
        let names = |up: bool| -> Vec<&str> {
            let is_up = |cell: &UnitRuntime| matches!(cell.state, State::Up { .. });
            listed.iter().filter(|(_, cell)| is_up(cell) == up).map(|(unit, _)| unit.name.as_str()).collect()
        };
        (!listed.is_empty()).then(|| words::forwards(&names(true), &names(false)))
    }

    /// Whether a start request runs a unit again that is `done`: it is a job, or nothing has to be undone before, and
    /// no unit that is bound to it would stop.
    fn runs_again(&self, id: UnitId) -> bool {
        let (Some(unit), Some(cell)) = (self.unit(id), self.cell(id)) else { return false };
        let unbound = || self.links.bound(id).iter().all(|bound| self.cell(*bound).is_none_or(UnitRuntime::down));
        cell.state == State::Done && (unit.schedule.is_some() || !cell.stops_when_done(unit) && unbound())
    }

    /// Performs a request, or refuses it with a reason.
    pub(super) fn requested(&mut self, now: Time, request: Request) {
        let running = matches!(self.life, Life::Running);
        let runs_again = request.wish == Wish::Start && self.runs_again(request.unit);
        let Some((unit, cell)) = self.pair(request.unit) else { return };
        let refusal = match &cell.state {
            _ if !running => Some("the node is shutting down"),
            _ if unit.main => Some("its end would end the node; send the node a SIGTERM for that"),
            _ if unit.last && request.wish != Wish::Restart => Some("it belongs to PID 1 itself"),
            _ if cell.removed => Some("it was removed from the unit table"),
            _ if cell.skip.is_some() => Some(SKIPPED),
            State::Skipped(_) => Some(SKIPPED),
            _ if request.wish != Wish::Reload => None,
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
            let text = words::refused(unit, request.wish, cause);
            cell.asked.refuse(cause.to_owned());
            self.tally.refuse(text.clone());
            self.say(Level::Warning, text);
            return;
        }
        cell.asked.take();
        cell.asked.refusal = None;
        match request.wish {
            Wish::Stop => {
                if !cell.is_to_be_undone() {
                    cell.stop_failed = None;
                }
                cell.wanted = false;
                cell.restart_pending = false;
                cell.switched_off = false;
                if let State::Failed(_) = cell.state {
                    cell.enter_because(State::Off, now, words::asked(request.wish));
                }
            }
            Wish::Start | Wish::Restart => {
                // Stop then start means restart, also while the stop still has to wait for others.
                let stops = !cell.wanted && !matches!(&cell.state, State::Stopping(Stop { sequel: None, .. }));
                if !cell.wanted {
                    cell.wanted = true;
                    cell.wanted_since = now;
                    cell.wants_over = false;
                }
                cell.failures = 0;
                cell.failed.forget();
                match &cell.state {
                    State::Backoff { .. } | State::Failed(_) => {
                        cell.enter_because(State::Waiting, now, words::asked(request.wish));
                    }
                    State::Starting { .. }
                    | State::Up { .. }
                    | State::Done
                    | State::Stopping(_)
                    | State::Stuck { .. } => {
                        cell.restart_pending |=
                            stops || runs_again || request.wish == Wish::Restart || cell.must_begin_anew();
                    }
                    State::Off | State::Skipped(_) | State::Waiting => {}
                }
            }
            Wish::Reload => {
                if let (Some(signal), State::Up { pid }) = (unit.reload_signal, &cell.state) {
                    let target = Target::Process(*pid);
                    let text = words::reloading(unit, signal);
                    cell.reload_asked(unit, now);
                    self.queue.push_back(Action::Signal { target, signal });
                    self.say(Level::Info, text);
                }
            }
        }
        self.tally.take();
    }
}
