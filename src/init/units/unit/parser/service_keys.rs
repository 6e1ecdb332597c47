//! Parses the keys of a unit that do not set attributes of its process. Most functions parse the key of the same name.
//! An invalid value is reported, and sets nothing.

use std::collections::BTreeMap;
use std::time::Duration;

use toml::de::DeValue;

use super::diagnostic::quoted;
use super::draft::{Draft, Reference};
use super::size;
use super::value::{Field, Value, integer};
use crate::jobs::Schedule;
use crate::unit::{Backoff, ExitRule, GiveUp, GiveUpAction, Log, Supervisor, When};
use base::{Signal, duration, signal, suggest};

/// Parses a list of unit names. After a wrong name, the others are still checked.
pub fn references(field: &mut Field<'_>, may_be_optional: bool) -> Option<Vec<Reference>> {
    let mut references: Vec<Reference> = Vec::new();
    let items = field.list()?;

    for item in items {
        let Some(text) = field.text_at(item) else { continue };
        let (name, optional) = text.strip_suffix('?').map_or((text, false), |name| (name, true));
        if optional && !may_be_optional {
            field.refuse(
                item,
                format!("{} ends in ?, which is only allowed in needs", quoted(text)),
                format!("write {}", quoted(name)),
            );
        } else if references.iter().any(|other| other.name == name) {
            field.refuse(item, format!("{} is listed twice", quoted(name)), "remove one");
        } else {
            references.push(Reference { name: name.to_owned(), optional, position: field.position(item) });
        }
    }

    Some(references)
}

pub fn when(field: &mut Field<'_>, draft: &mut Draft) {
    let DeValue::Table(conditions) = field.value.get_ref() else { return field.wrong(field.value) };
    let mut when = When::default();

    for (name, value) in conditions {
        let text = |field: &mut Field<'_>| match value.get_ref().as_str() {
            Some(text) if !text.is_empty() && !text.contains('\0') => Some(text.to_owned()),
            _ => {
                field.refuse(value, format!("{} is not a text", name.get_ref()), "write a text that is not empty");
                None
            }
        };

        match name.get_ref().as_ref() {
            "env" => when.env = text(field),
            "program" => when.program = text(field),
            "path" => when.path = text(field),
            "container" => {
                when.container = value.get_ref().as_bool();
                if when.container.is_none() {
                    field.refuse(value, "container is neither true nor false", "write true or false");
                }
            }
            other => {
                field.unknown(value, "condition", other, &["env", "program", "path", "container"]);
            }
        }
    }

    draft.unit.when = when;
}

pub fn backoff(field: &mut Field<'_>, draft: &mut Draft) {
    let Some(text) = field.text() else { return };
    let (first, cap) = text.split_once("..").unwrap_or((text, text));
    match (duration::parse(first), duration::parse(cap)) {
        (Some(first), Some(_)) if first < MIN_BACKOFF => {
            field.reject(field.value, format!("{} starts below 1ms", quoted(text)));
        }
        (Some(first), Some(cap)) if first > cap => {
            field.refuse(field.value, format!("{} ends before it starts", quoted(text)), "write the shorter one first");
        }
        (Some(first), Some(cap)) => draft.unit.backoff = Backoff { first, cap },
        _ => {
            let cause = format!("{} is not two durations", quoted(text));
            field.reject(field.value, cause);
        }
    }
}

/// The shortest delay between two starts.
const MIN_BACKOFF: Duration = Duration::from_millis(1);

/// Parses a list of exit codes and signal names.
pub fn exit_rules(field: &mut Field<'_>) -> Option<Vec<ExitRule>> {
    let mut rules = Vec::new();
    for item in field.list()? {
        let rule = match item.get_ref() {
            DeValue::String(name) => signal_named(field, item, name).map(ExitRule::Signal),
            DeValue::Integer(number) => {
                let code = integer(item);
                if code.is_none() {
                    field.refuse(item, format!("{number} is not an exit code"), "write a number from 0 to 255");
                }
                code.map(ExitRule::Code)
            }
            _ => {
                field.wrong(item);
                None
            }
        };

        match rule {
            Some(rule) if rules.contains(&rule) => field.refuse(item, "it is listed twice", "remove one"),
            Some(rule) => rules.push(rule),
            None => {}
        }
    }

    Some(rules)
}

/// Parses a duration or `"none"`. A duration of zero is refused with the reason `why`.
pub fn optional_timeout(field: &mut Field<'_>, why: &str) -> Option<Option<Duration>> {
    if field.value.get_ref().as_str() == Some("none") {
        return Some(None);
    }
    let timeout = timeout(field)?;
    if timeout.is_zero() {
        field.reject(field.value, why);
        return None;
    }
    Some(Some(timeout))
}

pub fn timeout(field: &mut Field<'_>) -> Option<Duration> {
    if let DeValue::Integer(number) = field.value.get_ref() {
        field.refuse(field.value, format!("{number} has no unit of time"), format!("write \"{number}s\" for seconds"));
        return None;
    }
    let text = field.text()?;
    let timeout = duration::parse(text);
    if timeout.is_none() {
        field.refuse(
            field.value,
            format!("{} is not a duration", quoted(text)),
            format!("write {}", duration::SYNTAX_HINT),
        );
    }
    timeout
}

pub fn stop_signal(field: &mut Field<'_>, draft: &mut Draft) {
    let Some(name) = field.text() else { return };
    if let Some(signal) = signal_named(field, field.value, name) {
        draft.unit.stop_signal = signal;
    }
}

pub fn reload_signal(field: &mut Field<'_>, draft: &mut Draft) {
    let Some(name) = field.text() else { return };
    match signal_named(field, field.value, name) {
        // KILL and STOP cannot be caught.
        Some(Signal(libc::SIGKILL | libc::SIGSTOP)) => {
            field.reject(field.value, "no process can take that as a request");
        }
        Some(signal) => draft.unit.reload_signal = Some(signal),
        None => {}
    }
}

/// Finds the signal `name`. An unknown name is reported as an error at `at`.
pub(crate) fn signal_named(field: &mut Field<'_>, at: &Value<'_>, name: &str) -> Option<Signal> {
    let signal = signal::parse(name);
    if signal.is_none() {
        let bare = match name.split_at_checked("SIG".len()) {
            Some((prefix, rest)) if prefix.eq_ignore_ascii_case("SIG") => rest,
            _ => name,
        };
        let next = suggest::meant(bare, signal::names(), || {
            "write a name such as \"TERM\", \"SIGINT\" or \"RTMIN+3\"".to_owned()
        });
        field.refuse(at, format!("{} is not a signal", quoted(name)), next);
    }
    signal
}

pub fn env(field: &mut Field<'_>, draft: &mut Draft) {
    variables(field, &mut draft.unit.env, "is not a text", |_| true);
}

pub fn secrets(field: &mut Field<'_>, draft: &mut Draft) {
    let what = "has no path that begins with /";
    variables(field, &mut draft.unit.attributes.secrets, what, |path| path.starts_with('/'));
}

/// Parses a table of variables into `to`. `is_valid` validates a value, and `what` is the message for an invalid one.
fn variables(field: &mut Field<'_>, to: &mut BTreeMap<String, String>, what: &str, is_valid: fn(&str) -> bool) {
    let DeValue::Table(variables) = field.value.get_ref() else { return field.wrong(field.value) };
    to.clear();
    for (name, value) in variables {
        let name = name.get_ref().as_ref();
        if name.is_empty() || name.contains(['=', '\0']) {
            field.refuse(value, format!("{} is not a variable name", quoted(name)), "write a name without =");
            continue;
        }
        match value.get_ref().as_str() {
            Some(text) if !text.contains('\0') && is_valid(text) => {
                to.insert(name.to_owned(), text.to_owned());
            }
            _ => field.reject(value, format!("{} {what}", quoted(name))),
        }
    }
}

pub fn schedule(field: &mut Field<'_>, draft: &mut Draft) {
    let Some(text) = field.text() else { return };
    match Schedule::parse(text) {
        Ok(_) => draft.unit.schedule = Some(text.to_owned()),
        Err((cause, next)) => field.refuse(field.value, cause, next),
    }
}

pub fn time_zone(field: &mut Field<'_>, draft: &mut Draft) {
    let Some(text) = field.text() else { return };
    if text.is_empty() || text.len() > MAX_DESCRIPTION_BYTES || !text.bytes().all(|byte| byte.is_ascii_graphic()) {
        return field.reject(field.value, "it is not one word");
    }
    draft.unit.time_zone = Some(text.to_owned());
}

pub fn description(field: &mut Field<'_>, draft: &mut Draft) {
    let Some(text) = field.text() else { return };
    if text.len() > MAX_DESCRIPTION_BYTES || text.chars().any(char::is_control) {
        return field.reject(field.value, "it is too long, or not one line");
    }
    draft.unit.description = text.to_owned();
}

/// The longest description in bytes: it is a column of the status table.
const MAX_DESCRIPTION_BYTES: usize = 200;

/// The largest value of `after`. The time of each failure is stored.
const MAX_FAILURES: u32 = 100;

/// Parses `give-up`: a table, or `never`.
pub(crate) fn give_up(field: &mut Field<'_>, draft: &mut Draft) {
    if field.value.get_ref().as_str() == Some("never") {
        draft.unit.give_up = None;
        return;
    }
    let DeValue::Table(parts) = field.value.get_ref() else { return field.wrong(field.value) };

    let mut rule = GiveUp::default();
    draft.give_up_parts = (parts.contains_key("after"), parts.contains_key("within"));

    for (name, value) in parts {
        match name.get_ref().as_ref() {
            "after" => match integer(value).filter(|number| (1..=MAX_FAILURES).contains(number)) {
                Some(number) => rule.after = number,
                None => field.refuse(value, "after is not a number of failures", "write a number from 1 to 100"),
            },
            "within" => match value.get_ref().as_str().and_then(duration::parse).filter(|span| !span.is_zero()) {
                Some(span) => rule.within = span,
                None => field.refuse(value, "within is not a duration", format!("write {}", duration::SYNTAX_HINT)),
            },
            "then" => match value.get_ref().as_str().and_then(GiveUpAction::named) {
                Some(then) => rule.then = then,
                None => field.refuse(value, "then is none of its values", "write \"stay\", \"shutdown\" or \"reboot\""),
            },
            other => field.unknown(value, "word", other, &["after", "within", "then"]),
        }
    }

    draft.unit.give_up = Some(rule);
}

pub(crate) fn supervisor(field: &mut Field<'_>, draft: &mut Draft) {
    let DeValue::Table(parts) = field.value.get_ref() else { return field.wrong(field.value) };
    let mut rules = Supervisor::default();

    for (name, value) in parts {
        match name.get_ref().as_ref() {
            "start-time" => match value.get_ref().as_str().and_then(duration::parse) {
                Some(span) => rules.start_time = span,
                None => field.refuse(value, "start-time is not a duration", format!("write {}", duration::SYNTAX_HINT)),
            },
            "start-retries" => match integer(value) {
                Some(number) => rules.start_retries = number,
                None => field.refuse(value, "start-retries is not a number of retries", "write a number such as 3"),
            },
            "kill-group" => match value.get_ref().as_bool() {
                Some(kills) => rules.kills_group = kills,
                None => field.refuse(value, "kill-group is none of its values", "write true or false"),
            },
            "sets-status" => match value.get_ref().as_bool() {
                Some(sets) => rules.sets_status = sets,
                None => field.refuse(value, "sets-status is none of its values", "write true or false"),
            },
            "stop-group" => rules.stop_group = field.text_at(value).map(str::to_owned),
            other => field.unknown(
                value,
                "word",
                other,
                &["start-time", "start-retries", "kill-group", "sets-status", "stop-group"],
            ),
        }
    }

    draft.unit.supervisor = Some(Box::new(rules));
}

/// The smallest `size` of a log file. `logd` writes up to this much at once, so a smaller file would be rotated at
/// every write.
const MIN_FILE_BYTES: u64 = 64 << 10;

/// The largest `size` of a log file. A larger one is a typo.
const MAX_FILE_BYTES: u64 = 1 << 30;

/// The maximum number of rotated files.
const MAX_ROTATED_FILES: u16 = 99;

/// Parses `log`: a word, or a table with the size and the number of files, and whether lines have a prefix.
pub(crate) fn log(field: &mut Field<'_>, draft: &mut Draft) {
    let DeValue::Table(parts) = field.value.get_ref() else {
        match field.value.get_ref().as_str() {
            Some("file") => draft.unit.log = Log::default(),
            Some("inherit") => draft.unit.log = Log::Inherit,
            Some("none") => draft.unit.log = Log::Null,
            _ => field.wrong(field.value),
        }
        return;
    };

    let Log::File { mut size, mut keep, mut bare } = Log::default() else { return };
    for (name, value) in parts {
        match name.get_ref().as_ref() {
            "size" => match value.get_ref().as_str().map(|text| (text, size::parse(text))) {
                Some((_, Some(bytes))) if (MIN_FILE_BYTES..=MAX_FILE_BYTES).contains(&bytes) => size = bytes,
                Some((text, Some(_))) => {
                    field.refuse(
                        value,
                        format!("{} is too small or too large", quoted(text)),
                        "write \"64K\" to \"1G\"",
                    );
                }
                Some((text, None)) => {
                    field.refuse(
                        value,
                        format!("{} is not a size", quoted(text)),
                        format!("write {}", size::SYNTAX_HINT),
                    );
                }
                None => field.refuse(value, "size is not a text", format!("write {}", size::SYNTAX_HINT)),
            },
            "keep" => match integer(value).filter(|number| *number <= MAX_ROTATED_FILES) {
                Some(number) => keep = number,
                None => field.refuse(value, "keep is not a number of files", "write a number from 0 to 99"),
            },
            "prefix" => match value.get_ref().as_bool() {
                Some(prefix) => bare = !prefix,
                None => field.refuse(value, "prefix is neither true nor false", "write true or false"),
            },
            other => field.unknown(value, "word", other, &["size", "keep", "prefix"]),
        }
    }

    draft.unit.log = Log::File { size, keep, bare };
}
