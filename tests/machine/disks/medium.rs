//! A simulated disk: sectors for the partition table, and an abstract ESP, `config` and data partition.

use std::collections::{BTreeMap, BTreeSet};

use clusteros_init::appliance::data::emptiness::Bytes;
use clusteros_init::appliance::disk_contents::{Contents, PARTITIONS};
use clusteros_init::appliance::facts::Disk;
use clusteros_init::appliance::gpt::{self, Copy};
use clusteros_init::appliance::install::SKIP_DISK;
use clusteros_init::appliance::layout::{BIOS, BIOS_TYPE, CONFIG, ESP, Guid, Partition, Table};

pub const MIB: u64 = 1 << 20;
/// The offset of the data partition.
pub const DATA_OFFSET: u64 = 545 * MIB;
/// The parts of the ESP that are in use, as offsets in it.
pub const ESP_RANGES: [std::ops::Range<u64>; 2] = [0..40 * MIB, 90 * MIB..120 * MIB];
/// Offsets that stand for the contents of the ESP and of `config`. A disk boots properly only with all of them.
pub const IMAGE_PARTS: [u64; 3] = [2 * MIB, 100 * MIB, 520 * MIB];
/// The offsets and lengths of GRUB's boot code, the start of its core image, and the boot sector of the ESP.
pub const BOOT_PARTS: [(u64, usize); 3] = [(0, 440), (34 * 512, 512), (MIB, 512)];
/// The byte with which the [`BOOT_PARTS`] are filled.
const CODE: u8 = 0xeb;
/// The path of the node's private key on the data partition.
pub const IDENTITY: &str = "lib/identity";

/// What is on a disk.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Medium {
    pub bytes: u64,
    /// The sectors that are not zero.
    sectors: BTreeMap<u64, Vec<u8>>,
    /// Those of [`IMAGE_PARTS`] that are on this disk.
    pub image: BTreeSet<u64>,
    /// The node.yaml on the partition `config`.
    pub node_yaml: String,
    /// The size of the file system, if it has a superblock.
    pub superblock: Option<u64>,
    /// Whether the rest of the file system is there.
    pub is_formatted: bool,
    pub files: BTreeMap<String, String>,
    /// The contents of deleted files, which stay in the free blocks.
    pub freed: BTreeSet<String>,
}

/// A change that a power cut keeps or loses as a whole.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Write {
    Sector(u64, Vec<u8>),
    ImagePart(u64),
    NodeYaml(String),
    Superblock(Option<u64>),
    /// mke2fs destroys the old file system.
    Discard,
    /// The free blocks are overwritten.
    Zeros,
    /// mke2fs writes the groups and the journal.
    Groups,
    Create(String),
    /// The contents of a file, which are lost if the file does not exist.
    Content(String, String),
    Rename(String, String),
    Delete(String),
}

impl Medium {
    pub fn empty(bytes: u64) -> Medium {
        Medium { bytes, ..Medium::default() }
    }

    /// `clusteros.img` on a disk of this size. The backup GPT is where the image ends, not where the disk does.
    pub fn from_image(bytes: u64, guids: u128) -> Medium {
        // `start` and `end` are in MiB, of 2048 sectors each.
        let partition = |index: u128, start: u64, end: u64, name: &str| {
            let kind = Guid(index);
            let guid = Guid(guids + index);
            Partition { kind, guid, start: start * 2048, end: end * 2048, attributes: 0, name: name.to_owned() }
        };
        let bios = Partition { kind: BIOS_TYPE, start: 34, ..partition(4, 0, 1, "bios") };
        let partitions =
            [(ESP, partition(1, 1, 513, "esp")), (CONFIG, partition(2, 513, 545, "config")), (BIOS, bios)].into();
        let mut medium = Medium { image: IMAGE_PARTS.into(), ..Medium::empty(900 * MIB) };
        medium.set_table(&Table { guid: Guid(guids), partitions, is_active: false });
        for (offset, length) in BOOT_PARTS {
            medium.writes(offset, &vec![CODE; length]).iter().for_each(|write| medium.apply(write));
        }
        Medium { bytes, ..medium }
    }

    /// Writes both copies of a partition table.
    pub fn set_table(&mut self, table: &Table) {
        for copy in [Copy::Primary, Copy::Backup] {
            for (offset, bytes) in gpt::encode(copy, self.bytes / 512, table).expect("a valid table") {
                self.writes(offset, &bytes).iter().for_each(|write| self.apply(write));
            }
        }
    }

    /// Splits a write into one change for each sector that it alters. A write over the start of the data partition also
    /// destroys the superblock.
    pub fn writes(&self, offset: u64, bytes: &[u8]) -> Vec<Write> {
        let start = offset / 512 * 512;
        let length = (offset + bytes.len() as u64).next_multiple_of(512) - start;
        let old = self.read_sectors(start, length as usize);
        let mut new = old.clone();
        new[(offset - start) as usize..][..bytes.len()].copy_from_slice(bytes);

        let mut writes = Vec::new();
        for (sector, (after, before)) in (start / 512..).zip(new.chunks(512).zip(old.chunks(512))) {
            if after != before {
                writes.push(Write::Sector(sector, after.to_vec()));
            }
        }
        if (start..start + length).contains(&DATA_OFFSET) {
            writes.push(Write::Superblock(None));
        }
        writes
    }

    pub fn apply(&mut self, write: &Write) {
        match write.clone() {
            Write::Sector(sector, bytes) if bytes == [0; 512] => drop(self.sectors.remove(&sector)),
            Write::Sector(sector, bytes) => drop(self.sectors.insert(sector, bytes)),
            Write::ImagePart(offset) => drop(self.image.insert(offset)),
            Write::NodeYaml(text) => self.node_yaml = text,
            Write::Superblock(bytes) => self.superblock = bytes,
            Write::Discard | Write::Groups => {
                self.is_formatted = *write == Write::Groups;
                self.freed.extend(std::mem::take(&mut self.files).into_values());
            }
            Write::Zeros => self.freed.clear(),
            Write::Create(name) => drop(self.files.insert(name, String::new())),
            Write::Content(name, text) => drop(self.files.entry(name).and_modify(|old| *old = text)),
            Write::Rename(from, to) => {
                if let Some(text) = self.files.remove(&from) {
                    self.files.insert(to, text);
                }
            }
            Write::Delete(name) => self.freed.extend(self.files.remove(&name)),
        }
    }

    fn read_sectors(&self, offset: u64, length: usize) -> Vec<u8> {
        let mut bytes = vec![0; length];
        for (sector, content) in self.sectors.range(offset / 512..(offset + length as u64) / 512) {
            bytes[(sector * 512 - offset) as usize..][..512].copy_from_slice(content);
        }
        bytes
    }

    /// Reads from the disk; `None` beyond its end.
    pub fn read(&self, offset: u64, length: usize) -> Option<Vec<u8>> {
        let mut bytes = self.read_sectors(offset, length);
        if offset == DATA_OFFSET
            && let Some(size) = self.superblock
        {
            // The fields of an ext4 superblock: the number of blocks, the block size (2 means 4096), and the magic.
            bytes[1024 + 0x4..][..4].copy_from_slice(&u32::try_from(size / 4096).expect("a small disk").to_le_bytes());
            bytes[1024 + 0x18] = 2;
            bytes[1024 + 0x38..][..2].copy_from_slice(&0xef53_u16.to_le_bytes());
        }
        (offset + length as u64 <= self.bytes).then_some(bytes)
    }

    pub fn probe(&self, path: &str) -> Disk {
        Disk::probe(path.into(), self.bytes / 512, false, |offset, length| self.read(offset, length))
    }

    /// What an install finds on this disk.
    pub fn contents(&self, path: &str) -> Contents {
        // blkid ignores the 440 bytes of boot code, and finds a signature in the rest of the first two sectors.
        let has_signature = self.read_sectors(0, 1024)[440..].iter().any(|byte| *byte != 0);
        let signature = has_signature.then_some(PARTITIONS);
        let sample = || if self.sectors.is_empty() { Bytes::Zeros } else { Bytes::Data };
        Contents::of(signature, Some(&self.probe(path)), sample)
    }

    /// Whether a BIOS starts GRUB from this disk. It is an error if the BIOS hangs, instead of trying the next disk.
    pub fn starts_grub(&self) -> Result<bool, String> {
        let first = self.read_sectors(0, 512);
        if !first.ends_with(&[0x55, 0xaa]) || first.starts_with(&SKIP_DISK) {
            return Ok(false);
        }
        let is_whole = first.starts_with(&[CODE; 440]) && self.read_sectors(34 * 512, 512) == [CODE; 512];
        if is_whole { Ok(true) } else { Err("a BIOS hangs at this disk".to_owned()) }
    }

    /// The GUID of the ESP in the primary GPT, whose checksums GRUB ignores; `None` if the entry is destroyed.
    pub fn esp_for_grub(&self) -> Option<Guid> {
        let entry = self.read_sectors(2 * 512, 512);
        // An entry has the partition's GUID in bytes 16 to 31, and then its first sector.
        let guid = Guid::from_disk(entry[16..32].try_into().expect("16 bytes"));
        let is_intact = entry[32..40] == 2048_u64.to_le_bytes();
        is_intact.then_some(guid)
    }

    /// Whether this text is anywhere on the disk.
    pub fn leaks(&self, secret: &str) -> bool {
        self.files.values().chain(&self.freed).any(|text| text == secret)
    }
}
