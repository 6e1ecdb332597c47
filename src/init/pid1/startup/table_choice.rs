//! Finds out which unit table the init runs, if any.

use std::ffi::OsString;
use std::path::PathBuf;

use super::nested_instance;
use crate::common::exit;
use crate::common::output::log_errors;
use crate::common::platform::Platform;
use crate::options::{self, Options};
use crate::table::table_files::{TABLE_DIRECTORY, TABLE_FILE};
use crate::table::table_loader::{Failure, Host, Loaded};
use sys::process;

/// The file of `--units`. The path is absolute, because PID 1 may change its working directory before a reload.
pub fn chosen_file(options: &Options) -> Option<PathBuf> {
    options.units.as_ref().map(|file| std::path::absolute(file).unwrap_or_else(|_| file.clone()))
}

/// Refuses a table that an ancestor of this process runs already.
///
/// # Errors
/// The exit status.
pub fn refuse_nesting(options: &Options) -> Result<(), u8> {
    let file = match chosen_file(options) {
        Some(file) => file,
        None if options.reads_default_table => PathBuf::from(TABLE_FILE),
        None => return Ok(()),
    };
    if process::own_pid() == 1 {
        return Ok(());
    }
    let Some(runner) = nested_instance::ancestor_running(&file) else { return Ok(()) };

    log::error!(
        "unable to start {}: process {runner}, below which this one runs, has started that unit table already; \
         type a command without --units",
        file.display()
    );
    Err(options::usage_status(exit::CONFIGURATION))
}

/// Removes the command on a machine, where the kernel passes the words of its command line that it does not know.
pub fn ignore_kernel_arguments(options: &mut Options) {
    let command = std::mem::take(&mut options.command);
    options.passed_arguments -= command.len();
    if !command.is_empty() {
        let words = command.join(&OsString::from(" "));
        log::warn!("unable to run {} from the kernel's command line: this is a machine; ignored", words.display());
    }
}

/// Only PID 1 reads the default table unasked. Otherwise this program, started by a unit, a script or `docker exec`,
/// would start every unit again.
fn reads_table(options: &Options) -> bool {
    options.units.is_some() || options.reads_default_table || process::own_pid() == 1
}

/// Reads the table; `None` if there is none.
pub fn read(options: &Options, host: Host) -> Result<Option<Loaded>, Failure> {
    let has_own_name = options.wrap.peer.is_none();
    // The default table is passed over, for `--units FILE` or for a command below another init. That may be a mistake.
    let is_command_below_another_init = || !reads_table(options) && options.has_command() && has_own_name;
    if options.units.is_some() || is_command_below_another_init() {
        nested_instance::warn_of_unread_table(chosen_file(options).as_deref());
    }
    if !reads_table(options) {
        return Ok(None);
    }

    let read = host.table(options.units.as_deref(), options.has_command())?;
    if read.is_some() || options.has_command() || !has_own_name || host.platform == Platform::Appliance {
        return Ok(read);
    }

    // An image may have the programs of a node, but neither a table nor a command.
    let built_in = host.built_in()?;
    if built_in.is_some() {
        log::info!("there is neither a command nor {TABLE_FILE}; starting the built-in table of a node");
    }
    Ok(built_in)
}

/// Refuses the options for a command without a unit table. A machine must boot, so there they are ignored.
///
/// # Errors
/// The exit status.
pub fn refuse_wrap_options(options: &Options, platform: Platform) -> Result<(), u8> {
    let Some(option) = &options.wrapping else { return Ok(()) };
    let why = format!("unable to use the option {option} with a unit table: it is for a command without a unit table");
    if platform == Platform::Appliance {
        log::warn!("{why}; ignored");
        return Ok(());
    }

    let remedy = if option == "--kill-after" { "use --budget, and stop-timeout in the table" } else { "remove it" };
    log::error!("{why}; {remedy}");
    Err(options::usage_status(exit::USAGE))
}

/// The table to start, after `read`. A machine falls back to another table.
///
/// # Errors
/// The exit status.
pub fn or_fallback(read: Result<Option<Loaded>, Failure>, options: &Options, host: Host) -> Result<Loaded, u8> {
    match (read, host.platform) {
        (Ok(None), _) if !reads_table(options) => {
            log::error!(
                "unable to find anything to do: only PID 1 reads {TABLE_FILE} by itself, and this is process {}; \
                 type a command, or --units {TABLE_DIRECTORY}",
                process::own_pid(),
            );
            Err(options::usage_status(exit::CONFIGURATION))
        }
        (Ok(None), Platform::Container) => {
            log::error!("unable to find anything to do: there is neither a command nor {TABLE_FILE}; see --help");
            Err(options::usage_status(exit::CONFIGURATION))
        }
        (Ok(None), Platform::Appliance) => {
            log::error!("unable to find {TABLE_FILE}");
            Ok(host.fallback(true))
        }
        (Ok(Some(loaded)), Platform::Appliance) => {
            host.save_last_good(&loaded.texts);
            Ok(loaded)
        }
        (Ok(Some(loaded)), Platform::Container) => Ok(loaded),
        (Err(Failure::Interrupted), _) => {
            log::info!("told to end before the unit table was read; nothing was started");
            Err(exit::OK)
        }
        (Err(Failure::Mistakes(mistakes)), platform) => {
            log_errors(&mistakes);
            if platform == Platform::Appliance { Ok(host.fallback(false)) } else { Err(exit::CONFIGURATION) }
        }
    }
}
