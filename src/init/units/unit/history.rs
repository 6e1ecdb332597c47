//! The history of a unit: its last transitions, and when it first reached each stage.

use super::{ExitReason, Pid, UnitState};
use base::Time;

/// The number of transitions that are kept: two full rounds of waiting, starting, up and backoff.
pub const MAX_TRANSITIONS: usize = 8;

/// The length in bytes at which a reason is cut. A sentence fits, unless it contains a long path or name.
const MAX_REASON_BYTES: usize = 160;

/// The last transitions of a unit, oldest first, never more than [`MAX_TRANSITIONS`], and its [`Milestones`].
#[derive(Clone, Debug, Default, PartialEq)]
pub struct History {
    pub(super) last: Vec<Transition>,
    pub(super) milestones: Milestones,
    /// When the last successful run of a job ended.
    pub(crate) last_success: Option<Time>,
    /// For a unit with `supervisor`: the number of failed starts in a row, at its last unrequested exit.
    pub(crate) failed_starts: u32,
    /// For a unit with `supervisor`: the exit before the last one. It is kept because two exits can happen between two
    /// status documents.
    pub(crate) previous_exit: Option<ExitReason>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Transition {
    pub at: Time,
    /// The new state.
    pub state: UnitState,
    /// Its main process at that time, if known.
    pub pid: Option<Pid>,
    pub why: Option<Box<str>>,
}

/// When a unit first reached each stage of its start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Milestones {
    /// It began to wait for the units that it depends on.
    pub waiting: Option<Time>,
    /// Its process was requested.
    pub starting: Option<Time>,
    /// It was ready, or done.
    pub ready: Option<Time>,
}

impl History {
    /// Adds a transition. Deletes the oldest one if there are more than [`MAX_TRANSITIONS`].
    pub fn record(&mut self, at: Time, state: UnitState, pid: Option<Pid>) {
        let first = match state {
            UnitState::Waiting => Some(&mut self.milestones.waiting),
            UnitState::Starting => Some(&mut self.milestones.starting),
            UnitState::Up | UnitState::Done => Some(&mut self.milestones.ready),
            UnitState::Off
            | UnitState::Skipped
            | UnitState::Backoff
            | UnitState::Stopping
            | UnitState::Stuck
            | UnitState::Failed => None,
        };
        if let Some(first) = first {
            first.get_or_insert(at);
        }

        if self.last.len() >= MAX_TRANSITIONS {
            self.last.remove(0);
        }
        self.last.push(Transition { at, state, pid, why: None });
    }

    /// Deletes the newest transition, and returns it.
    pub(super) fn retract(&mut self) -> Option<Transition> {
        self.last.pop()
    }

    /// Sets the reason of the newest transition.
    pub fn explain(&mut self, why: &str) {
        if let Some(newest) = self.last.last_mut() {
            newest.why = Some(shortened(why).into());
        }
    }

    pub fn transitions(&self) -> impl ExactSizeIterator<Item = &Transition> {
        self.last.iter()
    }

    /// When it first reached each stage.
    pub const fn milestones(&self) -> Milestones {
        self.milestones
    }
}

/// Cuts `text` to at most [`MAX_REASON_BYTES`] bytes, and marks the cut with `…`.
fn shortened(text: &str) -> String {
    match text.get(..text.floor_char_boundary(MAX_REASON_BYTES)) {
        Some(short) if short.len() < text.len() => format!("{short}…"),
        _ => text.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::unit::unit_state::UnitState;
    use base::Time;

    fn at(second: u64) -> Time {
        Time::from_nanos(second * 1_000_000_000)
    }

    #[test]
    fn only_the_newest_transitions_are_kept() {
        let mut history = History::default();
        // There is no transition yet.
        history.explain("no");

        for second in 0..20 {
            history.record(at(second), if second % 2 == 0 { UnitState::Starting } else { UnitState::Backoff }, None);
            history.explain(&second.to_string());
        }

        let kept: Vec<(Time, Option<&str>)> = history.transitions().map(|one| (one.at, one.why.as_deref())).collect();
        assert_eq!(kept.len(), MAX_TRANSITIONS);
        assert_eq!(kept.first(), Some(&(at(12), Some("12"))));
        assert_eq!(kept.last(), Some(&(at(19), Some("19"))));
    }

    #[test]
    fn a_milestone_keeps_the_time_at_which_it_was_first_reached() {
        let mut history = History::default();
        for (second, state) in
            ["waiting", "starting", "backoff", "waiting", "starting", "up", "stopping", "up"].iter().enumerate()
        {
            history.record(at(second as u64), UnitState::named(state).unwrap(), Some(Pid(7)));
        }
        let expected = Milestones { waiting: Some(at(0)), starting: Some(at(1)), ready: Some(at(5)) };
        assert_eq!(history.milestones(), expected);
    }

    #[test]
    fn a_long_reason_is_cut_between_letters() {
        let mut history = History::default();
        history.record(at(0), UnitState::Failed, None);
        history.explain(&"ä".repeat(200));
        let why = history.transitions().next().and_then(|one| one.why.clone()).unwrap_or_default();
        assert_eq!(&*why, format!("{}…", "ä".repeat(MAX_REASON_BYTES / 2)));
    }
}
