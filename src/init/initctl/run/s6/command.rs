//! The container's command.
//!
//! PID 1 signals its main command first in a shutdown, and s6-overlay signals `CMD` last. So this process is the main
//! command. It keeps the stop signal from its child, which the supervisor ends with the other leftovers.

use std::env;
use std::ffi::OsString;
use std::os::fd::{AsRawFd, RawFd};
use std::os::unix::process::CommandExt;

use nix::sys::signal::{SigSet, Signal};
use nix::sys::signalfd::{SfdFlags, SignalFd};
use nix::unistd::{Pid, dup2_stdout, tcsetpgrp};

use super::disk::failure;
use super::waiting::IDLE_TIME;
use super::{container, scripts};
use crate::exit_code::{Error, OK};
use import::s6::COMMAND;
use sys::{Wait, descriptor, signal, terminal};

/// Returns the exit status of the command. `arguments` are the descriptor of its stdout, and its words.
pub(super) fn run(arguments: &[OsString]) -> Result<u8, Error> {
    let parts = arguments.split_first().and_then(|(fd, argv)| Some((fd.to_str()?.parse::<RawFd>().ok()?, argv)));
    let (fd, argv) = parts.ok_or_else(|| format!("only `initctl run` may use {COMMAND}"))?;
    let stdout = descriptor::duplicate_above(&fd, libc::STDERR_FILENO).and_then(dup2_stdout);
    stdout.map_err(|errno| failure("duplicate", "stdout")(errno.into()))?;
    descriptor::close_inherited([fd]);

    let settings = container::settings();
    let all = SigSet::all();
    let signals =
        all.thread_block().and_then(|()| SignalFd::with_flags(&all, SfdFlags::SFD_NONBLOCK | SfdFlags::SFD_CLOEXEC));
    let signals = signals.map_err(|errno| failure("wait for", "signals")(errno.into()))?;

    let mut command = scripts::shell("cd \"$1\"; prefix=$2; shift 2; exec $prefix \"$@\"");
    command.arg(env::current_dir().unwrap_or_default()).arg(&settings.command_prefix).args(argv);
    let mut child = command.current_dir("/").process_group(0).spawn().map_err(failure("execute", "/bin/sh"))?;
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
