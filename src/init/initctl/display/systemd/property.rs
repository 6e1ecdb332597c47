//! The properties of units and of the node that `systemctl show` prints.

use super::{INACTIVE, MainExit, result, system_state, systemd_state, unit_id, unsupported_type};
use crate::display::calendar;
use base::text::printable;
use units::control::status::{HistoryEntry, Status, UnitStatus};
use units::unit::{Kind, Ready, Restart, Unit, UnitState};

/// The definition of a unit.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Origin {
    /// The files that define the unit, in the order in which they are read.
    pub files: Vec<String>,
    /// `enabled` or `disabled`; `static` for a built-in unit, `transient` for the main command.
    pub state: &'static str,
    /// `exec`, `notify` or `oneshot`.
    pub kind: &'static str,
    /// `always`, `on-failure` or `no`.
    pub restart: &'static str,
}

impl Origin {
    /// The definition of `unit`, which the table read from `files`.
    pub fn of(unit: &Unit, files: Vec<String>) -> Origin {
        let kind = match (unit.kind, &unit.ready) {
            (Kind::Oneshot, _) => "oneshot",
            (Kind::Service, Ready::Notify) => "notify",
            (Kind::Service, _) => "exec",
        };
        let restart = match unit.restart {
            Restart::Always => "always",
            Restart::OnFailure => "on-failure",
            Restart::Never => "no",
        };
        Origin { files, state: if unit.enabled { "enabled" } else { "disabled" }, kind, restart }
    }

    /// The definition of a unit without a file: the main command or a built-in unit.
    pub fn builtin(name: &str) -> Origin {
        let state = if name == "main" { "transient" } else { "static" };
        Origin { state, kind: "exec", ..Origin::default() }
    }
}

/// The data from which the properties of a unit are computed.
pub struct UnitContext<'a> {
    /// The name as the user typed it.
    pub typed: &'a str,
    pub status: &'a Status,
    /// The unit in the document; `None` if there is no such unit.
    pub unit: Option<&'a UnitStatus>,
    /// Its definition, if known.
    pub origin: Option<&'a Origin>,
}

/// The name of a unit's property and the function that returns its value.
pub type Property = (&'static str, fn(&UnitContext<'_>) -> String);

/// The name of a node's property and the function that returns its value.
pub type NodeProperty = (&'static str, fn(&Status) -> String);

const NOT_SET: &str = "[not set]";

pub const UNIT: &[Property] = &[
    ("Type", |context| context.origin.map_or("", |origin| origin.kind).to_owned()),
    ("Restart", |context| context.origin.map_or("", |origin| origin.restart).to_owned()),
    ("MainPID", |context| context.unit.and_then(|unit| unit.pid).unwrap_or(0).to_string()),
    ("StatusText", |context| context.unit.and_then(|unit| unit.status.clone()).unwrap_or_default()),
    ("Result", |context| context.unit.map_or("success", result).to_owned()),
    ("NRestarts", |context| context.unit.map_or(0, |unit| unit.restarts).to_string()),
    ("ExecMainStartTimestamp", |context| timestamp(context.entered(&[UnitState::Starting]))),
    ("ExecMainPID", |context| context.unit.and_then(last_pid).unwrap_or(0).to_string()),
    ("ExecMainCode", |context| context.last_exit().map_or(0, |exit| exit.code).to_string()),
    ("ExecMainStatus", |context| context.last_exit().map_or(0, |exit| exit.status).to_string()),
    ("ControlGroup", |context| match context.unit.filter(|unit| unit.usage.is_some()) {
        Some(unit) => format!("/{}.service", unit.name),
        None => String::new(),
    }),
    ("MemoryCurrent", |context| number(context.unit.and_then(|unit| unit.usage.as_ref()?.memory))),
    ("MemoryPeak", |context| number(context.unit.and_then(|unit| unit.usage.as_ref()?.memory_peak))),
    ("CPUUsageNSec", |context| {
        number(context.unit.and_then(|unit| unit.usage.as_ref()?.cpu_us).map(|micros| micros.saturating_mul(1000)))
    }),
    ("TasksCurrent", |context| number(context.unit.and_then(|unit| unit.usage.as_ref()?.pids))),
    ("Id", |context| context.id()),
    ("Names", |context| context.id()),
    ("Requires", |context| context.dependencies(|unit| required_names(&unit.needs))),
    ("Wants", |context| context.dependencies(wanted_names)),
    ("BindsTo", |context| context.dependencies(|unit| required_names(&unit.binds))),
    ("RequiredBy", |context| context.dependents(|unit| required_names(&unit.needs))),
    ("WantedBy", |context| context.dependents(wanted_names)),
    ("BoundBy", |context| context.dependents(|unit| required_names(&unit.binds))),
    ("Before", |context| context.dependents(all_dependencies)),
    ("After", |context| context.dependencies(all_dependencies)),
    ("Description", |context| {
        match context.unit.map(|unit| unit.description.as_str()).filter(|text| !text.is_empty()) {
            Some(text) => text.to_owned(),
            None => context.id(),
        }
    }),
    ("LoadState", |context| if context.unit.is_some() { "loaded" } else { "not-found" }.to_owned()),
    ("ActiveState", |context| context.unit.map_or(INACTIVE, systemd_state).active.to_owned()),
    ("SubState", |context| context.unit.map_or(INACTIVE, systemd_state).sub.to_owned()),
    ("FragmentPath", |context| context.origin.and_then(|origin| origin.files.first().cloned()).unwrap_or_default()),
    ("DropInPaths", |context| context.origin.and_then(|origin| origin.files.get(1..)).unwrap_or_default().join(" ")),
    ("UnitFileState", |context| context.origin.map_or("", |origin| origin.state).to_owned()),
    ("StateChangeTimestamp", |context| timestamp(context.unit.map(|unit| unit.since))),
    ("ActiveEnterTimestamp", |context| timestamp(context.entered(&[UnitState::Up, UnitState::Done]))),
    ("InactiveEnterTimestamp", |context| {
        timestamp(context.entered(&[UnitState::Off, UnitState::Skipped, UnitState::Failed]))
    }),
    ("ConditionResult", |context| yes_no(context.unit.is_some_and(|unit| unit.state != UnitState::Skipped))),
];

pub const NODE: &[NodeProperty] = &[
    ("Version", |status| status.program.clone()),
    ("SystemState", |status| system_state(status).to_owned()),
    ("UserspaceTimestamp", |status| timestamp(Some(status.started))),
    ("NNames", |status| status.units.len().to_string()),
    ("NFailedUnits", |status| {
        status.units.iter().filter(|unit| systemd_state(unit).active == "failed").count().to_string()
    }),
];

/// Selects properties and their format.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PropertyFilter {
    /// The names of the properties to show; empty for all.
    pub names: Vec<String>,
    /// Show values without names.
    pub value: bool,
    /// If `names` is empty: include properties without a value.
    pub all: bool,
}

impl PropertyFilter {
    /// Formats the selected ones of `properties`, one `NAME=VALUE` a line, in their order.
    pub fn format(&self, properties: impl Iterator<Item = (&'static str, String)>) -> String {
        let mut text = String::new();
        for (name, value) in properties {
            let is_selected = if self.names.is_empty() {
                self.all || !value.is_empty()
            } else {
                self.names.iter().any(|wanted| wanted == name)
            };
            if !is_selected {
                continue;
            }
            let value = printable(&value);
            text.push_str(&if self.value { format!("{value}\n") } else { format!("{name}={value}\n") });
        }
        text
    }

    /// The selected names that are not in `known`.
    pub fn unknown(&self, known: &[&str]) -> Vec<&str> {
        self.names.iter().map(String::as_str).filter(|name| !known.contains(name)).collect()
    }
}

/// The properties of the node with their values.
pub fn node_properties(status: &Status) -> impl Iterator<Item = (&'static str, String)> {
    NODE.iter().map(|(name, value)| (*name, value(status)))
}

impl UnitContext<'_> {
    /// The properties of the unit with their values.
    pub fn properties(&self) -> impl Iterator<Item = (&'static str, String)> {
        UNIT.iter().map(|(name, value)| (*name, value(self)))
    }

    /// The systemd name of the unit. A name with the suffix of another unit type stays as typed.
    fn id(&self) -> String {
        match self.unit {
            Some(unit) => unit_id(&unit.name),
            None if unsupported_type(self.typed).is_some() => self.typed.to_owned(),
            None => unit_id(self.typed),
        }
    }

    /// When the unit last entered one of `states`.
    fn entered(&self, states: &[UnitState]) -> Option<u64> {
        let unit = self.unit?;
        match unit.history.iter().rev().find(|entry| states.contains(&entry.state)) {
            Some(HistoryEntry { at, .. }) => Some(*at),
            None => states.contains(&unit.state).then_some(unit.since),
        }
    }

    /// How the last run of the unit ended; `None` while it runs.
    fn last_exit(&self) -> Option<MainExit> {
        let unit = self.unit?;
        let runs = unit.pid.is_some() && matches!(unit.state, UnitState::Up | UnitState::Starting);
        if runs { None } else { MainExit::of(unit) }
    }

    /// The systemd names of the units that `of` returns for this one.
    fn dependencies(&self, of: impl Fn(&UnitStatus) -> Vec<&str>) -> String {
        joined(self.unit.map(of).unwrap_or_default())
    }

    /// The units that refer to this one by `of`, as systemd names.
    fn dependents(&self, of: impl Fn(&UnitStatus) -> Vec<&str>) -> String {
        let Some(unit) = self.unit else { return String::new() };
        let others = self.status.units.iter().filter(|other| of(other).contains(&unit.name.as_str()));
        joined(others.map(|other| other.name.as_str()).collect())
    }
}

/// The pid of the current main process, or of the last one.
pub(super) fn last_pid(unit: &UnitStatus) -> Option<i32> {
    unit.pid.or_else(|| unit.history.iter().rev().find_map(|entry| entry.pid))
}

/// The names that are not optional.
fn required_names(names: &[String]) -> Vec<&str> {
    names.iter().map(String::as_str).filter(|name| !name.ends_with('?')).collect()
}

/// The units that `unit` wants, and those that it needs optionally.
fn wanted_names(unit: &UnitStatus) -> Vec<&str> {
    let maybe = unit.needs.iter().filter_map(|name| name.strip_suffix('?'));
    unit.wants.iter().map(String::as_str).chain(maybe).collect()
}

/// All units after which `unit` starts, without duplicates.
pub(super) fn all_dependencies(unit: &UnitStatus) -> Vec<&str> {
    let dependencies = unit.needs.iter().chain(&unit.binds).chain(&unit.wants);
    let mut names: Vec<&str> = Vec::new();
    for name in dependencies.map(|name| name.trim_suffix('?')) {
        if !names.contains(&name) {
            names.push(name);
        }
    }
    names
}

fn joined(names: Vec<&str>) -> String {
    names.into_iter().map(unit_id).collect::<Vec<_>>().join(" ")
}

fn number(value: Option<u64>) -> String {
    value.map_or_else(|| NOT_SET.to_owned(), |value| value.to_string())
}

fn timestamp(millis: Option<u64>) -> String {
    millis.map(calendar::format_time).unwrap_or_default()
}

fn yes_no(is: bool) -> String {
    if is { "yes" } else { "no" }.to_owned()
}
