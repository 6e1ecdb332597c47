//! The commands of a oneshot's unit.

use std::fs::File;
use std::io::Write;
use std::process;
use std::time::Duration;

use super::copy::{DOWN, UP};
use super::disk::failure;
use super::protocol::report;
use super::{scripts, stages};
use crate::exit_code::{Error, OK};
use base::Signal;
use import::host::join;
use import::s6::paths::ONESHOT_RUNNER;
use import::s6::supervision::Report;
use import::s6::{Kind, Script, Service};

/// Locks the file that is not empty while the oneshot is up.
fn lock(service: &Service) -> Result<File, Error> {
    let path = join(&service.directory, "is-up");
    let file = File::options().append(true).create(true).open(&path).map_err(failure("open", &path))?;
    // Without locks, a stop does not wait for `up`.
    drop(file.lock());
    Ok(file)
}

pub(super) fn up(service: &Service) -> Result<u8, Error> {
    let Kind::Oneshot { up, .. } = service.kind else { return Ok(OK) };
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
    let mark = lock(service)?;
    if mark.metadata().is_ok_and(|mark| mark.len() == 0) {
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
