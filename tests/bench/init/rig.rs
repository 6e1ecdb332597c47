//! Runs an init once as PID 1 in its own namespaces, and reads the time stamps that it and its services have written.

use std::fs;
use std::io::{BufRead, BufReader};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill};
use nix::time::{ClockId, clock_gettime};
use nix::unistd::Pid;

/// The timeout of each step. It is short, because some other inits never reach a step, which is a result.
pub const TIMEOUT: Duration = Duration::from_secs(25);

/// The size of the file of time stamps (`stamps.h`).
const FILE_BYTES: usize = 1 << 20;
/// The size of one stamp, and of the header of the file, which holds the number of stamps.
const STAMP_BYTES: usize = 16;

/// The event of a time stamp.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Event {
    /// The rig is about to execute the init.
    Called = 1,
    /// A service has started.
    Started = 2,
    /// A service has received HUP or USR1.
    Signalled = 3,
    /// A service has received TERM.
    Terminated = 4,
    /// A service has finished its task.
    Done = 5,
    /// A service has started and failed.
    Failed = 6,
    /// The init has exited.
    Ended = 9,
}

/// A running init.
pub struct Run {
    rig: Child,
    /// The pid of the init in this namespace.
    pub init: i32,
    file: PathBuf,
}

/// The current time, in nanoseconds of the clock of all time stamps.
pub fn now() -> u64 {
    let time = clock_gettime(ClockId::CLOCK_MONOTONIC).expect("the clock");
    time.tv_sec().unsigned_abs() * 1_000_000_000 + time.tv_nsec().unsigned_abs()
}

impl Run {
    /// Runs `argv` as PID 1. `bin` is the directory of the rig, and `file` receives the time stamps.
    pub fn start(bin: &Path, file: &Path, argv: &[String]) -> Run {
        Run::start_under(&[], bin, file, argv)
    }

    /// Like [`Run::start`], but the command `prefix` executes the rig.
    pub fn start_under(prefix: &[&str], bin: &Path, file: &Path, argv: &[String]) -> Run {
        // Preallocates the file. Otherwise the first measured process would spend time allocating its blocks.
        fs::write(file, vec![0; FILE_BYTES]).expect("the file of the stamps");
        let mut command = Command::new("env");
        command.args(prefix).arg(bin.join("rig"));
        command.arg(file).args(argv).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null());
        let mut rig = command.spawn().expect("the rig");
        let mut line = String::new();
        BufReader::new(rig.stdout.take().expect("piped")).read_line(&mut line).expect("its first line");
        // kill(2) with a pid of 1 or less would signal other processes.
        let init = line.trim().parse().ok().filter(|pid| *pid > 1).expect("the pid of an init");
        Run { rig, init, file: file.to_owned() }
    }

    /// The times of all stamps of this kind, sorted.
    pub fn stamps(&self, kind: Event) -> Vec<u64> {
        let file = fs::File::open(&self.file).expect("the stamps");
        let mut count = [0; 8];
        file.read_exact_at(&mut count, 0).expect("how many there are");
        let length = u64::from_ne_bytes(count) as usize * STAMP_BYTES;
        let mut bytes = vec![0; length.min(FILE_BYTES - STAMP_BYTES)];
        file.read_exact_at(&mut bytes, STAMP_BYTES as u64).expect("all of them");

        // A stamp has its kind in the first byte, and its time in the last eight bytes.
        let mut stamps: Vec<u64> = bytes
            .as_chunks::<STAMP_BYTES>()
            .0
            .iter()
            .filter(|stamp| stamp[0] == kind as u8)
            .map(|stamp| u64::from_ne_bytes(stamp[8..].try_into().expect("eight")))
            .collect();
        // Processes do not always write their stamps in the order of the times.
        stamps.sort_unstable();
        stamps
    }

    /// The number of stamps, and whether the last one is the exit of the init.
    fn progress(&self) -> (usize, bool) {
        let file = fs::File::open(&self.file).expect("the stamps");
        let mut count = [0; 8];
        let mut kind = [0];
        file.read_exact_at(&mut count, 0).expect("how many there are");
        let count = u64::from_ne_bytes(count) as usize;
        // The header has the size of one stamp, so the last stamp begins at `count * STAMP_BYTES`.
        let offset = (count * STAMP_BYTES).min(FILE_BYTES - STAMP_BYTES);
        file.read_exact_at(&mut kind, offset as u64).expect("the last one");
        (count, count > 0 && kind[0] == Event::Ended as u8)
    }

    /// Waits for `count` stamps of this kind, and returns them. `None` after a timeout, or if the init has exited
    /// before.
    pub fn wait(&self, kind: Event, count: usize) -> Option<Vec<u64>> {
        let mut found = Vec::new();
        wait_until(|| {
            // Reading all stamps at each poll would take CPU time from the measured processes. So the stamps are read
            // only if the init has exited, or if the file has enough stamps of any kind.
            let (stamp_count, has_exited) = self.progress();
            if !has_exited && (kind == Event::Ended || stamp_count < count) {
                return false;
            }
            found = self.stamps(kind);
            found.len() >= count || has_exited
        });
        (found.len() >= count).then_some(found)
    }

    /// Sends a signal to the init, and returns the time. The signal is lost if the init has exited.
    pub fn signal(&self, signal: Signal) -> u64 {
        let at = now();
        let _ = kill(Pid::from_raw(self.init), signal);
        at
    }

    /// Waits until the init has exited, and returns the time.
    pub fn wait_for_exit(&self) -> Option<u64> {
        self.wait(Event::Ended, 1).map(|ends| ends[0])
    }

    /// The pids of its services.
    pub fn services(&self) -> Vec<i32> {
        descendants(self.init).into_iter().filter(|pid| is_service(*pid)).collect()
    }

    /// The pids of the init and its helpers.
    pub fn own_processes(&self) -> Vec<i32> {
        let others = descendants(self.init).into_iter().filter(|pid| !is_service(*pid));
        std::iter::once(self.init).chain(others).collect()
    }
}

impl Drop for Run {
    fn drop(&mut self) {
        // The exit of PID 1 kills all other processes of the namespace.
        let _ = kill(Pid::from_raw(self.init), Signal::SIGKILL);
        drop(self.rig.wait());
    }
}

/// Polls until `condition` holds. Returns false after [`TIMEOUT`].
pub fn wait_until(mut condition: impl FnMut() -> bool) -> bool {
    let end = Instant::now() + TIMEOUT;
    while !condition() {
        if Instant::now() > end {
            return false;
        }
        std::thread::park_timeout(Duration::from_micros(500));
    }
    true
}

fn is_service(pid: i32) -> bool {
    fs::read_link(format!("/proc/{pid}/exe")).is_ok_and(|path| path.ends_with("svc"))
}

fn children(pid: i32) -> Vec<i32> {
    let text = fs::read_to_string(format!("/proc/{pid}/task/{pid}/children")).unwrap_or_default();
    text.split_whitespace().filter_map(|pid| pid.parse().ok()).collect()
}

fn descendants(pid: i32) -> Vec<i32> {
    children(pid).into_iter().flat_map(|child| std::iter::once(child).chain(descendants(child))).collect()
}

/// The number of zombies among the children of `pid`.
pub fn zombies(pid: i32) -> usize {
    let dead = |pid: &i32| fs::read_to_string(format!("/proc/{pid}/stat")).is_ok_and(|stat| stat.contains(") Z "));
    children(pid).iter().filter(|pid| dead(pid)).count()
}

/// The minor page faults of the children that `pid` has waited for. Children that the kernel reaped do not count.
pub fn faults_of_reaped_children(pid: i32) -> Option<u32> {
    const CMINFLT_AFTER_NAME: usize = 8;
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    stat.rsplit_once(") ")?.1.split(' ').nth(CMINFLT_AFTER_NAME)?.parse().ok()
}

/// The contents of this file for each thread of `pid`.
fn thread_files(pid: i32, file: &str) -> Vec<String> {
    let threads = fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten();
    threads.filter_map(|thread| fs::read_to_string(thread.path().join(file)).ok()).collect()
}

/// The number of threads of `pid`.
pub fn threads(pid: i32) -> usize {
    thread_files(pid, "comm").len()
}

/// The CPU time of `pid` in nanoseconds.
pub fn cpu_time(pid: i32) -> u64 {
    let time = |text: &String| text.split_whitespace().next()?.parse::<u64>().ok();
    thread_files(pid, "schedstat").iter().filter_map(time).sum()
}

/// The number of context switches of `pid`.
pub fn context_switches(pid: i32) -> u64 {
    let threads = thread_files(pid, "status");
    let lines = threads.iter().flat_map(|text| text.lines()).filter(|line| line.contains("ctxt_switches"));
    lines.filter_map(|line| line.split_whitespace().next_back()?.parse::<u64>().ok()).sum()
}

/// A value from `smaps_rollup` of `pid`, such as `Rss` or `Private_Dirty`, in KiB.
pub fn memory(pid: i32, of: &str) -> u64 {
    let text = fs::read_to_string(format!("/proc/{pid}/smaps_rollup")).unwrap_or_default();
    let line = text.lines().find(|line| line.split(':').next() == Some(of)).unwrap_or_default();
    line.split_whitespace().nth(1).and_then(|number| number.parse().ok()).unwrap_or(0)
}
