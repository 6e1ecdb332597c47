//! Reads and writes UEFI's variables. [`appliance::boot_variables`] decides what an install writes.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use nix::errno::Errno;
use nix::mount::{MsFlags, mount, umount};

use appliance::boot_variables::{self, Variables, Write};
use appliance::layout::{Guid, Partition};
use base::logging::reason;
use upkeep::machine_status::Firmware;

/// Exists only under UEFI.
const EFI: &str = "/sys/firmware/efi";
const MOUNT_POINT: &str = "/sys/firmware/efi/efivars";
/// The vendor GUID of the variables of the boot manager.
const GLOBAL_VENDOR: &str = "8be4df61-93ca-11d2-aa0d-00e098032b8c";
/// Non-volatile, with access before and after the boot. In efivarfs, the attributes precede each value.
const ATTRIBUTES: [u8; 4] = 7_u32.to_le_bytes();
/// The boot loader on the ESP.
pub const LOADER: &str =
    if cfg!(target_arch = "aarch64") { r"\EFI\BOOT\BOOTAA64.EFI" } else { r"\EFI\BOOT\BOOTX64.EFI" };

/// efivarfs, mounted until this value is dropped. It does not stay mounted, because a stray `rm` in it can leave a PC
/// unable to boot.
pub struct Store {
    /// Whether this value has mounted efivarfs. If the owner has mounted it before, it stays mounted.
    is_own_mount: bool,
}

impl Store {
    /// Mounts efivarfs with these flags.
    pub fn open(flags: MsFlags) -> io::Result<Store> {
        match mount(Some("efivarfs"), MOUNT_POINT, Some("efivarfs"), flags, None::<&str>) {
            Ok(()) => Ok(Store { is_own_mount: true }),
            Err(Errno::EBUSY) => Ok(Store { is_own_mount: false }),
            Err(errno) => Err(errno.into()),
        }
    }

    fn path(name: &str, vendor: &str) -> PathBuf {
        Path::new(MOUNT_POINT).join(format!("{name}-{vendor}"))
    }

    /// The value of a variable.
    pub fn read(&self, name: &str, vendor: &str) -> io::Result<Vec<u8>> {
        let bytes = fs::read(Store::path(name, vendor))?;
        Ok(bytes.get(ATTRIBUTES.len()..).unwrap_or_default().to_vec())
    }

    /// The global variables whose names begin with `Boot`. An unreadable variable is an error, because it would
    /// otherwise count as absent, and be overwritten.
    fn boot_variables(&self) -> io::Result<Variables> {
        let mut variables = Variables::new();
        for entry in fs::read_dir(MOUNT_POINT)? {
            let file = entry?.file_name().to_string_lossy().into_owned();
            let name = file.strip_suffix(GLOBAL_VENDOR).and_then(|name| name.strip_suffix('-'));
            if let Some(name) = name.filter(|name| name.starts_with("Boot")) {
                variables.insert(name.to_owned(), self.read(name, GLOBAL_VENDOR)?);
            }
        }
        Ok(variables)
    }

    /// Each write(2) replaces the whole variable. One with only the attributes deletes it.
    fn write(&self, (name, value): &Write) -> io::Result<()> {
        let mut file =
            File::options().write(true).create(true).truncate(false).open(Store::path(name, GLOBAL_VENDOR))?;
        file.write_all(&[&ATTRIBUTES, value.as_slice()].concat())
    }
}

impl Drop for Store {
    fn drop(&mut self) {
        if self.is_own_mount {
            umount(MOUNT_POINT).unwrap_or_default();
        }
    }
}

/// What has booted this machine.
pub fn kind() -> Firmware {
    if !Path::new(EFI).exists() {
        return Firmware::Bios;
    }

    // A firmware without Secure Boot lacks the variable.
    let state = Store::open(MsFlags::MS_RDONLY).and_then(|store| store.read("SecureBoot", GLOBAL_VENDOR));
    if state.is_ok_and(|state| state == [1]) { Firmware::SecureBoot } else { Firmware::Uefi }
}

/// Makes the next boot return to the present disk. Under a BIOS, the GRUB of an unfinished disk returns to the stick by
/// itself.
pub fn boot_again() -> base::Result<()> {
    change(boot_variables::boot_again)
}

/// Gives the disk with this ESP its boot entry. `present` has the ESPs of all disks. A BIOS has no entries.
pub fn add_entry(esp: &Partition, present: &[Guid]) -> base::Result<()> {
    change(|variables| boot_variables::add_entry(variables, esp, LOADER, present))
}

fn change(decide: impl FnOnce(&Variables) -> base::Result<Vec<Write>>) -> base::Result<()> {
    if !Path::new(EFI).exists() {
        return Ok(());
    }

    let failed = |error: io::Error| base::Error::from(reason(&error));
    let store = Store::open(MsFlags::empty()).map_err(failed)?;
    let writes = decide(&store.boot_variables().map_err(failed)?)?;
    writes.iter().try_for_each(|write| store.write(write)).map_err(failed)
}
