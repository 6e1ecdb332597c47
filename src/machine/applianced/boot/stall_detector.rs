//! Resets a machine whose boot makes no progress, so that a new image uses up a boot attempt.

use std::fs;
use std::thread::{Builder, sleep};
use std::time::Duration;

use crate::storage::Display;

/// The boot counts as stalled after this time without disk I/O or new entropy. A disk controller may be silent for 3
/// minutes while its driver loads.
const STALL_TIMEOUT: Duration = Duration::from_secs(300);
/// The interval between two checks of the progress.
const POLL_INTERVAL: Duration = Duration::from_secs(10);
/// How long the message stays on the screen.
const MESSAGE_TIME: Duration = Duration::from_secs(5);

/// Starts the detector as a thread, which ends when this process executes PID 1.
pub fn start() {
    // Without the thread the machine still boots.
    drop(Builder::new().spawn(reboot_when_stalled));
}

fn reboot_when_stalled() {
    let mut before = String::new();
    let mut stalled = Duration::ZERO;
    while stalled < STALL_TIMEOUT {
        sleep(POLL_INTERVAL);
        let now = progress();
        stalled = if now == before { stalled + POLL_INTERVAL } else { Duration::ZERO };
        before = now;
    }

    // The message is shown by another thread, because the write may block: Ctrl-S on the console may be what has
    // stopped the boot.
    let message = "the boot has made no progress for 5 minutes: the machine reboots";
    drop(Builder::new().spawn(|| Display::Boot.show("error", message)));
    sleep(MESSAGE_TIME);

    // reboot(2) would wait for the driver that hangs. If this write fails, nothing else is left to try.
    drop(fs::write("/proc/sysrq-trigger", "b"));
}

/// A text that changes with each completed read, write or discard of a disk, and with each bit of entropy.
fn progress() -> String {
    let read = |path: &str| fs::read_to_string(path).unwrap_or_default();
    let disks = read("/proc/diskstats");
    // Counted from 0, the fields 3, 7 and 14 are the completed reads, writes and discards.
    let completed = disks.lines().flat_map(|line| [3, 7, 14].map(|field| line.split_whitespace().nth(field)));
    completed.flatten().collect::<Vec<_>>().join(" ") + &read("/proc/sys/kernel/random/entropy_avail")
}
