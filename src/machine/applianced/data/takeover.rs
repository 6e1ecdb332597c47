//! Moves the files of a mount point to its new disk, by the stages of [`upkeep::disk_takeover`].
//!
//! The boot has put the guard over the files before any unit started, so no process changes them meanwhile. A thread
//! with a mount namespace of its own removes the guard there, and mounts the disk.

use std::ffi::OsString;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{MetadataExt, chown};
use std::path::Path;

use nix::mount::{MntFlags, MsFlags, mount, umount, umount2};
use nix::sched::{CloneFlags, unshare};
use nix::sys::statvfs::statvfs;
use nix::unistd::syncfs;

use super::mount_points;
use crate::storage::tools;
use base::logging::reason;
use base::text::printable;
use config::disks::{WantedDisk, WantedDisks};
use node::state::stored::DISK_TAKEOVERS;
use node::{Paths, files};
use upkeep::disk_takeover::Stage;

/// Where the thread mounts the disk.
const DISK: &str = "/run/appliance/new-disk";
/// The directory on the disk that receives the copy.
const INCOMING: &str = ".clusteros-incoming";

/// Brings the record up to date, before any guard is mounted.
pub fn record_boot(paths: &Paths, wanted: &WantedDisks) -> io::Result<()> {
    DISK_TAKEOVERS.update(paths, |record| record.boot(wanted)).map(drop)
}

/// The stage of an entry.
pub fn stage(paths: &Paths, point: &str, disk: &WantedDisk) -> Stage {
    DISK_TAKEOVERS.intact(paths).unwrap_or_default().stage(point, disk)
}

/// Stores the stage of an entry durably, even if it is unchanged.
pub fn record(paths: &Paths, point: &str, disk: &WantedDisk, stage: Stage) -> io::Result<()> {
    store_stage(paths, point, disk, stage).map_err(|error| io::Error::other(format!("/var: {}", reason(&error))))
}

fn store_stage(paths: &Paths, point: &str, disk: &WantedDisk, stage: Stage) -> io::Result<()> {
    let mut record = DISK_TAKEOVERS.read_for_update(paths)?.unwrap_or_default();
    record.set(point, disk, stage);
    DISK_TAKEOVERS.write(paths, &record)
}

/// Whether the disk must wait for the next boot, because it would hide files in its mount point that may be in use.
pub fn awaits_boot(paths: &Paths, point: &str, disk: &WantedDisk) -> bool {
    !mount_points::is_guarded(point) && mount_points::has_files(point) && stage(paths, point, disk).may_be_new()
}

/// Moves the files below the guard of `point` to the disk, which `mount_disk` mounts on a directory. `is_new` is set if
/// the disk turns out to be empty. The files stay hidden if the disk is neither new nor empty.
pub fn move_files(
    paths: &Paths,
    point: &str,
    disk: &WantedDisk,
    is_new: &mut bool,
    mount_disk: impl FnOnce(&str) -> io::Result<()> + Send,
) -> io::Result<()> {
    let in_namespace = || move_in_own_namespace(paths, point, disk, is_new, mount_disk);

    std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().spawn_scoped(scope, in_namespace)?;
        thread.join().unwrap_or_else(|_| Err(io::Error::other("its thread has failed")))
    })
}

/// The thread of [`move_files`].
fn move_in_own_namespace(
    paths: &Paths,
    point: &str,
    disk: &WantedDisk,
    is_new: &mut bool,
    mount_disk: impl FnOnce(&str) -> io::Result<()>,
) -> io::Result<()> {
    fs::create_dir_all(DISK)?;
    remove_guard_for_thread(point)?;
    mount_disk(DISK)?;

    let result = transfer(paths, point, disk, is_new);
    // The mount ends with the thread's namespace anyway.
    umount(DISK).unwrap_or_default();
    result
}

/// Gives this thread a mount namespace of its own, and unmounts the guard of `point` only there.
fn remove_guard_for_thread(point: &str) -> io::Result<()> {
    unshare(CloneFlags::CLONE_NEWNS)?;
    mount(None::<&str>, "/", None::<&str>, MsFlags::MS_REC | MsFlags::MS_SLAVE, None::<&str>)?;
    umount2(point, MntFlags::MNT_DETACH)?;
    Ok(())
}

/// The work of [`move_files`], in a namespace where `point` has no guard and the disk is on [`DISK`].
fn transfer(paths: &Paths, point: &str, disk: &WantedDisk, is_new: &mut bool) -> io::Result<()> {
    let from = Path::new(point);
    let to = Path::new(DISK);

    if stage(paths, point, disk) != Stage::Copied {
        if names(to)?.is_empty() {
            *is_new = true;
        }
        if !*is_new {
            return Ok(());
        }

        // The stage is stored once before the copy, so that a full /var fails the move at once, and not after the copy.
        record(paths, point, disk, Stage::New)?;
        copy(from, to)?;
        record(paths, point, disk, Stage::Copied)?;
    }
    finish(from, to)
}

/// The names in a directory, without `lost+found` and [`INCOMING`].
fn names(directory: &Path) -> io::Result<Vec<OsString>> {
    let mut names: Vec<_> = fs::read_dir(directory)?.map(|entry| Ok(entry?.file_name())).collect::<io::Result<_>>()?;
    names.retain(|name| name != "lost+found" && name != INCOMING);
    Ok(names)
}

fn exists(path: &Path) -> bool {
    path.symlink_metadata().is_ok()
}

fn sync(directory: &Path) -> io::Result<()> {
    Ok(syncfs(File::open(directory)?)?)
}

/// Fails if the files do not fit on the disk. Each boot tries the move again, and should not fill the disk each time.
fn check_room(from: &Path, to: &Path) -> io::Result<()> {
    let usage = String::from_utf8_lossy(&tools::tool("du", &["-sxk"], from)?.stdout).into_owned();
    let needed_kib: u64 = usage.split_whitespace().next().and_then(|word| word.parse().ok()).unwrap_or_default();
    let space = statvfs(to)?;
    let free_kib = space.blocks_free() * space.fragment_size() / 1024;

    if needed_kib > free_kib {
        let [needed, free] = [needed_kib.div_ceil(1024), free_kib / 1024];
        return Err(io::Error::other(format!("they need {needed} MiB, and the disk has {free} MiB free")));
    }
    Ok(())
}

/// Copies the files into [`INCOMING`]. GNU cp keeps owners, hard links, holes and extended attributes.
fn copy(from: &Path, to: &Path) -> io::Result<()> {
    if let Some(name) = names(from)?.iter().find(|name| exists(&to.join(name))) {
        let name = printable(&name.to_string_lossy());
        return Err(io::Error::other(format!("the disk has a {name} already")));
    }

    let incoming = to.join(INCOMING);
    files::ignore_missing(fs::remove_dir_all(&incoming))?;
    check_room(from, to)?;
    let copied = tools::tool("cp", &["-aTx", &from.to_string_lossy()], &incoming).and_then(tools::succeed);
    if copied.is_err() {
        // The next attempt removes what stays.
        drop(fs::remove_dir_all(&incoming));
    }
    copied?;

    // The root of an empty disk takes the place of the directory, so it gets the directory's owner and mode. A database
    // checks both.
    if names(to)?.is_empty() {
        let original = from.metadata()?;
        chown(to, Some(original.uid()), Some(original.gid()))?;
        fs::set_permissions(to, original.permissions())?;
    }
    sync(to)
}

/// Moves the copies out of [`INCOMING`], and deletes each original that has a copy. A boot may repeat this step.
fn finish(from: &Path, to: &Path) -> io::Result<()> {
    let incoming = to.join(INCOMING);
    if exists(&incoming) {
        names(&incoming)?.iter().try_for_each(|name| fs::rename(incoming.join(name), to.join(name)))?;
        fs::remove_dir_all(&incoming)?;
    }
    sync(to)?;

    for original in names(from)?.iter().filter(|name| exists(&to.join(name))).map(|name| from.join(name)) {
        if original.symlink_metadata()?.is_dir() {
            fs::remove_dir_all(original)?;
        } else {
            fs::remove_file(original)?;
        }
    }
    sync(from)?;
    if names(from)?.is_empty() {
        files::ignore_missing(fs::remove_file(mount_points::hiding_marker(&from.to_string_lossy())))?;
    }
    Ok(())
}
