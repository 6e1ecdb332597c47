//! The log lines of PID 1, and the pipes from the units to `logd`.

pub(crate) mod log_pipes;
pub(crate) mod log_throttle;
pub(crate) mod logger;
