//! Shows directories of a machine as they were at one instant, through a device-mapper snapshot of each of their disks.
//!
//! The snapshot's copy-on-write store is in memory. When the store is full, the snapshot becomes invalid; the programs
//! that write to the directories are not affected.

use std::fs::{self, File};
use std::io;
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};
use std::time::Duration;

use log::warn;
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sys::memfd::{MFdFlags, memfd_create};

use super::lock::Lock;
use super::{mount_table, pause, view};
use base::logging::reason;
use node::machine::data_mapping::{Mapped, dmsetup, tool};

/// The name of the first snapshot, and the start of the names of the others.
const SNAPSHOT: &str = "clusteros-snapshot";
const MOUNT_POINTS: &str = "/run/cluster-os/backup-snapshot";
/// The size of all stores together is the total memory divided by this number.
const MEMORY_PARTS: u64 = 16;

/// Directories, all of which are on mapped file systems.
pub(super) struct Disks<'a> {
    directories: &'a [&'a Path],
    disks: Vec<Disk<'a>>,
}

struct Disk<'a> {
    data: Mapped,
    /// The type of its file system.
    kind: String,
    /// The name of its snapshot.
    snapshot: String,
    /// Its directories, each with its path relative to the root of the file system.
    directories: Vec<(&'a Path, PathBuf)>,
}

impl<'a> Disks<'a> {
    /// `None` if a directory is not on a device-mapper device.
    pub(super) fn of(directories: &'a [&'a Path]) -> Option<Disks<'a>> {
        let table = mount_table::own();
        let mut disks = Vec::<Disk>::new();

        for &directory in directories {
            let mount_table::Place { mount, inner } = mount_table::Place::of(&table, directory)?;
            let data = Mapped::with_number(&mount.device)?;
            let place = (directory, inner.strip_prefix("/").ok()?.to_owned());

            if let Some(disk) = disks.iter_mut().find(|disk| disk.data.path() == data.path()) {
                disk.directories.push(place);
            } else {
                let snapshot =
                    if disks.is_empty() { SNAPSHOT.to_owned() } else { format!("{SNAPSHOT}-{}", disks.len()) };
                disks.push(Disk { data, kind: mount.fstype.clone(), snapshot, directories: vec![place] });
            }
        }
        Some(Disks { directories, disks })
    }

    /// Runs `work` in a thread that sees snapshots in place of the directories. Its child processes see the snapshots
    /// too. Fails if a snapshot has become invalid meanwhile.
    pub(super) fn show(&self, lock: &Lock, max_pause: Duration, work: impl FnOnce() + Send) -> base::Result<()> {
        let result = self.take_snapshots(max_pause).and_then(|()| {
            let shown = view::private(|| self.with_snapshots_mounted(work));
            self.disks.iter().try_for_each(Disk::require_valid_snapshot).and(shown)
        });
        release(lock);
        result.map_err(|error| reason(&error).into())
    }

    fn take_snapshots(&self, max_pause: Duration) -> io::Result<()> {
        tool("modprobe", &["-a", "loop", "dm-snapshot"])?;
        let store_bytes = memory_bytes()? / MEMORY_PARTS / self.disks.len() as u64;
        self.disks.iter().try_for_each(|disk| disk.prepare_snapshot(store_bytes))?;

        // The kernel freezes, switches tables and thaws within the single call of `resume`. With a separate `suspend`, a
        // kill could leave the file system frozen.
        let switch = || self.disks.iter().try_for_each(|disk| dmsetup(&["resume", &disk.data.name()]).map(drop));
        if self.disks.len() == 1 {
            return switch();
        }
        pause::during(self.directories, max_pause, |_| switch()).map_err(|error| pause::explained(error, max_pause))
    }

    /// Mounts the snapshots over the directories while `work` runs, so that restic records the usual paths.
    fn with_snapshots_mounted(&self, work: impl FnOnce()) -> io::Result<()> {
        let none = None::<&str>;
        let mut binds = Vec::new();
        for disk in &self.disks {
            let point = disk.mount_snapshot()?;
            binds.extend(disk.directories.iter().map(|(directory, inner)| (*directory, point.join(inner))));
        }

        // A mount hides the earlier ones below it.
        binds.sort();
        for (directory, earlier) in &binds {
            mount(Some(earlier), *directory, none, MsFlags::MS_BIND, none)?;
        }
        work();

        // The mounts of a thread end only after it was joined, and a snapshot in use cannot be removed.
        for (directory, _) in binds.iter().rev() {
            umount2(*directory, MntFlags::MNT_DETACH)?;
        }
        self.disks.iter().try_for_each(|disk| Ok(umount2(&disk.mount_point(), MntFlags::MNT_DETACH)?))
    }
}

impl Disk<'_> {
    /// Creates the snapshot device. Its instant is the next `resume` of the mapping.
    fn prepare_snapshot(&self, store_bytes: u64) -> io::Result<()> {
        let partition = self.data.partition()?;
        let store = File::from(memfd_create("backup-snapshot", MFdFlags::MFD_CLOEXEC)?);
        store.set_len(store_bytes)?;

        let device = tool("losetup", &["-f"])?;
        tool("losetup", &[&device, &format!("/proc/{}/fd/{}", std::process::id(), store.as_raw_fd())])?;
        // `N 8`: the store is not persistent, and its chunks have 8 sectors.
        let created = dmsetup(&["create", &self.snapshot, &partition.table("snapshot", &format!("{device} N 8"))]);
        // A loop device that is in use detaches itself when its last user has gone.
        tool("losetup", &["-d", &device])?;
        created?;

        // Writers pause while the file system is frozen, and for longer if much data is unwritten, so it is synced first.
        if let Some((directory, _)) = self.directories.first() {
            nix::unistd::syncfs(File::open(directory)?)?;
        }
        dmsetup(&["load", &self.data.name(), &partition.table("snapshot-origin", "")]).map(drop)
    }

    fn mount_point(&self) -> PathBuf {
        Path::new(MOUNT_POINTS).join(&self.snapshot)
    }

    fn mount_snapshot(&self) -> io::Result<PathBuf> {
        let device = Mapped::find(&self.snapshot).ok_or(io::ErrorKind::NotFound)?.path();
        let point = self.mount_point();
        fs::create_dir_all(&point)?;

        // XFS refuses a second file system with the same UUID.
        let options = if self.kind == "xfs" { "nouuid" } else { "errors=continue" };
        mount(Some(&device), &point, Some(self.kind.as_str()), MsFlags::MS_RDONLY, Some(options))?;
        Ok(point)
    }

    fn require_valid_snapshot(&self) -> io::Result<()> {
        // A valid snapshot reports its use as USED/TOTAL.
        if dmsetup(&["status", &self.snapshot])?.contains('/') {
            Ok(())
        } else {
            Err(io::Error::other("more was written meanwhile than a sixteenth of the memory holds"))
        }
    }
}

/// Whether a snapshot device exists. If no backup is running, a killed backup has left it behind.
pub(crate) fn exists() -> bool {
    Mapped::starting_with(SNAPSHOT).next().is_some()
}

/// Removes the snapshots, which frees their stores. The caller must hold the lock, which proves that no other backup is
/// reading them.
pub(crate) fn release(_: &Lock) {
    if !exists() {
        return;
    }

    // A failure on one disk must not keep the table of another from being restored.
    let mut result = Ok(());
    for data in Mapped::of_data() {
        result = result.and(restore_table(&data));
    }
    for snapshot in Vec::from_iter(Mapped::starting_with(SNAPSHOT)) {
        result = result.and(dmsetup(&["remove", "--retry", &snapshot.name()]).map(drop));
    }
    if let Err(error) = result {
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

fn memory_bytes() -> io::Result<u64> {
    let text = fs::read_to_string("/proc/meminfo")?;
    let total = text.lines().find_map(|line| line.strip_prefix("MemTotal:")?.split_whitespace().next());
    let kib = total.and_then(base::text::number::<u64>).ok_or(io::ErrorKind::InvalidData)?;
    Ok(kib << 10)
}
