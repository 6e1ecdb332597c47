//! Units: what to run, in which order, and how to react when a process exits. Pure: the caller passes the time and the
//! events, and performs the actions. There is no clock, file, socket, thread, randomness or `unsafe`.
//!
//! [`Table`] is the configuration, [`Machine`] the current state. The caller waits in one place, passes each [`Event`]
//! to `Machine::handle`, performs every [`Action`] that `Machine::next` returns, and sleeps until `Machine::deadline`.

pub mod account;
pub mod env_file;
mod event;
pub mod history;
pub mod machine;
pub mod messages;
pub mod named_enum;
pub mod notify;
pub mod parser;
mod reason;
pub mod snapshot;
pub mod stop_env;
pub mod table;
mod unit_state;
mod view;

pub use base::Time;
pub use base::signal::Signal;
pub use event::{
    Action, Errno, Event, ExitReason, Goal, Level, NewMainProcess, Notice, Operation, Pid, Request, RequestCounts,
    Role, SignalScope, SpawnError, Target, Verdict,
};
pub use history::{History, Milestones, Transition};
pub use machine::backoff::RECOVERED_AFTER;
pub use machine::daemon_detection::{Evidence, Leftover, advice};
pub use machine::reload::{IdMap, ReloadResult};
pub use machine::state::{ServiceResult, status as shell_status};
pub use machine::{Machine, Options};
pub use parser::diagnostic::{Diagnostic, literal};
pub use parser::{is_valid_name, parse_table};
pub use reason::Reason;
pub use snapshot::Snapshot;
pub use table::attributes::{Attributes, Stage};
pub use table::builtin_units::JOBD;
pub use table::dependency_names::DependencyNames;
pub use table::difference::{Difference, ReloadEffect, difference};
pub use table::give_up::{GiveUp, GiveUpAction};
pub use table::log::Log;
pub use table::readiness::{Health, Probe, Ready};
pub use table::supervisor::Supervisor;
pub use table::{Backoff, ExitRule, Kill, Kind, Need, NotifyFrom, Restart, Rewrite, Table, Unit, UnitId, When};
pub use unit_state::UnitState;
pub use view::UnitView;
