//! Converts single values of a unit file to TOML. Each function returns `None` for a value without a counterpart.

use super::draft::list;
use crate::display::calendar;
use base::signal;
use units::unit::literal;
use units::unit::parser::size;

/// The names of the exit codes from 64 on, as in sysexits.h.
const SYSEXITS: &str = "USAGE DATAERR NOINPUT NOUSER NOHOST UNAVAILABLE SOFTWARE OSERR OSFILE CANTCREAT IOERR TEMPFAIL PROTOCOL NOPERM CONFIG";
/// The names of the exit codes from 0 on, as in the LSB.
const LSB_EXITS: &str =
    "SUCCESS FAILURE INVALIDARGUMENT NOTIMPLEMENTED NOPERMISSION NOTINSTALLED NOTCONFIGURED NOTRUNNING";

pub fn word(value: &str) -> Option<String> {
    Some(literal(value))
}

pub fn number(value: &str) -> Option<String> {
    value.parse::<i64>().ok().map(|number| number.to_string())
}

/// A user or a group, by name or by number.
pub fn account(value: &str) -> String {
    value.parse::<u32>().map_or_else(|_| literal(value), |id| id.to_string())
}

pub fn is_true(value: &str) -> bool {
    matches!(value.to_ascii_lowercase().as_str(), "yes" | "y" | "true" | "t" | "on" | "1")
}

pub fn one_signal(value: &str) -> Option<String> {
    signal::parse(value).map(|signal| literal(&signal::name(signal)))
}

/// An exit code, by number or by name.
pub fn exit_code(word: &str) -> Option<usize> {
    if let Ok(number) = word.parse::<u8>() {
        return Some(number.into());
    }
    let position_in = |names: &str| names.split(' ').position(|name| name == word);
    match position_in(SYSEXITS) {
        Some(at) => Some(64 + at),
        None => position_in(LSB_EXITS),
    }
}

/// A list of exit codes and signals. It gets `defaults`, too, because a list in the unit table replaces them.
pub fn exit_statuses(values: &[&str], defaults: &[&str]) -> Option<String> {
    let mut all = Vec::new();
    for word in values.iter().flat_map(|value| value.split_whitespace()).chain(defaults.iter().copied()) {
        let status = match exit_code(word) {
            Some(code) => code.to_string(),
            None => one_signal(word)?,
        };
        if !all.contains(&status) {
            all.push(status);
        }
    }
    Some(format!("[{}]", all.join(", ")))
}

/// The union of several lists of capabilities. One that `~` inverts has no counterpart.
pub fn capabilities(values: &[&str]) -> Option<String> {
    let name = |word: &str| Some(word.to_ascii_uppercase().strip_prefix("CAP_")?.to_owned());
    let mut names = values.iter().flat_map(|value| value.split_whitespace()).map(name).collect::<Option<Vec<_>>>()?;
    names.sort();
    names.dedup();
    Some(list(names))
}

pub fn memory(value: &str) -> Option<String> {
    if value == "infinity" { word("max") } else { size::parse(value).map(|_| literal(value)) }
}

pub fn tasks(value: &str) -> Option<String> {
    if value == "infinity" { word("max") } else { number(value) }
}

/// A resource limit, `SOFT:HARD` or one value for both. Sizes may have a suffix.
pub fn limit(value: &str) -> Option<String> {
    let bounds: Vec<String> = value.split(':').map(bound).collect::<Option<_>>()?;
    word(&bounds.join(":"))
}

/// A soft or a hard limit.
fn bound(part: &str) -> Option<String> {
    if part == "infinity" {
        return Some("unlimited".to_owned());
    }

    let digits = part.trim_end_matches(['K', 'M', 'G', 'T']);
    let power = ["", "K", "M", "G", "T"].iter().position(|suffix| part.strip_prefix(digits) == Some(suffix))?;
    // A signed `LimitNICE=` is a nice value, not the raw limit, and has no counterpart.
    if digits.starts_with('+') {
        return None;
    }
    let count: u64 = digits.parse().ok()?;
    count.checked_mul(1 << (10 * power)).map(|count| count.to_string())
}

/// Whether this timeout means that there is none.
pub fn is_unlimited(value: &str) -> bool {
    value == "infinity" || calendar::parse_duration(value) == Some(0)
}

pub fn timeout(value: &str) -> Option<String> {
    if is_unlimited(value) { word("none") } else { duration(value) }
}

/// A time span such as `90`, `5min 20s` or `1.5s`.
pub fn duration(value: &str) -> Option<String> {
    word(&span(value)?)
}

/// A time span as a whole number with the largest unit that fits, without quotes.
pub fn span(value: &str) -> Option<String> {
    let millis = calendar::parse_duration(value)?;
    let unit =
        [(3_600_000, "h"), (60_000, "m"), (1000, "s")].into_iter().find(|(length, _)| millis.is_multiple_of(*length));
    Some(unit.map_or_else(|| format!("{millis}ms"), |(length, unit)| format!("{}{unit}", millis / length)))
}
