//! Compares the next time of a schedule with a reference implementation, which checks each minute as cron does.

use std::sync::LazyLock;

use clusteros_init::units::jobs::Schedule;
use clusteros_init::units::jobs::schedule::Times;
use proptest::prelude::{Strategy, prop_assert, prop_assert_eq, prop_oneof, proptest};
use proptest::sample::select;

use crate::cases;

const DAY_SECS: i64 = 86_400;
/// How far the reference implementation searches.
const SEARCH_WINDOW_SECS: i64 = 40 * DAY_SECS;

/// Month, day of the month and weekday of each day since 1970-01-01, a Thursday.
static DAYS: LazyLock<Vec<(u32, u32, u32)>> = LazyLock::new(|| {
    let mut days = Vec::new();
    for year in 1970..2110 {
        let leap = year % 4 == 0 && year % 100 != 0 || year % 400 == 0;
        for (month, length) in (1..).zip([31, if leap { 29 } else { 28 }, 31, 30, 31, 30, 31, 31, 30, 31, 30, 31]) {
            for day in 1..=length {
                days.push((month, day, (days.len() as u32 + 4) % 7));
            }
        }
    }
    days
});

/// Whether a job runs at this minute of the local time.
fn runs(times: &Times, minute: i64) -> bool {
    let (month, day, weekday) = DAYS[(minute / 1440) as usize];
    let has = |set: u64, value: u32| set & (1 << value) != 0;
    let by_day = has(times.days, day);
    let by_weekday = has(times.weekdays, weekday);
    let has_day = if times.either { by_day || by_weekday } else { by_day && by_weekday };
    has(times.minutes, (minute % 60) as u32)
        && has(times.hours, (minute / 60 % 24) as u32)
        && has(times.months, month)
        && has_day
}

/// The next time after `after`, found minute by minute. Across a clock change, a job with a fixed time also runs at
/// skipped minutes, but not again at repeated ones.
fn slow_next(times: &Times, after: i64, offset: &dyn Fn(i64) -> i64) -> Option<i64> {
    let local = |at: i64| (at + offset(at)) / 60;
    // `highest` is the latest local minute that the clock has shown.
    let before = (after - 2 * DAY_SECS..=after).step_by(60).chain([after]);
    let mut highest = before.map(local).max().unwrap();
    let first = (after / 60 + 1) * 60;
    for at in (first..first + SEARCH_WINDOW_SECS).step_by(60) {
        let shown = local(at);
        // These minutes are reached for the first time: several after a jump forward, and none after a jump back.
        let mut passed = highest + 1..=shown;
        let is_due = if times.follows_clock { runs(times, shown) } else { passed.any(|minute| runs(times, minute)) };
        if is_due {
            return Some(at);
        }
        highest = highest.max(shown);
    }
    None
}

/// A schedule of five cron fields. Most are due often enough to be affected by the clock change.
fn schedule() -> impl Strategy<Value = String> {
    let minute = select(&["0", "*", "*/15", "30", "5-20/5", "59", "0,45"][..]);
    let hour = select(&["*", "2", "3", "0", "23", "*/2", "1-4", "1,13"][..]);
    let day = prop_oneof![3 => select(&["*"][..]), 2 => select(&["1", "29", "31", "*/2", "13,28-30"][..])];
    let month = prop_oneof![4 => select(&["*"][..]), 1 => select(&["feb", "3,10", "*/5"][..])];
    let weekday = prop_oneof![3 => select(&["*"][..]), 2 => select(&["0", "mon-fri", "sat-sun", "*/3"][..])];
    (minute, hour, day, month, weekday).prop_map(|fields| {
        let (minute, hour, day, month, weekday) = fields;
        format!("{minute} {hour} {day} {month} {weekday}")
    })
}

proptest! {
    #![proptest_config(cases(400))]

    #[test]
    fn the_next_time_is_that_of_cron(
        text in schedule(),
        after in 1_700_000_000..4_000_000_000_i64,
        old in -48..=56_i64,
        step in select(&[0, 0, -12, -4, -2, 2, 4, 12][..]),
        minutes_to_change in -3 * 1440..20 * 1440_i64,
    ) {
        // Offsets are quarters of an hour, and the clock changes at a whole minute.
        let change = (after / 60 + minutes_to_change) * 60;
        let offset = |at: i64| 900 * if at < change { old } else { old + step };
        let schedule = match Schedule::parse(&text) {
            Ok(schedule) => schedule,
            // The only invalid combination of these fields is 31 February.
            Err((cause, _)) => {
                prop_assert_eq!(cause, "no such month has a day 31");
                return Ok(());
            }
        };

        let Schedule::At(times) = &schedule else { unreachable!("{text}") };
        let next = schedule.next(after, &offset);
        match slow_next(times, after, &offset) {
            Some(slow) => prop_assert_eq!(next, Some(slow)),
            None => prop_assert!(next.is_some_and(|next| next >= after + SEARCH_WINDOW_SECS), "{:?}", next),
        }
    }
}

#[test]
fn leap_days() {
    let next =
        |text: &str, after: i64| Schedule::parse(text).unwrap().next(after * DAY_SECS, &|_| 0).map(|at| at / DAY_SECS);
    // After 2026-12-23: 2028-02-29, and 2032-02-29, which is a Sunday.
    assert_eq!(next("0 0 29 2 *", 20_810), Some(21_243));
    assert_eq!(next("0 0 29 feb */7", 20_810), Some(22704));
    // After 2096-03-01: 2100 is no leap year.
    assert_eq!(next("0 0 29 2 *", 46081), Some(49001));
}
