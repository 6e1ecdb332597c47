//! Performs the actions of the boot and of the install on the machine's disks, and reads the facts for them.

pub mod block;
mod data;
pub(crate) mod mapping;
mod progress;
pub(crate) mod tools;

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use nix::mount::{MsFlags, mount, umount};

use crate::drivers::Drivers;
use crate::settings::stick;
use appliance::action::{Action, Step};
use appliance::facts::{Facts, Marker};
use appliance::layout::{Guid, NewGuids};
use base::logging::reason;
pub use data::{INSTALLED, used_bytes};
use node::{Paths, files};
pub use progress::Display;
use tools::{check, mount_data, mount_ext4, succeed, tool};

/// The length of [`Action::AwaitDevices`].
const DEVICE_WAIT: Duration = Duration::from_millis(100);

pub struct Storage {
    /// The mount point of the data partition.
    data: PathBuf,
    display: Display,
    drivers: Drivers,
    facts: Facts,
}

impl Storage {
    /// Examines the disks. `data` is where the data partition is or will be mounted.
    pub fn new(data: &Path, display: Display, drivers: Drivers) -> Storage {
        let mut storage = Storage { data: data.to_owned(), display, drivers, facts: Facts::default() };
        storage.read_disks();
        data::read_markers(data, &mut storage.facts);
        storage
    }

    /// The facts as of the last step.
    pub const fn facts(&self) -> &Facts {
        &self.facts
    }

    /// Runs a state machine to its end.
    pub fn run<T>(&mut self, mut next: impl FnMut(&Facts, base::Result<()>) -> Step<T>) -> T {
        let mut result = Ok(());
        loop {
            data::read_markers(&self.data, &mut self.facts);
            let actions = match next(&self.facts, result) {
                Step::Perform(actions) => actions,
                Step::Done(outcome) => return outcome,
            };
            result = actions.iter().try_for_each(|action| self.perform(action)).map_err(|error| reason(&error).into());
            if actions.iter().any(|action| matches!(action, Action::AwaitDevices | Action::Flush(_))) {
                self.read_disks();
            }
        }
    }

    fn read_disks(&mut self) {
        self.facts.disks = block::names().iter().filter_map(|name| block::probe(name)).collect();
        self.facts.has_slow_bus =
            ["/sys/bus/usb/devices/usb1", "/sys/class/mmc_host/mmc0"].iter().any(|path| Path::new(path).exists());
        self.facts.machine_ids = machine_ids();
    }

    pub fn perform(&mut self, action: &Action) -> io::Result<()> {
        let marker = |marker: &Marker| self.data.join(marker.file_name());
        match action {
            Action::Announce(text) => self.display.announce(text),
            Action::AwaitDevices => {
                std::thread::sleep(DEVICE_WAIT);
                self.drivers.load();
            }
            // The write is synced at once, because the kernel reports a failed write only to a descriptor that was open
            // at the time.
            Action::Write(disk, offset, bytes) => {
                let disk = File::options().write(true).open(disk)?;
                disk.write_all_at(bytes, *offset)?;
                disk.sync_data()?;
            }
            Action::CopyRanges(from, to, ranges) => block::copy(from, to, ranges, self.display)?,
            Action::Flush(disk) => File::open(disk)?.sync_all()?,
            Action::RereadPartitions(disk) => block::reread_partitions(disk)?,
            Action::Overwrite(device, blocks) => block::overwrite(device, *blocks, self.display)?,
            Action::Format(device) => {
                succeed(tool("mke2fs", &["-q", "-F", "-t", "ext4", "-m", "1", "-L", "data"], device)?)?
            }
            Action::Check(device) => check(device)?,
            Action::Mount(device) => mount_data(device, &self.data)?,
            Action::MountReadOnly(device) => mount_ext4(device, &self.data, MsFlags::MS_RDONLY, "noload")?,
            Action::Resize(device) => succeed(tool("resize2fs", &[], device)?)?,
            Action::Unmount => umount(&self.data)?,
            Action::MoveToVar => {
                mapping::interpose(&self.data, self.display)?;
                data::add_skeleton(Path::new("/var"), &self.data);
                mount(Some(&self.data), "/var", None::<&str>, MsFlags::MS_MOVE, None::<&str>)?;
            }
            Action::CopyNodeToMemory => data::copy_node(&self.data, Path::new("/var")),
            Action::CopyData(device) => data::copy_to(&self.data, device, self.display)?,
            Action::WriteMarker(name, text) => {
                let mut file =
                    File::options().write(true).create(true).truncate(true).mode(0o600).open(marker(name))?;
                file.write_all(text.as_bytes())?;
                file.sync_all()?;
            }
            Action::RenameMarker(from, to) => fs::rename(marker(from), marker(to))?,
            Action::RemoveMarker(name) => files::ignore_missing(fs::remove_file(marker(name)))?,
            Action::OverwriteSecrets => data::overwrite_secrets(&self.data)?,
            Action::ResetConfig(device, node_yaml) => {
                let was_installed = self.data.join(INSTALLED).exists();
                crate::settings::reset::reset(device, node_yaml, was_installed, marker(&Marker::Erase).exists())?
            }
            Action::UseUpErase(device) => stick::use_up_erase(&Paths::new("/".into()), device)?,
            Action::RecordInstall(device, node) => {
                if let Err(error) = stick::record_install(&Paths::new("/".into()), device, *node) {
                    let text = format!("unable to record the install on {}: {}", device.display(), reason(&error));
                    self.display
                        .show("warning", &format!("{text}; to change node.yaml from a stick, use a repair file"));
                }
            }
            Action::DeleteData => data::delete(&self.data)?,
            Action::Sync => nix::unistd::syncfs(File::open(&self.data)?)?,
        }
        Ok(())
    }
}

/// Random GUIDs. The kernel makes these without waiting for entropy, which a virtual machine may lack for minutes.
pub fn new_guids() -> NewGuids {
    NewGuids {
        disk: random_guid(0),
        esp: random_guid(1),
        config: random_guid(2),
        data: random_guid(3),
        bios: random_guid(4),
    }
}

/// A random GUID from the kernel. If that cannot be read, the time and `index`, which is below 8, make the GUID unique.
fn random_guid(index: u128) -> Guid {
    let text = fs::read_to_string("/proc/sys/kernel/random/uuid").unwrap_or_default();
    let now = || std::time::UNIX_EPOCH.elapsed().unwrap_or_default().as_nanos();
    Guid::parse(&text).unwrap_or_else(|| Guid::from_random(now() << 3 | index))
}

/// The addresses of the network cards that are built in; without one, the machine's DMI UUID.
pub fn machine_ids() -> Vec<String> {
    let cards = crate::drivers::entries(Path::new("/sys/class/net")).filter(|link| is_built_in(link));
    let addresses: Vec<String> = cards.filter_map(|link| read_id(&link.join("address"))).collect();
    if addresses.is_empty() {
        read_id(Path::new("/sys/class/dmi/id/product_uuid")).into_iter().collect()
    } else {
        addresses
    }
}

fn read_id(path: &Path) -> Option<String> {
    let id = fs::read_to_string(path).ok()?.trim().to_owned();
    if id.is_empty() { None } else { Some(id) }
}

fn is_built_in(link: &Path) -> bool {
    fs::canonicalize(link.join("device")).is_ok_and(|device| !device.to_string_lossy().contains("/usb"))
}
