//! Finds out when the SSH connection of this process began.

use std::fs;
use std::path::Path;

use units::boot::proc_stat::ProcStat;

/// dropbear serves each connection in a process of its own.
const SSH_SERVER: &str = "/usr/bin/dropbear";

/// The start of the connection in clock ticks since boot; `None` on the console, or in a unit.
pub fn ssh_connection_start() -> Option<u64> {
    let mut pid = nix::unistd::getppid().as_raw();
    while pid > 1 {
        let bytes = fs::read(format!("/proc/{pid}/stat")).ok()?;
        let stat = ProcStat::parse(&bytes)?;
        if fs::read_link(format!("/proc/{pid}/exe")).is_ok_and(|program| program == Path::new(SSH_SERVER)) {
            return Some(stat.start_time);
        }
        pid = stat.parent;
    }
    None
}
