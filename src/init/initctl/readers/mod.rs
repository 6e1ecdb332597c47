//! Reads the files of a node: PID 1's status, the unit table, logs and time zones.

pub(crate) mod directory_watch;
mod file_watch;
pub(crate) mod log_reader;
pub(crate) mod proc_status;
pub(crate) mod runtime_directory;
pub(crate) mod status_document;
pub(crate) mod table_files;
pub(crate) mod time_zone;
pub(crate) mod untrusted_files;
