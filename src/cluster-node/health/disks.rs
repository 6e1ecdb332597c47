//! Reads the state of this node's file systems and disks.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::Path;

use nix::sys::stat::{major, minor};
use nix::sys::statvfs::{FsFlags, statvfs};

use config::Config;
use findings::file_system::{FileSystem, STATE_DIRECTORY};
use findings::{Finding, Kind, Severity};
use node::Paths;
use node::machine::disk_facts;
use node::state::stored::{SMART, SMART_STATUS};

/// Where a container or a Debian node may have a file system for k3s.
const K3S_DIRECTORIES: [&str; 3] = ["/var/lib/rancher", "/var/lib/rancher/k3s", "/var/lib/kubelet"];

/// The file system of `point`. As in df(1), the blocks that are reserved for root do not count.
pub fn file_system(paths: &Paths, point: &str, is_essential: bool) -> Option<FileSystem> {
    let path = paths.resolve(Path::new(point));
    let found = statvfs(&path).ok()?;
    let used = found.blocks().saturating_sub(found.blocks_free());
    let bytes = |blocks: u64| blocks.saturating_mul(found.fragment_size());

    Some(FileSystem {
        point: point.to_owned(),
        is_essential,
        is_read_only: found.flags().contains(FsFlags::ST_RDONLY) || has_aborted(&path),
        used_bytes: bytes(used),
        total_bytes: bytes(used.saturating_add(found.blocks_available())),
        used_inodes: found.files().saturating_sub(found.files_free()),
        total_inodes: found.files(),
    })
}

/// Whether ext4 has stopped writing after an error. Recent kernels set no flag for that, so only a write shows it. A
/// write would wake a healthy disk, so it is tried only after ext4 has counted an error.
fn has_aborted(path: &Path) -> bool {
    probe_writing(path).is_err_and(|error| matches!(error.raw_os_error(), Some(libc::EROFS | libc::EIO)))
}

/// Creates a file without a name in `directory`, if ext4 has counted an error there.
fn probe_writing(directory: &Path) -> std::io::Result<()> {
    let device = fs::metadata(directory)?.dev();
    if ext4_error_count(device).is_some_and(|count| count.trim() != "0") {
        File::options().write(true).custom_flags(libc::O_TMPFILE).open(directory)?;
    }
    Ok(())
}

/// The counter of errors as sysfs shows it; `None` unless the device has ext4.
fn ext4_error_count(device: u64) -> Option<String> {
    let link = fs::read_link(format!("/sys/dev/block/{}:{}", major(device), minor(device))).ok()?;
    fs::read_to_string(Path::new("/sys/fs/ext4").join(link.file_name()?).join("errors_count")).ok()
}

/// The file systems that take no writes, or are nearly full.
pub(crate) fn file_systems(paths: &Paths, config: Option<&Config>) -> Vec<Finding> {
    let device = |path: &Path| fs::metadata(paths.resolve(path)).ok().map(|metadata| metadata.dev());
    let is_mounted = |point: &str| device(Path::new(point)) != Path::new(point).parent().and_then(device);
    let runs_k3s = config.is_some_and(Config::is_k3s_enabled);

    // Each mount point is paired with whether its file system is essential.
    let mut points = Vec::from(K3S_DIRECTORIES.map(|point| (point, runs_k3s)));
    if let Some(config) = config {
        points.extend(config.disks.keys().map(|point| (point.as_str(), false)));
    }
    points.retain(|(point, _)| is_mounted(point));
    points.insert(0, (STATE_DIRECTORY, true));

    let mut devices = BTreeSet::new();
    let mut all: Vec<Finding> = Vec::new();
    for (point, is_essential) in points {
        let is_new_device = devices.insert(device(Path::new(point)));
        if is_new_device && let Some(found) = file_system(paths, point, is_essential) {
            all.extend(found.findings());
        }
    }

    // On a machine, the more detailed finding about the data partition replaces the general one.
    if let Some(message) = disk_facts::trouble(paths) {
        all.retain(|finding| finding.kind != Kind::Storage || finding.key != STATE_DIRECTORY);
        all.insert(0, Finding::from_message(Severity::Error, Kind::Storage, STATE_DIRECTORY, message));
    }
    all
}

/// The result of the agent's last run of `smartctl`.
pub(crate) fn smart(paths: &Paths, _: Option<&Config>) -> Vec<Finding> {
    SMART_STATUS.intact(paths).or_else(|| SMART.intact(paths)).unwrap_or_default().findings()
}
