//! Runs `initctl` under the name `systemctl` or `journalctl`: with the output and exit codes of systemd for all that
//! exists here, and a hint for all that does not.

pub(super) mod help;
pub(super) mod journalctl;
mod running_table;
pub(super) mod systemctl;
mod systemctl_commands;
pub(super) mod unsupported;

use std::ffi::{OsStr, OsString};
use std::path::Path;

use env_logger::Target;
use log::LevelFilter;

/// Runs the command line `arguments` if `program` is `systemctl` or `journalctl`, and returns the exit code. `None` for
/// any other program.
pub(super) fn run(program: &OsStr, arguments: &mut dyn Iterator<Item = OsString>) -> Option<u8> {
    let start = |name| sys::logger::init(name, Target::Stderr, LevelFilter::Info);
    match Path::new(program).file_name()?.to_str()? {
        "systemctl" => {
            start("systemctl");
            Some(systemctl::run(arguments))
        }
        "journalctl" => {
            start("journalctl");
            Some(journalctl::run(arguments))
        }
        _ => None,
    }
}
