//! Syncs the disks, and powers off, reboots or halts the machine. Work that a stuck disk may block runs in a child.

use std::fs::File;
use std::io::Read;
use std::time::Duration;

pub use nix::sys::reboot::RebootMode;
use nix::sys::reboot::{reboot, set_cad_enabled};

use crate::errno::retry;
use crate::{Errno, clock, process, signal};

/// Powers off, reboots or halts the machine. Returns only if the kernel refuses.
pub fn reboot_with(how: RebootMode) -> Errno {
    retry(|| reboot(how)).err().unwrap_or(Errno::EINVAL)
}

/// Makes Ctrl-Alt-Del send SIGINT to PID 1 instead of rebooting the machine at once. The kernel allows this only in the
/// initial pid namespace, so not in a container.
pub fn catch_ctrl_alt_del() -> Result<(), Errno> {
    set_cad_enabled(false)
}

/// Writes all dirty pages to disk. Checks the progress after each `timeout`, and waits as long as fewer pages are left
/// each time: the data that a slow disk has not written would be lost at shutdown. Each time, `on_progress` gets the
/// KiB that are left. Returns false if nothing was written within `timeout`, or if no child could be created.
pub fn sync_with_timeout(timeout: Duration, on_progress: &mut dyn FnMut(u64)) -> bool {
    let mut lowest = unwritten_kib();
    let mut makes_progress = || {
        let left = unwritten_kib();
        let has_progressed = left < lowest;
        if has_progressed {
            lowest = left;
            on_progress(left);
        }
        has_progressed
    };
    // SAFETY: no memory is passed.
    run_while_progressing(timeout, &mut makes_progress, &|| unsafe { libc::sync() }) == Ok(true)
}

/// How much of `/proc/meminfo` is read. It has about 1,500 bytes, and the values that we need are in the first half.
const MEMINFO_BYTES: usize = 4096;

/// The data that is still to be written to disks, in KiB. Allocates nothing, since a program that has crashed calls
/// this, too.
fn unwritten_kib() -> u64 {
    let mut text = [0; MEMINFO_BYTES];
    let length = File::open("/proc/meminfo").and_then(|mut file| file.read(&mut text)).unwrap_or(0);
    parse_unwritten_kib(text.get(..length).unwrap_or_default())
}

/// Adds up the data that is still to be written, in KiB, from the text of `/proc/meminfo`.
fn parse_unwritten_kib(text: &[u8]) -> u64 {
    text.split(|byte| *byte == b'\n').filter_map(unwritten_kib_in_line).fold(0, u64::saturating_add)
}

fn unwritten_kib_in_line(line: &[u8]) -> Option<u64> {
    let (name, value) = std::str::from_utf8(line).ok()?.split_once(':')?;
    if !matches!(name, "Dirty" | "Writeback" | "NFS_Unstable") {
        return None;
    }
    value.trim().strip_suffix(" kB")?.parse().ok()
}

/// Does `work` in a child, and waits for it for at most `timeout`: a stuck disk must not keep a machine running.
/// Returns whether it was done in time.
///
/// # Errors
/// `EAGAIN` or `ENOMEM`: no child can be created, and nothing was done.
pub fn run_with_timeout(timeout: Duration, work: &dyn Fn()) -> Result<bool, Errno> {
    run_while_progressing(timeout, &mut || false, work)
}

/// Like [`run_with_timeout`], but waits for another `timeout` whenever the time has passed and `makes_progress` returns
/// true.
fn run_while_progressing(
    timeout: Duration,
    makes_progress: &mut dyn FnMut() -> bool,
    work: &dyn Fn(),
) -> Result<bool, Errno> {
    // This function reaps the child, so the kernel must not.
    signal::disable_kernel_reaping();

    // SAFETY: this process has one thread, so the child may run any code.
    let child = unsafe { libc::fork() };
    if child == 0 {
        work();
        // SAFETY: the child exits, and runs none of our code.
        unsafe { libc::_exit(0) };
    }
    if child == -1 {
        return Err(Errno::last());
    }

    let mut deadline = clock::deadline_after(timeout);
    loop {
        while let Some((pid, _)) = process::peek_exited() {
            process::reap(pid);
            if pid == child {
                return Ok(true);
            }
        }

        if clock::boottime() >= deadline {
            if !makes_progress() {
                return Ok(false);
            }
            deadline = clock::deadline_after(timeout);
        }

        // SIGCHLD is blocked, and may have been read already, so this checks 20 times a second.
        // SAFETY: no descriptors; returns after 50 ms.
        unsafe { libc::poll(std::ptr::null_mut(), 0, 50) };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dirty_and_writeback_pages_are_added_up() {
        let text = b"MemTotal:       24667012 kB\nDirty:              2048 kB\nWriteback:            12 kB\nWritebackTmp:          5 kB\nNFS_Unstable:          3 kB\n";
        assert_eq!(parse_unwritten_kib(text), 2063);
        assert_eq!(parse_unwritten_kib(b"Dirty"), 0);
    }

    #[test]
    fn the_needed_fields_of_meminfo_fit_into_the_buffer() {
        let text = std::fs::read("/proc/meminfo").unwrap();
        let read = text.get(..MEMINFO_BYTES).unwrap_or(&text);
        let has_field = |name: &str| {
            read.split_inclusive(|byte| *byte == b'\n')
                .any(|line| line.starts_with(name.as_bytes()) && line.ends_with(b" kB\n"))
        };
        assert!(has_field("Dirty:"));
        assert!(has_field("Writeback:"));
    }

    /// Whether work of 300 ms completes with a timeout of 100 ms, which is extended at most `max_periods` - 1 times.
    fn is_done(max_periods: u32) -> bool {
        // SAFETY: the child has one thread, as `run_with_timeout` wants it, and exits without running anything of ours.
        let child = unsafe { libc::fork() };
        if child == 0 {
            let mut left = max_periods;
            let mut makes_progress = || {
                left = left.saturating_sub(1);
                left > 0
            };
            let work = || std::thread::sleep(Duration::from_millis(300));
            let done = run_while_progressing(Duration::from_millis(100), &mut makes_progress, &work);
            // SAFETY: as above.
            unsafe { libc::_exit(i32::from(done == Ok(true))) };
        }
        let mut status = 0;
        // SAFETY: a child of ours, and a variable for its status.
        assert_eq!(unsafe { libc::waitpid(child, &raw mut status, 0) }, child);
        libc::WEXITSTATUS(status) == 1
    }

    #[test]
    fn a_slow_disk_is_waited_for_and_a_stuck_one_is_not() {
        assert!(is_done(u32::MAX));
        assert!(!is_done(1));
    }
}
