//! Mounts the data partition and further disks through a [mapping](node::machine::data_mapping), so that a backup can
//! take a snapshot whenever the machine gets its settings.

use std::path::Path;
use std::{fs, io};

use log::warn;
use nix::mount::umount;

use super::progress::Display;
use super::tools::mount_data;
use base::logging::reason;
use base::mounts;
use node::machine::data_mapping::{Mapped, NAME, Partition, dmsetup};

/// Mounts the partition at `data` again, through a mapping. If the mapping fails, the partition is mounted as before,
/// and backups copy the changing files aside instead of taking a snapshot.
pub(super) fn interpose(data: &Path, display: Display) -> io::Result<()> {
    let table = mounts::read(&fs::read_to_string("/proc/self/mountinfo").unwrap_or_default());
    let Some(mount) = table.iter().rfind(|mount| Path::new(&mount.point) == data) else { return Ok(()) };
    let Ok(()) = umount(data) else { return Ok(()) };

    let device = Path::new(&mount.source);
    let mapped = create(NAME, device).and_then(|mapped| mount_data(&mapped.path(), data));

    let Err(error) = mapped else { return Ok(()) };
    display.show("warning", &format!("unable to map {}: {}; backups get no snapshot", mount.source, reason(&error)));
    // The mapping may not exist. One that stays makes the mount fail.
    drop(dmsetup(&["remove", NAME]));
    mount_data(device, data)
}

/// Calls `mount` with the mapping of a further disk, or else with `device` itself. The kernel removes the mapping after
/// its last unmount.
pub(crate) fn mount_disk(device: &Path, mount: impl Fn(&Path) -> nix::Result<()>) -> nix::Result<()> {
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
