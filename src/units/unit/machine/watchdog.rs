//! `watchdog`: a unit that is up must send a message at regular intervals.

use std::time::Duration;

use super::Machine;
use super::probing::Probing;
use super::shutdown::NodePhase;
use super::state::{DownReason, State, UnitRuntime};
use crate::unit::table::UnitId;
use base::Time;

/// A wakeup this long after a deadline means that the process was suspended.
const SUSPEND_THRESHOLD: Duration = Duration::from_millis(250);

/// The watchdog of a unit since its last start.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct Watchdog {
    /// The maximum time without a message; `None`: no limit. It is the table's, unless the unit has set another.
    pub span: Option<Duration>,
    /// The deadline for the next message.
    pub until: Option<Time>,
    /// The unit has sent `WATCHDOG=trigger`.
    pub triggered: bool,
    /// Its deadline was extended once since the last message: see [`Machine::extend_deadlines_after_suspend`].
    pub extended: bool,
}

impl Watchdog {
    /// The watchdog for a new start. It begins when the unit is ready.
    pub fn new(span: Option<Duration>) -> Watchdog {
        Watchdog { span, until: None, triggered: false, extended: false }
    }

    /// Resets the timer, when the unit becomes ready or sends `WATCHDOG=1`.
    pub fn feed(&mut self, now: Time) {
        self.extended = false;
        if !self.triggered {
            self.until = self.span.map(|span| now + span);
        }
    }

    /// Handles `WATCHDOG_USEC=`: sets the interval to `span`, from now. Zero disables the watchdog. `up`: the unit is
    /// ready already.
    pub fn set(&mut self, now: Time, span: Duration, up: bool) {
        self.span = (!span.is_zero()).then_some(span);
        if up {
            self.feed(now);
        }
    }

    /// Raises the interval to at least `span`, because a unit that is stopping sends no more messages.
    pub fn relax(&mut self, now: Time, span: Duration) {
        self.span = self.span.map(|known| known.max(span));
        if self.until.is_some() {
            self.feed(now);
        }
    }

    /// Handles `WATCHDOG=trigger`: the watchdog expires now.
    pub fn trigger(&mut self, now: Time) {
        self.triggered = true;
        self.until = Some(now);
    }

    /// Whether its deadline can be extended: that was not done since the last message.
    fn can_extend(&self) -> bool {
        self.until.is_some() && !self.triggered && !self.extended
    }

    /// The failure if the watchdog has expired at `now`.
    pub fn expired(&self, now: Time) -> Option<DownReason> {
        let span = if self.triggered { None } else { self.span };
        self.until.filter(|until| now >= *until).map(|_| DownReason::Watchdog(span))
    }
}

impl Machine {
    /// Extends deadlines after a suspension. PID 1 waited from `began` until `now`. If that is long after its deadline,
    /// PID 1 could not run (a paused container, a suspended machine), and neither could any other process. So each
    /// deadline moves by that time, but only once: PID 1 may also be late repeatedly because a unit that hangs uses all
    /// CPUs. In a shutdown no deadline is extended.
    pub fn extend_deadlines_after_suspend(&mut self, began: Time, now: Time) {
        let in_time = self.deadline().is_none_or(|due| now <= due + SUSPEND_THRESHOLD);
        if in_time || !matches!(self.phase, NodePhase::Running) {
            return;
        }
        let span = now.since(began);
        let limited = |runtime: &UnitRuntime| match &runtime.state {
            State::Starting { deadline, .. } => {
                (deadline.is_some() && !runtime.deadline_extended) || runtime.watchdog.can_extend()
            }
            State::Up { .. } => {
                (runtime.probe_pid().is_some() && !runtime.deadline_extended) || runtime.watchdog.can_extend()
            }
            State::Stopping(_) => !runtime.deadline_extended,
            // The units that it wants could not run either.
            State::Waiting => !runtime.deadline_extended && !runtime.wants_over,
            _ => false,
        };
        let all = (0..=u16::MAX).map(UnitId).zip(&*self.runtimes);
        let late: Vec<UnitId> = all.filter(|(_, runtime)| limited(runtime)).map(|(id, _)| id).collect();
        for id in late {
            let Some((_, runtime)) = self.unit_mut(id) else { continue };
            if !std::mem::replace(&mut runtime.deadline_extended, true) {
                match &mut runtime.state {
                    State::Starting { deadline: Some(deadline), .. } => *deadline = *deadline + span,
                    State::Waiting => runtime.wanted_since = runtime.wanted_since + span,
                    State::Stopping(stop) => stop.deadline = stop.deadline + span,
                    _ => {}
                }
                if let Probing::Runs { until, .. } = &mut runtime.probing {
                    *until = *until + span;
                }
            }
            if runtime.watchdog.can_extend() {
                runtime.watchdog.feed(now);
                runtime.watchdog.extended = true;
            }
        }
    }
}
