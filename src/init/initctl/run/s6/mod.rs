//! `initctl run /etc/s6-overlay`. [`import::s6`] translates the tree, and PID 1 runs each service as a unit.
//!
//! `start` checks the tree, fills `/run/s6` and executes PID 1. The unit `boot` runs the hook, copies the services, and
//! starts them in order. A service's unit runs the commands in `longrun` or `oneshot`, and the container's `command`
//! follows the boot.
//!
//! None of s6's tools is replaced. They work on files, which the unit `supervisor` serves for all services:
//!
//! ```text
//! s6-svc, s6-rc  --> supervise/control -->  supervisor  -- requests --> PID 1
//! s6-svstat      <-- supervise/status  <--      ^                        |
//! s6-svwait      <-- event/            <--      '------ reports ------- run, stop, finish
//! ```
//!
//! The supervisor stops last. It then ends the `leftovers`, and sets the container's exit status.

mod boot;
mod command;
mod container;
mod copy;
mod disk;
mod leftovers;
mod live_directory;
mod longrun;
mod oneshot;
mod protocol;
mod requests;
mod scripts;
mod served;
mod stages;
mod start;
mod supervisor;
mod waiting;

use std::env;
use std::ffi::OsString;

use crate::exit_code::Error;
pub(crate) use container::{halt, is_halt};
use import::s6::{COMMAND, SERVICE_VARIABLE, Service};
pub(crate) use start::{check, is_tree, split_command, start};

/// Runs a command of one of the units.
pub(crate) fn run_step(step: &str, arguments: &[OsString]) -> Result<u8, Error> {
    let service = || -> Result<Service, Error> {
        let text = env::var(SERVICE_VARIABLE).unwrap_or_default();
        serde_json::from_str(&text).map_err(|_| format!("only a unit of `initctl run` may use {COMMAND}").into())
    };

    if step != "command" {
        scripts::share_output();
    }
    match step {
        "boot" => boot::run(),
        "supervisor" => supervisor::run(),
        "command" => command::run(arguments),
        "run" => longrun::run(&service()?),
        "stop" => longrun::stop(&service()?),
        "finish" => longrun::finish(&service()?),
        "up" => oneshot::up(&service()?),
        "down" => oneshot::down(&service()?),
        _ => Err(format!("{COMMAND} has no step {step}").into()),
    }
}
