//! The interface of PID 1 to its users: signals and requests in, a status document out. Pure: no clock, file, socket,
//! thread, randomness or `unsafe`.

mod check_report;
pub mod command_shutdown;
pub mod init_compat;
mod json;
mod last_exit;
pub mod reexec;
mod reload_report;
pub mod request;
pub mod resource_usage;
mod saved;
pub mod signal;
pub mod status;
pub mod status_table;
pub mod usage;
pub mod wrap_options;

pub use check_report::CheckReport;
pub use init_compat::{CompatInit, Recipient};
pub use reexec::{ReexecCounts, TrialRun};
pub use reload_report::{Change, Reload};
pub use resource_usage::Usage;
pub use signal::{Mode, SignalAction, meaning};
pub use status::{Node, Status, UnitStatus};
pub use wrap_options::WrapOptions;
