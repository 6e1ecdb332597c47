//! The keys that limit the resources of a unit: the knobs of its cgroup, and the values written to them.

use std::collections::BTreeSet;

use super::diagnostic::quoted;
use super::draft::Draft;
use super::named_enum::named;
use super::size;
use super::table::{Table, Unit};
use super::value::Field;
use base::text::number;

named! {
    /// A knob of a cgroup, named by its key in the table.
    #[derive(Default)]
    pub enum Knob {
        /// The hard limit of its memory.
        #[default]
        MemoryMax = "memory-max",
        /// The limit above which the kernel reclaims its memory.
        MemoryHigh = "memory-high",
        /// The limit of its CPU time in each period.
        CpuMax = "cpu-max",
        /// Its share of the CPUs while they are busy.
        CpuWeight = "cpu-weight",
        /// The maximum number of its processes and threads.
        PidsMax = "pids-max",
        /// Its share of the disk while that is busy.
        IoWeight = "io-weight",
    }
}

impl Knob {
    /// The name of its file in a cgroup (Documentation/admin-guide/cgroup-v2.rst of the kernel).
    pub const fn file(self) -> &'static str {
        match self {
            Knob::MemoryMax => "memory.max",
            Knob::MemoryHigh => "memory.high",
            Knob::CpuMax => "cpu.max",
            Knob::CpuWeight => "cpu.weight",
            Knob::PidsMax => "pids.max",
            Knob::IoWeight => "io.weight",
        }
    }

    /// The value in a new cgroup.
    pub const fn default(self) -> &'static str {
        match self {
            Knob::MemoryMax | Knob::MemoryHigh | Knob::CpuMax | Knob::PidsMax => "max",
            Knob::CpuWeight => "100",
            Knob::IoWeight => "default 100",
        }
    }
}

/// A knob and its value.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Setting {
    /// The knob.
    pub knob: Knob,
    /// The value in the syntax of the kernel.
    pub text: String,
}

/// Limits in the table that the system cannot enforce.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnenforcedLimits {
    /// The units with such limits: `web, db`.
    pub units: String,
    /// Their keys: `memory-max, pids-max`.
    pub keys: String,
}

/// The limits of enabled units in `table` whose knobs are missing in `knobs`; `None` if there are none.
pub fn unenforced_limits(table: &Table, knobs: &[Knob]) -> Option<UnenforcedLimits> {
    let missing = |setting: &&Setting| !knobs.contains(&setting.knob);
    let units =
        table.units.iter().filter(|unit| unit.enabled && unit.attributes.cgroup.iter().any(|one| missing(&one)));
    let units: Vec<&Unit> = units.collect();
    let keys = units.iter().flat_map(|unit| unit.attributes.cgroup.iter().filter(missing)).map(|setting| setting.knob);
    let keys: BTreeSet<Knob> = keys.collect();
    let joined = |names: Vec<&str>| names.join(", ");
    (!units.is_empty()).then(|| UnenforcedLimits {
        units: joined(units.iter().map(|unit| unit.name.as_str()).collect()),
        keys: joined(keys.into_iter().map(Knob::word).collect()),
    })
}

/// The smallest limit of memory. No program can start with less.
const MIN_MEMORY_BYTES: u64 = 256 << 10;
/// The period of a CPU limit in microseconds. The kernel refuses limits under 1000 microseconds per period.
const CPU_PERIOD_MICROS: u64 = 100_000;
/// The maximum number of CPUs that a kernel for x86 supports.
const MAX_CPUS: u64 = 8192;
/// The maximum number of pids that a kernel supports (`PID_MAX_LIMIT`).
const MAX_PIDS: i64 = 4_194_304;

/// Parses `memory-max` or `memory-high`: a size, or `max`.
pub(super) fn memory(field: &mut Field<'_>, draft: &mut Draft, knob: Knob) {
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
pub(super) fn cpu_max(field: &mut Field<'_>, draft: &mut Draft) {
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
pub(super) fn pids_max(field: &mut Field<'_>, draft: &mut Draft) {
    if field.value.get_ref().as_str() == Some("max") {
        set(draft, Knob::PidsMax, None);
    } else if let Some(pids) = field.between::<i64>(1, MAX_PIDS) {
        set(draft, Knob::PidsMax, Some(pids.to_string()));
    }
}

/// Parses `cpu-weight` or `io-weight`. The kernel expects `before` in front of the number.
pub(super) fn weight(field: &mut Field<'_>, draft: &mut Draft, knob: Knob, before: &str) {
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
