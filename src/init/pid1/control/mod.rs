//! The interface of PID 1 to other programs: requests in, status and readiness out.

pub(crate) mod manager_notify;
pub(crate) mod request;
pub(crate) mod runtime_directory;
pub(crate) mod status;
mod status_file;
