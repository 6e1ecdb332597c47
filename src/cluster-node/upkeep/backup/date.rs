//! Times in UTC, as restic and the owner write them.

use std::time::Duration;

use tz::UtcDateTime;

use crate::zone::Zone;
use base::UnixTime;
use base::text::number;
use k3s_policy::renewal::certificates::parse_api_time;

const DAY_SECS: u64 = 86_400;

pub const DAY: Duration = Duration::from_secs(DAY_SECS);

/// The number of the day of `time`, counted from 1970.
pub(super) const fn day_number(time: UnixTime) -> u64 {
    time.secs() / DAY_SECS
}

/// Formats a time as `2026-03-01T02:00:00`.
pub fn format(time: UnixTime) -> String {
    let secs = i64::try_from(time.secs()).unwrap_or(i64::MAX);
    let mut text = UtcDateTime::from_timespec(secs, 0).unwrap_or(UtcDateTime::MAX).to_string();
    text.truncate(text.len() - ".000000000Z".len());
    text
}

/// Parses a day, a minute or a second, and returns its last second. The text is a prefix of what [`format()`] writes.
pub fn parse_end(text: &str) -> Option<UnixTime> {
    let text = text.trim_suffix('Z');
    // The lengths of a date, of a date with minutes, and of one with seconds.
    if ![10, 16, 19].contains(&text.len()) {
        return None;
    }

    // Completes the text with the time of day that it lacks.
    let rest = "0000-00-00T23:59:59".get(text.len()..)?;
    parse(&format!("{}{rest}", text.replace(' ', "T")))
}

/// Parses RFC 3339, without the fraction of a second.
pub fn parse_stamp(text: &str) -> Option<UnixTime> {
    let (time, rest) = text.split_at_checked(19)?;
    let zone = rest.trim_start_matches(|letter: char| letter == '.' || letter.is_ascii_digit());

    match zone.chars().next()? {
        'Z' => parse(time),
        '+' => parse(time)?.secs().checked_sub(offset_secs(zone)?).map(UnixTime::from_secs),
        '-' => Some(parse(time)? + Duration::from_secs(offset_secs(zone)?)),
        _ => None,
    }
}

/// The time of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FileTime {
    pub time: UnixTime,
    nanos: u32,
}

impl FileTime {
    /// Parses RFC 3339.
    pub fn parse(text: &str) -> Option<FileTime> {
        let fraction = text.get(19..)?.strip_prefix('.').unwrap_or_default();
        let digits = fraction.chars().take_while(char::is_ascii_digit).chain(std::iter::repeat('0')).take(9);
        Some(FileTime { time: parse_stamp(text)?, nanos: String::from_iter(digits).parse().ok()? })
    }

    /// Whether it equals this time of stat(2).
    pub fn is(self, secs: i64, nanos: i64) -> bool {
        u64::try_from(secs) == Ok(self.time.secs()) && nanos == i64::from(self.nanos)
    }
}

/// The last second of the day before that of `now`, in `zone`.
pub fn end_of_yesterday(now: UnixTime, zone: &Zone) -> UnixTime {
    let local = |time: UnixTime| time.secs().saturating_add_signed(zone.offset(time).into());
    let midnight = local(now) / DAY_SECS * DAY_SECS;

    // The offset may have changed since midnight.
    let utc = |near: UnixTime| midnight.saturating_add_signed((-zone.offset(near)).into()).saturating_sub(1);
    UnixTime::from_secs(utc(UnixTime::from_secs(utc(now))))
}

/// The size in seconds of the offset `+HH:MM` or `-HH:MM`, without its sign.
fn offset_secs(zone: &str) -> Option<u64> {
    let hours = number::<u64>(zone.get(1..3)?)?;
    let minutes = number::<u64>(zone.get(4..6)?)?;
    Some(hours * 3600 + minutes * 60)
}

fn parse(text: &str) -> Option<UnixTime> {
    parse_api_time(&format!("{text}Z"))
}

#[cfg(test)]
mod tests {
    use super::{FileTime, UnixTime, Zone, end_of_yesterday, format, parse_end, parse_stamp};

    #[test]
    fn yesterday_ends_at_the_local_midnight() {
        let now = parse_end("2026-03-02T01:00").unwrap();
        let ends = [0, 2, -5].map(|hours| format(end_of_yesterday(now, &Zone::fixed(hours * 3600))));
        assert_eq!(ends, ["2026-03-01T23:59:59", "2026-03-01T21:59:59", "2026-03-01T04:59:59"]);
    }

    #[test]
    fn the_time_of_a_file_has_nanoseconds() {
        assert!(FileTime::parse("1970-01-01T00:00:07.05Z").unwrap().is(7, 50_000_000));
        assert!(FileTime::parse("1970-01-01T01:00:07+01:00").unwrap().is(7, 0));
    }

    #[test]
    fn a_date_stands_for_its_end_and_an_impossible_one_is_refused() {
        assert_eq!(parse_end("2024-02-29"), Some(UnixTime::from_secs(1_709_251_199)));
        assert_eq!(parse_end("2026-01-01 02:30").map(format).as_deref(), Some("2026-01-01T02:30:59"));
        for text in ["2026-02-29", "2026-13-01", "2026-01", "30.12.2026", "2026-01-01T24:00", "0000-01-01", ""] {
            assert_eq!(parse_end(text), None, "{text}");
        }
    }

    #[test]
    fn a_stamp_may_have_any_zone() {
        for text in ["2024-02-29T23:59:59.458754825Z", "2024-03-01T01:29:59+01:30", "2024-02-29T18:59:59.4-05:00"] {
            assert_eq!(parse_stamp(text), Some(UnixTime::from_secs(1_709_251_199)), "{text}");
        }
    }
}
