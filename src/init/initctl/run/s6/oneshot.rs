//! The commands of a oneshot's unit.

use std::fs::{self, File};
use std::io::Write;
use std::process;
use std::time::Duration;

use super::copy::{DOWN, UP};
use super::disk::{self, failure};
use super::protocol::report;
use super::{scripts, stages};
use crate::exit_code::{Error, OK};
use base::Signal;
use import::host::join;
use import::s6::paths::ONESHOT_RUNNER;
use import::s6::supervision::Report;
use import::s6::{Kind, Script, Service};

const MARK: &str = "is-up";
const SKIP: &str = "skip-up";

/// Opens the file that is not empty while the oneshot is up.
fn open_mark(service: &Service) -> Result<File, Error> {
    let path = join(&service.directory, MARK);
    File::options().append(true).create(true).open(&path).map_err(failure("open", &path))
}

/// Like [`open_mark`], but waits until `up` or `down` has ended.
fn lock(service: &Service) -> Result<File, Error> {
    // Without locks, a stop does not wait for `up`.
    open_mark(service).inspect(|mark| drop(mark.lock()))
}

/// Makes the next start of the oneshot's unit succeed without running `up`.
pub(super) fn skip_next_up(service: &Service) -> Result<(), Error> {
    disk::write(&join(&service.directory, SKIP), "")
}

pub(super) fn up(service: &Service) -> Result<u8, Error> {
    let Kind::Oneshot { up, .. } = service.kind else { return Ok(OK) };
    let up = if fs::remove_file(join(&service.directory, SKIP)).is_ok() { Script::Empty } else { up };
    let started = |pid| _ = report(service, Report::Started { pid }, &[]);

    let result = lock(service).and_then(|mut mark| {
        let code = execute(service, up, UP, None, &started)?;
        if code == OK {
            mark.write_all(b"up\n").map_err(failure("write into", &service.directory))?;
            report(service, Report::Ready, &[]);
        }
        Ok(code)
    });

    let code = result.as_ref().map_or_else(|error| error.code, |code| *code);
    if code != OK {
        report(service, Report::Exited { wait_status: u16::from(code) << 8 }, &[]);
        report(service, Report::Finished { is_final: true }, &[]);
    }
    result
}

/// As in s6-rc, a stop waits for `up` to end, and runs `down` only if `up` has succeeded.
pub(super) fn down(service: &Service) -> Result<u8, Error> {
    let Kind::Oneshot { down, .. } = service.kind else { return Ok(OK) };
    // The `up` of `services.d` may be waiting for services that a shutdown does not start again.
    let is_unconditional = service.starts_legacy_services();
    let mark = if is_unconditional { open_mark(service) } else { lock(service) }?;
    if !is_unconditional && mark.metadata().is_ok_and(|mark| mark.len() == 0) {
        return Ok(OK);
    }

    let result = execute(service, down, DOWN, service.stop_timeout, &|_| {});
    drop(mark.set_len(0));
    report(service, Report::Finished { is_final: false }, &[]);
    result
}

/// Runs `script`, and returns its exit code. `started` gets the pid to which signals go.
fn execute(
    service: &Service,
    script: Script,
    file: &str,
    limit: Option<Duration>,
    started: &dyn Fn(i32),
) -> Result<u8, Error> {
    if script != Script::Execline {
        started(process::id().cast_signed());
    }
    match script {
        Script::Empty => Ok(OK),
        Script::Stage(stage) => stages::run(stage),
        Script::Execline => {
            let mut command = scripts::command("execlineb");
            command.arg("-P").arg(join(&service.directory, file)).current_dir(ONESHOT_RUNNER);
            let mut child = command.spawn().map_err(failure("execute", "execlineb"))?;
            started(child.id().cast_signed());
            let status = scripts::wait_within(&mut child, limit, Signal::TERM);
            status.map(scripts::shell_status).map_err(failure("wait for", "execlineb"))
        }
    }
}
