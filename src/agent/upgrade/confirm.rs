//! The unit `upgrade`: keeps a new system once it is good, and says after a fall-back why the new one was given up.

use std::process::{Command, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant};

use log::{info, warn};

use super::super::paths::Paths;
use super::{Disk, Failure, Running, cards, files, has_address, note, tell, units};
use crate::say::reason;
use crate::upgrade::entry::{given_up, is_on_trial};
use crate::upgrade::trial::Verdict;
use crate::upgrade::{Standing, Trial, Version};

/// How long a new system has until it must be good, unless the unit table says otherwise.
pub const LIMIT: Duration = Duration::from_secs(600);

/// The pause between two looks at the units.
const PACE: Duration = Duration::from_secs(2);

/// So many looks in a row must find all units up.
const LOOKS: u32 = 3;

/// Waits until the running system is good, if it is on trial. After `limit` it restarts the machine: a try is used up.
pub fn confirm(paths: &Paths, limit: Duration) -> Result<(), Failure> {
    let Some((running, disk)) = Running::read(paths).zip(Disk::open(paths, false)?) else {
        info!("this system did not boot from a disk of images/appliance/build: there is nothing to confirm");
        return Ok(());
    };
    let version = running.version;
    let entries = disk.entries().map_err(|error| failed(&version, &error))?;
    // Unmounted while the trial lasts.
    drop(disk);
    let noted = noted(paths);
    if !is_on_trial(&entries, &version) {
        let mut standing = Standing::Good;
        if let Some(other) = given_up(&entries, &version) {
            let tried = noted.filter(|noted| noted.version == other.to_string()).unwrap_or_default();
            standing = Standing::Back(other.to_string(), tried.reason());
            warn!("{}; correct it, and install another build", standing.text(&version));
        }
        tell(paths, &standing.text(&version));
        return Ok(());
    }
    // `/init` gives such a system up, unless the loader could not count this start. Then each restart would bring it back.
    if paths.in_memory().exists() {
        warn!("unable to keep {version} or to give it up: the disk cannot be written; it stays on trial");
        tell(paths, &Standing::OnTrial.text(&version));
        return Ok(());
    }
    let trial = noted.filter(|noted| noted.version == version.to_string());
    let trial = trial.unwrap_or_else(|| Trial::unknown(version.to_string()));
    info!("{version} is new: it stays if its units are up within {} s", limit.as_secs());
    tell(paths, &Standing::OnTrial.text(&version));
    watch(paths, trial, limit)?;
    let disk = Disk::open(paths, true)?;
    disk.map_or(Ok(()), |disk| disk.keep(&version)).map_err(|error| failed(&version, &error))?;
    info!("{version} is good: it stays");
    tell(paths, &Standing::Good.text(&version));
    Ok(())
}

fn failed(version: &Version, error: &std::io::Error) -> Failure {
    Failure { code: 1, text: format!("unable to keep {version}, which is on trial: {}; trying again", reason(error)) }
}

/// What the system before has noted.
fn noted(paths: &Paths) -> Option<Trial> {
    serde_json::from_str(&files::read(&paths.trial()).ok()??).ok()
}

/// Returns when the system is good. Restarts the machine if it is not after `limit`.
fn watch(paths: &Paths, mut trial: Trial, limit: Duration) -> Result<(), Failure> {
    let (began, mut good) = (Instant::now(), 0);
    loop {
        let verdict = trial.judge(&units(), cards(), has_address());
        good = if verdict == Verdict::Good { good + 1 } else { 0 };
        let is_late = began.elapsed() >= limit;
        let wrong = match &verdict {
            Verdict::Good => None,
            Verdict::Alone => Some("it had no address".to_owned()),
            Verdict::Bad(wrong) => Some(wrong.clone()),
        };
        // The next system reads it, whatever ends this one.
        if wrong.is_some() && wrong != trial.wrong {
            trial.wrong = wrong;
            note(paths, &trial);
        }
        match verdict {
            Verdict::Good if good >= LOOKS => return Ok(()),
            Verdict::Alone if is_late => {
                info!("this machine has no address, and nothing else is wrong: that is no fault of the new system");
                return Ok(());
            }
            Verdict::Bad(wrong) if is_late => return Err(restart(&trial.version, &wrong, limit)),
            _ => {}
        }
        sleep(PACE);
    }
}

/// Restarts the machine.
fn restart(version: &str, wrong: &str, limit: Duration) -> Failure {
    let cause = format!("unable to keep {version}: after {} s {wrong}", limit.as_secs());
    let asked = Command::new("initctl").arg("reboot").stdin(Stdio::null()).status();
    let next = match asked {
        Ok(status) if status.success() => "the machine restarts".to_owned(),
        Ok(status) => format!("unable to restart the machine: initctl ended with {status}"),
        Err(error) => format!("unable to restart the machine: initctl: {error}"),
    };
    Failure { code: 1, text: format!("{cause}; {next}") }
}
