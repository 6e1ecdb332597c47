//! The commands of `initctl`.

pub(crate) mod check;
pub(crate) mod completions;
pub(crate) mod draw;
pub(crate) mod env_file_check;
pub(crate) mod instant_request;
pub(crate) mod jobd;
pub(crate) mod logs;
pub(crate) mod man;
pub(crate) mod previous_logs;
pub(crate) mod reexec;
pub(crate) mod reload;
pub(crate) mod request;
pub(crate) mod status;
