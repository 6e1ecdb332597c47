//! The client of PID 1 for `node-agent` and `applianced`. Requests go through `initctl`, which finds PID 1 and checks
//! that it is clusteros-init. Under another init a request fails and a query returns `None`. Only the restarts and one
//! query also work under systemd, for the services of Debian's package.

// This runs on a machine before PID 1, where a panic would end the boot.
#![cfg_attr(not(test), deny(clippy::disallowed_macros, clippy::exit, clippy::expect_used, clippy::unwrap_used))]

use std::io::{Read, Seek, SeekFrom};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::time::Duration;
use std::{fmt, fs, io};

use crate::files::{FileStamp, stamp};
use crate::{Paths, clock};
use findings::advice::{self, Supervisor};
use units::control::signal::QUIET_STATUS;
use units::control::status::RUNTIME_DIR;
use units::control::{CheckReport, Status, UnitStatus};
use units::logs::line::TIMESTAMP_PREFIX_BYTES;
use units::unit::ExitReason;

const INITCTL: &str = "initctl";
/// The path on a machine, for the callers that `/init` starts: they cannot rely on `PATH`.
const MACHINE_INITCTL: &str = "/usr/bin/initctl";
const LOG_DIR: &str = "/var/log/cluster-os";
/// How much of the end of a log is read for its last lines.
const LOG_TAIL_BYTES: u64 = 4096;

/// Why PID 1 has not accepted a request.
#[derive(Debug)]
pub enum Error {
    /// `initctl` could not be executed.
    NotExecuted(io::Error),
    /// `initctl` has failed, for example because PID 1 is another program, or has no such unit. The text is its last
    /// message, or else its exit status.
    Refused(String),
}

impl fmt::Display for Error {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Error::NotExecuted(error) => write!(out, "{INITCTL}: {error}"),
            Error::Refused(message) => out.write_str(message),
        }
    }
}

/// The state of a unit, in systemd's terms.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ActiveState {
    /// Up or done.
    Active,
    /// Waiting, starting or in backoff.
    Activating,
    Deactivating,
    /// Off or skipped: PID 1 will not start it, for example because an operator has stopped it.
    Inactive,
    /// Failed or stuck: PID 1 does not start it again.
    Failed,
    /// The table has no such unit.
    NotFound,
}

/// The state of a unit; `None` if PID 1 does not answer.
pub fn state(unit: &str) -> Option<ActiveState> {
    parse_state(&systemctl(INITCTL, &["is-active"], unit).output().ok()?)
}

fn parse_state(is_active: &Output) -> Option<ActiveState> {
    Some(match is_active.stdout.trim_ascii() {
        b"active" => ActiveState::Active,
        b"activating" => ActiveState::Activating,
        b"deactivating" => ActiveState::Deactivating,
        b"failed" => ActiveState::Failed,
        b"inactive" if is_active.status.code() == Some(3) => ActiveState::Inactive,
        b"inactive" => ActiveState::NotFound,
        _ => return None,
    })
}

/// Whether a unit is [`ActiveState::Active`].
pub fn is_active(unit: &str) -> bool {
    state(unit) == Some(ActiveState::Active)
}

/// Like [`is_active`], but under systemd it asks for the service that stands for the unit.
pub fn is_unit_or_service_active(unit: &str) -> bool {
    let Some(service) = systemd_service(unit) else { return is_active(unit) };
    run(&mut systemctl("systemctl", &["is-active"], service)).is_ok()
}

/// Whether a unit is [`ActiveState::Inactive`].
pub fn is_inactive(unit: &str) -> bool {
    state(unit) == Some(ActiveState::Inactive)
}

/// Whether the table of a machine disables a unit; `None` until PID 1 has read the table.
pub fn is_disabled(unit: &str) -> Option<bool> {
    let answer = systemctl(MACHINE_INITCTL, &["is-enabled"], unit).output().ok()?.stdout;
    if answer.is_empty() { None } else { Some(answer == b"disabled\n") }
}

/// The status that the PID 1 of a machine has last written. It writes each change within 100 ms.
pub fn status() -> Option<Status> {
    serde_json::from_slice(&fs::read(status_path()).ok()?).ok()
}

/// The units of [`status`]; empty if there is no status.
pub fn units() -> Vec<UnitStatus> {
    status().unwrap_or_default().units
}

/// The status that PID 1 writes on request.
pub fn fresh_status() -> Option<Status> {
    let output = initctl(INITCTL, &["status", "--json"]).output().ok()?;
    serde_json::from_slice(&output.stdout).ok()
}

/// Whether the main process of a unit has exited with 0, and no other has followed it.
pub fn has_exited_successfully(name: &str) -> bool {
    let units = fresh_status().unwrap_or_default().units;
    units.iter().any(|unit| unit.name == name && unit.pid.is_none() && unit.last_exit == Some(ExitReason::Code(0)))
}

fn status_path() -> PathBuf {
    Path::new(RUNTIME_DIR).join("status.json")
}

/// The last lines in the log of a unit, without their timestamps.
pub fn last_log_lines(unit: &str) -> Vec<String> {
    log_lines_within(unit, LOG_TAIL_BYTES)
}

/// Like [`last_log_lines`], for the last `bytes` of the log.
pub fn log_lines_within(unit: &str, bytes: u64) -> Vec<String> {
    let tail = read_tail(&Path::new(LOG_DIR).join(format!("{unit}.log")), bytes).unwrap_or_default();
    let messages = tail.split(|byte| *byte == b'\n').filter_map(|line| line.get(TIMESTAMP_PREFIX_BYTES..));
    messages.map(|message| String::from_utf8_lossy(message).into_owned()).collect()
}

fn read_tail(path: &Path, bytes: u64) -> io::Result<Vec<u8>> {
    let mut log = fs::File::open(path)?;
    log.seek(SeekFrom::Start(log.metadata()?.len().saturating_sub(bytes)))?;

    let mut tail = Vec::new();
    log.take(bytes).read_to_end(&mut tail)?;
    Ok(tail)
}

/// A signal that the PID 1 of a machine answers by replacing its status document.
pub struct Ping(Option<FileStamp>);

impl Ping {
    /// Sends the signal; `None` if the kernel refuses it.
    pub fn send() -> Option<Ping> {
        let before = stamp(&status_path());
        sys::signal::queue(1, libc::SIGUSR1, QUIET_STATUS).ok()?;
        Some(Ping(before))
    }

    /// Whether PID 1 has answered by now.
    pub fn is_answered(&self) -> bool {
        stamp(&status_path()) != self.0
    }
}

/// Checks the unit table of a machine, as PID 1 would read it.
pub fn check_table() -> Result<CheckReport, Error> {
    let output = initctl(MACHINE_INITCTL, &["check", "--json"]).output().map_err(Error::NotExecuted)?;
    serde_json::from_slice(&output.stdout).map_err(|_| refusal(&output))
}

/// Makes PID 1 restart a unit if it is active, without waiting for the restart.
pub fn try_restart(unit: &str) -> Result<(), Error> {
    restart_by("try-restart", unit)
}

/// Makes PID 1 restart a unit, or start it if it is inactive, without waiting for that.
pub fn restart(unit: &str) -> Result<(), Error> {
    restart_by("restart", unit)
}

/// Makes PID 1 restart a unit, or start it if it is inactive, and waits until the unit is up.
pub fn restart_and_wait(unit: &str) -> Result<(), Error> {
    match systemd_service(unit) {
        Some(service) => run(&mut systemctl("systemctl", &["restart"], service)),
        None => run(&mut initctl(INITCTL, &["restart", "--wait", unit])),
    }
}

fn restart_by(verb: &str, unit: &str) -> Result<(), Error> {
    let (program, unit) = systemd_service(unit).map_or((INITCTL, unit), |service| ("systemctl", service));
    run(&mut systemctl(program, &[verb, "--no-block"], unit))
}

/// The service that stands for a unit; `None` unless the supervisor is systemd.
fn systemd_service(unit: &str) -> Option<&'static str> {
    if Paths::new("/".into()).supervisor() == Supervisor::Systemd { advice::service(unit) } else { None }
}

fn start(unit: &str) -> Result<(), Error> {
    run(&mut systemctl(INITCTL, &["start", "--no-block"], unit))
}

/// Makes PID 1 run a job, unless the job is disabled, is running, or has failed within the last `pause`. Does not wait
/// for the job. Returns `None` if the table has no such unit.
pub fn run_job(name: &str, pause: Duration) -> Option<Result<(), Error>> {
    let job = status()?.units.into_iter().find(|unit| unit.name == name)?;
    let has_failed = job.last_exit.is_some_and(|exit| exit != ExitReason::Code(0));
    let time_in_state = || Duration::from_millis(clock::clocks().unix().millis().abs_diff(job.since));
    let has_failed_recently = has_failed && time_in_state() < pause;

    let is_disabled = job.schedule.is_none();
    let is_running = job.pid.is_some();
    if is_disabled || is_running || has_failed_recently {
        return Some(Ok(()));
    }
    Some(start(name))
}

/// Makes PID 1 start a unit that is not up or done, which ends its delay after a failure. Does not wait for the unit.
pub fn start_unless_up(unit: &str) {
    // `initctl status` fails for a unit that is not up or done.
    if let Err(Error::Refused(_)) = run(&mut initctl(INITCTL, &["status", unit])) {
        // If this fails, the unit still starts when its delay ends.
        drop(start(unit));
    }
}

pub fn is_shutting_down() -> bool {
    status().is_some_and(|status| status.goal.is_some())
}

/// Asks PID 1 to reboot the machine, unless it is shutting down already.
pub fn reboot() -> Result<(), Error> {
    if is_shutting_down() { Ok(()) } else { run(&mut initctl(INITCTL, &["reboot"])) }
}

/// What [`request`] asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Request {
    Start,
    Restart,
    Stop,
    /// Stops the units, and waits at most this many seconds until they are down.
    StopAndWait(u32),
}

/// Sends a request for `units`, if there is any. The messages of `initctl` go to our own output.
pub fn request(request: Request, units: &[&str]) -> Result<(), Error> {
    if units.is_empty() {
        return Ok(());
    }

    let arguments: &[&str] = match request {
        Request::Start => &["start"],
        Request::Restart => &["restart"],
        Request::Stop => &["stop"],
        Request::StopAndWait(seconds) => &["stop", &format!("--wait={seconds}")],
    };
    run(initctl(INITCTL, arguments).args(units).stdout(Stdio::inherit()).stderr(Stdio::inherit()))
}

/// Makes PID 1 reload its table, which evaluates each `when` again. The messages of `initctl` go to our own output.
pub fn reload_table() -> Result<(), Error> {
    // With --pid, initctl leaves units.d of the partition `config` alone.
    run(initctl(INITCTL, &["reload", "--pid=1"]).stdout(Stdio::inherit()).stderr(Stdio::inherit()))
}

/// Whether this process is the `stop` command of a unit, and the whole machine shuts down.
pub fn is_stop_command_of_shutdown() -> bool {
    std::env::var_os("CLUSTEROS_STOP").is_some_and(|cause| cause == "shutdown")
}

fn initctl(program: &str, arguments: &[&str]) -> Command {
    let mut command = Command::new(program);
    command.args(arguments).stdin(Stdio::null());
    command
}

/// Calls `program` as `systemctl`: only that syntax of initctl has `try-restart` and the queries.
fn systemctl(program: &str, arguments: &[&str], unit: &str) -> Command {
    let mut command = initctl(program, arguments);
    command.arg0("systemctl").arg(format!("{unit}.service"));
    command
}

fn run(command: &mut Command) -> Result<(), Error> {
    let output = command.output().map_err(Error::NotExecuted)?;
    if output.status.success() { Ok(()) } else { Err(refusal(&output)) }
}

fn refusal(output: &Output) -> Error {
    let messages = String::from_utf8_lossy(&output.stderr);
    Error::Refused(messages.lines().last().map_or_else(|| output.status.to_string(), str::to_owned))
}

#[cfg(test)]
mod tests {
    use super::{ActiveState, initctl, parse_state, run};

    #[test]
    fn an_error_has_the_last_message_or_the_exit_status() {
        let result = |program, script| run(&mut initctl(program, &["-c", script])).map_err(|error| error.to_string());
        assert_eq!(result("sh", "true"), Ok(()));
        assert_eq!(result("sh", "false"), Err("exit status: 1".to_owned()));
        assert_eq!(result("sh", "echo first >&2; echo last >&2; exit 5"), Err("last".to_owned()));
        assert_eq!(result("no-such", ""), Err("initctl: No such file or directory (os error 2)".to_owned()));
    }

    #[test]
    fn only_the_exit_status_tells_a_missing_unit_from_an_inactive_one() {
        let state = |script| parse_state(&initctl("sh", &["-c", script]).output().unwrap());
        assert_eq!(state("echo inactive; exit 3"), Some(ActiveState::Inactive));
        assert_eq!(state("echo inactive; exit 4"), Some(ActiveState::NotFound));
        assert_eq!(state("exit 1"), None);
    }
}
