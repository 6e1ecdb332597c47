//! Adds the units that no file defines.

use std::ffi::OsString;

use units::unit::Table;

const LOG_DIRECTORY: &str = "/var/log/cluster-os";

/// Adds the built-in units to the table: `logd`, and the command of the command line.
pub fn assemble(table: Table, logd: Option<&str>, command: &[OsString]) -> Table {
    let table = match logd {
        Some(path) => table.with_logd([path, "--dir", LOG_DIRECTORY, "--stdout"].map(str::to_owned).to_vec()),
        None => table,
    };
    table.with_main(command.iter().map(|word| word.to_string_lossy().into_owned()).collect())
}
