//! Ends the SSH connections of removed keys. [`upkeep::settings::connections`] decides.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::time::Duration;

use log::info;
use nix::sys::signal::{Signal, kill};
use nix::time::{ClockId, clock_gettime};
use nix::unistd::Pid;

use base::Time;
use node::{Paths, clock, files, supervisor};
use units::boot::proc_stat::ProcStat;
use upkeep::settings::change::State;
use upkeep::settings::connections::{allowed_keys, logged_key};

/// The delay before connections are ended. It lets the command that has removed the key print its result, and a login
/// that has just begun reach the log.
const GRACE_PERIOD: Duration = Duration::from_secs(5);
const LOG: &str = "/var/log/cluster-os/ssh.log";

/// The keys that may be logged in, and the last removal of one.
#[derive(Default)]
pub struct Connections {
    allowed: BTreeSet<String>,
    removal: Option<Removal>,
}

struct Removal {
    /// The time of the removal, in clock ticks since boot. A connection that began later cannot have used the key.
    ticks: u64,
    /// When the connections are ended.
    due: Time,
}

impl Connections {
    /// When [`Connections::end_revoked`] has to be called again.
    pub fn due(&self) -> Option<Time> {
        self.removal.as_ref().map(|removal| removal.due)
    }

    /// Notices a key that has left `authorized_keys` for good, and ends its connections when that is due.
    pub fn end_revoked(&mut self, paths: &Paths, state: &State) {
        if !state.is_converged() {
            return;
        }

        let allowed = allowed_keys(state);
        if !self.allowed.is_subset(&allowed) {
            self.removal = Some(Removal { ticks: now_ticks(), due: clock::uptime() + GRACE_PERIOD });
        }
        self.allowed = allowed;

        let Some(removal) = self.removal.take_if(|removal| clock::uptime() >= removal.due) else { return };
        let log = files::read_shared(&paths.resolve(Path::new(LOG))).ok().flatten().unwrap_or_default();
        let log = String::from_utf8_lossy(&log);
        for pid in begun_until(removal.ticks) {
            let key = logged_key(&log, pid);
            if key.is_some_and(|key| self.allowed.contains(key)) {
                continue;
            }
            if kill(Pid::from_raw(pid), Signal::SIGKILL).is_ok() {
                info!("an SSH key was removed: ended a connection of {}", key.unwrap_or("an unknown key"));
            }
        }
    }
}

/// The time since boot in the unit of `/proc/PID/stat`, which is 10 ms.
pub fn now_ticks() -> u64 {
    let elapsed = clock_gettime(ClockId::CLOCK_BOOTTIME).map(Duration::from).unwrap_or_default();
    u64::try_from(elapsed.as_millis() / 10).unwrap_or(u64::MAX)
}

/// The pids of the SSH connections that began at `ticks` or before. dropbear has a child for each connection.
fn begun_until(ticks: u64) -> Vec<i32> {
    let units = supervisor::units();
    let server = units.iter().find(|unit| unit.name == "ssh").and_then(|unit| unit.pid);

    files::entries("/proc")
        .filter_map(|entry| entry.file_name().to_str()?.parse().ok())
        .filter(|pid| is_connection(*pid, server, ticks))
        .collect()
}

/// Whether the process is a child of `server` that started at `ticks` or before.
fn is_connection(pid: i32, server: Option<i32>, ticks: u64) -> bool {
    let bytes = fs::read(format!("/proc/{pid}/stat")).unwrap_or_default();
    ProcStat::parse(&bytes).is_some_and(|stat| Some(stat.parent) == server && stat.start_time <= ticks)
}
