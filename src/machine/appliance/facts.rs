//! What the boot and the install know of the machine: its disks, and the marker files on the mounted data partition.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use crate::gpt::{self, Copy};
use crate::layout::{self, ESP, Guid, Partition, SECTOR_BYTES, Table};

/// How much of the data area is read to tell an unused area from a damaged file system. It covers the superblock and
/// the first group descriptors of ext4.
const DATA_PROBE_BYTES: usize = 64 << 10;

/// Boot code that makes a BIOS try the next device: `int 0x18`, and `hlt` in a loop. Without it, a BIOS would execute
/// the zeros of the sector, and hang.
pub const SKIP_DISK: [u8; 5] = [0xcd, 0x18, 0xf4, 0xeb, 0xfd];

/// The state of the machine, read again after each step.
#[derive(Clone, Debug, Default)]
pub struct Facts {
    /// The disks that have a driver by now.
    pub disks: Vec<Disk>,
    /// Whether the machine has a USB or MMC controller, on which a disk appears seconds after the driver is loaded.
    pub has_slow_bus: bool,
    /// What identifies this machine: the addresses of its built-in network cards, or else its DMI UUID.
    pub machine_ids: Vec<String>,
    /// The marker files on the mounted data partition, with their contents.
    pub markers: BTreeMap<Marker, String>,
    /// Whether the mounted data partition has more than markers.
    pub has_state: bool,
}

impl Facts {
    /// The disk with this device.
    pub fn disk(&self, path: &Path) -> Option<&Disk> {
        self.disks.iter().find(|disk| disk.path == path)
    }

    /// The disks whose partition `number` has this GUID.
    pub fn disks_with(&self, number: u32, guid: Option<Guid>) -> Vec<&Disk> {
        self.disks.iter().filter(|disk| disk.partition(number).is_some_and(|found| Some(found.guid) == guid)).collect()
    }

    /// The disks whose ESP the boot loader may know by this GUID.
    pub fn disks_with_esp(&self, guid: Option<Guid>) -> Vec<&Disk> {
        let Some(guid) = guid else { return Vec::new() };
        self.disks
            .iter()
            .filter(|disk| disk.partition(ESP).is_some_and(|esp| esp.guid == guid || disk.grub_esp == Some(guid)))
            .collect()
    }

    /// The GUID of the data partition that a marker names.
    pub fn named_by(&self, marker: Marker) -> Option<Guid> {
        Guid::parse(self.markers.get(&marker)?)
    }
}

/// A file at the top of a data partition that records the state of an install or a reset. A marker that refers to a
/// disk contains the GUID of that disk's data partition. Older images read these files after a rollback, so names and
/// contents are fixed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Marker {
    /// The named disk is being prepared.
    Preparing,
    /// The named disk is prepared. The node is still on the stick, and the next boot copies it.
    Prepared,
    /// The copy on the named disk is complete, and is the node from now on. Renaming [`Marker::Prepared`] to this
    /// marker is the commit.
    Installed,
    /// The ids of the machine that has the installed disk, one on each line.
    Machine,
    /// The copy to the named disk has failed.
    Failed,
    /// [`Marker::Reset`] is being written.
    ResetDraft,
    /// The owner has ordered a reset. The marker contains the node.yaml that applies after the reset.
    Reset,
    /// The partition `config` is reset, and the data may be partly destroyed.
    Wiping,
    /// The reset is one with `--erase`. Without [`Marker::Reset`] or [`Marker::Wiping`], it means nothing.
    Erase,
}

impl Marker {
    pub const ALL: [Marker; 9] = [
        Marker::Preparing,
        Marker::Prepared,
        Marker::Installed,
        Marker::Machine,
        Marker::Failed,
        Marker::ResetDraft,
        Marker::Reset,
        Marker::Wiping,
        Marker::Erase,
    ];

    pub const fn file_name(self) -> &'static str {
        match self {
            Marker::Preparing => "install-on.new",
            Marker::Prepared => "install-on",
            Marker::Installed => "installed-on",
            Marker::Machine => "installed-in",
            Marker::Failed => "install-failed",
            Marker::ResetDraft => "reset.new",
            Marker::Reset => "reset",
            Marker::Wiping => "reset-wiping",
            Marker::Erase => "reset-erase",
        }
    }
}

/// What is at the position of the data partition, whether or not the table lists one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum DataArea {
    /// Only zeros, as in the image.
    Blank,
    /// An ext4 file system of this size in bytes.
    Ext4(u64),
    /// Anything else, which may be a damaged file system.
    #[default]
    Unknown,
}

/// A whole disk.
#[derive(Clone, Debug, Default)]
pub struct Disk {
    /// The device.
    pub path: PathBuf,
    /// The size in sectors of 512 bytes.
    pub sectors: u64,
    /// Whether the kernel refuses writes.
    pub is_read_only: bool,
    /// The partition table, and the copy that it was read from.
    pub gpt: Option<(Table, Copy)>,
    /// The GUID of the ESP as GRUB reads it. After a power cut during the first boot, it may still be that of the image.
    pub grub_esp: Option<Guid>,
    /// Whether the ESP has its boot sector, without which no firmware mounts it.
    pub is_bootable: bool,
    /// The GUID by which an unfinished install has claimed this disk: that of the data partition that it is about to
    /// create. It is stored in sector 0, behind [`SKIP_DISK`].
    pub claim: Option<Guid>,
    /// What is at the position of the data partition.
    pub data_area: DataArea,
}

impl Disk {
    /// Examines a disk. `read` gets an offset and a length in bytes.
    pub fn probe(
        path: PathBuf,
        sectors: u64,
        is_read_only: bool,
        read: impl Fn(u64, usize) -> Option<Vec<u8>>,
    ) -> Disk {
        let from = |copy| gpt::decode(copy, sectors, &read).map(|table| (table, copy));
        let gpt = from(Copy::Primary).or_else(|| from(Copy::Backup));
        let table = gpt.as_ref().map(|(table, _)| table);

        let boot_sector = table.and_then(|table| read(table.get(ESP)?.offset(), 512));
        let data = table.and_then(|table| read(table.data_start()?.checked_mul(SECTOR_BYTES)?, DATA_PROBE_BYTES));
        let data_area = match data {
            Some(bytes) if is_zero(&bytes) => DataArea::Blank,
            Some(bytes) => ext4_bytes(&bytes).map_or(DataArea::Unknown, DataArea::Ext4),
            None => DataArea::Unknown,
        };
        let is_bootable = boot_sector.is_some_and(|bytes| !is_zero(&bytes));

        let claim = read(0, 512).and_then(|sector| claim_in(&sector));
        let grub_esp = gpt::unchecked_guid(ESP, &read);

        Disk { path, sectors, is_read_only, gpt, grub_esp, is_bootable, claim, data_area }
    }

    pub fn table(&self) -> Option<&Table> {
        self.gpt.as_ref().map(|(table, _)| table)
    }

    pub fn partition(&self, number: u32) -> Option<&Partition> {
        self.table()?.get(number)
    }

    /// The device of the partition with this number.
    pub fn partition_path(&self, number: u32) -> PathBuf {
        layout::partition_path(&self.path, number)
    }
}

/// The claim in sector 0. It counts only in a sector without the signature of an MBR: another partitioning tool keeps
/// the boot code, and with it the claim, but writes that signature.
fn claim_in(sector: &[u8]) -> Option<Guid> {
    if !sector.ends_with(&[0, 0]) {
        return None;
    }
    let behind_boot_code = sector.strip_prefix(&SKIP_DISK)?;
    Some(Guid::from_disk(*behind_boot_code.first_chunk()?))
}

fn is_zero(bytes: &[u8]) -> bool {
    bytes.iter().all(|byte| *byte == 0)
}

/// The size of the ext4 file system that begins with `bytes`, by its superblock (`struct ext4_super_block`).
fn ext4_bytes(bytes: &[u8]) -> Option<u64> {
    const MAGIC: u64 = 0xef53;
    const INCOMPAT_64BIT: u64 = 0x80;
    let field = |offset: usize| Some(u64::from(u32::from_le_bytes(*bytes.get(1024 + offset..)?.first_chunk()?)));

    let magic = field(0x38)? & 0xffff;
    if magic != MAGIC {
        return None;
    }

    let incompatible_features = field(0x60)?;
    let blocks_low = field(0x4)?;
    let blocks_high = if incompatible_features & INCOMPAT_64BIT == 0 { 0 } else { field(0x150)? };
    let log_block_size = u32::try_from(field(0x18)?).ok()?;
    let block_bytes = 1024_u64.checked_shl(log_block_size)?;
    Some((blocks_high << 32 | blocks_low).saturating_mul(block_bytes))
}
