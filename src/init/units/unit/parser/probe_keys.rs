//! Parses the keys `ready` and `health`.

use std::time::Duration;

use toml::de::{DeTable, DeValue};

use super::diagnostic::quoted;
use super::draft::Draft;
use super::value::{Field, Value, integer};
use crate::unit::table::readiness::{Health, Probe, Ready};
use base::duration;
use base::text::number;

/// The minimum interval between two probes, which limits their CPU load.
const MIN_PROBE_INTERVAL: Duration = Duration::from_millis(10);

/// The default interval of `health`.
const DEFAULT_HEALTH_INTERVAL: Duration = Duration::from_secs(10);

/// Parses `ready`: a word, or a table with a probe.
pub(crate) fn ready(field: &mut Field<'_>, draft: &mut Draft) {
    if let DeValue::Table(parts) = field.value.get_ref() {
        if let Some(probe) = parse_probe(field, parts, Probe::default(), None) {
            draft.unit.ready = Ready::Probe(probe);
        }
        return;
    }

    match field.value.get_ref().as_str() {
        Some("exec") => draft.unit.ready = Ready::Exec,
        Some("notify") => draft.unit.ready = Ready::Notify,
        Some(text) if text.starts_with("fd:") => {
            match number::<u8>(text.trim_start_matches("fd:")).filter(|number| *number >= 3) {
                Some(number) => draft.unit.ready = Ready::Fd(number),
                None => {
                    let cause = format!("{} is not a free descriptor", quoted(text));
                    field.refuse(field.value, cause, "write \"fd:3\" to \"fd:255\": 0 to 2 are its input and output");
                }
            }
        }
        _ => field.wrong(field.value),
    }
}

pub(crate) fn health(field: &mut Field<'_>, draft: &mut Draft) {
    let DeValue::Table(parts) = field.value.get_ref() else { return field.wrong(field.value) };
    let mut fails = 3;
    let defaults = Probe { every: DEFAULT_HEALTH_INTERVAL, ..Probe::default() };
    if let Some(probe) = parse_probe(field, parts, defaults, Some(&mut fails)) {
        draft.unit.health = Some(Health { probe, fails });
    }
}

/// Parses a table with a probe. `defaults` fills in missing keys. The key `fails` is stored in `fails`;
/// if that is `None`, as for `ready`, the key is refused.
fn parse_probe<'a>(
    field: &mut Field<'a>,
    parts: &'a DeTable<'a>,
    defaults: Probe,
    mut fails: Option<&mut u32>,
) -> Option<Probe> {
    let mut argv = None;
    let mut probe = defaults;

    for (name, value) in parts {
        let name = name.get_ref().as_ref();
        match (name, &mut fails) {
            ("probe", _) => argv = command(field, value),
            ("every" | "timeout", _) => {
                match value.get_ref().as_str().and_then(duration::parse).filter(|span| *span >= MIN_PROBE_INTERVAL) {
                    Some(span) if name == "every" => probe.every = span,
                    Some(span) => probe.timeout = span,
                    None => {
                        let cause = format!("{name} is not a duration of at least 10ms");
                        field.refuse(value, cause, "write one such as \"1s\"");
                    }
                }
            }
            ("fails", Some(fails)) => match integer(value).filter(|count| (1..=100).contains(count)) {
                Some(count) => **fails = count,
                None => field.refuse(value, "fails is not a number from 1 to 100", "write one such as 3"),
            },
            (other, Some(_)) => field.unknown(value, "word", other, &["probe", "every", "timeout", "fails"]),
            (other, None) => field.unknown(value, "word", other, &["probe", "every", "timeout"]),
        }
    }

    if !parts.contains_key("probe") {
        field.refuse(field.value, "it has no probe", "write { probe = [\"prog\", \"arg\"] }");
    }
    Some(Probe { argv: argv?, ..probe })
}

/// Parses the command of a probe.
fn command<'a>(field: &mut Field<'a>, value: &'a Value<'a>) -> Option<Vec<String>> {
    let DeValue::Array(items) = value.get_ref() else {
        field.refuse(
            value,
            "probe is not a list of texts",
            "write a list such as [\"prog\", \"arg\"]; no shell splits it",
        );
        return None;
    };
    let argv: Vec<String> = items.iter().filter_map(|item| field.text_at(item)).map(str::to_owned).collect();
    if argv.first().is_none_or(|program| program.trim().is_empty()) {
        field.refuse(value, "probe has no program", "write the program and its arguments");
        return None;
    }
    (argv.len() == items.len()).then_some(argv)
}
