//! Which locks of a repository a killed run has left.
//!
//! `restic unlock` would decide that by a signal to the lock's pid, which after a reboot is that of another program.

use std::time::Duration;

use serde::Deserialize;

use super::date;
use base::UnixTime;

/// restic renews a lock every five minutes, and gives up before it is this old.
const STALE_AFTER: Duration = Duration::from_secs(30 * 60);

/// The output of `restic cat lock`.
#[derive(Debug, Deserialize)]
pub struct Lock {
    time: String,
    hostname: String,
    /// The process that took it.
    pub pid: u32,
}

impl Lock {
    /// Whether its holder has ended. `runs_restic` says whether its pid is a restic on `host`, which is this one.
    pub fn is_stale(&self, now: UnixTime, host: &str, runs_restic: bool) -> bool {
        match self.hostname == host {
            true => !runs_restic,
            false => date::parse_stamp(&self.time).is_some_and(|time| now > time + STALE_AFTER),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{Lock, UnixTime};

    #[test]
    fn a_lock_of_another_host_stays_for_half_an_hour() {
        let lock = Lock { time: "1970-01-01T00:00:00Z".to_owned(), hostname: "n1".to_owned(), pid: 7 };
        assert!(
            lock.is_stale(UnixTime::from_secs(1), "n1", false) && !lock.is_stale(UnixTime::from_secs(1), "n1", true)
        );
        assert!(
            lock.is_stale(UnixTime::from_secs(1801), "n2", true)
                && !lock.is_stale(UnixTime::from_secs(1800), "n2", false)
        );
    }
}
