//! Runs the image's scripts with the environment and the time limits of s6-overlay.

use std::ffi::OsStr;
use std::os::unix::process::ExitStatusExt;
use std::process::{Child, Command, ExitStatus};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;
use std::{env, fs, io, thread};

use nix::sys::stat::fstat;
use nix::unistd::{AccessFlags, access};

use super::container::first_settings;
use super::disk::Disk;
use crate::run::spare_logs;
use base::Signal;
use import::s6::paths::WORKING_DIRECTORY;
use import::s6::{Files, NAME_VARIABLE, SERVICE_VARIABLE, interpreter};
use units::logs::syslog;

/// The variables that `initctl run` has added to the container's.
const OWN_VARIABLES: [&str; 3] = [SERVICE_VARIABLE, spare_logs::VARIABLE, syslog::DISABLING_VARIABLE];
/// The variables that PID 1 adds for a `stop` command, and for a `finish` command.
const STOP_VARIABLES: [&str; 2] = ["CLUSTEROS_STOP", "CLUSTEROS_STOP_USEC"];
pub(super) const FINISH_VARIABLES: [&str; 4] = ["UNIT", "SERVICE_RESULT", "EXIT_CODE", "EXIT_STATUS"];

/// `program` with only `PATH` and the name of its oneshot, or under `S6_KEEP_ENV` with the container's variables.
pub(super) fn command(program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new(program);
    sys::signal::unblock_in_child(&mut command);
    if first_settings().keeps_environment {
        for name in OWN_VARIABLES.iter().chain(&STOP_VARIABLES) {
            command.env_remove(name);
        }
        // PID 1 has replaced this by the directory of the unit.
        if let Ok(directory) = fs::read_to_string(WORKING_DIRECTORY) {
            command.env("PWD", directory.trim_end_matches('\n'));
        }
    } else {
        command.env_clear().envs(env::vars_os().filter(|(name, _)| name == "PATH" || name == NAME_VARIABLE));
    }
    command
}

/// Lets every user open `/dev/stdout`. Images give it to their user in `cont-init.d`, but each unit has its own pipe.
pub(super) fn share_output() {
    if fstat(io::stdout()).is_ok_and(|file| file.st_mode & libc::S_IFMT == libc::S_IFIFO) {
        // A failure concerns only a script that opens that path.
        let _ = sys::descriptor::make_world_writable(libc::STDOUT_FILENO);
    }
}

/// Runs `line` in the shell, as s6-overlay's own scripts run the image's. Further arguments are `$1` and so on.
pub(super) fn shell(line: &str) -> Command {
    let mut shell = command("/bin/sh");
    shell.args(["-c", line, "initctl"]);
    shell
}

/// The words that execute `script`. On a noexec file system they begin with its interpreter.
pub(super) fn argv(script: &str) -> Vec<String> {
    let is_noexec = access(script, AccessFlags::X_OK).is_err() && Disk.is_executable(script);
    let words = if is_noexec { Disk.read(script).ok().and_then(|text| interpreter(&text)) } else { None };
    words.into_iter().flatten().chain([script.to_owned()]).collect()
}

/// Waits for `child`, and sends it `signal` if it still runs after `limit`.
pub(super) fn wait_within(child: &mut Child, limit: Option<Duration>, signal: Signal) -> io::Result<ExitStatus> {
    let Some(limit) = limit else { return child.wait() };
    let pid = child.id().cast_signed();
    let (_waiting, ended) = mpsc::channel::<()>();
    thread::Builder::new().spawn(move || {
        if ended.recv_timeout(limit) == Err(RecvTimeoutError::Timeout) {
            let _ = sys::signal::send(pid, signal.0);
        }
    })?;
    child.wait()
}

/// The exit status as a shell has it.
pub(super) fn shell_status(status: ExitStatus) -> u8 {
    status.code().unwrap_or_else(|| 128 + status.signal().unwrap_or(0)) as u8
}
