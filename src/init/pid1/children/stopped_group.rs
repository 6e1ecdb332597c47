//! Tells which processes have got a stop signal that was sent to their process group. These processes get no additional
//! SIGTERM, because many servers take a second signal for "stop now".

use std::fs::File;

use nix::libc::{SIGCHLD, SIGCONT, SIGURG, SIGWINCH};

use sys::file::kernel_files;
use sys::{SignalSet, clock, descriptor, signal};
use units::boot::proc_stat::ProcStat;

/// The unit of start times in `/proc`: `USER_HZ` is 100 on amd64 and arm64.
const NANOS_PER_TICK: u64 = 10_000_000;
/// These signals do nothing to a process without a handler.
const IGNORED_BY_DEFAULT: SignalSet = SignalSet::of(&[SIGCHLD, SIGCONT, SIGURG, SIGWINCH]);

/// A process group that has got a stop signal.
#[derive(Clone, Copy)]
pub struct StoppedGroup {
    pub group: i32,
    signal: i32,
    /// When the signal was sent: the clock tick, and the last pid that the kernel had given out. The pid tells which of
    /// the processes that were started within that tick are older than the signal.
    moment: (u64, i32),
}

impl StoppedGroup {
    /// To be called just before `signal` is sent to `group`.
    pub fn new(group: i32, signal: i32) -> StoppedGroup {
        let last_pid = last_pid().unwrap_or(i32::MAX);
        StoppedGroup { group, signal, moment: (clock::boottime() / NANOS_PER_TICK, last_pid) }
    }

    /// Whether the signal has reached `pid`, which is in the group now. The signal has not reached a process that was
    /// started after the signal, that we may not signal, or that ignores the signal, as a shell's background job
    /// ignores INT and QUIT.
    pub fn has_reached(&self, pid: i32) -> bool {
        let is_older =
            ProcStat::parse(&kernel_files::process_stat(pid)).is_some_and(|stat| (stat.start_time, pid) <= self.moment);
        is_older && signal::send(pid, 0).is_ok() && !is_ignored(pid, self.signal)
    }

    pub fn has_members(&self) -> bool {
        signal::send_group(self.group, 0).is_ok()
    }
}

/// The pid that was given out last in our namespace. gVisor shows 0.
fn last_pid() -> Option<i32> {
    let mut bytes = [0; 128];
    let length = descriptor::read_once(&File::open("/proc/loadavg").ok()?, &mut bytes).ok()?;
    let last_field = std::str::from_utf8(bytes.get(..length)?).ok()?.split_ascii_whitespace().next_back()?;
    last_field.parse().ok().filter(|pid| *pid > 0)
}

/// Whether `signal` does nothing to the process `pid`.
fn is_ignored(pid: i32, signal: i32) -> bool {
    let status = kernel_files::read_text(format!("/proc/{pid}/status")).unwrap_or_default();
    let is_listed = |key: &str| {
        let digits = status.lines().find_map(|line| line.strip_prefix(key)).unwrap_or_default();
        u64::from_str_radix(digits.trim(), 16).is_ok_and(|set| SignalSet(set).has(signal))
    };
    if is_listed("SigIgn:") {
        return true;
    }
    // The default action applies unless the signal is caught or blocked.
    IGNORED_BY_DEFAULT.has(signal) && !is_listed("SigCgt:") && !is_listed("SigBlk:")
}
