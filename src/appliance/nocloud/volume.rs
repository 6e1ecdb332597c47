//! Recognises a volume `cidata`, and decides whether it may configure the machine.

use config::NodeYaml;

const LABEL: &[u8] = b"cidata";
/// The primary volume descriptor of ISO 9660 is in sector 16 of 2048 bytes.
const ISO_DESCRIPTOR_OFFSET: u64 = 32 << 10;
/// The part of FAT's root directory in which the label is looked for.
const ROOT_BYTES: usize = 2048;
/// A larger disk of a virtual machine holds data, and a pod may write any label to it.
const MAX_SEED_DISK_BYTES: u64 = 64 << 20;

/// The file system of a volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    /// ISO 9660.
    Iso9660,
    /// FAT12, FAT16 or FAT32.
    Fat,
}

/// The format of a device with the label `cidata` in any case; `None` for all others. `read` gets an offset and a
/// length.
pub fn recognise(read: impl Fn(u64, usize) -> Option<Vec<u8>>) -> Option<Format> {
    let is_ours = |label: &[u8]| {
        let name = label.split(|byte| *byte == 0).next().unwrap_or_default();
        name.trim_ascii_end().eq_ignore_ascii_case(LABEL)
    };
    if fat_labels(&read).is_some_and(|labels| labels.iter().any(|label| is_ours(label))) {
        return Some(Format::Fat);
    }
    let descriptor = read(ISO_DESCRIPTOR_OFFSET, 72)?;
    (descriptor.starts_with(b"\x01CD001") && is_ours(descriptor.get(40..)?)).then_some(Format::Iso9660)
}

/// The labels in the boot sector and in the root directory. Windows writes only the second.
fn fat_labels(read: impl Fn(u64, usize) -> Option<Vec<u8>>) -> Option<Vec<Vec<u8>>> {
    let sector = read(0, 512)?;
    let number = |offset: usize, length: usize| {
        Some(sector.get(offset..offset + length)?.iter().rfold(0, |value, byte| value << 8 | u64::from(*byte)))
    };
    // FAT32 has the length of its table at offset 36, and its root directory in a cluster. Clusters count from 2.
    let (label, table_sectors, root_sector) = match number(22, 2)? {
        0 => (71, number(36, 4)?, number(44, 4)?.checked_sub(2)? * number(13, 1)?),
        sectors => (43, sectors, 0),
    };
    if !sector.get(label + 11..)?.starts_with(b"FAT") {
        return None;
    }
    let root = (number(14, 2)? + number(16, 1)? * table_sectors + root_sector) * number(11, 2)?;
    let root = read(root, ROOT_BYTES).unwrap_or_default();
    // A part of a long name has all of the four low attributes.
    let entries = root.as_chunks::<32>().0.iter().filter(|entry| entry.get(11).is_some_and(|flags| flags & 0x0f == 8));
    let labels = entries.filter_map(|entry| entry.get(..11)).chain(sector.get(label..label + 11));
    Some(labels.map(<[u8]>::to_vec).collect())
}

/// How a volume is attached.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Attachment {
    /// Whether the machine is a virtual one.
    pub is_virtual: bool,
    /// Whether the drive is on USB.
    pub is_usb: bool,
    /// Whether the drive is a CD-ROM drive.
    pub is_optical: bool,
    /// The size of the whole disk.
    pub bytes: u64,
}

impl Attachment {
    /// Whether only the hypervisor can have written the volume. It could also write to the machine's disk, so it is
    /// trusted. Any other volume may configure only a machine that [`is_unclaimed`].
    pub const fn is_of_hypervisor(self) -> bool {
        self.is_virtual && !self.is_usb && (self.is_optical || self.bytes <= MAX_SEED_DISK_BYTES)
    }
}

/// Whether a machine has no owner yet. `own` is its node.yaml, if that can be read. `has_had_key` says that it has a
/// last good file, or a key on the kernel's command line. A file with a mistake may hide a key.
pub fn is_unclaimed(own: Option<&[u8]>, has_had_key: bool) -> bool {
    let is_blank =
        |file: NodeYaml| file.mistakes.is_empty() && file.missing_key().is_some() && file.login.described().is_empty();
    !has_had_key && own.map(NodeYaml::parse).is_some_and(is_blank)
}
