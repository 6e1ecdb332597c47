//! Ends the processes that are left when all services are down, as `s6-linux-init-shutdownd` does. Unlike that, it
//! waits only as long as one of them runs.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::time::Duration;

use log::warn;

use super::waiting;
use sys::file::kernel_files;
use sys::{process, signal};
use units::boot::proc_stat::ProcStat;
use units::control::Status;

/// Sends TERM to the leftovers, and KILL to those that still run after `time`.
pub(super) fn end(status: &Status, time: Duration) {
    let is_spared = |name: &str| ["logd", "main"].contains(&name);
    let mut spared: BTreeSet<i32> =
        status.units.iter().filter(|unit| is_spared(&unit.name)).flat_map(|unit| unit.pid).collect();
    spared.insert(process::own_pid());
    let find = || descendants(status.pid).into_iter().filter(|(pid, _)| !spared.contains(pid)).collect::<Vec<_>>();

    let mut left = find();
    for (pid, _) in &left {
        let _ = signal::send(*pid, libc::SIGTERM);
        let _ = signal::send(*pid, libc::SIGCONT);
    }

    if !left.is_empty() {
        waiting::poll(Some(time), || {
            left = find();
            left.is_empty()
        });
    }
    for (pid, name) in left {
        if signal::send(pid, libc::SIGKILL).is_ok() && !time.is_zero() {
            warn!("{name} (pid {pid}) still ran after TERM and S6_KILL_GRACETIME, and was killed");
        }
    }
}

/// The living processes below `root`, with their names.
fn descendants(root: i32) -> Vec<(i32, String)> {
    let mut children: BTreeMap<i32, Vec<(i32, String)>> = BTreeMap::new();
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    for pid in entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok()) {
        if let Some(stat) = ProcStat::parse(&kernel_files::process_stat(pid)).filter(|stat| !stat.has_exited) {
            children.entry(stat.parent).or_default().push((pid, String::from_utf8_lossy(stat.comm).into_owned()));
        }
    }

    let mut found = children.remove(&root).unwrap_or_default();
    let mut next = 0;
    while let Some((pid, _)) = found.get(next) {
        let below = children.remove(pid).unwrap_or_default();
        found.extend(below);
        next += 1;
    }
    found
}
