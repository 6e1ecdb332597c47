//! The interface of PID 1 to its users: signals and requests in, a status document out. Pure: no clock, file, socket,
//! thread, randomness or `unsafe`.

pub(crate) mod init_compat;
mod json;
pub(crate) mod reexec;
mod reload_report;
pub mod request;
pub(crate) mod resource_usage;
pub mod signal;
pub mod status;
pub(crate) mod status_table;
pub(crate) mod usage;
pub(crate) mod wrap_options;

pub use init_compat::CompatInit;
pub use reexec::{ReexecCounts, TrialRun};
pub use reload_report::{Change, Reload};
pub use resource_usage::Usage;
pub use signal::{Mode, SignalAction, meaning};
pub use status::{Node, Status, UnitStatus};
pub use wrap_options::{Recipient, WrapOptions};
