//! The warnings of `initctl check` about jobs, and about units that wait for one.

use std::time::Duration;

use base::duration::short;
use units::jobs::Schedule;
use units::unit::literal;
use units::unit::parser::diagnostic::RawDiagnostic;
use units::unit::parser::draft::Draft;

/// The number of runs over which the shortest time for a series of failures is searched.
const COMPARED_RUNS: usize = 500;

/// Adds the warnings for `draft`, which is one of `drafts`.
pub(super) fn check(draft: &Draft, drafts: &[Draft], found: &mut Vec<RawDiagnostic>) {
    let unit = &draft.unit;
    let name = &unit.name;
    for need in draft.needs.iter().filter(|need| !need.optional && unit.starts_automatically()) {
        let job = &need.name;
        let needed = drafts.iter().map(|other| &other.unit).find(|other| other.name == *job);
        if needed.is_some_and(|needed| needed.enabled && !needed.starts_automatically()) {
            found.push(RawDiagnostic {
                position: need.position,
                text: format!(
                    "needs of unit {name} has the job {job}: after each start {name} waits until its next time"
                ),
                suggestion: Some(format!("write run-at-start = true in unit {job}")),
            });
        }
    }

    let Some(Ok(schedule)) = unit.schedule.as_deref().map(Schedule::parse) else { return };
    let mut warn = |key: &str, text: String, next: String| {
        let position = draft.key_positions.get(key).copied().unwrap_or(draft.name_position);
        found.push(RawDiagnostic { position, text, suggestion: Some(next) });
    };

    if unit.time_zone.is_none()
        && matches!(schedule, Schedule::At(_))
        && let Some((variable, zone)) = ["CRON_TZ", "TZ"].into_iter().find_map(|key| unit.env.get_key_value(key))
    {
        let text = format!("env of unit {name} has {variable}, which does not move its schedule");
        warn("env", text, format!("write time-zone = {}, too", literal(zone)));
    }

    if let Some(rule) = unit.give_up
        && unit.counts_failed_runs()
        && let Some(span) = shortest_span(&schedule, rule.after).filter(|span| *span > rule.within)
    {
        let after = rule.after;
        let span = short(span);
        let within = short(rule.within);
        let text = format!("give-up of unit {name} is never reached: {after} runs take {span}, and within is {within}");
        warn("give-up", text, "remove within, to count failed runs in a row".to_owned());
    }
}

/// The shortest time from the first to the last of `count` runs in a row.
fn shortest_span(schedule: &Schedule, count: u32) -> Option<Duration> {
    let next = |after: &i64| schedule.next(*after, &|_| 0);
    let times: Vec<i64> = std::iter::successors(next(&0), next).take(COMPARED_RUNS).collect();
    let spans = times.windows(usize::try_from(count).ok()?).filter_map(|runs| Some(runs.last()? - runs.first()?));
    Some(Duration::from_secs(spans.min()?.unsigned_abs()))
}
