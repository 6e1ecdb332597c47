//! `initctl run`, also under the name `supervisord`, and `supervisorctl`. The crate [`import`] translates the files.
//!
//! `start` writes the table into a private directory, and executes PID 1 with `--units`. The status document names that
//! table, which is how `supervisorctl` finds the `record` beside it. PID 1 knows nothing of the translation.

mod account;
pub(crate) mod launch;
pub(crate) mod log_files;
pub(crate) mod record;
pub(crate) mod start;
pub(crate) mod supervisorctl;
pub(crate) mod supervisord;
mod tail;
pub(crate) mod translation;
