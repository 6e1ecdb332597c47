//! Reads the serial numbers, signatures and labels of the local disks.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use crate::drivers::entries;
use crate::storage::block;
use appliance::data::disks::{Drive, Volume};
use appliance::layout::CONFIG;

/// blkid's exit status for a device without a signature.
const NOTHING_FOUND: i32 = 2;
/// The header of the SCSI page with the serial number.
const VPD_HEADER_BYTES: usize = 4;

/// A disk as sysfs lists it. Reading this does not wake a disk that sleeps.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Listed {
    name: String,
    /// The kernel's `diskseq`, which changes when another medium gets the same name.
    sequence: u64,
    partitions: Vec<String>,
}

/// The local disks. Volumes of pods, attached by iSCSI or NBD, are left out, because a pod can give its volume any
/// label.
pub fn list() -> Vec<Listed> {
    block::names().into_iter().filter(|name| is_local(name)).map(with_partitions).collect()
}

fn is_local(name: &str) -> bool {
    let is_iscsi = fs::canonicalize(directory(name)).is_ok_and(|path| path.to_string_lossy().contains("/session"));
    !is_iscsi && !name.starts_with("nbd")
}

fn with_partitions(name: String) -> Listed {
    let partitions = entries(&directory(&name)).filter(|path| path.join("partition").exists());
    let mut partitions: Vec<_> = partitions.filter_map(|path| Some(path.file_name()?.to_str()?.to_owned())).collect();
    partitions.sort();
    Listed { sequence: block::number(&name, "diskseq"), name, partitions }
}

fn directory(name: &str) -> PathBuf {
    Path::new("/sys/class/block").join(name)
}

/// Examines a disk. It is sampled only if `may_format` accepts its serial number.
pub fn drive(Listed { name, partitions, .. }: &Listed, may_format: impl Fn(&str) -> bool) -> Drive {
    let whole = volume(name);
    let serial = serial(name);
    let is_candidate = whole.signature.is_none() && partitions.is_empty() && serial.as_deref().is_some_and(may_format);
    let is_system = block::probe(name)
        .is_some_and(|disk| disk.partition(CONFIG).is_some_and(|partition| partition.name == "config"));
    let partitions = if is_system { Vec::new() } else { partitions.iter().map(|name| volume(name)).collect() };
    Drive { bytes: is_candidate.then(|| block::sample(name)), whole, partitions, serial, is_system }
}

/// The serial number of a virtio disk, of an NVMe or MMC device, of a SCSI or SATA disk, or of its USB enclosure.
pub fn serial(name: &str) -> Option<String> {
    let disk = fs::canonicalize(directory(name)).ok()?;
    let usb_enclosure = || disk.ancestors().find(|device| device.join("idVendor").exists());
    read_serial(disk.join("serial"), 0)
        .or_else(|| read_serial(disk.join("device/serial"), 0))
        .or_else(|| read_serial(disk.join("device/vpd_pg80"), VPD_HEADER_BYTES))
        .or_else(|| read_serial(usb_enclosure()?.join("serial"), 0))
}

/// The serial number in a file of sysfs, after a header of `skipped` bytes.
fn read_serial(path: PathBuf, skipped: usize) -> Option<String> {
    let bytes = fs::read(path).ok()?;
    let text = String::from_utf8_lossy(bytes.get(skipped..)?);
    let serial = text.trim_matches(|letter: char| letter.is_whitespace() || letter == '\0');
    if serial.is_empty() { None } else { Some(serial.to_owned()) }
}

/// Reads the signature and the label with blkid. The volume counts as having no signature only if blkid clearly finds
/// nothing. blkid also fails for two signatures or a read error, and the signature is then `unknown`.
fn volume(name: &str) -> Volume {
    let path = format!("/dev/{name}");
    let output = Command::new("/usr/bin/blkid").args(["-p", "-o", "udev", &path]).stdin(Stdio::null()).output().ok();
    let has_nothing = output.as_ref().is_some_and(|output| match output.status.code() {
        Some(NOTHING_FOUND) => output.stderr.is_empty() && output.stdout.is_empty(),
        _ => false,
    });
    let text = output.map(|output| String::from_utf8_lossy_owned(output.stdout)).unwrap_or_default();
    let value = |key: &str| text.lines().find_map(|line| line.strip_prefix(key)?.strip_prefix('='));
    let fallback = if has_nothing { None } else { Some("unknown") };
    let signature = value("ID_FS_TYPE").or(value("ID_PART_TABLE_TYPE")).or(fallback);

    Volume {
        number: fs::read_to_string(directory(name).join("dev")).unwrap_or_default().trim().to_owned(),
        signature: signature.map(str::to_owned),
        label: value("ID_FS_LABEL_ENC").map(decode),
        path,
    }
}

/// Decodes blkid's escapes, such as `\x20`. A backslash in the label is escaped, too, so each `\x` begins an escape.
fn decode(text: &str) -> String {
    let mut parts = text.split("\\x");
    let mut bytes = parts.next().unwrap_or_default().as_bytes().to_vec();
    for (code, rest) in parts.filter_map(|part| part.split_at_checked(2)) {
        if let Ok(byte) = u8::from_str_radix(code, 16) {
            bytes.push(byte);
        }
        bytes.extend_from_slice(rest.as_bytes());
    }
    String::from_utf8_lossy_owned(bytes)
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_label_is_decoded() {
        assert_eq!(super::decode(r"Küche\x201\x5cx20"), r"Küche 1\x20");
    }
}
