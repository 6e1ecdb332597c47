//! Sends a signal to all remaining children, once to each: first SIGTERM, and later SIGKILL.
//!
//! No child is killed without a SIGTERM. For that, each of the two signals is deferred for some children, until half of
//! its time has passed:
//!
//! - SIGTERM, for a child that has got another stop signal. It may be stopping, as nginx at QUIT, or not, as a JVM.
//! - SIGKILL, for a child that has had no SIGTERM, because its parent has only now been killed. It gets SIGTERM.

use std::collections::BTreeSet;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::Duration;
use std::{fmt, fs};

use nix::libc::SIGTERM;

use super::refused_signals;
use super::stopped_group::StoppedGroup;
use crate::common::clock::time;
use base::Time;
use sys::file::kernel_files;
use sys::{process, signal};
use units::boot::proc_stat::ProcStat;

/// Stands for all processes where the children cannot be listed.
const ALL: i32 = 0;

/// A child that this process had before it executed our program, such as a background job of a shell that called
/// `exec`. It is never signalled.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ForeignChild {
    pub pid: i32,
    /// Its start time in clock ticks since boot, which distinguishes it from another process with the same pid.
    pub started: u64,
}

impl ForeignChild {
    /// Returns all children of this process. To be called before it starts any. PID 1 has no foreign children.
    pub fn find() -> Vec<ForeignChild> {
        let children = if process::own_pid() == 1 { None } else { children() };
        let foreign = |pid| Some(ForeignChild { pid, started: start_time(pid)? });
        children.into_iter().flatten().filter_map(foreign).collect()
    }

    /// Parses the output of [`ForeignChild::to_string`].
    pub fn parse(text: &str) -> Option<ForeignChild> {
        let (pid, started) = text.split_once(':')?;
        Some(ForeignChild { pid: pid.parse().ok()?, started: started.parse().ok()? })
    }
}

impl fmt::Display for ForeignChild {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}:{}", self.pid, self.started)
    }
}

/// The start time of `pid` in clock ticks since boot; `None` if there is no such process.
pub fn start_time(pid: i32) -> Option<u64> {
    ProcStat::parse(&kernel_files::process_stat(pid)).map(|stat| stat.start_time)
}

/// The signals sent to each child, and the children that the last call has found.
#[derive(Default)]
pub struct Sweep {
    signalled: BTreeSet<(i32, i32)>,
    left: BTreeSet<i32>,
    foreign: Vec<ForeignChild>,
    stopped_groups: Vec<StoppedGroup>,
    /// The signal of the last call.
    wanted: i32,
    /// When half of the time for `wanted` has passed.
    halfway: Time,
    /// The children that get `wanted` only at `halfway`.
    deferred: BTreeSet<i32>,
}

impl Sweep {
    /// Continues a sweep that has sent `signalled`, as (pid, signal). The children `foreign` are never signalled.
    pub fn new(signalled: BTreeSet<(i32, i32)>, foreign: Vec<ForeignChild>) -> Sweep {
        Sweep { signalled, foreign, ..Sweep::default() }
    }

    /// To be called just before `group` gets the stop signal `signal`.
    pub fn record_stop(&mut self, group: i32, signal: i32) {
        self.stopped_groups.retain(|stopped| stopped.group != group);
        self.stopped_groups.push(StoppedGroup::new(group, signal));
    }

    /// Forgets the recorded stop signals. To be called if the groups kept running after them: those signals then do not
    /// count as a stop.
    pub fn forget_stops(&mut self) {
        self.stopped_groups.clear();
    }

    /// The stop signal to its group that has reached the child `pid`.
    fn stop_signal(&self, pid: i32) -> Option<i32> {
        let group = process::group(pid)?;
        let stopped = self.stopped_groups.iter().find(|stopped| stopped.group == group)?;
        stopped.has_reached(pid).then_some(stopped.signal)
    }

    /// The children that got a signal, each with the signal.
    pub fn signalled(&self) -> &BTreeSet<(i32, i32)> {
        &self.signalled
    }

    /// Sends `wanted` to each child that has not got it yet, except those for which `spared` returns true. Returns how
    /// many children are left, without the spared ones. Orphans become our children when their parents exit, so a later
    /// call may find more. `time_left` is the time that the children still have for `wanted`.
    ///
    /// Returns `None` without `/proc`. If we are PID 1 of a PID namespace, all its processes are then signalled,
    /// spared or not. SIGTERM is deferred while a group that has got a stop signal has members.
    pub fn signal(&mut self, wanted: i32, time_left: Duration, spared: impl Fn(i32) -> bool) -> Option<usize> {
        let now = time();
        if self.wanted != wanted {
            self.wanted = wanted;
            self.halfway = now + time_left;
            self.deferred.clear();
        }
        self.halfway = self.halfway.min(now + time_left / 2);
        let may_defer = now < self.halfway;
        if !may_defer {
            self.deferred.clear();
        }

        if !process::has_children() {
            self.left.clear();
            return Some(0);
        }

        let Some(children) = children() else {
            if may_defer && wanted == SIGTERM && self.stopped_groups.iter().any(StoppedGroup::has_members) {
                self.deferred.insert(ALL);
            } else if self.signalled.insert((ALL, wanted)) {
                let _ = signal::send_all(wanted);
            }
            return None;
        };

        let is_foreign =
            |pid: i32| self.foreign.iter().any(|child| child.pid == pid && start_time(pid) == Some(child.started));
        // `is_child` excludes a child that the kernel is reaping: it is still listed for a moment, but its exit is
        // never reported.
        let is_target = |pid: &i32| !spared(*pid) && !is_foreign(*pid) && process::is_child(*pid);
        let left: BTreeSet<i32> = children.into_iter().filter(is_target).collect();

        for pid in &left {
            if !self.signalled.contains(&(*pid, wanted)) && !self.deferred.contains(pid) {
                self.signal_child(*pid, may_defer);
            }
        }

        self.left = left;
        Some(self.left.len())
    }

    /// Sends the child `pid` its SIGTERM ahead of the sweep, unless it has had one.
    pub fn terminate(&mut self, pid: i32) {
        if self.signalled.insert((pid, SIGTERM)) && self.stop_signal(pid) != Some(SIGTERM) {
            self.send(pid, SIGTERM);
        }
    }

    /// Sends the child `pid` the wanted signal, or defers that.
    fn signal_child(&mut self, pid: i32, may_defer: bool) {
        let is_term = self.wanted == SIGTERM;
        if !is_term && (!may_defer || self.signalled.contains(&(pid, SIGTERM))) {
            return self.send(pid, self.wanted);
        }

        match (self.stop_signal(pid), is_term) {
            (Some(SIGTERM), true) => drop(self.signalled.insert((pid, SIGTERM))),
            (Some(_), true) if may_defer => drop(self.deferred.insert(pid)),
            (_, true) | (Some(SIGTERM), false) => self.send(pid, self.wanted),
            (_, false) => {
                self.send(pid, SIGTERM);
                self.deferred.insert(pid);
            }
        }
    }

    fn send(&mut self, pid: i32, number: i32) {
        self.signalled.insert((pid, number));
        // The child is not reaped yet, so its pid cannot be reused.
        refused_signals::report(pid, signal::send(pid, number));
    }

    /// When [`Sweep::signal`] has to be called again for a deferred signal. A hurried shutdown shortens `time_left`.
    pub fn deadline(&mut self, time_left: Duration) -> Option<Time> {
        if self.deferred.is_empty() {
            return None;
        }
        self.halfway = self.halfway.min(time() + time_left / 2);
        Some(self.halfway)
    }

    /// The number of children that the last call has found and that are not reaped yet. Does not list them again.
    pub fn last_count(&self) -> usize {
        self.left.len()
    }

    /// Forgets the reaped child `pid`: another process may get its pid.
    pub fn forget(&mut self, pid: i32) {
        self.left.remove(&pid);
        self.deferred.remove(&pid);
        let entries: Vec<(i32, i32)> = self.signalled.range((pid, i32::MIN)..=(pid, i32::MAX)).copied().collect();
        for entry in entries {
            self.signalled.remove(&entry);
        }
    }
}

/// Whether we are PID 1 of a PID namespace in which another process is left, zombies included.
pub fn any_process_left() -> bool {
    process::own_pid() == 1 && process::has_children()
}

/// Our children, zombies included. `None` if the kernel does not list them, or if `/proc` was mounted outside and lists
/// the pids of another namespace.
pub fn children() -> Option<Vec<i32>> {
    let own = fs::read_link("/proc/self").ok()?;
    if own.to_str()?.parse() != Ok(process::own_pid()) {
        return None;
    }
    read_children("/proc/thread-self/children")
}

/// The maximum number of times that one list of children is read.
const MAX_LIST_READS: usize = 16;

/// The pids in `path`, the file `children` of a thread; `None` if there is no such file.
///
/// The kernel skips a living child if the one before it in the list is reaped during the read. So the file is read
/// until a read finds all pids of the read before.
pub fn read_children(path: impl AsRef<Path>) -> Option<Vec<i32>> {
    let (file, text) = kernel_files::open_and_read(path)?;
    let mut last = pids(&text).collect::<BTreeSet<i32>>();
    let mut all = BTreeSet::new();
    for _ in 1..MAX_LIST_READS {
        if last.is_empty() {
            break;
        }
        let current = read_again(&file, &last);
        let is_complete = last.is_subset(&current);
        all.append(&mut last);
        last = current;
        if is_complete {
            break;
        }
    }
    all.append(&mut last);
    Some(all.into_iter().collect())
}

/// Reads `file` from its start, until all of `wanted` are found or the file ends.
fn read_again(file: &File, wanted: &BTreeSet<i32>) -> BTreeSet<i32> {
    // One read returns at most a page, and no number is split between two reads.
    let mut page = [0; 4096];
    let mut at = 0;
    let mut found = BTreeSet::new();
    while let Ok(length @ 1..) = file.read_at(&mut page, at) {
        // A set is built from nearly sorted pids much faster than by inserting each.
        found.append(&mut pids(page.get(..length).unwrap_or_default()).collect());
        at = at.saturating_add(length as u64);
        if wanted.is_subset(&found) {
            break;
        }
    }
    found
}

/// Parses a list of pids separated by spaces.
fn pids(text: &[u8]) -> impl Iterator<Item = i32> {
    text.split(u8::is_ascii_whitespace).filter_map(|word| std::str::from_utf8(word).ok()?.parse().ok())
}

#[cfg(test)]
mod tests {
    use super::*;
    use sys::process;

    #[test]
    fn a_list_of_many_pages_is_read_as_far_as_it_is_wanted() {
        let scratch = tempfile::tempdir().unwrap();
        let path = scratch.path().join("file");
        // Each entry has eight bytes, so a page ends between two entries, as in the kernel's files.
        let all: BTreeSet<i32> = (1_000_000..1_002_000).collect();
        fs::write(&path, all.iter().map(|pid| format!("{pid} ")).collect::<String>()).unwrap();
        let file = File::open(&path).unwrap();

        assert_eq!(read_again(&file, &all), all);
        assert_eq!(read_again(&file, &BTreeSet::from([1_000_003])).len(), 512);
        assert_eq!(read_again(&file, &BTreeSet::from([7])), all);
        assert_eq!(read_children(&path), Some(all.into_iter().collect()));

        fs::remove_file(&path).unwrap();
        assert_eq!(read_children(&path), None);
    }

    #[test]
    fn a_foreign_child_is_known_by_its_start_time_too() {
        let own = process::own_pid();
        let one = ForeignChild { pid: own, started: start_time(own).unwrap() };
        assert!(one.started > 0);
        assert_eq!(ForeignChild::parse(&one.to_string()), Some(one));
        assert_eq!(start_time(i32::MAX), None);
        for bad in ["", "7", "7:", ":7", "7:8:9", "a:1"] {
            assert_eq!(ForeignChild::parse(bad), None, "{bad}");
        }
    }
}
