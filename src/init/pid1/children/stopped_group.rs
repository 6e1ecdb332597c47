//! Tells which processes have got a stop signal that was sent to their process group. The sweep spares them a
//! SIGTERM, because many servers take a second signal for "stop now".

use nix::libc::{SIGCHLD, SIGCONT, SIGURG, SIGWINCH};

use sys::file::kernel_files;
use sys::{SignalSet, clock, signal};
use units::boot::proc_stat::ProcStat;

/// The unit of start times in `/proc`: `USER_HZ` is 100 on amd64 and arm64.
const NANOS_PER_TICK: u64 = 10_000_000;
/// These signals do nothing to a process without a handler.
const IGNORED_BY_DEFAULT: SignalSet = SignalSet::of(&[SIGCHLD, SIGCONT, SIGURG, SIGWINCH]);

/// A process group that has got a stop signal.
#[derive(Clone, Copy)]
pub struct StoppedGroup {
    pub group: i32,
    pub signal: i32,
    /// The clock tick in which the signal was sent.
    tick: u64,
}

impl StoppedGroup {
    /// To be called just before `signal` is sent to `group`.
    pub fn new(group: i32, signal: i32) -> StoppedGroup {
        StoppedGroup { group, signal, tick: clock::boottime() / NANOS_PER_TICK }
    }

    /// Whether the signal has reached `pid`, which is in the group now. The signal has not reached a process that was
    /// started after the signal, that we may not signal, or that ignores the signal, as a shell's background job
    /// ignores INT and QUIT. A process that was started in the tick of the signal counts as started after it.
    pub fn has_reached(&self, pid: i32) -> bool {
        let is_older =
            ProcStat::parse(&kernel_files::process_stat(pid)).is_some_and(|stat| stat.start_time < self.tick);
        is_older && signal::send(pid, 0).is_ok() && !is_ignored(pid, self.signal)
    }

    pub fn has_members(&self) -> bool {
        signal::send_group(self.group, 0).is_ok()
    }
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
