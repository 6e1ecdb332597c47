//! The container's command.
//!
//! PID 1 signals its main command first in a shutdown, and s6-overlay signals `CMD` last. So this process is the main
//! command. It keeps the stop signal from its child, which the supervisor ends with the other leftovers.

use std::env;
use std::ffi::OsString;
use std::os::fd::AsRawFd;
use std::os::unix::process::CommandExt;
use std::process::Command;
use std::time::Duration;

use nix::sys::signal::{SigSet, Signal};
use nix::sys::signalfd::{SfdFlags, SignalFd};
use nix::unistd::{Pid, tcsetpgrp};

use super::disk::{self, failure};
use super::{container, scripts};
use crate::exit_code::{Error, OK};
use import::s6::COMMAND;
use sys::{Wait, signal, terminal};

/// The time after which this process returns the memory of its start.
const IDLE_TIME: Duration = Duration::from_millis(100);

/// Returns the exit status of the command.
pub(super) fn run(argv: &[OsString]) -> Result<u8, Error> {
    let settings = container::settings();
    let all = SigSet::all();
    let signals =
        all.thread_block().and_then(|()| SignalFd::with_flags(&all, SfdFlags::SFD_NONBLOCK | SfdFlags::SFD_CLOEXEC));
    let signals = signals.map_err(|errno| failure("wait for", "signals")(errno.into()))?;

    let initctl = disk::read_record()?.initctl;
    let child = Command::new(&initctl).args([COMMAND, "exec"]).args(argv).process_group(0).spawn();
    let mut child = child.map_err(failure("execute", &initctl))?;
    let pid = child.id().cast_signed();
    if terminal::is_foreground(libc::STDIN_FILENO) {
        let _ = tcsetpgrp(std::io::stdin(), Pid::from_raw(pid));
        // It may have been stopped for reading the terminal.
        let _ = signal::send_group(pid, libc::SIGCONT);
    }

    let mut is_shutdown = false;
    let mut wait = Wait::default();
    wait.add(signals.as_raw_fd());
    let status = loop {
        let exit = child.try_wait().map_err(failure("wait for", "the command"))?;
        while let Ok(Some(received)) = signals.read_signal() {
            let received = received.ssi_signo.cast_signed();
            is_shutdown |= received == Signal::SIGTERM as i32;
            if settings.command_gets_signals && exit.is_none() && ![libc::SIGCHLD, libc::SIGCONT].contains(&received) {
                let _ = signal::send(pid, received);
            }
        }
        if let Some(status) = exit {
            break scripts::shell_status(status);
        }
        if child.try_wait().is_ok_and(|exit| exit.is_none()) && wait.sleep(Some(IDLE_TIME)) == Ok(false) {
            wait.sleep_trimmed();
        }
    };
    terminal::take_foreground_from(libc::STDIN_FILENO, pid);

    // A status that a script has chosen with `halt` stays.
    if is_shutdown && (!settings.command_gets_signals || container::exit_code() != OK) {
        return Ok(OK);
    }
    container::set_exit_code(status);
    Ok(status)
}

/// The child of [`run`]: unblocks the signals, which `Command` cannot do, and executes the command.
pub(super) fn exec(argv: &[OsString]) -> Result<u8, Error> {
    let mut command = scripts::shell("cd \"$1\"; prefix=$2; shift 2; exec $prefix \"$@\"");
    command.arg(env::current_dir().unwrap_or_default()).arg(container::settings().command_prefix).args(argv);
    let _ = SigSet::all().thread_unblock();
    Err(failure("execute", "/bin/sh")(command.current_dir("/").exec()))
}
