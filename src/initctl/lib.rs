//! `initctl`, the command line tool that controls PID 1. It reads files and sends signals to PID 1; `control` and
//! `unit` define the formats.
#![forbid(unsafe_code)]

mod check;
mod commands;
mod completions;
mod directory_watch;
mod dispatch;
pub mod display;
mod draw;
mod env_file_check;
mod exit_code;
mod jobd;
mod log_reader;
mod logs;
mod man;
mod picture;
mod previous_logs;
mod reexec;
mod reload;
mod request;
mod runtime_directory;
mod status;
mod status_document;
mod systemd_compat;
mod target;
mod terminal;
mod time_zone;
mod unit_file_import;

#[cfg(test)]
#[path = "../../tests/kit/command_line.rs"]
mod command_line;
#[cfg(test)]
#[path = "../../tests/kit/golden.rs"]
mod golden;

use std::ffi::OsString;
use std::io::{self, Write};
use std::os::fd::{AsRawFd, RawFd};

use env_logger::Target;
use log::LevelFilter;
use nix::sys::stat::{SFlag, fstat};

use base::logging::reason;
use exit_code::{Error, FAILURE, OK, report};
use sys::{descriptor, signal};

/// Runs `initctl` with these arguments. If the first one, the name of the program, is `systemctl` or `journalctl`, acts
/// as that program, with its exit codes. Otherwise the exit codes are those of `exit_code.rs`.
pub fn run(arguments: impl Iterator<Item = OsString>, build: &str) -> u8 {
    descriptor::fill_stdio();
    signal::ignore_broken_pipes();
    let mut arguments = arguments;
    let program = arguments.next().unwrap_or_default();
    systemd_compat::run(&program, &mut arguments).unwrap_or_else(|| run_initctl(arguments, build))
}

/// Runs `initctl` under its own name.
fn run_initctl(arguments: impl Iterator<Item = OsString>, build: &str) -> u8 {
    sys::logger::init("initctl", Target::Stderr, LevelFilter::Info);
    report(dispatch::run(arguments.collect(), build))
}

/// The first occurrence of each of `names`, in order.
fn without_duplicates(names: Vec<String>) -> Vec<String> {
    let mut unique = Vec::new();
    for name in names {
        if !unique.contains(&name) {
            unique.push(name);
        }
    }
    unique
}

/// The descriptor of standard output, if it is a pipe. A command that waits for events also polls it, and exits when
/// the pipe has no reader.
fn stdout_pipe() -> Option<RawFd> {
    let out = io::stdout();
    let pipe = fstat(&out).is_ok_and(|stat| stat.st_mode & SFlag::S_IFMT.bits() == SFlag::S_IFIFO.bits());
    pipe.then(|| out.as_raw_fd())
}

/// Prints `text`, and returns the exit code for success.
fn print_ok(text: &str) -> Result<u8, Error> {
    print(text).map(|()| OK)
}

/// Writes `text` to standard output. If the reader has closed the pipe, ends the command with exit code 0.
fn print(text: impl AsRef<[u8]>) -> Result<(), Error> {
    let mut out = io::stdout().lock();
    out.write_all(text.as_ref()).and_then(|()| out.flush()).map_err(|cause| match cause.kind() {
        io::ErrorKind::BrokenPipe => Error::new(OK, String::new()),
        _ => Error::new(
            FAILURE,
            format!("unable to write to standard output: {}; the rest is not shown", reason(&cause)),
        ),
    })
}
