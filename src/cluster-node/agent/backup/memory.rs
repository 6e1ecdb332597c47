//! Keeps a restore from taking the memory of a pod. restic's need grows with the number of files.

use std::fs;

use log::warn;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::summary::own;

/// The memory that a restore leaves to others.
const RESERVE_BYTES: u64 = 64 << 20;

/// Makes this process and its later children the first choice of the OOM killer. It also works without this.
pub(super) fn yield_to_pods() {
    drop(fs::write("/proc/self/oom_score_adj", "1000"));
}

/// Kills the unreaped child `pid` if the node or its container is about to run out of memory. The OOM killer alone would not do: a pod
/// without requests has the same adjustment, and may be larger.
pub(super) fn kill_if_short(pid: u32) {
    if own::memory().is_some_and(|usage| usage.total_bytes.saturating_sub(usage.used_bytes) < RESERVE_BYTES)
        && let Ok(pid) = i32::try_from(pid)
        && kill(Pid::from_raw(pid), Signal::SIGKILL).is_ok()
    {
        warn!("less than {} MiB of memory are left; stopping restic, so that no pod is killed", RESERVE_BYTES >> 20);
    }
}
