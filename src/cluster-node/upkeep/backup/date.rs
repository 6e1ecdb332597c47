//! Times in UTC, as restic and the owner write them.

use std::time::Duration;

use tz::UtcDateTime;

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
    let text = text.strip_suffix('Z').unwrap_or(text);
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
    use super::{UnixTime, format, parse_end, parse_stamp};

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
