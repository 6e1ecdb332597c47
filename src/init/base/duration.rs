//! Converts durations from and to text, for the unit table and for messages.

use std::time::Duration;

/// How to write a duration, for the end of a message.
pub const SYNTAX_HINT: &str = "a whole number and ms, s, m or h, such as \"10s\" or \"1m30s\"";

/// The units, the largest first, with their milliseconds.
const UNITS: [(&str, u64); 4] = [("h", 3_600_000), ("m", 60_000), ("s", 1_000), ("ms", 1)];

/// The longest duration that is accepted: a year. Anything longer is a typo. The limit also keeps sums of durations
/// from overflowing.
const MAX_DURATION: Duration = Duration::from_secs(365 * 24 * 3600);

/// Parses a duration: `250ms`, `10s`, `1m30s`, `1h`, up to a year. Each unit may occur once, the largest first. `None`
/// for any other text.
pub fn parse(text: &str) -> Option<Duration> {
    let mut rest = text;
    let mut units = UNITS.as_slice();
    let mut millis = 0_u64;
    loop {
        let (number, after) = rest.split_at_checked(rest.bytes().take_while(u8::is_ascii_digit).count())?;
        let (unit, after) = after.split_at_checked(after.bytes().take_while(u8::is_ascii_alphabetic).count())?;
        let index = units.iter().position(|(name, _)| *name == unit)?;
        let (_, factor) = units.get(index)?;
        millis = number.parse::<u64>().ok()?.checked_mul(*factor)?.checked_add(millis)?;
        // Only smaller units may follow.
        units = units.get(index + 1..)?;
        rest = after;
        if rest.is_empty() {
            let span = Duration::from_millis(millis);
            return if span <= MAX_DURATION { Some(span) } else { None };
        }
    }
}

/// Formats `span` with at most two units: `250ms`, `1.5s`, `12s`, `3m10s`, `2h5m`, `3d4h`.
pub fn short(span: Duration) -> String {
    let millis = span.as_millis();
    let secs = span.as_secs();
    let pair = |big: u64, big_unit: &str, small: u64, small_unit: &str| match small {
        0 => format!("{big}{big_unit}"),
        small => format!("{big}{big_unit}{small}{small_unit}"),
    };
    match secs {
        0 => format!("{millis}ms"),
        1..10 if millis % 1000 >= 100 => format!("{secs}.{}s", millis % 1000 / 100),
        1..60 => format!("{secs}s"),
        60..3600 => pair(secs / 60, "m", secs % 60, "s"),
        3600..86_400 => pair(secs / 3600, "h", secs % 3600 / 60, "m"),
        _ => pair(secs / 86_400, "d", secs % 86_400 / 3600, "h"),
    }
}

pub fn format_secs(seconds: u64) -> String {
    if seconds == 0 { "0s".to_owned() } else { short(Duration::from_secs(seconds)) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_parsed_and_invalid_ones_are_refused() {
        assert_eq!(parse("250ms"), Some(Duration::from_millis(250)));
        assert_eq!(parse("10s"), Some(Duration::from_secs(10)));
        assert_eq!(parse("5m"), Some(Duration::from_secs(300)));
        assert_eq!(parse("1h"), Some(Duration::from_secs(3600)));
        assert_eq!(parse("0s"), Some(Duration::ZERO));
        assert_eq!(parse("1m10s"), Some(Duration::from_secs(70)));
        assert_eq!(parse("2h5m1s9ms"), Some(Duration::from_millis(7_501_009)));

        for bad in [
            "",
            "s",
            "10",
            "10 s",
            "-1s",
            "+1s",
            "1.5s",
            "1d",
            "1S",
            "10sec",
            "99999999999999999999s",
            "8761h",
            "١s",
            "1m30",
            "1m 30s",
            "30s1m",
            "1s1s",
            "1m-1s",
            "8760h1ms",
            "18446744073709551615ms1ms",
        ] {
            assert_eq!(parse(bad), None, "{bad}");
        }
        assert_eq!(parse("18446744073709551615h"), None);
    }

    #[test]
    fn durations_are_formatted_with_at_most_two_units() {
        let shown = |millis| short(Duration::from_millis(millis));
        assert_eq!(shown(0), "0ms");
        assert_eq!(shown(250), "250ms");
        assert_eq!(shown(1_050), "1s");
        assert_eq!(shown(1_500), "1.5s");
        assert_eq!(shown(12_900), "12s");
        assert_eq!(shown(60_000), "1m");
        assert_eq!(shown(190_000), "3m10s");
        assert_eq!(shown(7_500_000), "2h5m");
        assert_eq!(shown(273_600_000), "3d4h");
    }
}
