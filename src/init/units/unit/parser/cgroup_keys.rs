//! Parses the keys that limit the resources of a unit.

use super::diagnostic::quoted;
use super::draft::Draft;
use super::size;
use super::value::Field;
use crate::unit::table::cgroup::{Knob, Setting};
use base::text::number;

/// The smallest limit of memory. No program can start with less.
const MIN_MEMORY_BYTES: u64 = 256 << 10;

/// The period of a CPU limit in microseconds. The kernel refuses limits under 1000 microseconds per period.
const CPU_PERIOD_MICROS: u64 = 100_000;

/// The maximum number of CPUs that a kernel for x86 supports.
const MAX_CPUS: u64 = 8192;

/// The maximum number of pids that a kernel supports (`PID_MAX_LIMIT`).
const MAX_PIDS: i64 = 4_194_304;

/// Parses `memory-max` or `memory-high`: a size, or `max`.
pub(crate) fn memory(field: &mut Field<'_>, draft: &mut Draft, knob: Knob) {
    let Some(text) = field.value.get_ref().as_str() else {
        return field.reject(field.value, "it is not a size");
    };
    match size::parse(text) {
        _ if text == "max" => set(draft, knob, None),
        Some(bytes) if bytes < MIN_MEMORY_BYTES => {
            let cause = format!("{} is too little for any program", quoted(text));
            field.reject(field.value, cause);
        }
        Some(bytes) => set(draft, knob, Some(bytes.to_string())),
        None => {
            field.refuse(field.value, format!("{} is not a size", quoted(text)), format!("write {}", size::SYNTAX_HINT))
        }
    }
}

/// Parses `cpu-max`: a percentage of one CPU, or `max`.
pub(crate) fn cpu_max(field: &mut Field<'_>, draft: &mut Draft) {
    let Some(text) = field.value.get_ref().as_str() else {
        return field.reject(field.value, "it is not a percentage, such as \"50%\"");
    };
    let percent = text.strip_suffix('%').and_then(number::<u64>);
    match percent.filter(|percent| (1..=MAX_CPUS * 100).contains(percent)) {
        _ if text == "max" => set(draft, Knob::CpuMax, None),
        Some(percent) => {
            set(draft, Knob::CpuMax, Some(format!("{} {CPU_PERIOD_MICROS}", percent * (CPU_PERIOD_MICROS / 100))))
        }
        None => {
            let cause = format!("{} is not a share of a processor", quoted(text));
            field.reject(field.value, cause);
        }
    }
}

/// Parses `pids-max`: a number, or `max`.
pub(crate) fn pids_max(field: &mut Field<'_>, draft: &mut Draft) {
    if field.value.get_ref().as_str() == Some("max") {
        set(draft, Knob::PidsMax, None);
    } else if let Some(pids) = field.between::<i64>(1, MAX_PIDS) {
        set(draft, Knob::PidsMax, Some(pids.to_string()));
    }
}

/// Parses `cpu-weight` or `io-weight`. The kernel expects `before` in front of the number.
pub(crate) fn weight(field: &mut Field<'_>, draft: &mut Draft, knob: Knob, before: &str) {
    if let Some(weight) = field.between::<i64>(1, 10_000) {
        set(draft, knob, Some(format!("{before}{weight}")));
    }
}

/// Sets the knob; `None` keeps the value of a new cgroup. Either replaces the value from an earlier file.
fn set(draft: &mut Draft, knob: Knob, text: Option<String>) {
    let settings = &mut draft.unit.attributes.cgroup;
    settings.retain(|setting| setting.knob != knob);
    settings.extend(text.map(|text| Setting { knob, text }));
    settings.sort_unstable_by_key(|setting| setting.knob);
}
