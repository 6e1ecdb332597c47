//! Reads and sets the system clock together with the hardware clock.

use std::fs;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use log::{info, warn};

use appliance::time::pause::Sample;
use base::UnixTime;
use base::logging::reason;
use cluster::clocks::Source;
use node::{Paths, clock};

/// The time of the hardware clock, in whole seconds.
pub fn hardware_time(paths: &Paths) -> Option<UnixTime> {
    let text = fs::read_to_string(paths.resolve("/sys/class/rtc/rtc0/since_epoch".as_ref())).ok()?;
    text.trim_end().parse().ok().map(UnixTime::from_secs)
}

/// Reads all clocks; `None` if this process was held up for a second or more between the reads.
pub fn sample(paths: &Paths) -> Option<Sample> {
    let began = Instant::now();
    let sample = Sample { hardware: hardware_time(paths), system: clock::unix_time(), since_boot: clock::uptime() };
    (began.elapsed() < Duration::from_secs(1)).then_some(sample)
}

/// Steps the clock to `to`, which is the time of `origin`.
pub fn set(paths: &Paths, to: UnixTime, origin: &str, source: Source) -> base::Result<()> {
    let step = format!("from {} to {}, the time of {origin}", clock::date(clock::unix_time()), clock::date(to));
    clock::step(to.millis()).map_err(|error| format!("unable to set the clock {step}: {}", reason(&error)))?;
    info!("the clock is set {step}");
    keep(paths, source);
    Ok(())
}

/// Makes the clock's new time last over a reboot.
pub fn keep(paths: &Paths, source: Source) {
    clock::record_step(paths, source);
    // A guessed time is not written to the hardware clock, where the next boot would take it for a real time.
    if source == Source::Guess || !paths.resolve("/dev/rtc0".as_ref()).exists() {
        return;
    }
    match Command::new("/usr/bin/hwclock").args(["-w", "-u", "-f", "/dev/rtc0"]).stdin(Stdio::null()).status() {
        Ok(status) if status.success() => {}
        Ok(status) => {
            warn!("unable to set the hardware clock: hwclock: {status}; the next boot corrects the time again")
        }
        Err(error) => warn!("unable to run hwclock: {}; the next boot corrects the time again", reason(&error)),
    }
}
