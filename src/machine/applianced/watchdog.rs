//! The unit `watchdog`: feeds `/dev/watchdog` while PID 1 answers. Without that, the watchdog resets the machine after
//! the 120 s that the boot has set.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::fd::AsRawFd;
use std::time::{Duration, Instant};

use nix::sys::signal::{SigSet, Signal};
use nix::sys::signalfd::SignalFd;

use base::logging::reason;
use node::Failure;
use node::supervisor::{self, Ping};
use sys::poll::Wait;
use units::control::status::UnitStatus;
use units::unit::UnitState;

const DEVICE: &str = "/dev/watchdog";

/// Exists if the unit is being stopped while the machine stays up.
const DISARM_FILE: &str = "/run/watchdog.off";

/// Written before the device is closed, this switches the watchdog off. Any other byte only resets its timer.
const MAGIC_CLOSE: &[u8] = b"V";

const FEED_INTERVAL: Duration = Duration::from_secs(10);
const TABLE_POLL_INTERVAL: Duration = Duration::from_secs(2);
const SHUTDOWN_POLL_INTERVAL: Duration = Duration::from_millis(50);

fn open() -> io::Result<File> {
    OpenOptions::new().write(true).open(DEVICE)
}

fn failure(error: &io::Error) -> Failure {
    Failure::internal(format!("unable to use {DEVICE}: {}; if it is armed, it resets the machine", reason(error)))
}

/// Feeds the watchdog until SIGTERM, and in a shutdown until the other units have stopped. It then stays armed, in case
/// the rest of the shutdown hangs.
pub fn run() -> Result<(), Failure> {
    feed().map_err(|error| failure(&error))
}

fn feed() -> io::Result<()> {
    let terminate = SigSet::from(Signal::SIGTERM);
    terminate.thread_block()?;
    let signals = SignalFd::new(&terminate)?;

    node::files::remove_or_warn(DISARM_FILE.as_ref(), "a shutdown that hangs may not reset the machine");
    let mut device = open()?;

    loop {
        // PID 1 has the whole interval to answer, so a busy machine is not reset.
        let ping = Ping::send();
        let mut wait = Wait::default();
        wait.add(signals.as_raw_fd());
        wait.sleep(Some(FEED_INTERVAL))?;
        if wait.ready(signals.as_raw_fd()) {
            return if fs::exists(DISARM_FILE)? { device.write_all(MAGIC_CLOSE) } else { outlast_units(device) };
        }
        if ping.is_some_and(|ping| ping.is_answered()) {
            device.write_all(b".")?;
        }
    }
}

/// Feeds the watchdog until the other units have stopped. Pods, or a unit with a long `stop-timeout`, may need more
/// time than the watchdog allows.
fn outlast_units(mut device: File) -> io::Result<()> {
    // A job that gets its time to finish is still starting.
    let is_stopping =
        |unit: &UnitStatus| unit.name != "watchdog" && matches!(unit.state, UnitState::Stopping | UnitState::Starting);
    // PID 1's status file may still be from before the shutdown, so the first read asks for a fresh one.
    let mut status = supervisor::fresh_status();
    let mut ping = Ping::send();
    let mut sent = Instant::now();

    while status.is_some_and(|status| status.goal.is_some() && status.units.iter().any(is_stopping)) {
        // Each answered ping feeds the watchdog only once.
        if ping.take_if(|ping| ping.is_answered()).is_some() {
            device.write_all(b".")?;
        }
        if sent.elapsed() >= FEED_INTERVAL {
            ping = Ping::send();
            sent = Instant::now();
        }
        std::thread::sleep(SHUTDOWN_POLL_INTERVAL);
        status = supervisor::status();
    }
    Ok(())
}

/// The unit's `stop` command. It tells the feeder to switch the watchdog off, unless the machine shuts down.
pub fn stop() -> Result<(), Failure> {
    if supervisor::is_stop_command_of_shutdown() {
        return Ok(());
    }
    fs::write(DISARM_FILE, "").map_err(|error| {
        let cause = reason(&error);
        Failure::internal(format!("unable to write {DISARM_FILE}: {cause}; run 'initctl start watchdog' within 2 min"))
    })
}

/// Waits until PID 1 has read its table, and switches the watchdog off if the table disables the unit.
pub fn disarm_if_disabled() -> Result<(), Failure> {
    loop {
        std::thread::sleep(TABLE_POLL_INTERVAL);
        match supervisor::is_disabled("watchdog") {
            None => {}
            Some(true) => {
                return open().and_then(|mut device| device.write_all(MAGIC_CLOSE)).map_err(|error| failure(&error));
            }
            Some(false) => return Ok(()),
        }
    }
}
