//! Formats and parses points in time and durations in systemd's notation: `Mon 2026-11-23 05:33:11 UTC`, `5min 3s ago`.
//! All times are UTC.

use tz::UtcDateTime;

use base::text::number;
use units::logs::line::stamp;

const SECOND_MS: u64 = 1_000;
const MINUTE_MS: u64 = 60 * SECOND_MS;
const HOUR_MS: u64 = 60 * MINUTE_MS;
const DAY_MS: u64 = 24 * HOUR_MS;
const WEEK_MS: u64 = 7 * DAY_MS;
/// 30.44 days, as in systemd.
const MONTH_MS: u64 = 2_630_016 * SECOND_MS;
/// 365.25 days, as in systemd.
const YEAR_MS: u64 = 31_557_600 * SECOND_MS;

/// The weekdays, beginning with that of 1970-01-01.
const WEEKDAYS: [&str; 7] = ["Thursday", "Friday", "Saturday", "Sunday", "Monday", "Tuesday", "Wednesday"];

/// The accepted names of each unit of time, and its length in milliseconds.
const UNITS: &[(&[&str], u64)] = &[
    (&["ms", "msec"], 1),
    (&["", "s", "sec", "second", "seconds"], SECOND_MS),
    (&["m", "min", "minute", "minutes"], MINUTE_MS),
    (&["h", "hr", "hour", "hours"], HOUR_MS),
    (&["d", "day", "days"], DAY_MS),
    (&["w", "week", "weeks"], WEEK_MS),
    (&["M", "month", "months"], MONTH_MS),
    (&["y", "year", "years"], YEAR_MS),
];

/// The accepted forms of a point in time, for the end of an error message.
pub const TIME_FORMATS: &str = "\"10 min ago\", \"-1h\", \"today\", \"yesterday\", \"2026-01-31\", \"12:30\", \"2026-01-31 12:30:00\" or \"@SECONDS\"";

/// Formats a Unix time in milliseconds: `Mon 2026-11-23 05:33:11 UTC`.
pub fn format_time(millis: u64) -> String {
    let weekday = weekday(millis / DAY_MS).get(..3).unwrap_or_default();
    let stamp = stamp(millis).replace('T', " ");
    let (without_fraction, _) = stamp.split_once('.').unwrap_or_default();
    format!("{weekday} {without_fraction} UTC")
}

/// Formats a duration in milliseconds in its two largest units: `5min 3s`, `1 day 2h`.
pub fn format_duration(millis: u64) -> String {
    let (large_unit, small_unit) = match millis {
        YEAR_MS.. => (YEAR_MS, MONTH_MS),
        MONTH_MS.. => (MONTH_MS, DAY_MS),
        WEEK_MS.. => (WEEK_MS, DAY_MS),
        DAY_MS.. => (DAY_MS, HOUR_MS),
        HOUR_MS.. => (HOUR_MS, MINUTE_MS),
        MINUTE_MS.. => (MINUTE_MS, SECOND_MS),
        SECOND_MS.. => return format_count(millis / SECOND_MS, SECOND_MS),
        _ => return format!("{millis}ms"),
    };
    let first = format_count(millis / large_unit, large_unit);
    match millis % large_unit / small_unit {
        0 => first,
        count => format!("{first} {}", format_count(count, small_unit)),
    }
}

/// Formats `count` times the `unit`, which is a length in milliseconds.
fn format_count(count: u64, unit: u64) -> String {
    let long = |count: u64, name: &str| format!("{count} {name}{}", if count == 1 { "" } else { "s" });
    match unit {
        YEAR_MS => long(count, "year"),
        MONTH_MS => long(count, "month"),
        WEEK_MS => long(count, "week"),
        DAY_MS => long(count, "day"),
        HOUR_MS => format!("{count}h"),
        MINUTE_MS => format!("{count}min"),
        _ => format!("{count}s"),
    }
}

/// Parses a point in time. `now` and the result are milliseconds of Unix time. Accepts the forms of [`TIME_FORMATS`]
/// and the output of [`format_time`]; returns `None` for any other text.
pub fn parse(text: &str, now: u64) -> Option<u64> {
    let text = text.trim();
    let midnight = now - now % DAY_MS;
    match text {
        "now" => return Some(now),
        "today" => return Some(midnight),
        "yesterday" => return Some(midnight.saturating_sub(DAY_MS)),
        "tomorrow" => return midnight.checked_add(DAY_MS),
        _ => {}
    }

    if let Some(seconds) = text.strip_prefix('@') {
        // `parse_decimal` returns thousandths of a second, which are milliseconds.
        return parse_decimal(seconds).filter(|(_, rest)| rest.is_empty()).map(|(millis, _)| millis);
    }
    if let Some(ahead) = text.strip_prefix('+') {
        return now.checked_add(parse_duration(ahead)?);
    }
    if let Some(back) = text.strip_prefix('-').or_else(|| text.strip_suffix("ago")) {
        return Some(now.saturating_sub(parse_duration(back)?));
    }
    parse_date_time(text, midnight)
}

/// Parses a date, a time, or both, with an optional weekday before and an optional `UTC` or `Z` after. A time without a
/// date is added to `midnight`. A wrong weekday is an error.
fn parse_date_time(text: &str, midnight: u64) -> Option<u64> {
    let text = text.strip_suffix("UTC").or_else(|| text.strip_suffix('Z')).unwrap_or(text).trim_end();
    let (named, bare) = match text.split_once(' ') {
        Some((word, rest)) if word.starts_with(|letter: char| letter.is_ascii_alphabetic()) => {
            (Some(word), rest.trim_start())
        }
        _ => (None, text),
    };

    let (day, time) = match bare.split_once([' ', 'T']) {
        Some((day, time)) => (parse_date(day)?, parse_time_of_day(time.trim_start())?),
        None if bare.contains(':') => (midnight, parse_time_of_day(bare)?),
        None => (parse_date(bare)?, 0),
    };

    if let Some(word) = named {
        let name = weekday(day / DAY_MS);
        let is_abbreviation = name.get(..3).is_some_and(|short| word.eq_ignore_ascii_case(short));
        if !is_abbreviation && !word.eq_ignore_ascii_case(name) {
            return None;
        }
    }

    day.checked_add(time)
}

/// Parses `2026-01-31` into the milliseconds of Unix time at which that day begins.
fn parse_date(text: &str) -> Option<u64> {
    let (year, rest) = text.split_once('-')?;
    let (month, day) = rest.split_once('-')?;
    let year = number(year).filter(|year| *year < 10_000)?;
    let midnight = UtcDateTime::new(year, number(month)?, number(day)?, 0, 0, 0, 0).ok()?;
    u64::try_from(midnight.unix_time()).ok()?.checked_mul(SECOND_MS)
}

/// Parses `12:30`, `12:30:59` or `12:30:59.250` into milliseconds since midnight.
fn parse_time_of_day(text: &str) -> Option<u64> {
    let mut parts = text.split(':');
    let hour = number::<u64>(parts.next()?)?;
    let minute = number::<u64>(parts.next()?)?;
    let second = match parts.next() {
        Some(text) => parse_decimal(text).filter(|(_, rest)| rest.is_empty())?.0,
        None => 0,
    };
    let fits = hour < 24 && minute < 60 && second < MINUTE_MS && parts.next().is_none();
    fits.then(|| hour * HOUR_MS + minute * MINUTE_MS + second)
}

/// Parses a duration such as `1h 30min` into milliseconds.
pub fn parse_duration(text: &str) -> Option<u64> {
    let mut rest = text.trim();
    let mut sum: u64 = 0;
    if rest.is_empty() {
        return None;
    }
    while !rest.is_empty() {
        let (count, after) = parse_decimal(rest)?;
        let after = after.trim_start();
        let end = after.find(|letter: char| !letter.is_ascii_alphabetic()).unwrap_or(after.len());
        let (name, next) = after.split_at_checked(end)?;
        let (_, unit) = UNITS.iter().find(|(names, _)| names.contains(&name))?;
        // `count` is in thousandths.
        sum = sum.checked_add(count.checked_mul(*unit)? / 1000)?;
        rest = next.trim_start();
    }
    Some(sum)
}

/// Parses the decimal number at the beginning of `text`. Returns it in thousandths, and the remaining text.
fn parse_decimal(text: &str) -> Option<(u64, &str)> {
    let split = |text: &str| text.find(|letter: char| !letter.is_ascii_digit()).unwrap_or(text.len());
    let (whole, rest) = text.split_at_checked(split(text))?;
    let whole = if whole.is_empty() && rest.starts_with('.') { 0 } else { number::<u64>(whole)?.checked_mul(1000)? };
    match rest.strip_prefix('.') {
        Some(rest) => {
            let (part, rest) = rest.split_at_checked(split(rest))?;
            let part = format!("{part:0<3}");
            Some((whole.checked_add(number::<u64>(part.get(..3)?)?)?, rest))
        }
        None => Some((whole, rest)),
    }
}

/// The English name of the weekday, `days` after 1970-01-01.
fn weekday(days: u64) -> &'static str {
    usize::try_from(days % 7).ok().and_then(|index| WEEKDAYS.get(index)).copied().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Mon 2026-11-23 05:33:11.500 UTC.
    const NOW_MS: u64 = 1_795_411_991_500;

    #[test]
    fn times_are_formatted() {
        assert_eq!(format_time(0), "Thu 1970-01-01 00:00:00 UTC");
        assert_eq!(format_time(NOW_MS), "Mon 2026-11-23 05:33:11 UTC");
        assert_eq!(format_time(951_782_400_000), "Tue 2000-02-29 00:00:00 UTC");
    }

    #[test]
    fn durations_are_formatted() {
        for (millis, text) in [
            (0, "0ms"),
            (999, "999ms"),
            (59_999, "59s"),
            (60_000, "1min"),
            (303_000, "5min 3s"),
            (7_260_000, "2h 1min"),
            (86_400_000, "1 day"),
            (93_600_000, "1 day 2h"),
            (9 * DAY_MS, "1 week 2 days"),
            (32 * DAY_MS, "1 month 1 day"),
            (400 * DAY_MS, "1 year 1 month"),
        ] {
            assert_eq!(format_duration(millis), text, "{millis}");
        }
    }

    #[test]
    fn times_are_parsed() {
        let midnight = NOW_MS - NOW_MS % DAY_MS;
        for (text, time) in [
            ("now", NOW_MS),
            ("today", midnight),
            ("yesterday", midnight - DAY_MS),
            ("tomorrow", midnight + DAY_MS),
            ("10 min ago", NOW_MS - 600_000),
            ("10min ago", NOW_MS - 600_000),
            ("1h 30min ago", NOW_MS - 5_400_000),
            ("2 weeks ago", NOW_MS - 14 * DAY_MS),
            ("-1h", NOW_MS - HOUR_MS),
            ("-1h30m", NOW_MS - 5_400_000),
            ("-.5h", NOW_MS - HOUR_MS / 2),
            ("-90", NOW_MS - 90_000),
            ("-1.5s", NOW_MS - 1_500),
            ("+5s", NOW_MS + 5_000),
            ("@1700000000", 1_700_000_000_000),
            ("@1700000000.25", 1_700_000_000_250),
            ("2026-11-23", midnight),
            ("2026-11-23 05:33", midnight + 5 * HOUR_MS + 33 * MINUTE_MS),
            ("2026-11-23 05:33:11", NOW_MS - 500),
            ("2026-11-23T05:33:11.500Z", NOW_MS),
            ("Mon 2026-11-23 05:33:11 UTC", NOW_MS - 500),
            ("monday 2026-11-23", midnight),
            ("05:33", midnight + 5 * HOUR_MS + 33 * MINUTE_MS),
            ("1970-01-01", 0),
            ("2000-02-29", 951_782_400_000),
        ] {
            assert_eq!(parse(text, NOW_MS), Some(time), "{text}");
            if time.is_multiple_of(SECOND_MS) {
                assert_eq!(parse(&format_time(time), NOW_MS), Some(time), "{text}");
            }
        }

        assert_eq!(parse("-100y", NOW_MS), Some(0));
        for text in [
            "",
            "-",
            "ago",
            "soon",
            "10 apples ago",
            "-1h x",
            "2026-02-30",
            "2026-13-01",
            "2026-11",
            "1969-12-31",
            "24:00",
            "12:60",
            "12:30:60",
            "1:2:3:4",
            "Tue 2026-11-23",
            "@",
            "@x",
            "99999999999999999999y ago",
            "2026-11-23 noon",
        ] {
            assert_eq!(parse(text, NOW_MS), None, "{text}");
        }
        assert_eq!(parse("2026-11-23 ", NOW_MS), Some(midnight));
    }
}
