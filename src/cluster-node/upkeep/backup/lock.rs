//! Decides which locks of a repository were left by a killed run.
//!
//! `restic unlock` is not used. It sends a signal to the lock's pid, which after a reboot belongs to another program.
//! It also trusts the host name, which a node of another cluster may have too.

use std::time::Duration;

use serde::Deserialize;

use super::date;
use base::UnixTime;

/// A lock of this age is stale: restic renews its lock every five minutes, and aborts before the lock gets this old.
const STALE_AFTER: Duration = Duration::from_secs(30 * 60);

/// The output of `restic cat lock`.
#[derive(Debug, Deserialize)]
pub struct Lock {
    time: String,
    hostname: String,
    /// The process that took it.
    pub pid: u32,
}

/// What this computer knows about the pid of a lock.
#[derive(Clone, Copy, Debug)]
pub enum Process {
    /// A running restic has this pid.
    Running,
    /// A restic of this node had this pid, and was killed or has failed.
    Dead,
    Unknown,
}

impl Lock {
    /// Whether its holder has ended. `host` is the name of this computer.
    pub fn is_stale(&self, now: UnixTime, host: &str, process: Process) -> bool {
        match process {
            Process::Running if self.hostname == host => false,
            Process::Dead if self.hostname == host => true,
            _ => date::parse_stamp(&self.time).is_some_and(|time| now > time + STALE_AFTER),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{Lock, Process, UnixTime};

    fn is_stale(age: u64, host: &str, process: Process) -> bool {
        let lock = Lock { time: "1970-01-01T00:00:00Z".to_owned(), hostname: "n1".to_owned(), pid: 7 };
        lock.is_stale(UnixTime::from_secs(age), host, process)
    }

    #[test]
    fn an_own_lock_ends_with_its_process() {
        assert!(is_stale(1, "n1", Process::Dead));
        assert!(!is_stale(9999, "n1", Process::Running));
    }

    #[test]
    fn a_lock_of_another_host_or_of_a_namesake_stays_for_half_an_hour() {
        for (host, process) in [("n2", Process::Dead), ("n2", Process::Running), ("n1", Process::Unknown)] {
            assert!(!is_stale(1800, host, process), "{host} {process:?}");
            assert!(is_stale(1801, host, process), "{host} {process:?}");
        }
    }
}
