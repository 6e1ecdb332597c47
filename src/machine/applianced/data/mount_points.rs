//! Mounts the kept directories, and the guards of mount points. The root file system is in memory. A kept directory is
//! bind-mounted into it from the data partition, and so survives a reboot.
//!
//! A guard is an empty, read-only tmpfs. A disk is mounted on top of it, so the mount point takes no writes before the
//! disk has come, or after it has gone. The guards in the mount table are also the record of what `disks:` has mounted.

use std::collections::BTreeSet;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::{fs, io};

use log::warn;
use nix::mount::{MsFlags, mount};

use base::logging::reason;
use base::mounts::{self, Mount};
use config::disks::{KEPT_DIRECTORIES, KEPT_HOMES, mount_point};
use findings::{Finding, Kind, Severity};
use node::files;

/// The path of the kept directories on the data partition.
const KEPT: &str = "/var/kept";
/// Root's home.
const HOME: &str = "/root";
/// The source of a guard in the mount table. It is in `/dev` because PID 1 unmounts only such sources at shutdown, and
/// a guard that stayed would keep the file system below it busy.
const GUARD_SOURCE: &str = "/dev/no-disk";
/// The path prefix of the marker files. A mount point has a marker if it had files when it got its guard.
const HIDING_PREFIX: &str = "/run/appliance/hiding";

/// The mounts of this process.
pub fn table() -> Vec<Mount> {
    table_of(Path::new("/proc/self"))
}

/// The mounts of the process with this directory in `/proc`.
pub fn table_of(process: &Path) -> Vec<Mount> {
    mounts::read(&String::from_utf8_lossy(&fs::read(process.join("mountinfo")).unwrap_or_default()))
}

/// The path on the data partition that backs `path`, which is in a kept directory. The files can be reached there even
/// while a mount hides them at `path`.
pub fn kept(path: &str) -> PathBuf {
    PathBuf::from(format!("{KEPT}{path}"))
}

/// Makes the kept home private, and gives it the image's link `.ssh`. A directory in place of the link is set aside,
/// because dropbear would ignore its keys.
fn prepare_home() -> io::Result<()> {
    fs::set_permissions(kept(HOME), fs::Permissions::from_mode(0o700))?;

    let link = kept(HOME).join(".ssh");
    if !link.is_symlink() {
        // Usually there is nothing to set aside. After any other failure the link fails, too.
        drop(fs::rename(&link, kept(HOME).join(".ssh.ignored")));
        if let Err(error) = symlink("/etc/dropbear", &link) {
            warn!("unable to link {}: {}; SSH ignores the keys there", link.display(), reason(&error));
        }
    }
    Ok(())
}

/// Bind-mounts the kept directories. Symbolic links would not do: the mount table would then show other paths than
/// node.yaml.
pub fn bind_kept_directories() -> Vec<Finding> {
    let mounted = table();

    let mut unbound = Vec::new();
    let mut errors = Vec::new();
    for directory in KEPT_DIRECTORIES.into_iter().chain(KEPT_HOMES) {
        // A boot that has crashed may have mounted some.
        let is_mounted = mounted.iter().any(|mount| mount.point == directory);
        if !is_mounted && let Err(error) = bind_kept(directory) {
            unbound.push(directory);
            errors.push(error);
        }
    }

    match errors.first() {
        Some(error) => vec![unbound_warning(&unbound, error)],
        None => Vec::new(),
    }
}

fn bind_kept(directory: &str) -> io::Result<()> {
    fs::create_dir_all(kept(directory))?;
    if directory == HOME {
        prepare_home()?;
    }
    Ok(mount(Some(&kept(directory)), directory, None::<&str>, MsFlags::MS_BIND, None::<&str>)?)
}

/// The warning about the directories `names`, which are not bound. `error` belongs to the first one.
fn unbound_warning(names: &[&str], error: &io::Error) -> Finding {
    let key = format!("unable-to-keep-{}-in-{KEPT}", names.join("-"));
    let names = names.join(", ");
    let cause = reason(error);
    let text =
        format!("unable to keep {names} in {KEPT}: {cause}; files there are lost until you mend that, and reboot");
    Finding::from_message(Severity::Warning, Kind::Disk, key, text)
}

/// The mount points that have a guard. A bind mount of a guard, as kubelet makes for a local volume, does not count:
/// unmounting it would let the pod write to the directory below.
pub fn guarded() -> Vec<String> {
    let mut devices = BTreeSet::new();
    let mut points = Vec::new();
    for guard in table().into_iter().filter(|mount| mount.source == GUARD_SOURCE) {
        let is_first_mount = devices.insert(guard.device);
        if is_first_mount && mount_point(&guard.point).is_ok() {
            points.push(guard.point);
        }
    }
    points
}

/// Whether a mount point has its guard.
pub fn is_guarded(point: &str) -> bool {
    guarded().iter().any(|guarded| guarded == point)
}

/// Whether a directory exists, and is not empty.
pub fn has_files(point: &str) -> bool {
    fs::read_dir(point).is_ok_and(|mut all| all.next().is_some())
}

/// The mount on top of the guard of a mount point.
pub fn disk_at(point: &str) -> Option<Mount> {
    table().into_iter().rfind(|mount| mount.point == point).filter(|mount| mount.source != GUARD_SOURCE)
}

/// The file that exists if the guard of a mount point hides files.
pub fn hiding_marker(point: &str) -> PathBuf {
    PathBuf::from(format!("{HIDING_PREFIX}{}", point.replace('/', ":")))
}

/// Gives a mount point its guard, unless it has one.
pub fn guard(point: &str) -> io::Result<()> {
    if is_guarded(point) {
        return Ok(());
    }

    fs::create_dir_all(point)?;
    // The mount table would have the target of the link, which may be anywhere.
    if fs::canonicalize(point)? != Path::new(point) {
        return Err(io::Error::other("its path has a symbolic link"));
    }

    let marker = hiding_marker(point);
    let marked =
        if has_files(point) { fs::write(&marker, "") } else { files::ignore_missing(fs::remove_file(&marker)) };
    if let Err(error) = marked {
        warn!("unable to update {}: {}; files in {point} may stay hidden", marker.display(), reason(&error));
    }

    let flags = MsFlags::MS_RDONLY | MsFlags::MS_NOSUID | MsFlags::MS_NODEV;
    Ok(mount(Some(GUARD_SOURCE), point, Some("tmpfs"), flags, Some("size=4k,mode=0555"))?)
}
