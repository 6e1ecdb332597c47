//! Parses the keys `forward` and `rewrite`.

use toml::de::DeValue;

use super::diagnostic::quoted;
use super::draft::Draft;
use super::service_keys::signal_named;
use super::value::Field;
use crate::unit::table::Rewrite;
use base::signal;

pub(crate) fn forward(field: &mut Field<'_>, draft: &mut Draft) {
    let Some(names) = field.texts() else { return };
    let mut signals = Vec::new();
    for (name, at) in names {
        let Some(signal) = signal_named(field, at, name) else { continue };
        if signal::NEVER_FORWARDED.contains(&signal.0) {
            field.refuse(at, format!("{} is PID 1's own and is not passed on", quoted(name)), "remove it");
        } else if signals.contains(&signal) {
            field.refuse(at, "it is listed twice", "remove one");
        } else {
            signals.push(signal);
        }
    }
    draft.unit.forward = signals;
}

pub(crate) fn rewrite(field: &mut Field<'_>, draft: &mut Draft) {
    let DeValue::Table(rules) = field.value.get_ref() else { return field.wrong(field.value) };
    let mut rewrite: Vec<Rewrite> = Vec::new();

    for (name, value) in rules {
        let Some(from) = signal_named(field, value, name.get_ref()) else { continue };
        let to = match value.get_ref().as_str() {
            Some("drop") => None,
            Some(text) => match signal_named(field, value, text) {
                Some(signal) => Some(signal),
                None => continue,
            },
            None => {
                field.refuse(value, "that is not a signal name", "write a signal name, or \"drop\"");
                continue;
            }
        };

        if rewrite.iter().any(|rule| rule.from == from) {
            field.refuse(value, format!("{} is rewritten twice", signal::name(from)), "remove one");
        } else {
            rewrite.push(Rewrite { from, to });
        }
    }

    draft.unit.rewrite = rewrite;
}
