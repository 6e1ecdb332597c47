//! Pauses the processes that write to some directories.
//!
//! A thread of its own stops them with ptrace, and the kernel resumes them when that thread ends, for whatever reason.
//! SIGSTOP and the cgroup freezer would outlast a SIGKILL of this process.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::mpsc;
use std::time::{Duration, Instant};
use std::{fs, io, thread};

use nix::sys::ptrace;
use nix::sys::signal::{SigEvent, SigSet, SigevNotify, Signal};
use nix::sys::timer::{Expiration, Timer, TimerSetTimeFlags};
use nix::time::ClockId;
use nix::unistd::Pid;

use super::users;
use base::text::number;
use node::files;

/// By default, kubelet restarts a container whose liveness probe has failed for 21 to 31 s.
pub(super) const MAX_PAUSE: Duration = Duration::from_secs(10);
/// The wait for threads that are in a system call. One that takes longer still stops before it returns from the call.
const STOP_TIMEOUT: Duration = Duration::from_millis(500);
const POLL_INTERVAL: Duration = Duration::from_millis(1);

pub(super) struct Pause {
    pub processes: BTreeSet<Pid>,
    /// When they resume, even if the work has not ended.
    pub deadline: Instant,
}

/// The error of work that does not fit into the pause.
pub(super) fn too_long() -> io::Error {
    io::ErrorKind::TimedOut.into()
}

/// Words the error of [`too_long`] for a pause with this `limit`.
pub(super) fn explained(error: io::Error, limit: Duration) -> io::Error {
    if error.kind() != io::ErrorKind::TimedOut || error.raw_os_error().is_some() {
        return error;
    }
    io::Error::other(format!("its app would have to pause for more than {} s", limit.as_secs()))
}

/// Runs `work` while the writers of `directories` are paused.
pub(super) fn during<T>(
    directories: &[&Path],
    limit: Duration,
    work: impl FnOnce(&Pause) -> io::Result<T>,
) -> io::Result<T> {
    // SIGSTOP would stop the thread that watches the deadline, so the kernel continues this process then.
    let resume = SigEvent::new(SigevNotify::SigevSignal { signal: Signal::SIGCONT, si_value: 0 });
    let mut timer = Timer::new(ClockId::CLOCK_MONOTONIC, resume)?;
    timer.set(Expiration::OneShot(limit.into()), TimerSetTimeFlags::empty())?;

    // Ctrl-Z waits for the end of the pause. The new thread inherits the mask.
    let terminal_stop = SigSet::from(Signal::SIGTSTP);
    terminal_stop.thread_block()?;

    let deadline = Instant::now() + limit;
    let result = thread::scope(|scope| {
        let (report, stopped) = mpsc::channel();
        let (_at_work, work_ended) = mpsc::channel::<()>();
        scope.spawn(move || {
            drop(report.send(stop_writers(directories, deadline)));
            work_ended.recv_timeout(deadline.saturating_duration_since(Instant::now())).ok();
        });

        let processes = stopped.recv().map_err(io::Error::other)??;
        let result = work(&Pause { processes, deadline })?;
        if Instant::now() < deadline { Ok(result) } else { Err(too_long()) }
    });

    terminal_stop.thread_unblock()?;
    result
}

/// Stops each thread of each writer. A running thread may start another, so this repeats until it finds no new one.
fn stop_writers(directories: &[&Path], deadline: Instant) -> io::Result<BTreeSet<Pid>> {
    let mut seized = BTreeSet::new();
    while Instant::now() < deadline {
        let processes = users::writers(directories);
        let new = Vec::from_iter(processes.iter().flat_map(|pid| threads(*pid)).filter(|it| seized.insert(*it)));
        if new.is_empty() {
            return Ok(processes);
        }

        for thread in &new {
            let result = ptrace::seize(*thread, ptrace::Options::empty()).and_then(|()| ptrace::interrupt(*thread));
            if let Err(errno) = result
                && state(*thread).is_some()
            {
                return Err(io::Error::other(format!("unable to pause the process {thread}: {}", errno.desc())));
            }
        }

        // waitpid would take a signal that a thread was about to receive, and that signal would be lost.
        let end = deadline.min(Instant::now() + STOP_TIMEOUT);
        while Instant::now() < end && new.iter().any(|thread| state(*thread).is_some_and(|state| state != b't')) {
            thread::sleep(POLL_INTERVAL);
        }
    }
    Err(too_long())
}

fn threads(process: Pid) -> impl Iterator<Item = Pid> {
    let entries = files::entries(format!("/proc/{process}/task"));
    entries.filter_map(|entry| number(entry.file_name().to_str()?)).map(Pid::from_raw)
}

/// The letter of a thread's state; `None` once it has exited.
fn state(thread: Pid) -> Option<u8> {
    let stat = fs::read(format!("/proc/{thread}/stat")).ok()?;
    let after_name = stat.rsplit(|byte| *byte == b')').next()?;
    after_name.get(1).copied().filter(|state| !b"ZX".contains(state))
}
