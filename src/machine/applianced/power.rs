//! `reboot`, `poweroff`, `halt` and `shutdown`, and the power button. All of them signal PID 1.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs::{self, File, OpenOptions};
use std::io::{ErrorKind, Read};
use std::os::fd::{AsRawFd, RawFd};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use log::{info, warn};
use nix::sys::reboot::RebootMode;

use appliance::power::{self, INPUT_EVENT_BYTES, Urgency};
use base::logging::reason;
use base::signal::RTMIN;
use node::{Failure, files, print_text};
use sys::Errno;
use units::control::signal::FORCE_SHUTDOWN;
use units::unit::Goal;

/// How long `reboot -ff` waits for a disk that makes no progress.
const SYNC_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a press of the button waits for its line in the log.
const LOG_TIMEOUT: Duration = Duration::from_secs(5);

/// Runs one of the four commands.
pub fn command(name: &str, arguments: &[&str]) -> Result<(), Failure> {
    let unusable = |cause| Failure::usage(format!("unable to read the command line: {cause}"));
    match power::parse(name, arguments).map_err(unusable)? {
        Some((goal, urgency)) => request(goal, urgency),
        None => print_text(power::USAGE),
    }
}

/// Starts the shutdown, and does not wait for it.
pub fn request(goal: Goal, urgency: Urgency) -> Result<(), Failure> {
    let (signal, mode) = match goal {
        // PID 1 takes these signals as systemd does.
        Goal::Halt => (RTMIN + 3, RebootMode::RB_HALT_SYSTEM),
        Goal::PowerOff | Goal::Exit => (RTMIN + 4, RebootMode::RB_POWER_OFF),
        Goal::Reboot => (RTMIN + 5, RebootMode::RB_AUTOBOOT),
    };

    let result = match urgency {
        Urgency::Orderly => sys::signal::send(1, signal),
        Urgency::Hurried => sys::signal::queue(1, signal, FORCE_SHUTDOWN),
        Urgency::Immediate => {
            sys::machine::power::sync_with_timeout(SYNC_TIMEOUT, &mut |_| {});
            Err(sys::machine::power::reboot_with(mode))
        }
    };

    result.map_err(|errno| {
        let next = if errno == Errno::EPERM { "run it as root" } else { "the machine stays up" };
        Failure::failed(format!("unable to shut down: {}; {next}", reason(&errno.into())))
    })
}

/// The input devices that have a power key, by their names in `/dev/input`.
#[derive(Default)]
pub struct Buttons {
    devices: BTreeMap<OsString, File>,
}

impl Buttons {
    /// Opens the devices that have appeared since the last call.
    pub fn scan(&mut self) {
        for entry in files::entries("/sys/class/input") {
            let name = entry.file_name();
            let keys = fs::read_to_string(entry.path().join("device/capabilities/key")).unwrap_or_default();
            let is_event_device = name.as_encoded_bytes().starts_with(b"event");
            if !is_event_device || !power::has_power_key(&keys) || self.devices.contains_key(&name) {
                continue;
            }

            let path = Path::new("/dev/input").join(&name);
            match OpenOptions::new().read(true).custom_flags(libc::O_NONBLOCK).open(&path) {
                Ok(device) => drop(self.devices.insert(name, device)),
                // The kernel creates the device node after the entry in sysfs, and then sends a uevent.
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                Err(error) => {
                    warn!("unable to open {}: {}; its power key does nothing", path.display(), reason(&error))
                }
            }
        }
    }

    /// The descriptors to poll.
    pub fn descriptors(&self) -> impl Iterator<Item = RawFd> {
        self.devices.values().map(AsRawFd::as_raw_fd)
    }

    /// Reads the pending events, and powers the machine off at a press. Closes the devices that were unplugged.
    pub fn handle_events(&mut self) {
        let mut is_pressed = false;
        self.devices.retain(|_, device| {
            let mut events = [0; 64 * INPUT_EVENT_BYTES];
            match device.read(&mut events) {
                Ok(length) => {
                    is_pressed |= power::is_power_press(events.get(..length).unwrap_or_default());
                    length > 0
                }
                Err(error) => matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted),
            }
        });

        if is_pressed {
            // PID 1 stops this unit at once, so the line is written first. A thread writes it, because a hung disk may
            // block the write.
            let (done, written) = mpsc::channel();
            drop(thread::Builder::new().spawn(move || {
                info!("the power button was pressed");
                done.send(())
            }));
            written.recv_timeout(LOG_TIMEOUT).unwrap_or_default();
            if let Err(failure) = request(Goal::PowerOff, Urgency::Orderly) {
                warn!("{failure}");
            }
        }
    }
}
