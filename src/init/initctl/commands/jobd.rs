//! `initctl jobd`: starts the jobs of the unit table at their times. It reads them from the status document, and sends
//! the requests that `initctl start` sends.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::fd::AsRawFd;
use std::path::Path;
use std::time::{Duration, Instant};

use log::{error, info, warn};
use nix::sys::epoll::{Epoll, EpollCreateFlags, EpollEvent, EpollFlags};
use nix::sys::signal::{SigSet, Signal};
use nix::sys::signalfd::{SfdFlags, SignalFd};
use nix::sys::time::TimeSpec;
use nix::sys::timerfd::{ClockId, Expiration, TimerFd, TimerFlags, TimerSetTimeFlags};

use super::request::{self, UnitRequest};
use crate::exit_code::{Error, FAILURE, OK, UNAVAILABLE};
use crate::readers::proc_status::{lists_signal, read_proc};
use crate::readers::status_document::{Document, ParsedStatus, age};
use crate::readers::time_zone::{Zones, now};
use crate::target::Target;
use base::logging::reason;
use sys::clock;
use units::control::{Status, UnitStatus};
use units::jobs::{JobSpec, Jobs, Run};
use units::logs::line::stamp;
use units::unit::{ExitReason, JOBD, Operation, UnitState};

/// The state file. It has a line for each job with `catch-up`: its name, and the Unix time up to which its runs have
/// ended.
const STATE_PATH: &str = "/var/lib/cluster-os/jobs";

/// The interval at which the time zones are read again, since they may change at any time.
const TIME_ZONE_INTERVAL: Duration = Duration::from_secs(60);

/// The longest pause between two attempts to find the status document.
const MAX_RETRY_DELAY: Duration = Duration::from_secs(30);

/// A PID 1 that has a runtime directory may be too busy to answer for this long, as in the boot of a slow machine.
const BUSY_TIMEOUT: Duration = Duration::from_secs(60);

/// `jobd` stops waiting for the last runs this long before PID 1 would kill it.
const STOP_MARGIN: Duration = Duration::from_millis(500);

/// An earlier time means that the clock is not set yet, as after the boot of a host without an RTC. No job is due until
/// it is set.
const MIN_UNIX_SECONDS: i64 = clock::MIN_UNIX_SECONDS.cast_signed();

/// Starts the jobs at their times, until SIGTERM arrives.
pub(crate) fn run() -> Result<u8, Error> {
    let (document, mut parsed) = wait_for_document();
    let unable =
        |errno: nix::Error| Error::new(FAILURE, format!("unable to wait for the next job: {}", reason(&errno.into())));
    let alarm = Alarm::new().map_err(unable)?;
    let mut daemon = Daemon { stored: load_state(), ..Daemon::default() };

    loop {
        let next = daemon.handle(&parsed.status, Some(&document));
        alarm.set(next).map_err(unable)?;

        // A status change or the alarm ends the wait. The alarm takes the slot of the output pipe, so it is reported as
        // `BrokenPipe`.
        match document.wait_for_change_or_hangup(Some(TIME_ZONE_INTERVAL), Some(alarm.epoll.0.as_raw_fd())) {
            Ok(_) => {}
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe => {}
            Err(error) => return Err(Error::new(UNAVAILABLE, format!("unable to start jobs: {}", reason(&error)))),
        }

        if alarm.is_terminated() {
            return daemon.record_last_runs(&document).map(|()| OK);
        }
        parsed = document.read()?;
    }
}

/// Waits until PID 1 has a status document. PID 1 has none without a writable directory. `jobd` does not exit then,
/// because a restart would not help.
fn wait_for_document() -> (Document, ParsedStatus) {
    let began = Instant::now();
    let mut delay = Duration::ZERO;
    let mut is_logged = false;

    loop {
        let document = Document::open(&Target::default());
        let has_directory = document.as_ref().is_ok_and(Document::is_locked);
        if let Ok(document) = document {
            // An answer that comes late is handled like any other change of the document.
            drop(document.refresh());
            if let Ok(parsed) = document.read() {
                return (document, parsed);
            }
        }

        let is_overdue = !has_directory || began.elapsed() >= BUSY_TIMEOUT;
        if is_overdue && !is_logged {
            is_logged = true;
            error!(
                "unable to start any job: PID 1 has written no status; it needs free space in /run, /dev/shm or /tmp \
                 (docker run --tmpfs /tmp)"
            );
        }

        delay = (delay * 2).clamp(Duration::from_millis(250), MAX_RETRY_DELAY);
        std::thread::sleep(delay);
    }
}

/// What `jobd` remembers between two status documents.
#[derive(Default)]
struct Daemon {
    jobs: Jobs,
    /// The content of [`STATE_PATH`].
    stored: BTreeMap<String, i64>,
    /// A failure to write [`STATE_PATH`] was logged.
    is_store_error_logged: bool,
    /// The warnings about time zones that hold now.
    zone_warnings: BTreeSet<String>,
    /// The jobs that are failed now, each with its number of starts.
    failed: BTreeSet<(String, u32)>,
    /// The jobs whose process ignores the SIGTERM of the shutdown.
    ignoring_sigterm: BTreeSet<String>,
}

impl Daemon {
    /// Updates the jobs from `status`, and starts those that are due, unless `document` is `None`. Returns the time of
    /// the next job.
    fn handle(&mut self, status: &Status, document: Option<&Document>) -> Option<i64> {
        let now = now_by_every_clock();
        if now < MIN_UNIX_SECONDS {
            return Some(MIN_UNIX_SECONDS);
        }
        let mut zones = Zones::of_environment(Path::new("/"));
        self.log_zones_and_failures(status, &mut zones, now);
        self.jobs.follow(known_jobs(status, &self.ignoring_sigterm), now, now - uptime_secs(status), &self.stored);
        let offset = |zone: Option<&str>, at| zones.offset(zone, at);
        // No job starts during a shutdown.
        let document = if status.goal.is_none() { document } else { None };
        if let Some(document) = document {
            start(self.jobs.due(now, &offset), status, document);
        }
        self.store();
        if document.is_some() { self.jobs.next(&offset) } else { None }
    }

    /// During a shutdown, waits for the running jobs with `catch-up` that can still finish, and records their ends.
    /// Otherwise these runs would be repeated after the next start.
    fn record_last_runs(&mut self, document: &Document) -> Result<(), Error> {
        // A run that has just ended is not in the document yet.
        if !self.jobs.awaits_an_end() || document.refresh().is_err() {
            return Ok(());
        }

        loop {
            let status = document.read()?.status;
            let jobs = || status.units.iter().filter(|unit| unit.catch_up.is_some());
            let ignores_term =
                |pid| read_proc(pid, "status").is_ok_and(|text| lists_signal(&text, "SigIgn:", libc::SIGTERM));
            self.ignoring_sigterm
                .extend(jobs().filter(|job| job.pid.is_some_and(ignores_term)).map(|job| job.name.clone()));
            self.handle(&status, None);

            let may_end = |job: &UnitStatus| {
                job.state == UnitState::Starting
                    || (job.state == UnitState::Stopping && self.ignoring_sigterm.contains(&job.name))
            };
            let killed_at = status.units.iter().find(|unit| unit.name == JOBD).and_then(|jobd| jobd.until);
            let left = Duration::from_millis(killed_at.unwrap_or(0).saturating_sub(status.written));
            let left = left.saturating_sub(age(&status) + STOP_MARGIN);

            if status.goal.is_none()
                || !jobs().any(may_end)
                || left.is_zero()
                || document.wait_for_change(Some(left)).is_err()
            {
                return Ok(());
            }
        }
    }

    /// Loads the time zones. Logs those that are unknown, and the next time of each job that has failed.
    fn log_zones_and_failures(&mut self, status: &Status, zones: &mut Zones, now: i64) {
        let mut zone_warnings = BTreeSet::new();
        let mut failed = BTreeSet::new();

        for unit in &status.units {
            let (Some(schedule), zone) = (unit.schedule.as_deref(), unit.time_zone.as_deref()) else { continue };
            zone_warnings.extend(zones.warning(&unit.name, schedule, zone));
            if unit.state == UnitState::Failed && unit.gave_up.is_none() && status.goal.is_none() {
                let run = (unit.name.clone(), start_count(unit));
                if !self.failed.contains(&run)
                    && let Some(next) = zones.next_start(schedule, zone, now)
                {
                    info!("{} runs next at {}", unit.name, stamp(next.unsigned_abs() * 1000));
                }
                failed.insert(run);
            }
        }

        zone_warnings.difference(&self.zone_warnings).for_each(|warning| warn!("{warning}"));
        self.zone_warnings = zone_warnings;
        self.failed = failed;
    }

    /// Writes [`STATE_PATH`] if it has changed.
    fn store(&mut self) {
        let handled = self.jobs.kept();
        if handled != self.stored
            && let Err(error) = store_state(&handled)
            && !self.is_store_error_logged
        {
            self.is_store_error_logged = true;
            warn!(
                "unable to write {STATE_PATH}: {}; catch-up does not work until /var/lib/cluster-os is a volume that \
                 this user may write to",
                reason(&error)
            );
        }
        self.stored = handled;
    }
}

/// Requests the start of the jobs `due` together, except those that still run.
fn start(mut due: Vec<String>, status: &Status, document: &Document) {
    use UnitState::{Backoff, Done, Failed, Off, Skipped, Starting, Stopping, Stuck, Up, Waiting};
    let find = |status: &Status, job: &str| status.units.iter().find(|unit| unit.name == job).cloned();
    due.retain(|job| {
        let Some(unit) = find(status, job) else { return false };
        match unit.state {
            Off | Done | Failed => return unit.gave_up.is_none(),
            Starting => info!("{job} is not started: it still runs"),
            state @ (Stopping | Backoff | Waiting | Stuck | Up) => info!("{job} is not started: it is still {state}"),
            Skipped => {}
        }
        false
    });

    // The unit table may be replaced between reading its generation and sending the requests. PID 1 then refuses them,
    // and those that it has not counted for their unit are sent once more.
    for _ in 0..2 {
        if due.is_empty() {
            return;
        }

        let units = due.clone();
        let target = Target::default();
        match request::run(&UnitRequest { operation: Operation::Start, units, wait: None, quiet: true, target }) {
            Ok(OK) => return,
            Ok(_) => {}
            Err(error) => warn!("{error}"),
        }

        let Ok(ParsedStatus { status: later, .. }) = document.read() else { return };
        let is_uncounted = |job: &String| {
            find(&later, job).zip(find(status, job)).is_some_and(|(new, old)| new.requests == old.requests)
        };
        due.retain(|job| later.generation != status.generation && is_uncounted(job));
    }
}

/// The seconds since PID 1 started. They are measured with CLOCK_BOOTTIME, so setting the clock does not affect them.
fn uptime_secs(status: &Status) -> i64 {
    let started = status.booted_ms.unwrap_or(0);
    seconds((clock::boottime() / 1_000_000).saturating_sub(started))
}

/// The number of times that `unit` has started.
fn start_count(unit: &UnitStatus) -> u32 {
    if unit.last_start.is_some() { unit.restarts.saturating_add(1) } else { 0 }
}

/// The jobs in `status`. `ignoring_sigterm` names those that ignore SIGTERM, so their exit 0 during a shutdown is a
/// complete run. Any other job that exits with 0 after SIGTERM may have given up its work.
fn known_jobs(status: &Status, ignoring_sigterm: &BTreeSet<String>) -> Vec<JobSpec> {
    let jobs = status.units.iter().filter_map(|unit| {
        let history: Vec<UnitState> = unit.history.iter().map(|entry| entry.state).collect();
        let has_succeeded = unit.state == UnitState::Off && unit.last_exit == Some(ExitReason::Code(0));
        let run = match Run::of(unit.state, &history, unit.pending.is_some(), status.goal.is_some()) {
            Run::CutOff if has_succeeded && ignoring_sigterm.contains(&unit.name) => Run::EndedBeforeShutdown,
            run => run,
        };

        Some(JobSpec {
            name: unit.name.clone(),
            schedule: unit.schedule.clone()?,
            zone: unit.time_zone.clone(),
            run,
            starts: start_count(unit),
            catch_up: unit.catch_up == Some(true),
            started: unit.last_start.map(seconds),
            since: seconds(unit.since),
        })
    });
    jobs.collect()
}

/// One descriptor that becomes readable at the time of the next job, when the clock is set, and at SIGTERM.
struct Alarm {
    epoll: Epoll,
    timer: TimerFd,
    signals: SignalFd,
}

impl Alarm {
    fn new() -> nix::Result<Alarm> {
        let term = SigSet::from(Signal::SIGTERM);
        let signals = SignalFd::with_flags(&term, SfdFlags::SFD_CLOEXEC | SfdFlags::SFD_NONBLOCK)?;
        let timer = TimerFd::new(ClockId::CLOCK_REALTIME, TimerFlags::TFD_CLOEXEC | TimerFlags::TFD_NONBLOCK)?;
        let epoll = Epoll::new(EpollCreateFlags::EPOLL_CLOEXEC)?;
        epoll.add(&signals, EpollEvent::new(EpollFlags::EPOLLIN, 0))?;
        epoll.add(&timer, EpollEvent::new(EpollFlags::EPOLLIN, 0))?;
        term.thread_block()?;
        Ok(Alarm { epoll, timer, signals })
    }

    /// Arms the timer for `next`. Without a job it stays disarmed; a reload may still add one.
    fn set(&self, next: Option<i64>) -> nix::Result<()> {
        let Some(next) = next else { return self.timer.unset() };
        let flags = TimerSetTimeFlags::TFD_TIMER_ABSTIME | TimerSetTimeFlags::TFD_TIMER_CANCEL_ON_SET;
        let expiration = Expiration::OneShot(TimeSpec::new(next, 0));
        match self.timer.set(expiration, flags) {
            // gVisor before May 2026 cannot report that the clock was set. The timer still follows the clock.
            Err(nix::Error::EINVAL) => self.timer.set(expiration, TimerSetTimeFlags::TFD_TIMER_ABSTIME),
            // The clock was set since the last call, perhaps after `next` was computed. A time in the past fires at once.
            Err(nix::Error::ECANCELED) => self.timer.set(Expiration::OneShot(TimeSpec::new(1, 0)), flags),
            set => set,
        }
    }

    fn is_terminated(&self) -> bool {
        matches!(self.signals.read_signal(), Ok(Some(_)))
    }
}

/// Like [`now`], but waits until time(2) shows that second, too. That call reads a clock that advances only at each tick
/// of the kernel, so a job that starts at midnight could see the day before.
fn now_by_every_clock() -> i64 {
    loop {
        let now = now();
        let coarse = nix::time::clock_gettime(nix::time::ClockId::CLOCK_REALTIME_COARSE);
        let is_behind = coarse.is_ok_and(|coarse| coarse.tv_sec() == now - 1);
        if !is_behind {
            return now;
        }
        std::thread::sleep(Duration::from_millis(1));
    }
}

/// Converts milliseconds of the status document to seconds.
fn seconds(millis: u64) -> i64 {
    i64::try_from(millis / 1000).unwrap_or(i64::MAX)
}

/// Reads [`STATE_PATH`]. Returns an empty map if the file cannot be read.
fn load_state() -> BTreeMap<String, i64> {
    let text = fs::read_to_string(STATE_PATH).unwrap_or_default();
    text.lines().filter_map(parse_state_line).collect()
}

fn parse_state_line(line: &str) -> Option<(String, i64)> {
    let (name, time) = line.split_once(' ')?;
    Some((name.to_owned(), time.parse().ok()?))
}

/// Replaces [`STATE_PATH`] atomically.
fn store_state(handled: &BTreeMap<String, i64>) -> io::Result<()> {
    let path = Path::new(STATE_PATH);
    if let Some(directory) = path.parent() {
        fs::create_dir_all(directory)?;
    }
    let new = path.with_extension("new");
    // An earlier container may have left this file under another uid.
    let _ = fs::remove_file(&new);
    let mut file = File::create(&new)?;
    let text: String = handled.iter().map(|(name, time)| format!("{name} {time}\n")).collect();
    file.write_all(text.as_bytes())?;
    // After a power cut the renamed file could be empty otherwise.
    file.sync_all()?;
    fs::rename(new, path)
}

#[cfg(test)]
mod tests {
    use std::time::{SystemTime, UNIX_EPOCH};

    use super::*;

    #[test]
    fn a_second_begins_when_the_coarse_clock_shows_it() {
        let second = now();
        let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
        // The loop below must run across the start of the next second.
        std::thread::sleep(Duration::from_millis(990_u64.saturating_sub(since.subsec_millis().into())));
        while now_by_every_clock() == second {}
        let coarse = nix::time::clock_gettime(nix::time::ClockId::CLOCK_REALTIME_COARSE).unwrap();
        assert!(coarse.tv_sec() > second, "{coarse:?} is not after {second}");
    }
}
