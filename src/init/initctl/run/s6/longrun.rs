//! The commands of a longrun's unit.

use std::fs::File;
use std::io::ErrorKind;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::OpenOptionsExt;
use std::os::unix::process::CommandExt;
use std::process;
use std::time::{Duration, Instant};
use std::{env, io};

use log::warn;
use nix::unistd::{dup2_stdin, dup2_stdout};

use super::disk::{self, Disk, failure, refusal};
use super::protocol::report;
use super::scripts::{self, FINISH_VARIABLES};
use super::served::{self, PIPE};
use super::waiting;
use crate::exit_code::{Error, OK};
use base::{Signal, signal};
use import::host::join;
use import::s6::supervision::Report;
use import::s6::{Files, Service, script_mistake};
use import::supervisor::control::{NOT_EXECUTABLE, NOT_FOUND};
use import::table::READY_FD;
use sys::descriptor;

/// The exit code by which `finish` prevents a restart.
const FINAL_FAILURE: i32 = 125;
/// The first argument of `finish` after a signal.
const KILLED: u16 = 256;
/// How long a logger may take to read what is left in its pipe.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);

/// Executes `run`. Returns only after a failure.
pub(super) fn run(service: &Service) -> Result<u8, Error> {
    let directory = &service.directory;
    env::set_current_dir(directory).map_err(failure("enter", directory))?;
    let files = disk::service_directory(directory).map_err(refusal)?;
    let notification = files.descriptor("notification-fd").map_err(refusal)?;

    let mut argv = scripts::argv("./run");
    if let Some(fd) = files.descriptor("lock-fd").map_err(refusal)? {
        let lock = ["s6-setlock", "-d", &fd.to_string(), "--", "supervise/service-lock"].map(str::to_owned);
        argv.splice(..0, lock);
    }
    let mut command = scripts::command(&argv[0]);
    command.args(&argv[1..]).arg(&service.name);

    let original_stderr = descriptor::duplicate_above(&io::stderr(), notification.unwrap_or(READY_FD).max(READY_FD));
    connect_pipes(service).map_err(failure("open the pipe of", directory))?;
    announce(service, notification).map_err(failure("create the notification pipe of", directory))?;
    let cause = command.exec();

    let _ = original_stderr.map(nix::unistd::dup2_stderr);
    let code = if cause.kind() == ErrorKind::NotFound { NOT_FOUND } else { NOT_EXECUTABLE };
    Err(Error::new(code, explain(&join(directory, "run"), &cause)))
}

/// Why `script` could not be executed.
fn explain(script: &str, cause: &io::Error) -> String {
    let mistake = Disk.read(script).ok().and_then(|text| script_mistake(&text, cause.kind() == ErrorKind::NotFound));
    format!("unable to execute {script}: {}", mistake.unwrap_or_else(|| base::logging::reason(cause)))
}

/// Makes the FIFOs of a pipeline stdin and stdout. The supervisor holds them open, so they outlive both processes.
fn connect_pipes(service: &Service) -> io::Result<()> {
    if service.is_consumer() {
        let pipe = File::options().read(true).custom_flags(libc::O_NONBLOCK).open(join(&service.directory, PIPE))?;
        descriptor::clear_status_flags(pipe.as_raw_fd())?;
        dup2_stdin(pipe)?;
    }
    if let Some(consumer) = service.consumer() {
        // As a reader, too, the producer gets no SIGPIPE while the supervisor restarts.
        dup2_stdout(File::options().read(true).write(true).open(join(consumer, PIPE))?)?;
    }
    Ok(())
}

/// Reports the start. With `notification`, that descriptor becomes a pipe to the supervisor, which passes the readiness
/// on to PID 1.
fn announce(service: &Service, notification: Option<i32>) -> io::Result<()> {
    let pipe: Option<(OwnedFd, OwnedFd)> = notification.map(|_| descriptor::pipe()).transpose()?;
    let is_awaited = service.notifies() && pipe.is_some();
    let mut fds = Vec::from_iter(pipe.iter().map(|(reader, _)| reader.as_raw_fd()));
    // The write fails only if PID 1 is stopping the unit.
    let report_ready = || _ = descriptor::write_once(READY_FD, b"\n");
    if is_awaited {
        fds.push(READY_FD);
    } else {
        report_ready();
    }

    let is_heard = report(service, Report::Started { pid: process::id().cast_signed() }, &fds);
    if is_awaited && !is_heard {
        report_ready();
    }
    descriptor::close_inherited([READY_FD]);

    if let Some(((reader, writer), number)) = pipe.zip(notification) {
        drop(reader);
        let writer = if is_heard { writer } else { File::create("/dev/null")?.into() };
        descriptor::pass_on_as(writer, number)?;
    }
    Ok(())
}

/// Runs before the stop signal.
pub(super) fn stop(service: &Service) -> Result<u8, Error> {
    report(service, Report::Stopping, &[]);
    if !service.is_consumer() {
        return Ok(OK);
    }

    // The logger of `services.d` has got the end of its input, as under s6-svscan. That of a pipeline never does.
    let gets_end = service.name.ends_with("/log");
    let Some(pid) = served::read_state(service).pid() else { return Ok(OK) };
    let pipe = File::options().read(true).custom_flags(libc::O_NONBLOCK).open(join(&service.directory, PIPE));
    let has_input = || gets_end || pipe.as_ref().is_ok_and(|pipe| descriptor::unread_bytes(pipe) > Some(0));

    waiting::poll(Some(DRAIN_TIMEOUT), || sys::process::group(pid).is_none() || !has_input());
    Ok(OK)
}

/// Runs the script `finish`, and then waits until the service may start again.
pub(super) fn finish(service: &Service) -> Result<u8, Error> {
    let status = env::var("EXIT_STATUS").unwrap_or_default();
    let (code, signal) = match status.parse::<u8>() {
        Ok(code) => (code.into(), 0),
        Err(_) => (KILLED, signal::parse(&status).unwrap_or(Signal::KILL).0 as u16),
    };

    let group = served::read_state(service).last_pid();
    report(service, Report::Exited { wait_status: if code == KILLED { signal } else { code << 8 } }, &[]);
    let arguments = [code.to_string(), signal.to_string(), service.name.clone(), group.to_string()];
    let is_final = run_finish(service, &arguments).unwrap_or_else(|error| {
        warn!("{error}");
        false
    });

    report(service, Report::Finished { is_final }, &[]);
    Ok(OK)
}

/// Returns whether the script has forbidden a restart.
fn run_finish(service: &Service, arguments: &[String]) -> base::Result<bool> {
    let script = join(&service.directory, "finish");
    if Disk.resolve(&script).is_none() {
        return Ok(false);
    }
    let limit = disk::service_directory(&service.directory)?.finish_timeout()?;
    env::set_current_dir(&service.directory)?;
    connect_pipes(service)?;

    let argv = scripts::argv("./finish");
    let mut command = scripts::command(&argv[0]);
    for name in FINISH_VARIABLES {
        command.env_remove(name);
    }
    let child = command.args(&argv[1..]).args(arguments).process_group(0).spawn();
    let began = Instant::now();
    let status = scripts::wait_within(&mut child.map_err(|cause| explain(&script, &cause))?, limit, Signal::KILL)?;

    if status.code().is_none() && limit.is_some_and(|limit| began.elapsed() >= limit) {
        base::bail!("{script} took too long, and was killed; raise its timeout-finish");
    }
    Ok(status.code() == Some(FINAL_FAILURE))
}
