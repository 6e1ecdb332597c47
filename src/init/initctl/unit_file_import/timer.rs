//! Converts a timer to the schedule of a job. systemd.time(7) has the syntax of `OnCalendar=`.

use super::draft::Draft;
use super::syntax::UnitFile;
use super::values::{is_true, span};
use units::unit::literal;

/// The shorthands of `OnCalendar=`. systemd's week begins on Monday, and that of cron's `@weekly` on Sunday.
const SHORTHANDS: [(&str, &str); 9] = [
    ("minutely", "* * * * *"),
    ("hourly", "0 * * * *"),
    ("daily", "0 0 * * *"),
    ("weekly", "0 0 * * 1"),
    ("monthly", "0 0 1 * *"),
    ("quarterly", "0 0 1 1,4,7,10 *"),
    ("semiannually", "0 0 1 1,7 *"),
    ("yearly", "0 0 1 1 *"),
    ("annually", "0 0 1 1 *"),
];
/// The keys for one run some time after the boot.
const AT_START_KEYS: [&str; 3] = ["OnBootSec", "OnStartupSec", "OnActiveSec"];
const WEEKDAYS: [&str; 7] = ["monday", "tuesday", "wednesday", "thursday", "friday", "saturday", "sunday"];

/// The file name of the service that `timer` starts.
pub fn service_name(timer: &UnitFile) -> String {
    let named = timer.take_all("Timer", "Unit").pop().map(|name| timer.expand(name));
    named.filter(|name| !name.contains('/')).unwrap_or_else(|| format!("{}.service", timer.stem()))
}

/// Gives `unit` the first time of `timers` that a schedule can express, and names the others.
pub fn convert(timers: &[UnitFile], unit: &mut Draft) {
    for timer in timers {
        timer.take_all("Unit", "Description");

        let is_time = |key: &str| key == "OnCalendar" || key.starts_with("On") && key.ends_with("Sec");
        let mut times = timer.take_where(|setting| setting.section == "Timer" && is_time(&setting.key));
        // `OnCalendar` comes first, and the keys for the start last, because they need a schedule.
        times.sort_by_key(|time| (time.key != "OnCalendar", AT_START_KEYS.contains(&time.key.as_str())));

        for time in times {
            if AT_START_KEYS.contains(&time.key.as_str())
                && unit.has("schedule")
                && (unit.has("run-at-start") || unit.try_set("run-at-start", "true".to_owned()))
            {
                unit.note(format!("{}={}: the job runs at the start, without this delay", time.key, time.value));
                continue;
            }

            let (event, zone) = split_zone(&time.value);
            let schedule = match time.key.as_str() {
                "OnCalendar" => crontab(event),
                "OnUnitActiveSec" | "OnUnitInactiveSec" => span(&time.value).map(|span| format!("every {span}")),
                _ => None,
            };

            let is_converted =
                !unit.has("schedule") && schedule.is_some_and(|schedule| unit.try_set("schedule", literal(&schedule)));
            if !is_converted {
                unit.leave_out(&format!("{}={}", time.key, time.value));
            } else if time.key != "OnCalendar" {
                unit.note(format!("{}: the runs follow the clock, not the run before", time.key));
            } else if let Some(zone) = zone {
                unit.set(&format!("the time zone of OnCalendar={}", time.value), "time-zone", Some(literal(zone)));
            }
        }

        if timer.take_all("Timer", "Persistent").pop().is_some_and(is_true) && !unit.has("catch-up") {
            unit.set("Persistent", "catch-up", Some("true".to_owned()));
        }
    }

    if !timers.is_empty() && !unit.has("schedule") {
        unit.note("The timer has no time that fits a schedule: write one, and remove enabled = false".to_owned());
        unit.try_set("enabled", "false".to_owned());
    }
}

/// Splits the time zone off a calendar event. A last word that begins with a capital is the zone, unless it is the
/// only word or continues a list of weekdays.
fn split_zone(event: &str) -> (&str, Option<&str>) {
    let Some((rest, last_word)) = event.rsplit_once(' ') else { return (event, None) };
    let is_zone = last_word.starts_with(|letter: char| letter.is_ascii_uppercase()) && !rest.ends_with(',');
    if is_zone { (rest.trim_end(), Some(last_word)) } else { (event, None) }
}

/// The five fields of a crontab for a calendar event. `None` for seconds, years and the last days of a month.
fn crontab(event: &str) -> Option<String> {
    let event = event.to_ascii_lowercase();
    if let Some((_, fields)) = SHORTHANDS.iter().find(|(name, _)| *name == event) {
        return Some((*fields).to_owned());
    }
    let mut words = event.split_whitespace().peekable();
    let weekdays = match words.next_if(|word| word.starts_with(char::is_alphabetic)) {
        Some(word) => weekday_field(word)?,
        None => "*".to_owned(),
    };
    let date: Vec<&str> = words.next_if(|word| word.contains('-')).unwrap_or("*-*").split('-').collect();
    let time: Vec<&str> = words.next().unwrap_or("0:0").split(':').collect();
    let (["*", month, day] | [month, day]) = date.as_slice() else { return None };
    let ([hour, minute] | [hour, minute, "0" | "00"]) = time.as_slice() else { return None };
    // systemd needs both the day and the weekday to match, and cron only one of them.
    if words.next().is_some() || *day != "*" && weekdays != "*" {
        return None;
    }
    Some([field(minute, 59)?, field(hour, 23)?, field(day, 31)?, field(month, 12)?, weekdays].join(" "))
}

/// Converts `*`, or a list of `A`, `A..B`, `A/STEP` and `A..B/STEP`.
fn field(text: &str, max: u8) -> Option<String> {
    if text == "*" {
        return Some(text.to_owned());
    }
    let items: Vec<String> = text.split(',').map(|item| field_item(item, max)).collect::<Option<_>>()?;
    Some(items.join(","))
}

fn field_item(item: &str, max: u8) -> Option<String> {
    let number = |text: &str| text.parse::<u8>().ok();
    let (range, step) = match item.split_once('/') {
        Some((range, step)) => (range, Some(step)),
        None => (item, None),
    };

    let range = match range.split_once("..") {
        Some((first, last)) => format!("{}-{}", number(first)?, number(last)?),
        None if step.is_some() => format!("{}-{max}", number(range)?),
        None => number(range)?.to_string(),
    };
    match step {
        Some(step) => Some(format!("{range}/{}", number(step)?)),
        None => Some(range),
    }
}

/// Converts a list such as `Mon..Wed,Sunday`. Sunday is 7.
fn weekday_field(text: &str) -> Option<String> {
    let day = |name: &str| WEEKDAYS.iter().position(|day| *day == name || day.get(..3) == Some(name)).map(|at| at + 1);
    let item = |item: &str| match item.split_once("..").or_else(|| item.split_once('-')) {
        Some((first, last)) => Some(format!("{}-{}", day(first)?, day(last)?)),
        None => Some(day(item)?.to_string()),
    };
    Some(text.trim_end_matches(',').split(',').map(item).collect::<Option<Vec<_>>>()?.join(","))
}
