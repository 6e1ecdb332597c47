//! Keeps a restore from taking the memory of a pod. restic's need grows with the number of files.

use std::fs;
use std::time::Duration;

use log::warn;

/// The memory that a restore leaves to others.
const RESERVE_BYTES: u64 = 64 << 20;
/// restic cannot take the reserve within this time. It can between two of its reports.
pub(super) const CHECK_INTERVAL: Duration = Duration::from_millis(20);

/// Makes this process and its later children the first choice of the OOM killer. It also works without this.
pub(super) fn yield_to_pods() {
    drop(fs::write("/proc/self/oom_score_adj", "1000"));
}

/// Whether restic must stop, because the node or its container is about to run out of memory. The OOM killer alone would
/// not do: a pod without requests has the same adjustment, and may be larger.
pub(super) fn is_short() -> bool {
    let is_short = node::memory::own().is_some_and(|it| it.total_bytes.saturating_sub(it.used_bytes) < RESERVE_BYTES);
    if is_short {
        warn!("less than {} MiB of memory are left; stopping restic, so that no pod is killed", RESERVE_BYTES >> 20);
    }
    is_short
}
