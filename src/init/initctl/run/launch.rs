//! `initctl launch`: prepares a process as supervisord does, and executes a program in it.
//!
//! The unit is ready just before the exec. So a missing program is always a failed start, and `supervisorctl` can tell it
//! from one that has exited with 127.

use std::ffi::{CString, OsStr};
use std::fs::File;
use std::io::Read;
use std::os::fd::{AsFd, AsRawFd, OwnedFd, RawFd};
use std::os::unix::fs::{FileTypeExt, OpenOptionsExt};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;
use std::time::Duration;
use std::{env, io, thread};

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
use import::plan::COMMAND_VARIABLE;
use import::supervisor::control::{NOT_EXECUTABLE, NOT_FOUND};
use import::supervisor::split_command;
use import::table::READY_FD;
use sys::descriptor;
use sys::spawn::missing_interpreter;
use units::logs::syslog;
use units::unit::{self, SpawnError, messages};

/// The interval at which a FIFO is checked for its reader, and how many other failures are retried meanwhile, as when
/// the private directory is being replaced.
const FIFO_POLL_INTERVAL: Duration = Duration::from_millis(5);
const MAX_FIFO_FAILURES: u32 = 100;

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

    // The output is opened again, to get status flags of its own. Node.js makes its output non-blocking, and a program
    // that shared that flag would lose lines to a slow reader.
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

    if let Some(uid) = *user {
        become_user(uid)?;
    }
    env::set_current_dir(directory).map_err(|cause| unable(FAILURE, "enter the directory", directory, cause))?;
    let file =
        find(program).map_err(|(code, errno)| unable(code, "execute", program, io::Error::from_raw_os_error(errno)))?;

    let header = header(&file);
    if passes_cr_to_env(&header) {
        // The exec succeeds, and the complaint of `env` goes to the program's log.
        warn!("{program}: {}", messages::CR_LF);
    }

    let original_stderr = io::stderr().as_fd().try_clone_to_owned();
    report_ready();
    let cause = exec(&mut command, arguments);
    // glibc runs a script without an interpreter line by the shell, and musl does not, so that is done here. The failed
    // exec has already put the streams in place.
    if cause.raw_os_error() == Some(libc::ENOEXEC) && !header.starts_with(b"\x7fELF") {
        exec(Command::new("/bin/sh").arg(&file), arguments);
    }

    // stderr is restored, so that the message goes to the container's output, and not to the program's log.
    let _ = original_stderr.map(dup2_stderr);
    Err(Error::new(NOT_FOUND, format!("unable to execute {program}: {}", explain(program, &file, &cause))))
}

/// Executes `command` with `arguments`, and without our own variables. Returns only after a failure.
fn exec(command: &mut Command, arguments: &[String]) -> io::Error {
    for name in [COMMAND_VARIABLE, spare_logs::VARIABLE, syslog::DISABLING_VARIABLE] {
        command.env_remove(name);
    }
    command.args(arguments).exec()
}

/// The start of `file`, as far as the kernel reads it; empty if it cannot be read.
fn header(file: &str) -> Vec<u8> {
    let mut bytes = Vec::new();
    drop(File::open(file).and_then(|file| file.take(256).read_to_end(&mut bytes)));
    bytes
}

/// Whether `header` begins like `#!/usr/bin/env bash`, and that line ends in CR LF. `env -S` takes the CR for a space.
fn passes_cr_to_env(header: &[u8]) -> bool {
    let text = String::from_utf8_lossy(header);
    let line = text.split('\n').next().unwrap_or_default();
    line.starts_with("#!") && line.ends_with('\r') && line.contains("/env ") && !line.contains(" -S")
}

/// Why the exec of `program` has failed, although its `file` exists. The words are those of PID 1.
fn explain(program: &str, file: &str, cause: &io::Error) -> String {
    let Some(errno) = cause.raw_os_error() else { return reason(cause) };
    let runner = CString::new(file).ok().and_then(|file| missing_interpreter(&file));
    // `detail: 1` means that the program exists, but its interpreter or loader does not.
    messages::exec_failure(program, &SpawnError { detail: 1, runner, ..SpawnError::exec(unit::Errno(errno)) })
}

/// The stream behind `fd`, with flags of its own. A socket, and a pipe of another user, cannot be opened again.
fn reopened(fd: RawFd) -> Option<OwnedFd> {
    let stream = descriptor::reopen_for_writing(fd).ok()?;
    descriptor::clear_status_flags(stream.as_raw_fd()).ok()?;
    Some(stream)
}

/// Opens `path` as the output of a program.
fn open_sink(path: &str) -> io::Result<File> {
    // The container's output may be a socket, or belong to another user, so it is not opened again.
    let duplicate = |is_stdout: bool| {
        let fd = if is_stdout {
            io::stdout().as_fd().try_clone_to_owned()
        } else {
            io::stderr().as_fd().try_clone_to_owned()
        };
        fd.map(File::from)
    };

    let link = Path::new(path).read_link().unwrap_or_default();
    for name in [path, &link.to_string_lossy()] {
        match name {
            "/dev/stdout" | "/dev/stderr" => return duplicate(name == "/dev/stdout"),
            "/proc/1/fd/1" | "/proc/1/fd/2" if sys::process::parent() == 1 => return duplicate(name.ends_with('1')),
            "/proc/1/fd/1" | "/proc/1/fd/2" => {
                let opened = File::options().append(true).custom_flags(libc::O_NOCTTY).open(path);
                return opened.or_else(|_| duplicate(name.ends_with('1')));
            }
            _ => {}
        }
    }

    let Some((directory, name)) = private_directory::split(Path::new(path)) else {
        return open_output(Path::new(path));
    };

    // The directory may be replaced during the wait for the reader, which then opens a new FIFO. So each attempt looks
    // up the directory again.
    let mut failures = 0;
    loop {
        match open_private_fifo(directory, name) {
            Err(cause) if cause.raw_os_error() == Some(libc::ENXIO) => {}
            Err(_) if failures < MAX_FIFO_FAILURES => failures += 1,
            result => return result,
        }
        thread::sleep(FIFO_POLL_INTERVAL);
    }
}

/// Opens the FIFO `name` of the private `directory`. Returns `ENXIO` while it has no reader.
fn open_private_fifo(directory: &Path, name: &OsStr) -> io::Result<File> {
    let directory = private_directory::restore(directory)?;
    let path = directory.join(name);
    create_fifo(&path)?;

    // This non-blocking open is the test for a reader.
    let _writer = File::options().write(true).custom_flags(libc::O_NONBLOCK).open(&path)?;
    // The FIFO is opened for reading, too, so that the program gets no SIGPIPE while the real reader restarts.
    File::options().read(true).write(true).open(&path)
}

fn open_output(path: &Path) -> io::Result<File> {
    // This waits for the reader of a FIFO. Without one, the output of a short program would be lost at its exit.
    let file = File::options().append(true).custom_flags(libc::O_NOCTTY).open(path)?;
    // A FIFO is opened for reading, too, so that the program gets no SIGPIPE while the real reader restarts.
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

/// Finds the file of `program` that this process may execute. The error has the exit code and the errno.
fn find(program: &str) -> Result<String, (u8, i32)> {
    let mut result = Err((NOT_FOUND, libc::ENOENT));
    for path in candidates(program, env::var("PATH").ok().as_deref(), ".") {
        match Path::new(&path).metadata() {
            Ok(file) if file.is_file() && access(path.as_str(), AccessFlags::X_OK).is_ok() => return Ok(path),
            // The file is missing. A directory of PATH that may not be searched counts as that, too.
            Err(cause) if cause.kind() != io::ErrorKind::PermissionDenied || !program.contains('/') => {}
            _ => result = Err((NOT_EXECUTABLE, libc::EACCES)),
        }
    }
    result
}
