//! Shows a directory of a machine as it was at one instant, through a device-mapper snapshot.
//!
//! The snapshot's copy-on-write store is in memory. When the store is full, the snapshot becomes invalid; the programs
//! that write to the directory are not affected.

use std::fs::{self, File};
use std::io;
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};
use std::thread;

use log::warn;
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sched::{CloneFlags, unshare};
use nix::sys::memfd::{MFdFlags, memfd_create};

use super::lock::Lock;
use super::mount_table;
use base::logging::reason;
use node::machine::data_mapping::{Mapped, dmsetup, tool};

const SNAPSHOT: &str = "clusteros-snapshot";
const MOUNT_POINT: &str = "/run/cluster-os/backup-snapshot";
/// The size of the store is the total memory divided by this number.
const MEMORY_PARTS: u64 = 16;

/// Why a directory is not saved from a snapshot.
pub(super) enum Obstacle {
    /// The file system of the directory is not on a device-mapper device.
    Unmapped,
    /// The snapshot or the work on it has failed, for this cause.
    Failed(base::Error),
}

/// Where a directory is on a mapped file system.
struct Place {
    data: Mapped,
    /// The type of that file system.
    kind: String,
    /// The path of the directory, relative to the root of that file system.
    inner: PathBuf,
}

/// Runs `work` in a thread that sees a snapshot in place of `directory`. Its child processes see the snapshot too.
pub(super) fn with<T: Send>(
    lock: &Lock,
    directory: &Path,
    work: impl FnOnce() -> base::Result<T> + Send,
) -> Result<T, Obstacle> {
    let place = locate(directory).ok_or(Obstacle::Unmapped)?;

    let result = run_on_snapshot(&place, directory, work);
    release(lock);
    result.map_err(Obstacle::Failed)
}

/// Takes the snapshot, and runs `work` on it. Fails if the snapshot has become invalid meanwhile.
fn run_on_snapshot<T: Send>(
    place: &Place,
    directory: &Path,
    work: impl FnOnce() -> base::Result<T> + Send,
) -> base::Result<T> {
    let snapshot = take_snapshot(&place.data, directory).map_err(|error| reason(&error))?;

    let run = || with_snapshot_mounted(&snapshot, place, directory, work);
    let result = match thread::scope(|scope| scope.spawn(run).join()) {
        Ok(Ok(result_of_work)) => result_of_work,
        Ok(Err(mount_error)) => Err(reason(&mount_error).into()),
        Err(_panic) => Err("it has crashed".into()),
    };

    // A valid snapshot reports its use as USED/TOTAL.
    let status = dmsetup(&["status", SNAPSHOT]).map_err(|error| reason(&error))?;
    if !status.contains('/') {
        return Err("more was written meanwhile than a sixteenth of the memory holds".into());
    }
    result
}

/// Whether the snapshot device exists. If no backup is running, a killed backup has left it behind.
pub(super) fn exists() -> bool {
    Mapped::find(SNAPSHOT).is_some()
}

/// Removes the snapshot, which frees its store. The caller must hold the lock, which proves that no other backup is
/// reading the snapshot.
pub(crate) fn release(_: &Lock) {
    if !exists() {
        return;
    }

    // A failure on one disk must not keep the table of another from being restored.
    let mut restored = Ok(());
    for data in Mapped::of_data() {
        restored = restored.and(restore_table(&data));
    }
    let removed = dmsetup(&["remove", "--retry", SNAPSHOT]);
    if let Err(error) = restored.and(removed) {
        warn!("unable to end the snapshot of the backup: {}; a reboot ends it", reason(&error));
    }
}

/// Maps `data` straight to its partition again.
fn restore_table(data: &Mapped) -> io::Result<()> {
    // A disk that has vanished has no table to go back to.
    let Ok(partition) = data.partition() else { return Ok(()) };
    dmsetup(&["load", &data.name(), &partition.linear()])?;
    dmsetup(&["resume", "--nolockfs", &data.name()]).map(drop)
}

fn locate(directory: &Path) -> Option<Place> {
    let table = mount_table::own();
    let mount_table::Place { mount, inner } = mount_table::Place::of(&table, directory)?;

    let inner = inner.strip_prefix("/").ok()?.to_owned();
    Some(Place { data: Mapped::with_number(&mount.device)?, kind: mount.fstype.clone(), inner })
}

fn take_snapshot(data: &Mapped, directory: &Path) -> io::Result<Mapped> {
    tool("modprobe", &["-a", "loop", "dm-snapshot"])?;
    let partition = data.partition()?;
    let store = File::from(memfd_create("backup-snapshot", MFdFlags::MFD_CLOEXEC)?);
    store.set_len(memory_bytes()? / MEMORY_PARTS)?;

    let device = tool("losetup", &["-f"])?;
    tool("losetup", &[&device, &format!("/proc/{}/fd/{}", std::process::id(), store.as_raw_fd())])?;
    // `N 8`: the store is not persistent, and its chunks have 8 sectors.
    let created = dmsetup(&["create", SNAPSHOT, &partition.table("snapshot", &format!("{device} N 8"))]);
    // A loop device that is in use detaches itself when its last user has gone.
    tool("losetup", &["-d", &device])?;
    created?;

    // Writers pause while the file system is frozen, and for longer if much data is unwritten, so it is synced first.
    // The kernel freezes, switches tables and thaws within the single call of `resume`. With a separate `suspend`, a
    // kill could leave the file system frozen.
    nix::unistd::syncfs(File::open(directory)?)?;
    dmsetup(&["load", &data.name(), &partition.table("snapshot-origin", "")])?;
    dmsetup(&["resume", &data.name()])?;
    Mapped::find(SNAPSHOT).ok_or_else(|| io::ErrorKind::NotFound.into())
}

fn memory_bytes() -> io::Result<u64> {
    let text = fs::read_to_string("/proc/meminfo")?;
    let total = text.lines().find_map(|line| line.strip_prefix("MemTotal:")?.split_whitespace().next());
    let kib = total.and_then(base::text::number::<u64>).ok_or(io::ErrorKind::InvalidData)?;
    Ok(kib << 10)
}

/// Runs `work` in a new mount namespace of this thread, in which the snapshot is mounted over `directory`. So restic
/// records the usual path.
fn with_snapshot_mounted<T>(
    snapshot: &Mapped,
    place: &Place,
    directory: &Path,
    work: impl FnOnce() -> T,
) -> io::Result<T> {
    let none = None::<&str>;
    unshare(CloneFlags::CLONE_NEWNS)?;
    mount(none, "/", none, MsFlags::MS_REC | MsFlags::MS_SLAVE, none)?;
    fs::create_dir_all(MOUNT_POINT)?;

    // XFS refuses a second file system with the same UUID.
    let options = if place.kind == "xfs" { "nouuid" } else { "errors=continue" };
    mount(Some(&snapshot.path()), MOUNT_POINT, Some(place.kind.as_str()), MsFlags::MS_RDONLY, Some(options))?;

    let bound = mount(Some(&Path::new(MOUNT_POINT).join(&place.inner)), directory, none, MsFlags::MS_BIND, none);
    umount2(MOUNT_POINT, MntFlags::MNT_DETACH)?;
    bound?;

    let result = work();
    umount2(directory, MntFlags::MNT_DETACH)?;
    Ok(result)
}
