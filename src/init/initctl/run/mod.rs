//! `initctl run`, also under the name `supervisord`, and `supervisorctl`. The crate [`import`] translates the files.
//!
//! `start` writes the table into a private directory, and executes PID 1 with `--units`. The status document names that
//! table, which is how `supervisorctl` finds the `record` beside it. PID 1 only removes that directory at its exit.
//!
//! A `session` performs Supervisor's operations. `actions` presents them as `supervisorctl`, and `methods` as XML-RPC.
//! The unit `server` has the sockets, the `listeners` and the `journal`. It also repairs the `private_directory`, and
//! knows the container's environment, which is stored in no file.
//!
//! A tree of s6-overlay shares only `init_program` and `spare_logs` with all that: see `s6`.

mod account;
mod actions;
mod exit_status;
mod fifo_reader;
mod http;
mod init_program;
mod journal;
pub(crate) mod launch;
mod listeners;
pub(crate) mod log_files;
mod methods;
pub(crate) mod pidproxy;
mod private_directory;
mod process_infos;
pub(crate) mod record;
pub(crate) mod s6;
pub(crate) mod server;
pub(crate) mod session;
pub(crate) mod spare_logs;
pub(crate) mod start;
mod stream_copy;
pub(crate) mod supervisorctl;
pub(crate) mod supervisord;
mod syslog;
mod tail;
pub(crate) mod translation;
