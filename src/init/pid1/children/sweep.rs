//! Sends a signal to all remaining children, once to each.

use std::collections::BTreeSet;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::{fmt, fs};

use nix::libc::SIGTERM;

use super::refused_signals;
use super::stopped_group::StoppedGroup;
use sys::file::kernel_files;
use sys::{process, signal};
use units::boot::proc_stat::ProcStat;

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
}

impl Sweep {
    /// Continues a sweep that has sent `signalled`, as (pid, signal). The children `foreign` are never signalled.
    pub fn new(signalled: BTreeSet<(i32, i32)>, foreign: Vec<ForeignChild>) -> Sweep {
        Sweep { signalled, foreign, ..Sweep::default() }
    }

    /// To be called just before `group` gets the stop signal `signal`. The children that it reaches get no SIGTERM.
    pub fn record_stop(&mut self, group: i32, signal: i32) {
        self.stopped_groups.retain(|stopped| stopped.group != group);
        self.stopped_groups.push(StoppedGroup::new(group, signal));
    }

    /// Forgets the recorded stop signals. To be called if the groups kept running after them: those signals then do not
    /// count as a stop.
    pub fn forget_stops(&mut self) {
        self.stopped_groups.clear();
    }

    /// Whether a stop signal to its group has reached the child `pid`.
    fn has_stop_signal(&self, pid: i32) -> bool {
        let group = process::group(pid);
        self.stopped_groups.iter().any(|stopped| Some(stopped.group) == group && stopped.has_reached(pid))
    }

    /// The children that got a signal, each with the signal.
    pub fn signalled(&self) -> &BTreeSet<(i32, i32)> {
        &self.signalled
    }

    /// Sends `wanted` to each child that has not got it yet, except those for which `spared` returns true. Returns how
    /// many children are left, without the spared ones. Orphans become our children when their parents exit, so a later
    /// call may find more.
    ///
    /// Returns `None` without `/proc`. If we are PID 1 of a PID namespace, all its processes are then signalled,
    /// spared or not. SIGTERM waits until the groups that have got a stop signal are empty.
    pub fn signal(&mut self, wanted: i32, spared: impl Fn(i32) -> bool) -> Option<usize> {
        if !process::has_children() {
            self.left.clear();
            return Some(0);
        }

        let Some(children) = children() else {
            let must_wait = wanted == SIGTERM && self.stopped_groups.iter().any(StoppedGroup::has_members);
            // The pid 0 stands for all processes.
            if !must_wait && self.signalled.insert((0, wanted)) {
                let _ = signal::send_all(wanted);
            }
            return None;
        };

        let is_foreign =
            |pid: i32| self.foreign.iter().any(|child| child.pid == pid && start_time(pid) == Some(child.started));
        // `is_child` excludes a child that the kernel is reaping: it is still listed for a moment, but its exit is
        // never reported.
        let is_target = |pid: &i32| !spared(*pid) && !is_foreign(*pid) && process::is_child(*pid);
        self.left = children.into_iter().filter(is_target).collect();

        for pid in &self.left {
            let is_new = self.signalled.insert((*pid, wanted));
            if !is_new || (wanted == SIGTERM && self.has_stop_signal(*pid)) {
                continue;
            }
            // The child is not reaped yet, so its pid cannot be reused.
            refused_signals::report(*pid, signal::send(*pid, wanted));
        }

        Some(self.left.len())
    }

    /// The number of children that the last call has found and that are not reaped yet. Does not list them again.
    pub fn last_count(&self) -> usize {
        self.left.len()
    }

    /// Forgets the reaped child `pid`: another process may get its pid.
    pub fn forget(&mut self, pid: i32) {
        self.left.remove(&pid);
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
