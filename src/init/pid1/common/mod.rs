//! What every other part of PID 1 may use: its clock, its log lines, its platform and its limits.

pub(crate) mod clock;
pub(crate) mod exit;
pub(crate) mod fault_injection;
pub(crate) mod fd_limit;
pub(crate) mod log_throttle;
pub(crate) mod logger;
pub(crate) mod mounts;
pub(crate) mod output;
pub(crate) mod platform;
pub(crate) mod retry;

/// Program and version.
pub const PROGRAM: &str = concat!("clusteros-init ", env!("CARGO_PKG_VERSION"));
