//! Units: what to run, in which order, and how to react when a process exits. Pure: the caller passes the time and the
//! events, and performs the actions. There is no clock, file, socket, thread, randomness or `unsafe`.
//!
//! [`Table`] is the configuration, [`Machine`] the current state. The caller waits in one place, passes each [`Event`]
//! to `Machine::handle`, performs every [`Action`] that `Machine::next` returns, and sleeps until `Machine::deadline`.

pub mod account;
mod agenda;
mod attribute_keys;
pub mod attributes;
mod backoff;
mod builtin_units;
pub mod cgroup;
mod daemon_detection;
mod dependency_index;
mod dependency_names;
pub mod diagnostic;
pub mod difference;
pub mod draft;
pub mod env_file;
mod event;
pub mod finish;
pub mod foreign_formats;
mod give_up;
mod graph;
pub mod history;
pub mod keys;
mod leftover_processes;
mod log;
mod machine;
pub mod messages;
pub mod named_enum;
pub mod notify;
mod notify_handling;
pub mod parser;
mod pid_index;
mod probing;
mod process_exit;
mod readiness;
mod reload;
mod request_handling;
mod restart_policy;
mod runtimes;
mod service_keys;
mod shutdown;
mod signal_forwarding;
pub mod size;
pub mod snapshot;
mod state;
pub mod stop_env;
mod stop_settings;
mod syntax_hints;
pub mod table;
mod transitions;
pub mod value;
mod watchdog;

pub use attributes::{Attributes, Stage};
pub use backoff::RECOVERED_AFTER;
pub use base::Time;
pub use base::signal::Signal;
pub use builtin_units::JOBD;
pub use daemon_detection::{Evidence, Leftover, advice};
pub use dependency_names::DependencyNames;
pub use diagnostic::{Diagnostic, literal};
pub use difference::{Difference, ReloadEffect, difference};
pub use event::{
    Action, Errno, Event, ExitReason, Goal, Level, NewMainProcess, Notice, Operation, Pid, Request, RequestCounts,
    Role, SignalScope, SpawnError, Target, UnitView, Verdict,
};
pub use finish::ServiceResult;
pub use give_up::{GiveUp, GiveUpAction};
pub use history::{History, Milestones, Transition};
pub use log::Log;
pub use machine::{Machine, Options};
pub use parser::{is_valid_name, parse_table};
pub use readiness::{Health, Probe, Ready};
pub use reload::{IdMap, ReloadResult};
pub use signal_forwarding::Rewrite;
pub use snapshot::Snapshot;
pub use state::UnitState;
pub use table::{Backoff, ExitRule, Kill, Kind, Need, NotifyFrom, Restart, Table, Unit, UnitId, When};
