//! Arms the watchdog during the boot, and feeds it until the unit `watchdog` takes over. A disk check may take long.

use std::fs::{self, File};
use std::io::Write;
use std::os::fd::AsFd;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::time::Duration;

use log::warn;

use crate::drivers::{entries, modprobe};
use base::logging::reason;
use node::files;

/// The first watchdog of the machine.
pub const DEVICE: &str = "/dev/watchdog";
/// The machine is reset if the watchdog is not fed for this long.
const TIMEOUT_SECS: i32 = 120;
const FEED_INTERVAL: Duration = Duration::from_secs(10);
/// Hardware that cannot count this long would reset the machine between two feeds, or during a shutdown.
const MIN_HARDWARE_TIMEOUT_SECS: u32 = 30;
const CLASS: &str = "/sys/class/watchdog";
const PRINTK: &str = "/proc/sys/kernel/printk";

/// Arms the watchdog, and feeds it from a thread. It stays armed when this process exits.
pub fn arm() {
    // A timer of the kernel stands in for missing hardware.
    if !Path::new(DEVICE).exists() {
        modprobe(&["softdog"]);
    } else if is_too_short(&attribute(&Path::new(CLASS).join("watchdog0"), "max_timeout")) {
        substitute_softdog();
    }

    let Ok(mut device) = File::options().write(true).open(DEVICE) else { return };
    // Hardware that refuses the timeout keeps its own.
    sys::machine::device::set_watchdog_timeout(device.as_fd(), TIMEOUT_SECS).unwrap_or_default();
    drop(std::thread::Builder::new().spawn(move || {
        while device.write_all(b".").is_ok() {
            std::thread::sleep(FEED_INTERVAL);
        }
    }));
}

/// An attribute of a device in sysfs; empty if it has none.
fn attribute(device: &Path, name: &str) -> String {
    fs::read_to_string(device.join(name)).unwrap_or_default().trim().to_owned()
}

/// Whether a watchdog with this `max_timeout` is of no use. The watchdog of a Raspberry Pi has 15 s. With a
/// `max_timeout` of 0, the kernel feeds the hardware for as long as the timeout needs.
fn is_too_short(max_timeout: &str) -> bool {
    max_timeout.parse().is_ok_and(|seconds| (1..MIN_HARDWARE_TIMEOUT_SECS).contains(&seconds))
}

/// Replaces [`DEVICE`] by a link to the kernel's software watchdog, or removes it if there is none. The hardware's
/// driver stays loaded, because a Raspberry Pi reboots through it.
fn substitute_softdog() {
    modprobe(&["softdog"]);
    files::remove_or_warn(Path::new(DEVICE), "its short timeout may reset the machine");

    let softdog = entries(Path::new(CLASS)).find(|device| attribute(device, "identity") == "Software Watchdog");
    if let Some(name) = softdog.as_deref().and_then(Path::file_name)
        && let Err(error) = symlink(name, DEVICE)
    {
        warn!("unable to link {DEVICE}: {}; the kernel's timer does not guard this machine", reason(&error));
    }
}

/// The kernel's log level for the console. The boot lowers it, because the kernel logs a critical message when a
/// watchdog is closed while armed.
pub struct ConsoleLevel(Option<String>);

impl ConsoleLevel {
    pub fn read() -> ConsoleLevel {
        ConsoleLevel(fs::read_to_string(PRINTK).ok())
    }

    /// Hides critical messages until [`ConsoleLevel::restore`].
    pub fn lower() {
        // The level decides only what the console shows.
        drop(fs::write(PRINTK, "2"));
    }

    pub fn restore(self) {
        if let Some(levels) = self.0 {
            // The level decides only what the console shows.
            drop(fs::write(PRINTK, levels));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::is_too_short;

    #[test]
    fn only_hardware_with_a_short_limit_is_passed_over() {
        assert_eq!(["15", "0", "", "30", "2046"].map(is_too_short), [true, false, false, false, false]);
    }
}
