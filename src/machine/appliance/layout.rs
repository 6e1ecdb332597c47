//! The layout of a machine's disk: the ESP, the FAT partition `config`, and the data partition. The image has the first
//! two, and the first boot adds the third. On a disk for a PC, a fourth has GRUB for a BIOS, and lies before the others.

use std::collections::BTreeMap;
use std::fmt::{self, Display, Formatter};
use std::path::{Path, PathBuf};

/// The only supported size of a logical sector.
pub const SECTOR_BYTES: u64 = 512;
/// The number of the EFI system partition.
pub const ESP: u32 = 1;
/// The number of the partition with `node.yaml`.
pub const CONFIG: u32 = 2;
/// The number of the partition that is mounted on `/var`.
pub const DATA: u32 = 3;
/// The number of the partition with GRUB's core image, which the boot code in sector 0 loads under a BIOS.
pub const BIOS: u32 = 4;
/// The partition type "BIOS boot".
pub const BIOS_TYPE: Guid = Guid(0x2168_6148_6449_6e6f_744e_6565_6445_4649);
/// The length of the boot code at the start of sector 0.
pub const BOOT_CODE_BYTES: u64 = 440;
/// The name of the data partition.
pub const DATA_NAME: &str = "data";
/// The name of the data partition until its file system is complete. A boot that finds this name formats it again.
pub const UNFORMATTED_NAME: &str = "new";
/// The names of the data partition until a reset has overwritten and formatted it. A boot that finds one does both again.
pub const CLEARING_NAME: &str = "clear";
pub const ERASING_NAME: &str = "erase";

/// Partitions begin at a multiple of 1 MiB.
const ALIGNMENT_SECTORS: u64 = 2048;
/// The backup GPT at the end of a disk: 128 entries and the header.
const BACKUP_GPT_SECTORS: u64 = 33;
/// The smallest data partition.
const MIN_DATA_SECTORS: u64 = (64 << 20) / SECTOR_BYTES;
/// The partition type "Linux filesystem".
const LINUX_TYPE: Guid = Guid(0x0fc6_3daf_8483_4772_8e79_3d69_d847_7de4);
/// The GUIDs that `images/appliance/disk/loader.sh` writes, without their last byte.
const IMAGE_GUIDS: u128 = 0x3ab9_c1a3_5d6b_4e0b_9b7c_2f0e_5a0c_1d00;

/// The GUID of a disk, a partition or a partition type.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Guid(pub u128);

impl Guid {
    /// Makes a version 4 GUID from random bits.
    pub const fn from_random(bits: u128) -> Guid {
        // The four bits at 76 are the version, and the two bits at 62 are the variant.
        let mask: u128 = 0xf << 76 | 0x3 << 62;
        let version_and_variant: u128 = 0x4 << 76 | 0x2 << 62;
        Guid((bits & !mask) | version_and_variant)
    }

    /// Parses the usual text, in either case.
    pub fn parse(text: &str) -> Option<Guid> {
        let digits = text.trim().replace('-', "");
        if digits.len() != 32 {
            return None;
        }
        u128::from_str_radix(&digits, 16).ok().map(Guid)
    }

    /// Whether every disk that is written from `clusteros.img` has this GUID, until its first boot.
    pub const fn is_of_image(self) -> bool {
        self.0 & !0xff == IMAGE_GUIDS
    }

    /// Decodes the bytes of a GPT, in which the first three fields are little-endian.
    pub const fn from_disk(bytes: [u8; 16]) -> Guid {
        Guid(u128::from_be_bytes(swap_fields(bytes)))
    }

    /// The bytes in a GPT.
    pub const fn to_disk(self) -> [u8; 16] {
        swap_fields(self.0.to_be_bytes())
    }
}

const fn swap_fields([a, b, c, d, e, f, g, h, i, j, k, l, m, n, o, p]: [u8; 16]) -> [u8; 16] {
    [d, c, b, a, f, e, h, g, i, j, k, l, m, n, o, p]
}

impl Display for Guid {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let field = |shift: u32, bits: u32| self.0 >> shift & ((1 << bits) - 1);
        let a = field(96, 32);
        let b = field(80, 16);
        let c = field(64, 16);
        let d = field(48, 16);
        let e = field(0, 48);
        write!(f, "{a:08x}-{b:04x}-{c:04x}-{d:04x}-{e:012x}")
    }
}

/// Random GUIDs for a disk and its partitions. Two disks of one machine must differ in all of them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NewGuids {
    /// For the disk.
    pub disk: Guid,
    /// For the ESP.
    pub esp: Guid,
    /// For the partition `config`.
    pub config: Guid,
    /// For the data partition.
    pub data: Guid,
    /// For the BIOS boot partition.
    pub bios: Guid,
}

/// An entry of a partition table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Partition {
    pub kind: Guid,
    /// The PARTUUID.
    pub guid: Guid,
    /// The first sector.
    pub start: u64,
    /// The sector after the last one.
    pub end: u64,
    /// The attribute bits.
    pub attributes: u64,
    /// The PARTLABEL.
    pub name: String,
}

impl Partition {
    pub const fn offset(&self) -> u64 {
        self.start.saturating_mul(SECTOR_BYTES)
    }

    pub const fn bytes(&self) -> u64 {
        self.end.saturating_sub(self.start).saturating_mul(SECTOR_BYTES)
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Table {
    /// The GUID of the disk.
    pub guid: Guid,
    /// The partitions by number. The owner may have added some.
    pub partitions: BTreeMap<u32, Partition>,
    /// Whether the protective MBR has the active flag. Some BIOSes boot only with it, and some UEFIs only without.
    pub is_active: bool,
}

impl Table {
    pub fn get(&self, number: u32) -> Option<&Partition> {
        self.partitions.get(&number)
    }

    /// The BIOS boot partition. On a disk with systemd-boot, the owner may have given its number to another partition.
    pub fn bios(&self) -> Option<&Partition> {
        self.get(BIOS).filter(|partition| partition.kind == BIOS_TYPE)
    }

    /// What the disk holds, if it was written from `clusteros.img` or by an install.
    pub fn own_contents(&self) -> Option<&'static str> {
        let is_named = |number, name| self.get(number).is_some_and(|partition| partition.name == name);
        let contents = if self.get(DATA).is_some() { "ClusterOS, used before" } else { "ClusterOS, never booted" };
        (is_named(ESP, "esp") && is_named(CONFIG, "config")).then_some(contents)
    }

    /// The first sector of the data partition, also if the table lacks it.
    pub fn data_start(&self) -> Option<u64> {
        match self.get(DATA) {
            Some(data) => Some(data.start),
            None => self.get(CONFIG)?.end.checked_next_multiple_of(ALIGNMENT_SECTORS),
        }
    }

    /// The sector before which the data partition must end, on a disk of `sectors`.
    pub fn data_limit(&self, sectors: u64) -> Option<u64> {
        let start = self.data_start()?;
        let later = self.partitions.iter().filter(|(number, other)| **number != DATA && other.end > start);
        let backup_gpt_start = sectors.saturating_sub(BACKUP_GPT_SECTORS);
        later.map(|(_, other)| other.start).chain([backup_gpt_start]).min()
    }

    /// This table with a data partition of the largest size; `None` if there is no space for one.
    pub fn with_data(&self, sectors: u64, guid: Guid, name: &str) -> Option<Table> {
        let start = self.data_start()?;
        let end = self.data_limit(sectors)?;
        let (kind, attributes) = self.get(DATA).map_or((LINUX_TYPE, 0), |data| (data.kind, data.attributes));
        let mut table = self.clone();
        table.partitions.insert(DATA, Partition { kind, guid, start, end, attributes, name: name.to_owned() });
        (end.saturating_sub(start) >= MIN_DATA_SECTORS).then_some(table)
    }

    /// This table with new GUIDs for the disk and the partitions of the image.
    pub fn with_guids(&self, guids: &NewGuids) -> Table {
        let mut table = Table { guid: guids.disk, ..self.clone() };
        let mut changes = vec![(ESP, guids.esp), (CONFIG, guids.config)];
        if self.bios().is_some() {
            changes.push((BIOS, guids.bios));
        }
        for (number, guid) in changes {
            table.partitions.entry(number).and_modify(|partition| partition.guid = guid);
        }
        table
    }
}

/// The device of a partition. The kernel puts a `p` after a disk name that ends in a digit.
pub fn partition_path(disk: &Path, number: u32) -> PathBuf {
    let disk = disk.to_string_lossy();
    let separator = if disk.ends_with(|letter: char| letter.is_ascii_digit()) { "p" } else { "" };
    PathBuf::from(format!("{disk}{separator}{number}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn guids_are_written_as_the_kernel_and_the_firmware_write_them() {
        let esp = Guid::parse("C12A7328-F81F-11D2-BA4B-00A0C93EC93B\n").unwrap();
        assert_eq!(esp.to_string(), "c12a7328-f81f-11d2-ba4b-00a0c93ec93b");
        assert_eq!(&esp.to_disk(), b"\x28\x73\x2a\xc1\x1f\xf8\xd2\x11\xba\x4b\x00\xa0\xc9\x3e\xc9\x3b");
        assert_eq!(Guid::from_disk(esp.to_disk()), esp);
        assert_eq!(Guid::from_random(u128::MAX).to_string(), "ffffffff-ffff-4fff-bfff-ffffffffffff");
        assert_eq!([Guid::parse(""), Guid::parse("c12a7328")], [None, None]);
    }

    #[test]
    fn the_guids_of_the_image_are_those_of_its_build() {
        let build = include_str!("../../../images/appliance/disk/loader.sh");
        let guids = build.split("uuid=").skip(1).filter_map(|rest| Guid::parse(rest.get(..36)?));
        assert_eq!(guids.map(Guid::is_of_image).collect::<Vec<_>>(), [true; 3]);
        assert!(build.contains(&format!("type={}", BIOS_TYPE.to_string().to_uppercase())));
    }

    #[test]
    fn partitions_are_named_as_the_kernel_names_them() {
        let path = |disk: &str| partition_path(Path::new(disk), DATA);
        assert_eq!([path("/dev/sda"), path("/dev/mmcblk0")], ["/dev/sda3", "/dev/mmcblk0p3"].map(PathBuf::from));
    }
}
