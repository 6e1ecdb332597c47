//! Mounts the data partition and further disks through a [mapping](node::machine::data_mapping), if the machine makes
//! backups.

use std::path::Path;
use std::{fs, io};

use log::warn;
use nix::mount::umount;

use super::progress::Display;
use super::tools::mount_data;
use base::logging::reason;
use base::mounts;
use node::Paths;
use node::machine::data_mapping::{Mapped, NAME, Partition, dmsetup};
use node::state::{backup, config_file};

/// The file that exists once a machine has had settings for backups, relative to the top of the data partition.
const BACKUP_STATE: &str = "lib/cluster-os/backup.json";

/// Mounts the partition at `data` again, through a mapping. If the mapping fails, the partition is mounted as before,
/// and backups copy the live files instead of a snapshot.
pub(super) fn interpose(data: &Path, display: Display) -> io::Result<()> {
    let table = mounts::read(&fs::read_to_string("/proc/self/mountinfo").unwrap_or_default());
    let Some(mount) = table.iter().rfind(|mount| Path::new(&mount.point) == data) else { return Ok(()) };
    if !data.join(BACKUP_STATE).exists() {
        return Ok(());
    }
    let Ok(()) = umount(data) else { return Ok(()) };

    let device = Path::new(&mount.source);
    let mapped = create(NAME, device).and_then(|mapped| mount_data(&mapped.path(), data));

    let Err(error) = mapped else { return Ok(()) };
    display.show("warning", &format!("unable to map {}: {}; backups get no snapshot", mount.source, reason(&error)));
    // The mapping may not exist. One that stays makes the mount fail.
    drop(dmsetup(&["remove", NAME]));
    mount_data(device, data)
}

/// Maps `/var` at the first boot that has settings for backups. The settings are read only after `/var` is mounted, so
/// it is mounted again here. No process may use it yet. After an error, `/var` is not mounted.
pub(crate) fn interpose_for_new_settings(paths: &Paths) -> io::Result<()> {
    let has_settings = config_file::read_or_warn(paths).is_some_and(|file| file.config.backup() != Ok(None));
    if !has_settings || backup::FILE.path(paths).exists() {
        return Ok(());
    }

    // `interpose` maps only a partition that has this file. Without it, backups are live copies.
    if backup::FILE.write(paths, &Default::default()).is_err() {
        return Ok(());
    }
    interpose(Path::new("/var"), Display::Boot)
}

/// Calls `mount` with the mapping of a further disk, or else with `device` itself. The kernel removes the mapping after
/// its last unmount.
pub(crate) fn mount_disk(device: &Path, mount: impl Fn(&Path) -> nix::Result<()>) -> nix::Result<()> {
    if !Path::new("/var").join(BACKUP_STATE).exists() {
        return mount(device);
    }
    let Ok(partition) = Partition::of(device) else { return mount(device) };
    let name = format!("{NAME}-{}", partition.number.replace(':', "-"));

    let mapped = match Mapped::find(&name) {
        // A pod may still use the mapping of an earlier mount, which then keeps the disk busy.
        Some(earlier) if dmsetup(&["remove", &name]).is_err() => Ok(earlier),
        _ => create(&name, device),
    };
    let mounted = mapped.and_then(|mapped| Ok(mount(&mapped.path())?));
    // The next mount removes or reuses a mapping that stays.
    drop(dmsetup(&["remove", "--deferred", &name]));

    let Err(error) = mounted else { return Ok(()) };
    warn!("unable to map {}: {}; backups get no snapshot", device.display(), reason(&error));
    mount(device)
}

/// The `MAJOR:MINOR` of the disk below the mounted device `number`.
pub(crate) fn disk_number(number: &str) -> String {
    let partition = Mapped::with_number(number).and_then(|mapped| mapped.partition().ok());
    partition.map_or_else(|| number.to_owned(), |partition| partition.number)
}

fn create(name: &str, device: &Path) -> io::Result<Mapped> {
    crate::drivers::modprobe(&["dm-mod"]);
    dmsetup(&["create", name, &Partition::of(device)?.linear()])?;
    Ok(Mapped::find(name).ok_or(io::ErrorKind::NotFound)?)
}
