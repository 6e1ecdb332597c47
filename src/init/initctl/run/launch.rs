//! `initctl launch`: prepares a process as supervisord does, and executes a program in it.
//!
//! The unit is ready just before the exec. So a missing program is always a failed start, and `supervisorctl` can tell it
//! from one that has exited with 127.

use std::fs::File;
use std::os::fd::{AsFd, AsRawFd, OwnedFd, RawFd};
use std::os::unix::fs::{FileTypeExt, OpenOptionsExt};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;
use std::{env, io};

use log::warn;
use nix::unistd::{AccessFlags, access, dup2_stderr, dup2_stdout};

use super::account::become_user;
use super::listeners;
use super::log_files::create_fifo;
use super::{private_directory, spare_logs};
use crate::arguments::LaunchArgs;
use crate::exit_code::{Error, FAILURE};
use base::logging::reason;
use import::host::candidates;
use import::plan::{COMMAND_VARIABLE, READY_FD};
use import::supervisor::control::{NOT_EXECUTABLE, NOT_FOUND};
use import::supervisor::split_command;
use sys::descriptor;
use units::control::status::is_private_directory;
use units::logs::syslog;

/// Executes the program. Returns only after a failure.
pub(crate) fn run(LaunchArgs { stdout, stderr, user, listener, directory }: &LaunchArgs) -> Result<u8, Error> {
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

    // Node.js makes its output non-blocking. A program that shared that flag would lose lines to a slow reader.
    let _ = reopened(libc::STDOUT_FILENO).map(dup2_stdout);
    let _ = reopened(libc::STDERR_FILENO).map(dup2_stderr);

    let open = |path| open_sink(path).map_err(|cause| unable(FAILURE, "open", path, cause));
    if let Some(path) = stdout {
        command.stdout(open(path)?);
    }
    if let Some(path) = stderr {
        command.stderr(open(path)?);
    }

    if let Some((directory, pool)) = listener.as_ref().and_then(|path| path.rsplit_once('/')) {
        let pipes = listeners::join(Path::new(directory), pool);
        let (events, answers) = pipes.map_err(|cause| unable(FAILURE, "get the events of", pool, cause))?;
        command.stdin(events).stdout(answers);
    }

    user.map_or(Ok(()), become_user)?;
    env::set_current_dir(directory).map_err(|cause| unable(FAILURE, "enter the directory", directory, cause))?;
    check(program).map_err(|(code, errno)| unable(code, "execute", program, io::Error::from_raw_os_error(errno)))?;

    let own_errors = io::stderr().as_fd().try_clone_to_owned();
    report_ready();
    for name in [COMMAND_VARIABLE, spare_logs::VARIABLE, syslog::DISABLING_VARIABLE] {
        command.env_remove(name);
    }

    let cause = command.args(arguments).exec();
    // The message belongs into the container's output.
    let _ = own_errors.map(dup2_stderr);
    Err(unable(NOT_FOUND, "execute", program, cause))
}

/// The stream behind `fd`, with flags of its own. A socket, and a pipe of another user, cannot be opened again.
fn reopened(fd: RawFd) -> Option<OwnedFd> {
    descriptor::reopen_for_writing(fd).ok().filter(|own| descriptor::clear_status_flags(own.as_raw_fd()).is_ok())
}

/// Opens `path` as the output of a program.
fn open_sink(path: &str) -> io::Result<File> {
    let open = || File::options().append(true).custom_flags(libc::O_NOCTTY).open(path);
    // The container's output may be a socket, or belong to another user, so it is not opened again.
    let duplicate = |is_stdout: bool| {
        let own = if is_stdout {
            io::stdout().as_fd().try_clone_to_owned()
        } else {
            io::stderr().as_fd().try_clone_to_owned()
        };
        own.map(File::from)
    };

    let link = Path::new(path).read_link().unwrap_or_default();
    for name in [path, &link.to_string_lossy()] {
        match name {
            "/dev/stdout" | "/dev/stderr" => return duplicate(name == "/dev/stdout"),
            "/proc/1/fd/1" | "/proc/1/fd/2" if sys::process::parent() == 1 => return duplicate(name.ends_with('1')),
            "/proc/1/fd/1" | "/proc/1/fd/2" => return open().or_else(|_| duplicate(name.ends_with('1'))),
            _ => {}
        }
    }

    if let Some(directory) = Path::new(path).parent().filter(|directory| is_private_directory(directory)) {
        private_directory::restore(directory)?;
        create_fifo(Path::new(path))?;
    }

    // This waits for the reader of a FIFO. Without one, the output of a short program would be lost at its exit.
    let file = open()?;
    // A program that is also a reader gets no SIGPIPE while the real reader restarts.
    let is_fifo = file.metadata()?.file_type().is_fifo();
    Ok(if is_fifo { File::options().read(true).write(true).open(path).unwrap_or(file) } else { file })
}

/// Tells PID 1 that this unit is ready, and closes the descriptor for that.
pub(super) fn report_ready() {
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
