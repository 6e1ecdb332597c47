//! Parses a `schedule`: the five fields of a crontab, its names for common times, and `every` with a duration.

use base::duration;

/// The times at which a job runs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Schedule {
    /// At these minutes of the local time.
    At(Times),
    /// Each time that Unix time is a multiple of this many seconds.
    Every(i64),
}

/// The five fields of a crontab. Each number is a set: bit N stands for the value N.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Times {
    /// 0 to 59.
    pub minutes: u64,
    /// 0 to 23.
    pub hours: u64,
    /// 1 to 31.
    pub days: u64,
    /// 1 to 12.
    pub months: u64,
    /// 0 (Sunday) to 6.
    pub weekdays: u64,
    /// Neither the field of the days nor that of the weekdays begins with `*`: then a day counts if it matches either
    /// field, as in cron.
    pub either: bool,
    /// The field of the minutes or of the hours begins with `*`: the job follows the clock through a change to or from
    /// daylight saving time. Other jobs run once for each of their times.
    pub follows_clock: bool,
}

/// An error in a schedule: its cause, and what to do.
pub type ParseError = (String, String);

/// What can be written, for the end of a message.
pub const SYNTAX_HINT: &str =
    "write \"MINUTE HOUR DAY MONTH WEEKDAY\" such as \"0 3 * * *\", \"@daily\" or \"every 15m\"";

/// The names of common times.
const NICKNAMES: [(&str, &str); 7] = [
    ("@yearly", "0 0 1 1 *"),
    ("@annually", "0 0 1 1 *"),
    ("@monthly", "0 0 1 * *"),
    ("@weekly", "0 0 * * 0"),
    ("@daily", "0 0 * * *"),
    ("@midnight", "0 0 * * *"),
    ("@hourly", "0 * * * *"),
];

const MONTHS: [&str; 12] = ["jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec"];
const WEEKDAYS: [&str; 7] = ["sun", "mon", "tue", "wed", "thu", "fri", "sat"];
/// The maximum number of days of each month.
const MAX_MONTH_DAYS: [u32; 12] = [31, 29, 31, 30, 31, 30, 31, 31, 30, 31, 30, 31];

/// One of the five fields.
struct Field {
    /// The name for messages, with its article.
    name: &'static str,
    min: u32,
    max: u32,
    /// The names of its values, from `min` on.
    names: &'static [&'static str],
}

const FIELDS: [Field; 5] = [
    Field { name: "a minute", min: 0, max: 59, names: &[] },
    Field { name: "an hour", min: 0, max: 23, names: &[] },
    Field { name: "a day of the month", min: 1, max: 31, names: &[] },
    Field { name: "a month", min: 1, max: 12, names: &MONTHS },
    // 7 is Sunday, too.
    Field { name: "a weekday", min: 0, max: 7, names: &WEEKDAYS },
];

impl Schedule {
    /// Parses a schedule.
    ///
    /// # Errors
    /// The error in it.
    pub fn parse(text: &str) -> Result<Schedule, ParseError> {
        let text = text.trim().to_ascii_lowercase();
        if let Some(span) = text.strip_prefix("every ") {
            let span = duration::parse(span.trim()).filter(|span| span.subsec_nanos() == 0 && !span.is_zero());
            let seconds = span.and_then(|span| i64::try_from(span.as_secs()).ok());
            let remedy = "write a whole number and s, m or h, such as \"every 15m\"".to_owned();
            return seconds
                .map(Schedule::Every)
                .ok_or_else(|| (format!("{text:?} has no duration of seconds"), remedy));
        }

        if text == "@reboot" {
            let remedy = "remove it: a oneshot runs at each start, and a job with run-at-start = true";
            return Err(("@reboot is not a time".to_owned(), remedy.to_owned()));
        }
        if text.starts_with("cron_tz=") || text.starts_with("tz=") {
            return Err(("it begins with a time zone".to_owned(), "write that as time-zone = \"NAME\"".to_owned()));
        }

        let text = NICKNAMES.iter().find(|(name, _)| *name == text).map_or(text.as_str(), |(_, fields)| fields);
        let tokens: Vec<&str> = text.split_ascii_whitespace().collect();
        let [minute, hour, day, month, weekday] = tokens.as_slice() else {
            let cause = match tokens.len() {
                0 | 1 => format!("{text:?} is not a time"),
                count => format!("it has {count} fields, not five"),
            };
            return Err((cause, SYNTAX_HINT.to_owned()));
        };

        let [minute_field, hour_field, day_field, month_field, weekday_field] = &FIELDS;
        let is_wildcard = |word: &str| word.starts_with('*');
        let weekdays = weekday_field.read(weekday)?;
        let times = Times {
            minutes: minute_field.read(minute)?,
            hours: hour_field.read(hour)?,
            days: day_field.read(day)?,
            months: month_field.read(month)?,
            // Bit 7 is Sunday, too, and is folded into bit 0.
            weekdays: (weekdays | weekdays >> 7) & 0x7f,
            either: !is_wildcard(day) && !is_wildcard(weekday),
            follows_clock: is_wildcard(minute) || is_wildcard(hour),
        };

        let first_day = times.days.trailing_zeros();
        let has_such_day =
            (1..).zip(MAX_MONTH_DAYS).any(|(month, length)| times.months >> month & 1 == 1 && first_day <= length);
        if !has_such_day && !times.either {
            return Err((format!("no such month has a day {first_day}"), "write another day or month".to_owned()));
        }
        Ok(Schedule::At(times))
    }
}

impl Field {
    /// Parses a field: a list of values, ranges and steps.
    fn read(&self, text: &str) -> Result<u64, ParseError> {
        text.split(',').try_fold(0, |set, part| Ok(set | self.part(part)?))
    }

    /// Parses one part of the list: `*`, `5`, `1-5`, each with or without a step `/2`.
    fn part(&self, part: &str) -> Result<u64, ParseError> {
        let (range, step) = part.split_once('/').map_or((part, None), |(range, step)| (range, Some(step)));
        let is_weekday = self.max == 7;
        // For weekdays `*` ends at 6, because 7 is Sunday again.
        let (first, last) = match range.split_once('-') {
            _ if range == "*" => (self.min, if is_weekday { 6 } else { self.max }),
            Some((first, last)) => (self.value(first)?, self.value(last)?),
            None if step.is_some() => (self.value(range)?, self.max),
            None => (self.value(range)?, self.value(range)?),
        };

        // Sunday ends a week as well as it begins one.
        let last = if is_weekday && last == 0 && first > 0 { 7 } else { last };
        if first > last {
            let remedy = format!("write it as two ranges, such as \"{first}-{},{}-{last}\"", self.max, self.min);
            return Err((format!("{range:?} ends before it begins"), remedy));
        }

        let step = match step.map(str::parse::<usize>) {
            None => 1,
            Some(Ok(step)) if step > 0 => step,
            Some(_) => return Err((format!("{part:?} has no step"), "write one such as \"*/5\"".to_owned())),
        };
        Ok((first..=last).step_by(step).fold(0, |set, value| set | 1 << value))
    }

    /// Parses a number, or the name of a month or weekday.
    fn value(&self, word: &str) -> Result<u32, ParseError> {
        let value = if word.bytes().all(|byte| byte.is_ascii_digit()) {
            word.parse::<u32>().ok()
        } else {
            (self.min..).zip(self.names).find(|(_, name)| **name == word).map(|(value, _)| value)
        };
        if let Some(value) = value
            && (self.min..=self.max).contains(&value)
        {
            return Ok(value);
        }

        let names = match self.names {
            [first, .., last] => format!(", or {first} to {last}"),
            _ => String::new(),
        };
        let remedy = format!("write a number from {} to {}{names}", self.min, self.max);
        Err((format!("{word:?} is not {}", self.name), remedy))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn times(text: &str) -> Times {
        match Schedule::parse(text) {
            Ok(Schedule::At(times)) => times,
            other => panic!("{text}: {other:?}"),
        }
    }

    fn set(values: impl IntoIterator<Item = u32>) -> u64 {
        values.into_iter().fold(0, |set, value| set | 1 << value)
    }

    #[test]
    fn fields_as_in_a_crontab() {
        let night = times("0 3 * * *");
        assert_eq!(night.minutes, set([0]));
        assert_eq!(night.hours, set([3]));
        assert_eq!(night.days, set(1..=31));
        assert_eq!(night.months, set(1..=12));
        assert_eq!(night.weekdays, set(0..=6));
        assert!(!night.either);
        assert!(!night.follows_clock);

        let odd = times("*/20,5 8-18/5 1,15 Jan-mar,DEC Mon-Fri");
        assert_eq!(odd.minutes, set([0, 5, 20, 40]));
        assert_eq!(odd.hours, set([8, 13, 18]));
        assert_eq!(odd.days, set([1, 15]));
        assert_eq!(odd.months, set([1, 2, 3, 12]));
        assert_eq!(odd.weekdays, set(1..=5));
        assert!(odd.either);
        assert!(odd.follows_clock);

        assert_eq!(times("5/20 * * * *").minutes, set([5, 25, 45]));
        for sunday in ["0", "7", "sun"] {
            assert_eq!(times(&format!("0 0 * * {sunday}")).weekdays, set([0]), "{sunday}");
        }
        for weekend in ["sat-sun", "6-7", "6,0"] {
            assert_eq!(times(&format!("0 0 * * {weekend}")).weekdays, set([0, 6]), "{weekend}");
        }
        assert_eq!(times("0 0 * * */2").weekdays, set([0, 2, 4, 6]));

        assert_eq!(times("@Daily"), times("0 0 * * *"));
        assert_eq!(times("@hourly"), times("0 * * * *"));
        assert_eq!(times("0 0 31 2 mon").weekdays, set([1]));
        assert_eq!(Schedule::parse("every 15m"), Ok(Schedule::Every(900)));
        assert_eq!(Schedule::parse("every 1s"), Ok(Schedule::Every(1)));
    }

    #[test]
    fn mistakes_name_the_field() {
        let cases = [
            ("", "\"\" is not a time"),
            ("daily", "\"daily\" is not a time"),
            ("@reboot", "@reboot is not a time"),
            ("0 3 * *", "it has 4 fields, not five"),
            ("0 0 3 * * *", "it has 6 fields, not five"),
            ("60 3 * * *", "\"60\" is not a minute"),
            ("0 24 * * *", "\"24\" is not an hour"),
            ("0 0 0 * *", "\"0\" is not a day of the month"),
            ("0 0 * 13 *", "\"13\" is not a month"),
            ("0 0 * * someday", "\"someday\" is not a weekday"),
            ("0 0 L * *", "\"l\" is not a day of the month"),
            ("+5 0 * * *", "\"+5\" is not a minute"),
            ("0 22-2 * * *", "\"22-2\" ends before it begins"),
            ("*/0 * * * *", "\"*/0\" has no step"),
            ("*/x * * * *", "\"*/x\" has no step"),
            ("0 0 30 2 *", "no such month has a day 30"),
            ("0 0 31 4,jun *", "no such month has a day 31"),
            ("every", "\"every\" is not a time"),
            ("every 0s", "\"every 0s\" has no duration of seconds"),
            ("every 1500ms", "\"every 1500ms\" has no duration of seconds"),
            ("every day", "\"every day\" has no duration of seconds"),
        ];

        for (text, cause) in cases {
            assert_eq!(Schedule::parse(text).expect_err(text).0, cause, "{text}");
        }
    }
}
