//! Checks mounts and file systems for k3s.

use super::advice::Lack;
use super::checker::{Check, Checker};
use super::facts::DATA_DIR;
use super::finding::{Finding, Fix, Need};
use base::mounts::{Mount, covering};

pub(super) const OVERLAYFS_MAGIC: i64 = 0x794c_7630;
const FUSE_MAGIC: i64 = 0x6573_5546;
pub(super) const ZFS_MAGIC: i64 = 0x2fc1_2fc1;
pub(super) const BTRFS_MAGIC: i64 = 0x9123_683e;

/// With less than this percentage of free space, kubelet deletes images that no pod uses. At 5 % it evicts pods, until
/// 15 % are free.
const MIN_FREE_PERCENT: u8 = 15;

/// The findings of this file.
pub(super) fn all(checker: &Checker<'_>) -> Vec<Finding> {
    vec![
        propagation(checker),
        data_dir(checker),
        snapshotter(checker),
        mounts(checker),
        disk(checker),
        block_devices(checker),
    ]
}

/// / has to be shared, so that the mounts of a pod appear outside of it.
fn propagation(checker: &Checker<'_>) -> Finding {
    let check = Check(10, "propagation", Need::Should);
    if covering(&checker.facts.mounts, "/").is_some_and(|mount| mount.shared) {
        return check.fine("/ is shared");
    }
    let remedy = checker
        .remedy(Lack::Privilege("start the container with --privileged, or mount what pods share with :rshared"));
    checker.todo(check, "/ is private, so what pods mount stays with them", vec![Fix::Shared("/")], remedy)
}

/// k3s has to write to its data directory, and executes programs there.
fn data_dir(checker: &Checker<'_>) -> Finding {
    let check = Check(11, "data-dir", Need::Must);
    let mount = covering(&checker.facts.mounts, DATA_DIR);
    if mount.is_some_and(|mount| mount.has("noexec")) {
        return check.cannot(
            format!("{DATA_DIR} is mounted noexec, and k3s runs its programs from there"),
            format!("mount it without noexec: {}", checker.remedy(Lack::DataDir)),
        );
    }
    if mount.is_some_and(Mount::read_only) {
        return check.cannot(format!("{DATA_DIR} is read-only"), checker.remedy(Lack::DataDir));
    }
    check.fine(match mount {
        Some(mount) => format!("{DATA_DIR} is on {}", mount.fstype),
        None => format!("{DATA_DIR} is on the root"),
    })
}

/// Chooses another snapshotter if overlayfs cannot be mounted in the data directory.
fn snapshotter(checker: &Checker<'_>) -> Finding {
    let check = Check(11, "snapshotter", Need::Must);
    let data = &checker.facts.data;
    let key = "snapshotter";
    if let Some((_, chosen)) = checker.facts.arguments.iter().find(|(known, _)| *known == key) {
        return check.fine(format!("k3s is told {key}: {chosen}"));
    }

    let cause = match &data.overlay {
        Some(Ok(())) => return check.fine("overlayfs can be mounted there"),
        Some(Err(cause)) => cause.to_string(),
        // No test mount was made yet. `node-agent k3s --check` never makes one, since it mounts nothing.
        None if !matches!(data.magic, OVERLAYFS_MAGIC | FUSE_MAGIC | ZFS_MAGIC) => {
            return check.fine("overlayfs was not tried");
        }
        None => "overlayfs was not tried there".to_owned(),
    };

    let can_use_fuse = matches!(data.magic, OVERLAYFS_MAGIC | FUSE_MAGIC) && checker.facts.has("/dev/fuse");
    let (value, cost) =
        if can_use_fuse { ("fuse-overlayfs", "slower") } else { ("native", "full copies of images, slow and large") };
    let seen = format!("overlayfs cannot be mounted there ({cause}); {cost}, unless {DATA_DIR} is a volume");
    checker.require_argument(check, &seen, key, value.to_owned())
}

/// Pods need /dev/shm, /dev/pts, a tmpfs at /run, and a writable /sys.
fn mounts(checker: &Checker<'_>) -> Finding {
    let check = Check(12, "mounts", Need::Should);
    let facts = checker.facts;
    let mut missing: Vec<_> = ["/dev/shm", "/dev/pts"].into_iter().filter(|path| !facts.has(path)).collect();
    // Without a tmpfs, /run/flannel survives a restart of the container, and its stale content misleads the next start.
    if facts.kind.is_contained() && covering(&facts.mounts, "/run").is_none_or(|mount| mount.fstype != "tmpfs") {
        missing.push("a tmpfs at /run");
    }

    let is_sys_read_only = covering(&facts.mounts, "/sys").is_some_and(Mount::read_only);
    if missing.is_empty() && is_sys_read_only {
        let remedy = checker.remedy(Lack::Privilege("start the container with --privileged"));
        return checker.todo(check, "/sys is read-only", vec![Fix::Writable("/sys")], remedy);
    }
    if missing.is_empty() {
        return check.fine("/run is a tmpfs, /dev/shm and /dev/pts are there");
    }

    let lack = Lack::Setup(
        "start the container with --tmpfs /run --tmpfs /tmp",
        "mount a tmpfs at /dev/shm, and devpts at /dev/pts",
    );
    check.cannot(format!("missing: {}", missing.join(", ")), checker.remedy(lack))
}

/// kubelet evicts pods if the disk is almost full.
fn disk(checker: &Checker<'_>) -> Finding {
    let check = Check(22, "disk", Need::Should);
    let free = checker.facts.data.free;
    let seen = format!("{free} % of {DATA_DIR} are free");
    if free >= MIN_FREE_PERCENT {
        return check.fine(seen);
    }
    check.cannot(
        format!("{seen}: kubelet deletes images that no pod uses, and at 5 % evicts pods, until {MIN_FREE_PERCENT} % are free"),
        format!(
            "free some, or for a trial set kubelet-arg under k3s.{} in node.yaml: \
             [\"image-gc-high-threshold=100\", \"eviction-hard=imagefs.available<1%,nodefs.available<1%\", \
             \"eviction-minimum-reclaim=imagefs.available=1%,nodefs.available=1%\"]",
            checker.facts.role.word()
        ),
    )
}

/// kubelet needs /dev/mapper to find the disk of btrfs and zfs.
fn block_devices(checker: &Checker<'_>) -> Finding {
    let check = Check(23, "block-devices", Need::May);
    let facts = checker.facts;
    let needs_mapper = facts.kind.is_contained() && matches!(facts.data.magic, BTRFS_MAGIC | ZFS_MAGIC);
    if !needs_mapper || facts.has("/dev/mapper") {
        return check.fine("kubelet finds the data directory's disk, or needs none");
    }
    check.cannot("kubelet does not find the disk of btrfs or zfs", checker.remedy(Lack::BlockDevices))
}
