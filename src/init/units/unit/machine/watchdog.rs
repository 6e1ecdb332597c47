//! `watchdog`: a unit that is up must send a message at regular intervals.

use std::time::Duration;

use super::shutdown::NodePhase;
use super::state::{Probing, State, UnitRuntime};
use crate::unit::{Machine, UnitId};
use base::Time;

/// A wakeup this long after a deadline means that the process was suspended.
const SUSPEND_THRESHOLD: Duration = Duration::from_millis(250);

impl Machine {
    /// Extends deadlines after a suspension. PID 1 waited from `began` until `now`. If that is long after its deadline,
    /// PID 1 could not run (a paused container, a suspended machine), and neither could any other process. So each
    /// deadline moves by that time, but only once: PID 1 may also be late repeatedly because a unit that hangs uses all
    /// CPUs. In a shutdown no deadline is extended.
    pub fn extend_deadlines_after_suspend(&mut self, began: Time, now: Time) {
        let is_in_time = || self.deadline().is_none_or(|due| now <= due + SUSPEND_THRESHOLD);
        if !matches!(self.phase, NodePhase::Running) || is_in_time() {
            return;
        }

        let span = now.since(began);
        let all = (0..=u16::MAX).map(UnitId).zip(&*self.runtimes);
        let to_extend: Vec<UnitId> =
            all.filter(|(_, runtime)| has_extendable_deadline(runtime)).map(|(id, _)| id).collect();
        for id in to_extend {
            let Some((_, runtime)) = self.unit_mut(id) else { continue };
            if !runtime.deadline_extended {
                runtime.deadline_extended = true;
                match &mut runtime.state {
                    State::Starting { deadline: Some(deadline), .. } => *deadline += span,
                    State::Waiting => runtime.wanted_since += span,
                    State::Stopping(stop) => stop.deadline += span,
                    _ => {}
                }
                if let Probing::Runs { until, .. } = &mut runtime.probing {
                    *until += span;
                }
            }

            if runtime.watchdog.can_extend() {
                runtime.watchdog.feed(now);
                runtime.watchdog.extended = true;
            }
        }
    }
}

fn has_extendable_deadline(runtime: &UnitRuntime) -> bool {
    match &runtime.state {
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
    }
}
