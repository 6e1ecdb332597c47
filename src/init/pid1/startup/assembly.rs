//! Combines the unit table with the command line, at a start and after a re-exec.

use std::ffi::OsString;

use log::LevelFilter;

use super::options::Options;
use units::control::{CompatInit, WrapOptions};
use units::unit::Table;

/// Returns the settings for running a command without a unit table; `None` if there is a unit table. Also sets the log
/// level.
pub(crate) fn wrapping(options: &mut Options, has_table: bool) -> Option<WrapOptions> {
    if has_table {
        if options.verbose > 0 {
            log::set_max_level(LevelFilter::Debug);
        }
        return None;
    }
    options.apply_environment(|name| std::env::var_os(name));
    // Our log lines go to the same output as those of the command.
    log::set_max_level(options.level());
    if options.wrap.peer == Some(CompatInit::DumbInit) {
        sys::program::reexec::relay_fault_signals();
    }
    Some(std::mem::take(&mut options.wrap))
}

/// Adds the built-in units to the table: `logd`, and the command of the command line.
pub(crate) fn assemble(table: Table, logd: Option<&str>, command: &[OsString], wrap: Option<&WrapOptions>) -> Table {
    let table = match logd {
        Some(path) => table.with_logd([path, "--dir", LOG_DIRECTORY, "--stdout"].map(str::to_owned).to_vec()),
        None => table,
    };
    let argv = command.iter().map(|word| word.to_string_lossy().into_owned()).collect();
    let mut table = table.with_main(argv);
    if let (Some(wrap), Some(main)) = (wrap, table.units.last_mut()) {
        wrap.apply_to(main);
    }
    table
}

/// The directory of the units' log files.
pub(crate) const LOG_DIRECTORY: &str = "/var/log/cluster-os";
