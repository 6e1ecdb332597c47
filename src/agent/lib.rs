//! `node-agent`: manages the node's identity and configuration files, the WireGuard interface, and its peers, which are
//! the members of gossip. [`mesh`] and [`cluster`] make the decisions; this module performs them.
#![forbid(unsafe_code)]

mod commands;
mod diagnostics;
mod event_loop;
pub mod gossip_client;
mod health;
mod membership;
mod own_record;
mod summary;
mod upgrade;

#[cfg(test)]
#[path = "../../tests/kit/command_line.rs"]
mod command_line;
#[cfg(test)]
#[path = "../../tests/kit/golden.rs"]
mod golden;
#[cfg(test)]
#[path = "../../tests/kit/samples/report.rs"]
mod sample_report;

use std::ffi::OsString;
use std::process::ExitCode;

use log::{LevelFilter, error};

use node::state::config_file;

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
