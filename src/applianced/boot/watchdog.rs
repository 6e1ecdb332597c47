//! Arms the watchdog during the boot, and feeds it until the unit `watchdog` takes over. A disk check may take long.

use std::fs::{self, File};
use std::io::Write;
use std::os::fd::AsFd;
use std::path::Path;
use std::time::Duration;

use crate::applianced::drivers::modprobe;

/// The first watchdog of the machine.
pub const DEVICE: &str = "/dev/watchdog";
/// The machine is reset if the watchdog is not fed for this long.
const TIMEOUT_SECS: i32 = 120;
const FEED_INTERVAL: Duration = Duration::from_secs(10);
const PRINTK: &str = "/proc/sys/kernel/printk";

/// Arms the watchdog, and feeds it from a thread. It stays armed when this process exits.
pub fn arm() {
    // A timer of the kernel stands in for missing hardware.
    if !Path::new(DEVICE).exists() {
        modprobe(&["softdog"]);
    }
    let Ok(mut device) = File::options().write(true).open(DEVICE) else { return };
    // Hardware that refuses the timeout keeps its own.
    crate::sys::device::set_watchdog_timeout(device.as_fd(), TIMEOUT_SECS).unwrap_or_default();
    drop(std::thread::Builder::new().spawn(move || {
        while device.write_all(b".").is_ok() {
            std::thread::sleep(FEED_INTERVAL);
        }
    }));
}

/// The kernel's log level for the console. The kernel reports a watchdog that stays armed at close as a critical fault.
pub struct ConsoleLevel(Option<String>);

impl ConsoleLevel {
    pub fn read() -> ConsoleLevel {
        ConsoleLevel(fs::read_to_string(PRINTK).ok())
    }

    /// Hides critical messages until [`ConsoleLevel::restore`].
    pub fn lower() {
        drop(fs::write(PRINTK, "2"));
    }

    pub fn restore(self) {
        drop(self.0.map(|levels| fs::write(PRINTK, levels)));
    }
}
