//! Computes the next run of a schedule. Times are seconds of Unix time.

use super::schedule::{Schedule, Times};
use crate::logs::line::date;

/// The difference between local time and UTC at a time, in seconds.
pub type Offset<'a> = &'a dyn Fn(i64) -> i64;

const DAY_SECS: i64 = 86_400;
/// A 29 February on a given weekday comes again after at most 40 years.
const MAX_SEARCH_DAYS: i64 = 41 * 366;

impl Schedule {
    /// The first time after `after`; `None` if there is none within 40 years.
    pub fn next(&self, after: i64, offset: Offset<'_>) -> Option<i64> {
        match self {
            Schedule::Every(seconds) => Some((after.div_euclid(*seconds) + 1) * seconds),
            Schedule::At(times) => {
                // The search begins a day early, because a clock that is set back at midnight repeats a part of the day
                // before.
                let first = (after + offset(after)).div_euclid(DAY_SECS) - 1;
                let days = (first..first + MAX_SEARCH_DAYS).filter(|day| times.has_day(*day));
                days.into_iter().find_map(|day| times.first_of(day, after, offset))
            }
        }
    }

    /// Whether the job follows the wall clock when that is stepped.
    pub fn follows_clock(&self) -> bool {
        match self {
            Schedule::Every(_) => true,
            Schedule::At(times) => times.follows_clock,
        }
    }
}

impl Times {
    /// Whether the job runs on the day that is `day` days after 1970-01-01.
    fn has_day(&self, day: i64) -> bool {
        let Ok(days_since_1970) = u64::try_from(day) else { return false };
        let (_, month, day_of_month) = date(days_since_1970);
        // 1970-01-01 was a Thursday.
        let weekday = (days_since_1970 + 4) % 7;

        let contains = |set: u64, value: u64| (set >> value) & 1 == 1;
        let is_listed_day = contains(self.days, day_of_month);
        let is_listed_weekday = contains(self.weekdays, weekday);
        let is_day = if self.either { is_listed_day || is_listed_weekday } else { is_listed_day && is_listed_weekday };
        is_day && contains(self.months, month)
    }

    /// The first time on this day of the local time that is after `after`.
    fn first_of(&self, day: i64, after: i64, offset: Offset<'_>) -> Option<i64> {
        let start = day * DAY_SECS;
        // Whatever the time zone, these times are before and after this day.
        let before = start - DAY_SECS;
        let later = start + 2 * DAY_SECS;
        let old_offset = offset(before);
        let new_offset = offset(later);

        let local_times = self.times_of_day().map(|second| start + second);
        if old_offset == new_offset {
            return local_times.map(|local| local - old_offset).find(|time| *time > after);
        }

        // The offset changes around this day, so a local time occurs once, twice or not at all.
        let unix_times_of = |local: i64| {
            let first = unix_time(local, old_offset, offset);
            let second = unix_time(local, new_offset, offset);
            match (first, second) {
                // This hour is skipped: the job runs right after it.
                (None, None) if !self.follows_clock => [Some(time_of_change(before, later, offset)), None],
                // This hour is repeated: the job runs only in the first one.
                (Some(_), Some(_)) if !self.follows_clock => [first.min(second), None],
                _ => [first, second],
            }
        };
        let unix_times = local_times.flat_map(unix_times_of).flatten();
        unix_times.filter(|time| *time > after).min()
    }

    /// The times of a day, as seconds after midnight.
    fn times_of_day(&self) -> impl Iterator<Item = i64> {
        let values_of = |set: u64, count: i64| (0..count).filter(move |value| set >> value & 1 == 1);
        let minutes = self.minutes;
        values_of(self.hours, 24)
            .flat_map(move |hour| values_of(minutes, 60).map(move |minute| 3600 * hour + 60 * minute))
    }
}

/// Converts a `local` time with `assumed_offset`; `None` if the zone has another offset at the resulting time.
fn unix_time(local: i64, assumed_offset: i64, offset: Offset<'_>) -> Option<i64> {
    let time = local - assumed_offset;
    (offset(time) == assumed_offset).then_some(time)
}

/// The time between `before` and `later` at which the offset changes.
fn time_of_change(mut before: i64, mut later: i64, offset: Offset<'_>) -> i64 {
    let old = offset(before);
    while later - before > 1 {
        let middle = before + (later - before) / 2;
        if offset(middle) == old { before = middle } else { later = middle }
    }
    later
}
