//! Recognises a volume `cidata`, and decides which one may configure the machine.

use std::path::PathBuf;

use crate::fat::little_endian;
use config::NodeYaml;

const LABEL: &[u8] = b"cidata";
/// The primary volume descriptor of ISO 9660 is in sector 16 of 2048 bytes.
const ISO_DESCRIPTOR_OFFSET: u64 = 32 << 10;
/// The part of FAT's root directory in which the label is looked for.
const ROOT_BYTES: usize = 2048;
/// A larger disk of a virtual machine holds data, and a pod may write any label to it.
const MAX_SEED_DISK_BYTES: u64 = 64 << 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    Iso9660,
    Fat,
}

/// The format of a device with the label `cidata` in any case; `None` for all others. `read` gets an offset and a
/// length.
pub fn recognise(read: impl Fn(u64, usize) -> Option<Vec<u8>>) -> Option<Format> {
    if fat_labels(&read).is_some_and(|labels| labels.iter().any(|label| is_cidata(label))) {
        return Some(Format::Fat);
    }

    let descriptor = read(ISO_DESCRIPTOR_OFFSET, 72)?;
    (descriptor.starts_with(b"\x01CD001") && is_cidata(descriptor.get(40..)?)).then_some(Format::Iso9660)
}

fn is_cidata(label: &[u8]) -> bool {
    let name = label.split(|byte| *byte == 0).next().unwrap_or_default();
    name.trim_ascii_end().eq_ignore_ascii_case(LABEL)
}

/// The labels in the boot sector and in the root directory. Windows writes only the second.
fn fat_labels(read: impl Fn(u64, usize) -> Option<Vec<u8>>) -> Option<Vec<Vec<u8>>> {
    let sector = read(0, 512)?;
    let number = |offset, length| little_endian(&sector, offset, length);

    // The offset of the label, the sectors of one table, and the first sector of the root directory behind the tables.
    // FAT32 has the length of its table at offset 36, and its root directory in a cluster. Clusters count from 2.
    let (label_offset, table_sectors, root_sector) = match number(22, 2)? {
        0 => (71, number(36, 4)?, number(44, 4)?.checked_sub(2)? * number(13, 1)?),
        sectors => (43, sectors, 0),
    };
    // The type of the file system follows the label, which has 11 bytes.
    if !sector.get(label_offset + 11..)?.starts_with(b"FAT") {
        return None;
    }

    let reserved_sectors = number(14, 2)?;
    let table_count = number(16, 1)?;
    let sector_bytes = number(11, 2)?;
    let root_offset = (reserved_sectors + table_count * table_sectors + root_sector) * sector_bytes;
    let root = read(root_offset, ROOT_BYTES).unwrap_or_default();

    // The label's entry has the attribute 8. An entry of a long name has it too, but together with the three lower
    // bits.
    let entries = root.as_chunks::<32>().0.iter().filter(|entry| entry.get(11).is_some_and(|flags| flags & 0x0f == 8));
    let in_boot_sector = sector.get(label_offset..label_offset + 11);
    let labels = entries.filter_map(|entry| entry.get(..11)).chain(in_boot_sector);
    Some(labels.map(<[u8]>::to_vec).collect())
}

/// How a volume is attached.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Attachment {
    pub is_virtual: bool,
    pub is_usb: bool,
    pub is_optical: bool,
    /// The size of the whole disk.
    pub bytes: u64,
}

impl Attachment {
    /// Whether only the hypervisor can have written the volume. The hypervisor is trusted, because it could write to
    /// the machine's disk anyway. Any other volume may configure only a machine that [`is_unclaimed`].
    pub const fn is_of_hypervisor(self) -> bool {
        self.is_virtual && !self.is_usb && (self.is_optical || self.bytes <= MAX_SEED_DISK_BYTES)
    }
}

/// A volume that the machine has found.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Volume {
    /// Its block device.
    pub device: PathBuf,
    pub format: Format,
    pub attachment: Attachment,
}

/// Gives each volume its verdict: at most one may configure the machine, and the others have the reason why not. The
/// hypervisor's volumes come first, so that a stick cannot displace them. `node_yaml` and `has_had_key` are those of
/// [`is_unclaimed`].
pub fn choose(
    mut volumes: Vec<Volume>,
    node_yaml: Option<&[u8]>,
    has_had_key: bool,
) -> Vec<(Volume, Result<(), &'static str>)> {
    volumes.sort_by_key(|volume| (!volume.attachment.is_of_hypervisor(), volume.device.clone()));

    let mut verdicts = Vec::new();
    for (index, volume) in volumes.into_iter().enumerate() {
        let verdict = if !volume.attachment.is_of_hypervisor() && !is_unclaimed(node_yaml, has_had_key) {
            Err("this machine is configured already; remove it, and use 'node-agent config apply'")
        } else if index > 0 {
            Err("there is another one; remove one of them")
        } else {
            Ok(())
        };
        verdicts.push((volume, verdict));
    }
    verdicts
}

/// Whether a machine has no owner yet. `node_yaml` is its node.yaml, if that can be read. `has_had_key` says that it
/// has a last good file, or a key on the kernel's command line. A file with a mistake may hide a key.
pub fn is_unclaimed(node_yaml: Option<&[u8]>, has_had_key: bool) -> bool {
    if has_had_key {
        return false;
    }
    let Some(file) = node_yaml.map(NodeYaml::parse) else { return false };
    file.mistakes.is_empty() && file.missing_key().is_some() && file.login.described().is_empty()
}

#[cfg(test)]
mod tests {
    use super::{Attachment, Format, Volume, choose};

    const CD: Attachment = Attachment { is_virtual: true, is_usb: false, is_optical: true, bytes: 1 << 20 };
    const STICK: Attachment = Attachment { is_usb: true, is_optical: false, ..CD };

    /// Each device with the first words of its verdict.
    fn verdicts(volumes: &[(&str, Attachment)], own: Option<&str>, has_had_key: bool) -> Vec<String> {
        let volume = |&(name, attachment): &(&str, _)| Volume { device: name.into(), format: Format::Fat, attachment };
        let chosen = choose(volumes.iter().map(volume).collect(), own.map(str::as_bytes), has_had_key);
        let text = |verdict: Result<(), &'static str>| {
            verdict.map_or_else(|cause| cause.split(';').next().unwrap(), |()| "used")
        };
        chosen.into_iter().map(|(volume, verdict)| format!("{}: {}", volume.device.display(), text(verdict))).collect()
    }

    #[test]
    fn only_the_first_volume_is_used_and_a_stick_does_not_displace_the_hypervisor() {
        let all = [("sda", STICK), ("sr1", CD), ("sr0", CD)];
        let expected = ["sr0: used", "sr1: there is another one", "sda: there is another one"];
        assert_eq!(verdicts(&all, Some(""), false), expected);
        let sticks = [("sdb", STICK), ("sda", STICK)];
        assert_eq!(verdicts(&sticks, Some(""), false), ["sda: used", "sdb: there is another one"]);
    }

    #[test]
    fn only_the_hypervisor_configures_a_machine_that_has_an_owner() {
        let refused = "sda: this machine is configured already";
        let with_key = "cluster:\n  auth_key: MDEyMzQ1Njc4OWFiY2RlZjAxMjM0NTY3ODlhYmNkZWY=\n";
        // A file that is unreadable, or has a mistake, may hide a key.
        for (own, has_had_key) in [(Some(""), true), (Some(with_key), false), (None, false), (Some("a: ["), false)] {
            assert_eq!(verdicts(&[("sda", STICK)], own, has_had_key), [refused], "{own:?}");
            assert_eq!(verdicts(&[("sda", STICK), ("sr0", CD)], own, has_had_key), ["sr0: used", refused]);
        }
    }
}
