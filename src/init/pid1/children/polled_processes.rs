//! Observes main processes that have another parent, where there are no pidfds: before Linux 5.3, under gVisor, and
//! under old seccomp profiles. No event reports the exit of such a process, so PID 1 polls `/proc`. The polling ends when
//! PID 1 becomes the parent.

use std::time::Duration;

use base::Time;
use sys::file::kernel_files;
use sys::{Errno, process, signal};
use units::boot::proc_stat::ProcStat;
use units::unit::ExitReason;

const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The processes that PID 1 polls.
#[derive(Default)]
pub struct PolledProcesses {
    /// The pid and the start time of each. The start time differs if the pid was reused.
    all: Vec<(i32, u64)>,
    next_poll: Time,
}

impl PolledProcesses {
    /// Starts to poll the process `pid`, whose start time is `started`.
    pub fn add(&mut self, pid: i32, started: u64) {
        self.all.push((pid, started));
    }

    pub fn remove(&mut self, pid: i32) {
        self.all.retain(|(known, _)| *known != pid);
    }

    /// The start time of `pid`, if it is polled.
    pub fn start_time(&self, pid: i32) -> Option<u64> {
        self.all.iter().find(|(known, _)| *known == pid).map(|(_, started)| *started)
    }

    /// Whether `pid` is polled, and names another process by now.
    pub fn is_reused(&self, pid: i32) -> bool {
        self.start_time(pid).is_some_and(|started| status(pid, started) == Status::Reused)
    }

    /// When to call [`PolledProcesses::exited`].
    pub fn deadline(&self) -> Option<Time> {
        (!self.all.is_empty()).then_some(self.next_poll)
    }

    /// The processes that have exited, and how, if that is known. Each is returned until it is removed.
    pub fn exited(&mut self, now: Time) -> Vec<(i32, Option<ExitReason>)> {
        self.next_poll = now + POLL_INTERVAL;
        let mut exited = Vec::new();
        self.all.retain(|&(pid, started)| {
            match status(pid, started) {
                Status::Reaped | Status::Reused => exited.push((pid, None)),
                // The event loop reaps a child, and gets its exit status.
                _ if process::is_child(pid) => return false,
                Status::Zombie => exited.push((pid, process::zombie_exit_reason(pid))),
                Status::Running => {}
            }
            true
        });
        exited
    }
}

/// What has become of a process and its pid.
#[derive(PartialEq, Eq)]
enum Status {
    Running,
    Zombie,
    Reaped,
    Reused,
}

fn status(pid: i32, started: u64) -> Status {
    match ProcStat::parse(&kernel_files::process_stat(pid)) {
        Some(stat) if stat.start_time != started => Status::Reused,
        Some(stat) if stat.has_exited => Status::Zombie,
        // The file is also unreadable while PID 1 lacks descriptors.
        None if signal::send(pid, 0) == Err(Errno::ESRCH) => Status::Reaped,
        Some(_) | None => Status::Running,
    }
}
