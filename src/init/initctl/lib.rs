//! `initctl`, the command line tool that controls PID 1. It reads files and sends signals to PID 1; [`units`] defines
//! the formats. Under the names `systemctl` and `journalctl` it acts as these programs (`systemd_compat`), and
//! likewise as `supervisord`, `supervisorctl` and s6-overlay's `halt` (`run`).
//!
//! `arguments` parses the command line, and `dispatch` calls one of the `commands`. These read the node through
//! `readers`, and print what the pure modules `display` and `picture` return.
//!
//! The parser, help, completions and man pages come from clap. It builds only the options of the command that was
//! typed. `initctl status [UNIT...]` without options is a health check, and bypasses clap, which would add a sixth to
//! its page faults.
#![forbid(unsafe_code)]

mod arguments;
mod commands;
mod dispatch;
pub mod display;
mod exit_code;
mod output;
mod picture;
mod readers;
mod run;
mod systemd_compat;
mod target;
mod terminal;
mod unit_file_import;

use std::ffi::OsString;
use std::path::Path;

use env_logger::Target;
use log::LevelFilter;

use exit_code::report;
pub use import;
use sys::{descriptor, signal};

/// Runs `initctl` with these arguments. If the first one is the name of a program of systemd or Supervisor, acts as
/// that program, with its exit codes. Otherwise the exit codes are those of `exit_code.rs`.
pub fn run(arguments: impl Iterator<Item = OsString>, build: &str) -> u8 {
    descriptor::fill_stdio();
    signal::ignore_broken_pipes();
    let mut arguments = arguments;
    let program = arguments.next().unwrap_or_default();
    let path = Path::new(&program);
    if path.ends_with("supervisord") {
        sys::logger::init("supervisord", Target::Stderr, LevelFilter::Info);
        return run::supervisord::run(path, arguments.collect());
    }
    if path.ends_with("supervisorctl") {
        sys::logger::init("supervisorctl", Target::Stderr, LevelFilter::Info);
        return run::supervisorctl::run(path, arguments.collect());
    }
    if run::s6::is_halt(path) {
        sys::logger::init("halt", Target::Stderr, LevelFilter::Info);
        return report(run::s6::halt(path, &arguments.collect::<Vec<_>>()));
    }
    systemd_compat::run(&program, &mut arguments).unwrap_or_else(|| run_initctl(arguments, build))
}

/// Runs `initctl` under its own name.
fn run_initctl(arguments: impl Iterator<Item = OsString>, build: &str) -> u8 {
    sys::logger::init("initctl", Target::Stderr, LevelFilter::Info);
    let arguments: Vec<OsString> = arguments.collect();
    report(match arguments.as_slice() {
        // Each start of a service passes here, so it bypasses clap and the large stack frame of `dispatch`.
        [command, step, rest @ ..] if command == import::s6::COMMAND => {
            run::s6::run_step(&step.to_string_lossy(), rest)
        }
        _ => dispatch::run(arguments, build),
    })
}
