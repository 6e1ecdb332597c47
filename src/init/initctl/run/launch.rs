//! `initctl launch`: prepares a process as supervisord does, and executes a program in it.
//!
//! The unit is ready just before the exec. So the programs keep their order, and `supervisorctl` can tell a missing
//! program from one that has exited with 127.

use std::fs::File;
use std::os::fd::{AsFd, AsRawFd};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;
use std::{env, io};

use log::warn;
use nix::unistd::{AccessFlags, access, dup2_stderr};

use super::account::become_user;
use super::log_files::connect;
use crate::arguments::LaunchArgs;
use crate::exit_code::{Error, FAILURE};
use base::logging::reason;
use import::host::candidates;
use import::plan::{COMMAND_VARIABLE, READY_FD};
use import::supervisor::control::{NOT_EXECUTABLE, NOT_FOUND};
use import::supervisor::split_command;
use sys::descriptor;

/// Executes the program. Returns only after a failure.
pub(crate) fn run(LaunchArgs { stdout, stderr, user, directory }: &LaunchArgs) -> Result<u8, Error> {
    let unable = |code, verb: &str, path: &str, cause: io::Error| {
        Error::new(code, format!("unable to {verb} {path}: {}", reason(&cause)))
    };
    let argv = split_command(&env::var(COMMAND_VARIABLE).unwrap_or_default()).unwrap_or_default();
    let (program, arguments) = argv.split_first().ok_or_else(|| "no program is given".to_owned())?;
    let mut command = Command::new(program);
    match silent_pipe() {
        Ok(pipe) => _ = command.stdin(pipe),
        Err(cause) => warn!("unable to open a pipe in /proc: {}; stdin is /dev/null", reason(&cause)),
    }
    let open = |path| connect(path).map_err(|cause| unable(FAILURE, "open", path, cause));
    if let Some(path) = stdout {
        command.stdout(open(path)?);
    }
    if let Some(path) = stderr {
        command.stderr(open(path)?);
    }
    user.map_or(Ok(()), become_user)?;
    env::set_current_dir(directory).map_err(|cause| unable(FAILURE, "enter the directory", directory, cause))?;
    check(program).map_err(|(code, errno)| unable(code, "execute", program, io::Error::from_raw_os_error(errno)))?;
    let own_errors = io::stderr().as_fd().try_clone_to_owned();
    report_ready();
    let cause = command.args(arguments).env_remove(COMMAND_VARIABLE).exec();
    // The message belongs into the container's output.
    let _ = own_errors.map(dup2_stderr);
    Err(unable(NOT_FOUND, "execute", program, cause))
}

/// Tells PID 1 that this unit is ready, and closes the descriptor for that.
fn report_ready() {
    // The write fails only if PID 1 is stopping the unit.
    let _ = descriptor::write_once(READY_FD, b"\n");
    descriptor::close_inherited(vec![READY_FD]);
}

/// A pipe that never ends, because its one descriptor is also open for writing. A shell and many watchers exit at the
/// end of their input.
fn silent_pipe() -> io::Result<File> {
    let (reader, _writer) = descriptor::pipe()?;
    File::options().read(true).write(true).open(format!("/proc/self/fd/{}", reader.as_raw_fd()))
}

/// Checks that this process may execute `program`. The error has the exit code and the errno.
fn check(program: &str) -> Result<(), (u8, i32)> {
    let mut result = Err((NOT_FOUND, libc::ENOENT));
    for path in candidates(program, env::var("PATH").ok().as_deref(), ".").iter().map(Path::new) {
        match path.metadata() {
            Ok(file) if file.is_file() && access(path, AccessFlags::X_OK).is_ok() => return Ok(()),
            Err(cause) if cause.kind() != io::ErrorKind::PermissionDenied || !program.contains('/') => {}
            _ => result = Err((NOT_EXECUTABLE, libc::EACCES)),
        }
    }
    result
}
