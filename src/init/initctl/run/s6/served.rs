//! The files that `s6-supervise` keeps in the directory of one service, and the effects of its state machine.

use std::fs::{self, DirBuilder, File, Permissions};
use std::io::{self, ErrorKind, Write};
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::{DirBuilderExt, FileExt, PermissionsExt};
use std::os::unix::net::UnixStream;
use std::time::{Duration, Instant, SystemTime};

use log::warn;

use super::container::first_settings;
use super::disk::{self, failure};
use super::requests::Requests;
use crate::exit_code::Error;
use base::Signal;
use import::host::join;
use import::s6::supervision::{DEATH_BYTES, Effect, Report, STATUS_BYTES, Supervised};
use import::s6::{Service, ServiceDirectory};
use sys::{descriptor, signal};

pub(super) const CONTROL: &str = "supervise/control";
/// The FIFO that is the stdin of a consumer.
pub(super) const PIPE: &str = "supervise/stdin";
const STATUS: &str = "supervise/status";
const LOCK: &str = "supervise/lock";
const DEATH_TALLY: &str = "supervise/death_tally";
/// The directory in which listeners create their FIFOs, and the start of their names.
const EVENTS: &str = "event";
const LISTENER_PREFIX: &str = "ftrig1";
/// The number of exits in the tally, without and with `max-death-tally`.
const DEFAULT_DEATHS: u32 = 100;
const MAX_DEATHS: u32 = 4096;

fn now() -> Duration {
    SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default()
}

fn read_status(service: &Service) -> Option<[u8; STATUS_BYTES]> {
    fs::read(join(&service.directory, STATUS)).ok()?.try_into().ok()
}

/// The state of `service`, for a process other than the supervisor.
pub(super) fn read_state(service: &Service) -> Supervised {
    let mut state = Supervised::new(service.is_oneshot(), service.notifies(), now());
    if let Some(status) = read_status(service) {
        state.resume(&status);
    }
    state
}

pub(super) struct Served {
    pub service: Service,
    pub state: Supervised,
    pub control: File,
    _lock: File,
    /// Keeps the data in [`PIPE`], and its reader from seeing an end.
    pub pipe: Option<File>,
    /// The pipe on which the service notifies its readiness.
    pub notification: Option<OwnedFd>,
    /// The descriptor on which PID 1 awaits that.
    ready_fd: Option<OwnedFd>,
    /// The connection of the unit's `finish` command, which exits when it is closed.
    finisher: Option<UnixStream>,
    pause_ends: Option<Instant>,
    kill_at: Option<Instant>,
    /// Whether the scan directory has it no more.
    pub is_leaving: bool,
}

impl Served {
    /// Creates the files of `service`. `resumes`: continues from those of a supervisor that has crashed.
    pub fn open(service: Service, resumes: bool, requests: &mut Requests) -> Result<Served, Error> {
        let path = |name| join(&service.directory, name);
        // The opens below report a failure.
        drop(DirBuilder::new().mode(0o700).create(path("supervise")));
        if fs::create_dir(path(EVENTS)).is_ok() {
            drop(fs::set_permissions(path(EVENTS), Permissions::from_mode(0o3730)));
        }

        let mut served = Served {
            state: Supervised::new(service.is_oneshot(), service.notifies(), now()),
            control: disk::hold_fifo(&path(CONTROL))?,
            _lock: disk::hold_lock(&path(LOCK))?,
            pipe: service.is_consumer().then(|| disk::hold_fifo(&path(PIPE))).transpose()?,
            notification: None,
            ready_fd: None,
            finisher: None,
            pause_ends: None,
            kill_at: None,
            is_leaving: false,
            service,
        };

        let effects = match resumes.then(|| read_status(&served.service)).flatten() {
            Some(status) => served.state.resume(&status),
            None if served.service.is_oneshot() => vec![Effect::Announce("s")],
            None => {
                disk::write(&served.path(DEATH_TALLY), "")?;
                vec![Effect::Announce("s")]
            }
        };
        served.perform(effects, requests);
        Ok(served)
    }

    fn path(&self, name: &str) -> String {
        join(&self.service.directory, name)
    }

    /// Performs the commands that wait in the FIFO.
    pub fn read_commands(&mut self, requests: &mut Requests) {
        for letter in disk::drain(&self.control) {
            self.command(letter, requests);
        }
    }

    pub fn command(&mut self, letter: u8, requests: &mut Requests) {
        if let Err(error) = requests.update() {
            warn!("{error}");
        }
        if letter == b'x' {
            warn!("s6-svc -x has no effect on {}; use s6-svunlink to remove a service", self.service.name);
        }
        let effects = self.state.command(letter, requests.is_shutdown);
        self.perform(effects, requests);
    }

    /// Handles a report with its descriptors. `client` waits until it is dropped.
    pub fn report(&mut self, report: Report, fds: Vec<OwnedFd>, client: UnixStream, requests: &mut Requests) {
        match report {
            Report::Started { .. } => {
                let mut fds = fds.into_iter();
                self.notification = fds.next().filter(|pipe| descriptor::set_nonblocking(pipe).is_ok());
                self.ready_fd = fds.next();
                self.pause_ends = None;
                self.kill_at = None;
                if self.service.is_consumer() && self.pipe.is_none() {
                    self.pipe = disk::hold_fifo(&self.path(PIPE)).ok();
                }
            }
            Report::Exited { .. } => {
                self.notification = None;
                self.ready_fd = None;
                self.kill_at = None;
            }
            Report::Ready | Report::Stopping | Report::Finished { .. } => {}
        }

        let effects = self.state.report(report, now(), requests.is_shutdown);
        let _answered_afterwards = match report {
            Report::Finished { .. } => self.finisher.replace(client),
            _ => Some(client),
        };
        self.perform(effects, requests);
    }

    /// Reads the notification pipe. Returns whether the service has become ready.
    pub fn read_notification(&mut self, requests: &mut Requests) -> bool {
        let Some(pipe) = &self.notification else { return false };
        let mut bytes = [0; 512];
        match descriptor::read_once(pipe, &mut bytes) {
            Ok(count) if bytes[..count].contains(&b'\n') => {}
            Ok(1..) | Err(sys::Errno::EAGAIN) => return false,
            Ok(0) | Err(_) => {
                self.notification = None;
                return false;
            }
        }

        self.notification = None;
        if let Some(fd) = self.ready_fd.take() {
            // The write fails only if the unit has ended.
            let _ = descriptor::write_once(fd.as_raw_fd(), b"\n");
        }
        let effects = self.state.report(Report::Ready, now(), requests.is_shutdown);
        self.perform(effects, requests);
        true
    }

    pub fn deadline(&self) -> Option<Instant> {
        self.pause_ends.into_iter().chain(self.kill_at).min()
    }

    /// Does what is due at `now`. A shutdown ends the pause before a restart.
    pub fn expire(&mut self, now: Instant, requests: &mut Requests) {
        if self.pause_ends.take_if(|end| *end <= now || requests.is_shutdown).is_some() {
            let effects = self.state.end_pause(requests.is_shutdown);
            self.perform(effects, requests);
        }
        if self.kill_at.take_if(|end| *end <= now).is_some() && self.state.pid().is_some() {
            warn!("{} has not stopped within its time, and is killed", self.service.name);
            let kills_group = self.setting(|files| Ok(files.has("flag-timeout-killpg").then_some(()))).is_some();
            let effect = if kills_group { Effect::SignalGroup } else { Effect::Signal };
            self.perform(vec![effect(Signal::KILL)], requests);
        }
    }

    /// Reads a setting from its file. As in s6, a script may change it at any time.
    fn setting<T>(&self, read: impl Fn(&ServiceDirectory<'_>) -> base::Result<Option<T>>) -> Option<T> {
        let value = disk::service_directory(&self.service.directory).and_then(|files| read(&files));
        value.map_err(|mistake| warn!("{mistake}")).ok().flatten()
    }

    pub fn perform(&mut self, effects: Vec<Effect>, requests: &mut Requests) {
        for effect in effects {
            if let Err(error) = self.perform_one(effect, requests) {
                warn!("{error}");
            }
        }
    }

    fn perform_one(&mut self, effect: Effect, requests: &mut Requests) -> Result<(), Error> {
        // A signal fails if the process has just exited.
        let pid = self.state.pid().unwrap_or(0);
        let send = |signal: Signal| _ = signal::send(pid, signal.0);

        match effect {
            Effect::Request(operation) => requests.send(&self.service.unit, operation)?,
            Effect::Signal(signal) => send(signal),
            Effect::SignalGroup(signal) => _ = signal::send_group(pid, signal.0),
            Effect::SignalDown => send(self.setting(|files| files.signal("down-signal")).unwrap_or(Signal::TERM)),
            Effect::SignalReload => send(self.setting(|files| files.signal("reload-signal")).unwrap_or(Signal::HUP)),
            Effect::LimitStop => {
                // After `timeout-down`, s6-overlay goes on to end all processes.
                let given_up = self.service.stop_timeout.map(|time| time + first_settings().leftover_time);
                let limit = self.setting(|files| files.timeout("timeout-kill")).into_iter().chain(given_up).min();
                self.kill_at = self.kill_at.or(limit.map(|limit| Instant::now() + limit));
            }
            Effect::Pause(time) => self.pause_ends = Some(Instant::now() + time),
            Effect::Release => self.finisher = None,
            Effect::Announce(events) => self.announce(events).map_err(failure("write", self.path(STATUS)))?,
            Effect::MarkDown(true) => disk::write(&self.path("down"), "")?,
            Effect::MarkDown(false) => disk::remove(&self.path("down"))?,
            Effect::Tally => self.tally().map_err(failure("write", self.path(DEATH_TALLY)))?,
        }
        Ok(())
    }

    fn announce(&self, events: &str) -> io::Result<()> {
        // The file is overwritten in place, which also works on a full file system.
        let status = File::options().write(true).create(true).truncate(false).open(self.path(STATUS))?;
        status.write_all_at(&self.state.status(), 0)?;
        if events.is_empty() {
            return Ok(());
        }

        for entry in fs::read_dir(self.path(EVENTS))?.flatten() {
            if entry.file_name().as_encoded_bytes().starts_with(LISTENER_PREFIX.as_bytes()) {
                let sent = disk::fifo_writer(entry.path()).and_then(|mut fifo| fifo.write_all(events.as_bytes()));
                if sent.is_err_and(|cause| {
                    cause.raw_os_error() == Some(libc::ENXIO) || cause.kind() == ErrorKind::BrokenPipe
                }) {
                    drop(fs::remove_file(entry.path()));
                }
            }
        }
        Ok(())
    }

    fn tally(&self) -> io::Result<()> {
        let limit = self.setting(|files| files.number("max-death-tally")).unwrap_or(DEFAULT_DEATHS).min(MAX_DEATHS);
        let mut file = File::options().append(true).create(true).open(self.path(DEATH_TALLY))?;
        file.write_all(&self.state.death())?;

        let max_bytes = limit as usize * DEATH_BYTES;
        if file.metadata()?.len() > max_bytes as u64 {
            let deaths = fs::read(self.path(DEATH_TALLY))?;
            fs::write(self.path(DEATH_TALLY), &deaths[deaths.len().saturating_sub(max_bytes)..])?;
        }
        Ok(())
    }
}
