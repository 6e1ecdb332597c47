//! Shows a unit with a schedule as a job: when it last ran, how that ended, and when it runs next.

use std::time::Duration;

use base::duration::short;
use base::text::printable;
use units::control::{Status, UnitStatus};
use units::unit::UnitState;

/// The cells of `unit` in the table of units. For a job they describe its last and next run.
pub fn cells(status: &Status, unit: &UnitStatus) -> [String; 6] {
    let mut row = status.row(unit);
    if unit.schedule.is_none() {
        return row;
    }
    let span = |from: u64, to: u64| short(Duration::from_secs(to.saturating_sub(from) / 1000));
    let is_running = matches!(unit.state, UnitState::Starting | UnitState::Stopping);
    let last_start = if is_running { None } else { unit.last_start };
    let last = last_start.map(|start| {
        let ended = unit.last_exit.map_or_else(String::new, |exit| format!(": {}", exit.notation()));
        format!("ran {} ago{ended}", span(start, status.written))
    });
    let next = unit.next_start.map(|next| format!("next in {}", span(status.written, next)));
    let why = if is_running { None } else { unit.why.as_deref().map(printable) };
    let parts: Vec<String> = [why, last, next].into_iter().flatten().collect();
    let [.., why_cell] = &mut row;
    *why_cell = parts.join("; ");
    row
}

#[cfg(test)]
mod tests {
    use super::*;
    use units::control::{Status, UnitStatus};
    use units::unit::{ExitReason, UnitState};

    #[test]
    fn a_job_shows_its_runs() {
        let hour = 3_600_000;
        let status = Status { written: 100 * hour, ..Status::default() };
        let job = |state, last_start, last_exit: &str, why: Option<&str>| {
            let unit = UnitStatus {
                name: "backup".into(),
                state,
                schedule: Some("@daily".into()),
                last_start,
                next_start: Some(103 * hour),
                last_exit: (!last_exit.is_empty()).then(|| ExitReason::from_notation(last_exit)),
                why: why.map(str::to_owned),
                restarts: 3,
                ..UnitStatus::default()
            };
            let [_, state, _, _, restarts, why] = cells(&status, &unit);
            assert_eq!(restarts, "-", "a run is no restart");
            format!("{state}: {why}")
        };

        assert_eq!(job(UnitState::Off, None, "", None), "job: next in 3h");
        assert_eq!(job(UnitState::Done, Some(79 * hour), "exit 0", None), "job: ran 21h ago: exit 0; next in 3h");
        assert_eq!(job(UnitState::Starting, Some(99 * hour), "exit 0", Some("not ready yet")), "running: next in 3h");
        assert_eq!(
            job(UnitState::Failed, Some(99 * hour), "exit 1", Some("it exited with status 1")),
            "failed: it exited with status 1; ran 1h ago: exit 1; next in 3h"
        );
    }
}
