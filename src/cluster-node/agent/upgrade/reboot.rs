//! Drains this node for a rollout and reboots it. A drain that ends without a reboot is undone.

use std::fs::{self, File};

use log::warn;

use config::Config;
use node::machine::upgrade_state;
use node::{Paths, files, lock, supervisor};
use upkeep::upgrade::coordinator::{DRAIN_TIMEOUT, not_rebooted};

/// Drains this node, passes the outcome to `announce`, and reboots. The error is the cause.
pub(crate) fn drain_and_reboot(
    paths: &Paths,
    config: &Config,
    is_unattended: bool,
    announce: impl FnOnce(Option<String>) -> base::Result<()>,
) -> base::Result<()> {
    // The mark file allows `undo_drain` to uncordon this node, so a node that the owner has drained gets no mark. A
    // mark that a failed turn has left is locked again, so that its drain is not undone during this turn.
    let is_drained_by_owner = !paths.rollout_drain().exists() && paths.k3s_drained().exists();
    let _mark = if is_drained_by_owner { None } else { lock_mark(paths) };

    // If Kubernetes was broken before the install and still is, the drain is skipped: it cannot succeed, and the image
    // may be the fix.
    let was_broken = upgrade_state::stored_baseline(paths).is_some_and(|baseline| baseline.kubernetes.is_none());
    let condition = if was_broken { k3s::condition(paths, config, false) } else { None };
    let is_broken = condition.as_ref().is_some_and(|it| it.ready != Some(true));
    let outcome = if is_broken { Ok(None) } else { k3s::drain_for_upgrade(paths, config, DRAIN_TIMEOUT) };
    let outcome = outcome.map_err(not_rebooted)?;

    if is_unattended {
        let ledger = upgrade_state::ledger(paths).ledger;
        // There is a `condition` only if the baseline lacks Kubernetes.
        let lacks_baseline = condition.is_some_and(|it| !it.off);
        let is_needed = k3s::etcd::quorum::needs_own(paths, config);
        if let Some(cause) = ledger.objection(lacks_baseline, is_needed) {
            return Err(not_rebooted(cause));
        }
    }

    announce(outcome)?;
    supervisor::reboot().map_err(|cause| format!("unable to reboot: {cause}; type: initctl reboot"))?;
    remove_mark(paths);
    Ok(())
}

/// Creates and locks the mark file. If it exists without a lock, [`undo_drain`] knows that the drain's process has
/// ended.
fn lock_mark(paths: &Paths) -> Option<File> {
    let path = paths.rollout_drain();
    // The former holder of the lock may have removed the file. The second attempt then creates a new one.
    if let Ok(file) = lock::take(&path)
        && path.exists()
    {
        return Some(file);
    }
    lock::take(&path).ok()
}

fn remove_mark(paths: &Paths) {
    let path = paths.rollout_drain();
    if let Err(error) = files::ignore_missing(fs::remove_file(&path)) {
        warn!("unable to remove {}: {error}; this node may be uncordoned once more", path.display());
    }
}

/// Uncordons this node, if a rollout has drained it and has not rebooted it.
pub(super) fn undo_drain(paths: &Paths, config: &Config) {
    let Ok(mark) = File::open(paths.rollout_drain()) else { return };
    if !lock::take_now(&mark) {
        return;
    }

    // The owner drains a node by stopping the unit k3s-node. Such a node stays cordoned.
    let uncordoned = if supervisor::is_inactive("k3s-node") { Ok(()) } else { k3s::uncordon(paths, config) };
    match uncordoned {
        Ok(()) => remove_mark(paths),
        Err(failure) => warn!("{failure}"),
    }
}
