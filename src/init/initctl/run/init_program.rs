//! The command line of the PID 1 that `initctl run` executes, whatever the format of its files.

use std::process::Command;
use std::{env, io};

use super::translation::host;
use crate::exit_code::{Error, FAILURE};
use base::logging::reason;
use import::host::Context;
use import::table::MAX_SECONDS;

pub(super) fn command(context: &Context) -> Result<Command, Error> {
    find_program("clusteros-init", context).map(Command::new)
}

/// Passes the owner's `budget` to `init`. `keeps_order`: the original keeps the order of its stops however long they
/// take. So does PID 1 within a budget.
pub(super) fn set_budget(init: &mut Command, budget: Option<String>, keeps_order: bool) {
    if let Some(time) = budget.or_else(|| keeps_order.then(|| format!("{MAX_SECONDS}s"))) {
        init.arg("--budget").arg(time);
    }
}

/// Finds the program `name` beside this one, or in `PATH`.
pub(super) fn find_program(name: &str, context: &Context) -> Result<String, Error> {
    if let Ok(this_program) = env::current_exe() {
        let beside = this_program.with_file_name(name);
        if beside.is_file() {
            return Ok(beside.display().to_string());
        }
    }
    host(context).program(name).ok_or_else(|| {
        Error::new(FAILURE, format!("unable to find {name}: it is neither beside this program nor in PATH; install it"))
    })
}

pub(super) fn unable(what: &str, cause: &io::Error) -> Error {
    Error::new(FAILURE, format!("unable to {what}: {}", reason(cause)))
}
