//! Mounts the data partition again through its [mapping](node::machine::data_mapping), if the machine makes backups.

use std::path::Path;
use std::{fs, io};

use nix::mount::umount;

use super::progress::Display;
use super::tools::mount_data;
use base::logging::reason;
use base::mounts;
use node::machine::data_mapping::{Mapped, NAME, Partition, dmsetup};

/// The first backup writes this file, below the top of the partition.
const BACKUP_STATE: &str = "lib/cluster-os/backup.json";

/// Replaces the mount at `data`. If the mapping fails, the partition is mounted as before, and backups are live copies.
pub(super) fn interpose(data: &Path, display: Display) -> io::Result<()> {
    let table = mounts::read(&fs::read_to_string("/proc/self/mountinfo").unwrap_or_default());
    let Some(mount) = table.iter().rfind(|mount| Path::new(&mount.point) == data) else { return Ok(()) };
    if !data.join(BACKUP_STATE).exists() || umount(data).is_err() {
        return Ok(());
    }

    let device = Path::new(&mount.source);
    crate::drivers::modprobe(&["dm-mod"]);
    let mapped = Partition::of(device)
        .and_then(|partition| dmsetup(&["create", NAME, &partition.linear()]))
        .and_then(|_| mount_data(&Mapped::find(NAME).ok_or(io::ErrorKind::NotFound)?.path(), data));

    mapped.or_else(|error| {
        display
            .show("warning", &format!("unable to map {}: {}; backups get no snapshot", mount.source, reason(&error)));
        drop(dmsetup(&["remove", NAME]));
        mount_data(device, data)
    })
}
