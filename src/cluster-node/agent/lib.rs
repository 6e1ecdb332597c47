//! `node-agent`: the main loop of a node, and the owner's commands. [`mesh`] and [`cluster`] make the decisions,
//! [`node`] has the files, and [`network`] the devices.
//!
//! `node-agent start` (`event_loop`) is level-triggered. It wakes at each gossip event, at each change of the interface,
//! and every minute, and compares the whole membership with the whole device. [`cluster::Reconciler`] decides;
//! `event_loop/actions.rs` performs its actions on a host, and `tests/sim/together/agent.rs` in the simulation. The
//! tasks of the loop are [`gossip_client`], `alerts`, `backup`, `copies`, `diagnostics`, `membership`, `removal`,
//! `summary` and `upgrade`.
//!
//! Every other command is a module of `commands`. A command reads the report of the loop, or asks the loop through a
//! socket. The loop uses no command.
#![forbid(unsafe_code)]

mod alerts;
mod backup;
mod commands;
mod copies;
mod diagnostics;
mod envelope;
mod event_loop;
pub mod gossip_client;
mod membership;
mod own_record;
mod removal;
mod shared_config;
mod summary;
mod thefts;
mod upgrade;

#[cfg(test)]
#[path = "../../../tests/kit/samples/report.rs"]
mod sample_report;

use std::ffi::OsString;
use std::process::ExitCode;

use log::{LevelFilter, error};

use node::state::config_file;

pub use commands::wg0::command as wg0_command;

/// Runs the command in `arguments`, which do not include the program's name. `build` follows the version.
pub fn command(arguments: impl Iterator<Item = OsString>, build: &str) -> ExitCode {
    sys::seccomp::force_clone_fallback();
    sys::logger::init("node-agent", config_file::log_target(), LevelFilter::Info);
    match commands::run(arguments.collect(), build) {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            error!("{}", failure.text);
            ExitCode::from(failure.code)
        }
    }
}
