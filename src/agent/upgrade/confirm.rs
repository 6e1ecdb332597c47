//! The unit `upgrade`: marks the image of a trial boot good once it is healthy, and reports after a rollback why the
//! new image failed.

use std::process::{Command, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant};

use log::{info, warn};

use super::super::paths::Paths;
use super::{CurrentImage, Esp, Failure, count_nics, files, has_address, store_trial, units, write_status};
use crate::logging::reason;
use crate::upgrade::boot_assessment::Assessment;
use crate::upgrade::boot_entry::{is_on_trial, rolled_back_from};
use crate::upgrade::{Baseline, UpgradeStatus, Version};

/// Time limit for a trial boot to become healthy, unless the unit table sets another.
pub const DEFAULT_TRIAL_TIMEOUT: Duration = Duration::from_secs(600);

/// Interval between polls of the units.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// Number of consecutive polls that must find all units up.
const REQUIRED_GOOD_POLLS: u32 = 3;

/// During a trial boot, waits until the image is healthy, and marks it good. Reboots if it is not healthy after
/// `limit`, which uses up one boot attempt.
pub fn confirm(paths: &Paths, limit: Duration) -> Result<(), Failure> {
    let Some((running, disk)) = CurrentImage::read(paths).zip(Esp::open(paths, false)?) else {
        info!("this node is not a disk appliance: there is nothing to confirm");
        return Ok(());
    };
    let version = running.version;
    let entries = disk.entries().map_err(|error| failed(&version, &error))?;
    // Unmount the ESP for the duration of the trial.
    drop(disk);
    let stored_trial = stored_trial(paths);
    if !is_on_trial(&entries, &version) {
        let mut standing = UpgradeStatus::Good;
        if let Some(other) = rolled_back_from(&entries, &version) {
            let tried =
                stored_trial.filter(|stored_trial| stored_trial.version == other.to_string()).unwrap_or_default();
            standing = UpgradeStatus::RolledBack(other.to_string(), tried.reason());
            warn!("{}; correct it, and install another build", standing.text(&version));
        }
        write_status(paths, &standing.text(&version));
        return Ok(());
    }
    // `/init` rolls back a trial boot without a data disk, unless systemd-boot could not count the boot attempt. A
    // reboot would then only boot the same image again.
    if paths.in_memory().exists() {
        warn!("unable to mark {version} good or to roll it back: the disk cannot be written; it stays on trial");
        write_status(paths, &UpgradeStatus::OnTrial.text(&version));
        return Ok(());
    }
    let trial = stored_trial.filter(|stored_trial| stored_trial.version == version.to_string());
    let trial = trial.unwrap_or_else(|| Baseline::unknown(version.to_string()));
    info!("trial boot of {version}: it is marked good if its units are up within {} s", limit.as_secs());
    write_status(paths, &UpgradeStatus::OnTrial.text(&version));
    await_healthy(paths, trial, limit)?;
    let disk = Esp::open(paths, true)?;
    disk.map_or(Ok(()), |disk| disk.mark_good(&version)).map_err(|error| failed(&version, &error))?;
    info!("{version} is marked good");
    write_status(paths, &UpgradeStatus::Good.text(&version));
    Ok(())
}

fn failed(version: &Version, error: &std::io::Error) -> Failure {
    Failure { code: 1, text: format!("unable to mark {version} good: {}; trying again", reason(error)) }
}

/// Reads the trial record that an earlier boot has stored.
fn stored_trial(paths: &Paths) -> Option<Baseline> {
    serde_json::from_str(&files::read(&paths.trial()).ok()??).ok()
}

/// Returns when the image is healthy. Reboots the machine if it is not healthy after `limit`.
fn await_healthy(paths: &Paths, mut trial: Baseline, limit: Duration) -> Result<(), Failure> {
    let (began, mut good) = (Instant::now(), 0);
    loop {
        let verdict = trial.assess(&units(), count_nics(), has_address());
        good = if verdict == Assessment::Good { good + 1 } else { 0 };
        let is_late = began.elapsed() >= limit;
        let wrong = match &verdict {
            Assessment::Good => None,
            Assessment::NoAddress => Some("it had no address".to_owned()),
            Assessment::Bad(wrong) => Some(wrong.clone()),
        };
        // Store the failure now, so that the next boot can report it even after a crash.
        if wrong.is_some() && wrong != trial.wrong {
            trial.wrong = wrong;
            store_trial(paths, &trial);
        }
        match verdict {
            Assessment::Good if good >= REQUIRED_GOOD_POLLS => return Ok(()),
            Assessment::NoAddress if is_late => {
                info!("this machine has no address, and nothing else is wrong: that is no fault of the new image");
                return Ok(());
            }
            Assessment::Bad(wrong) if is_late => return Err(reboot(&trial.version, &wrong, limit)),
            _ => {}
        }
        sleep(POLL_INTERVAL);
    }
}

/// Reboots the machine, and returns the error of the failed trial boot.
fn reboot(version: &str, wrong: &str, limit: Duration) -> Failure {
    let cause = format!("unable to mark {version} good: after {} s {wrong}", limit.as_secs());
    let asked = Command::new("initctl").arg("reboot").stdin(Stdio::null()).status();
    let next = match asked {
        Ok(status) if status.success() => "the machine reboots".to_owned(),
        Ok(status) => format!("unable to reboot: initctl ended with {status}"),
        Err(error) => format!("unable to reboot: initctl: {error}"),
    };
    Failure { code: 1, text: format!("{cause}; {next}") }
}
