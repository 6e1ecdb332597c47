//! Decides the next step for an entry of `disks:`, from the disks that the machine has now.
//!
//! A disk is formatted only if the entry says so, exactly one disk has its serial number, and that disk has no
//! partition, no signature, and zeros in every sample. The serial number is recorded before mke2fs runs, and forgotten
//! before the first mount. So after a power cut, mke2fs runs again only on a disk that was empty and has never been
//! mounted.

use std::fmt::{self, Display, Formatter};

use super::emptiness::Bytes;
use base::text::printable;
pub use upkeep::disk_takeover::name;

use config::disks::WantedDisk;

/// The file systems that can be mounted.
const FILE_SYSTEMS: [&str; 4] = ["ext4", "ext3", "ext2", "xfs"];

/// A whole disk or a partition.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Volume {
    /// The path of the device.
    pub path: String,
    /// The device number.
    pub number: String,
    /// The signature that blkid finds, such as `ext4`, `gpt` or `crypto_LUKS`.
    pub signature: Option<String>,
    /// The label of the file system.
    pub label: Option<String>,
}

impl Volume {
    fn has_file_system(&self) -> bool {
        self.signature.as_deref().is_some_and(|signature| FILE_SYSTEMS.contains(&signature))
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Drive {
    /// The whole disk.
    pub whole: Volume,
    pub partitions: Vec<Volume>,
    pub serial: Option<String>,
    /// Whether it is the system disk of this or another appliance. No entry matches its partitions, not even by the
    /// label `data`.
    pub is_system: bool,
    /// What samples of its bytes show. They are read only if it has neither partitions nor a signature, and an entry
    /// may format it.
    pub bytes: Option<Bytes>,
}

impl Drive {
    /// The disk and its partitions.
    pub fn volumes(&self) -> impl Iterator<Item = &Volume> {
        std::iter::once(&self.whole).chain(&self.partitions)
    }
}

/// What is known of one entry.
#[derive(Clone, Copy, Debug)]
pub struct Facts<'a> {
    /// All local disks.
    pub drives: &'a [Drive],
    /// The device number of what is mounted at the mount point.
    pub mounted: Option<&'a str>,
    /// Whether a format of the entry's serial number has begun, and the disk was not mounted since.
    pub is_formatting: bool,
}

/// The next step for an entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step<'a> {
    /// The right file system is mounted.
    Keep,
    /// Forgets a format that has begun, checks this file system, and mounts it.
    Mount(&'a Volume),
    /// Records the format, and creates ext4 on this disk.
    Format(&'a Volume),
    /// Unmounts a file system that the entry does not name.
    Unmount,
    /// Detaches a mount whose disk has vanished.
    Detach,
    /// Does nothing, and tells the owner. What is mounted stays.
    Report(Obstacle<'a>),
}

/// Why the disk of an entry cannot be mounted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Obstacle<'a> {
    /// No disk matches. The machine has these.
    Missing(&'a [Drive]),
    /// Several disks have the serial number.
    SameSerial(Vec<&'a Volume>),
    /// Several file systems match.
    Ambiguous(Vec<&'a Volume>),
    /// The serial number is that of a disk with the system.
    System(&'a Volume),
    /// The disk has no signature, and the entry allows no format.
    Unformatted(&'a Volume),
    /// The disk has data, but no file system that matches. The second field is the label of the entry.
    NotEmpty(&'a Drive, Option<String>),
    /// The disk cannot be read.
    Unreadable(&'a Volume),
}

/// Decides the next step. The caller performs it, reads the facts again, and repeats until `Keep` or `Report`.
pub fn next<'a>(wanted: &WantedDisk, facts: Facts<'a>) -> Step<'a> {
    let drives: Vec<&Drive> =
        facts.drives.iter().filter(|drive| wanted.serial.is_none() || drive.serial == wanted.serial).collect();
    let volumes = drives.iter().filter(|drive| !drive.is_system).flat_map(|drive| drive.volumes());
    let matches: Vec<&Volume> = volumes
        .filter(|volume| volume.has_file_system() && (wanted.label.is_none() || volume.label == wanted.label))
        .collect();

    if let Some(mounted) = facts.mounted {
        let is_mounted = |volume: &Volume| volume.number == mounted;
        match facts.drives.iter().flat_map(Drive::volumes).find(|volume| is_mounted(volume)) {
            None => return Step::Detach,
            // The probe has failed, so the label is unknown. That is no reason to unmount a disk that is in use.
            Some(volume) if !volume.has_file_system() => return Step::Report(Obstacle::Unreadable(volume)),
            Some(_) if !matches.iter().copied().any(is_mounted) => return Step::Unmount,
            Some(_) => {}
        }
    }

    // Some USB enclosures of one model share a serial number. A label tells their disks apart.
    let shares_serial = wanted.serial.is_some() && drives.len() > 1;
    if shares_serial && (wanted.label.is_none() || matches.is_empty()) {
        return Step::Report(Obstacle::SameSerial(drives.iter().map(|drive| &drive.whole).collect()));
    }

    match (drives.as_slice(), matches.as_slice()) {
        (_, [_]) if facts.mounted.is_some() => Step::Keep,
        (_, [volume]) => Step::Mount(volume),
        (_, [_, _, ..]) => Step::Report(Obstacle::Ambiguous(matches)),
        ([drive], []) if wanted.serial.is_some() => without_file_system(wanted, drive, facts.is_formatting),
        _ => Step::Report(Obstacle::Missing(facts.drives)),
    }
}

/// The step for the only disk with the entry's serial number, which has no matching file system.
fn without_file_system<'a>(wanted: &WantedDisk, drive: &'a Drive, is_formatting: bool) -> Step<'a> {
    let disk = &drive.whole;
    let not_empty = || Obstacle::NotEmpty(drive, wanted.label.clone());

    if drive.is_system {
        return Step::Report(Obstacle::System(disk));
    }
    if disk.signature.is_some() || !drive.partitions.is_empty() {
        return Step::Report(not_empty());
    }
    if !wanted.format {
        return Step::Report(Obstacle::Unformatted(disk));
    }

    match drive.bytes {
        Some(Bytes::Zeros) => Step::Format(disk),
        Some(Bytes::ZerosAtStart) if is_formatting => Step::Format(disk),
        Some(Bytes::ZerosAtStart | Bytes::Data) => Step::Report(not_empty()),
        Some(Bytes::Unreadable) | None => Step::Report(Obstacle::Unreadable(disk)),
    }
}

/// Describes a disk by what an entry can select, such as `/dev/sdb (serial A, ext4, label b)`.
fn describe(drive: &Drive) -> String {
    let mut parts: Vec<String> = drive.serial.iter().map(|serial| format!("serial {serial}")).collect();
    for volume in drive.volumes() {
        parts.extend(volume.signature.clone());
        parts.extend(volume.label.iter().map(|label| format!("label {label}")));
    }
    let parts = if parts.is_empty() { "no serial number".to_owned() } else { parts.join(", ") };
    printable(&format!("{} ({parts})", drive.whole.path))
}

impl Display for Obstacle<'_> {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let paths = |all: &[&Volume]| all.iter().map(|volume| volume.path.as_str()).collect::<Vec<_>>().join(" and ");
        match self {
            Obstacle::Missing(drives) => {
                let others: Vec<String> = drives.iter().filter(|drive| !drive.is_system).map(describe).collect();
                let others = if others.is_empty() { "no further disk".to_owned() } else { others.join(", ") };
                write!(f, "it is missing, and this machine has {others}; attach it, or run 'node-agent config edit'")
            }
            Obstacle::SameSerial(disks) => {
                write!(f, "{} have that serial number; remove one, or name a file system by 'label:'", paths(disks))
            }
            Obstacle::Ambiguous(volumes) => {
                write!(f, "{} match; remove one, or tell them apart by 'serial:' and 'label:'", paths(volumes))
            }
            Obstacle::System(disk) => write!(f, "{} has the system of a node; name another disk", disk.path),
            Obstacle::Unformatted(disk) => {
                write!(f, "{} has no file system; add 'format: true' with 'node-agent config edit'", disk.path)
            }
            Obstacle::NotEmpty(drive, label) => {
                let option = label.as_ref().map(|label| format!(" -L '{}'", label.replace('\'', "'\\''")));
                let erase = format!("mke2fs -F -t ext4{} {}", option.unwrap_or_default(), drive.whole.path);
                let disk = describe(drive);
                write!(
                    f,
                    "{disk} is not empty, and has no such ext4 or XFS; correct the entry, or lose its data: {erase}"
                )
            }
            Obstacle::Unreadable(volume) => {
                write!(f, "{} cannot be read; see 'initctl logs kernel-events'", volume.path)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `content` is empty, a signature, or `SIGNATURE:LABEL`.
    fn volume(name: &str, content: &str) -> Volume {
        let mut parts = content.split(':').filter(|part| !part.is_empty()).map(str::to_owned);
        Volume { path: format!("/dev/{name}"), number: name.to_owned(), signature: parts.next(), label: parts.next() }
    }

    /// A disk whose samples are zeros, with the contents of the whole disk and of its partitions.
    fn drive(name: &str, serial: &str, contents: &[&str]) -> Drive {
        let partitions = (1..).zip(&contents[1..]).map(|(n, content)| volume(&format!("{name}{n}"), content)).collect();
        let whole = volume(name, contents[0]);
        let serial = Some(serial.to_owned());
        Drive { whole, partitions, serial, is_system: false, bytes: Some(Bytes::Zeros) }
    }

    fn step(entry: &str, drives: &[Drive], mounted: Option<&str>, is_formatting: bool) -> String {
        let file = config::NodeYaml::parse(format!("disks: {{/data: {{{entry}}}}}").as_bytes());
        match next(&file.config.disks["/data"], Facts { drives, mounted, is_formatting }) {
            Step::Mount(volume) => format!("mount {}", volume.number),
            Step::Format(volume) => format!("format {}", volume.number),
            Step::Report(obstacle) => obstacle.to_string(),
            other => format!("{other:?}"),
        }
    }

    const FORMAT: &str = "serial: A, format: true";

    #[test]
    fn only_an_empty_disk_is_formatted_and_only_when_told() {
        let empty = || drive("sdb", "A", &[""]);
        let with = |bytes| Drive { bytes, ..empty() };
        assert_eq!(step(FORMAT, &[drive("sda", "B", &[""]), empty()], None, false), "format sdb");

        for is_formatting in [false, true] {
            for (entry, drives, said) in [
                ("serial: A", vec![empty()], "add 'format: true'"),
                ("label: a", vec![empty()], "is missing, and this machine has /dev/sdb (serial A)"),
                (FORMAT, vec![Drive { serial: None, ..empty() }], "is missing"),
                (FORMAT, vec![empty(), drive("sdc", "A", &[""])], "/dev/sdb and /dev/sdc have that serial"),
                (FORMAT, vec![empty(), drive("sdc", "A", &["ext4"])], "have that serial"),
                (FORMAT, vec![Drive { is_system: true, ..empty() }], "has the system"),
                (FORMAT, vec![drive("sdb", "A", &["gpt"])], "not empty"),
                (FORMAT, vec![drive("sdb", "A", &["", ""])], "not empty"),
                (FORMAT, vec![drive("sdb", "A", &["crypto_LUKS"])], "(serial A, crypto_LUKS) is not empty"),
                (FORMAT, vec![drive("sdb", "A", &["xfs"])], "mount sdb"),
                ("serial: A, label: a, format: true", vec![drive("sdb", "A", &["ext4:b"])], "-L 'a' /dev/sdb"),
                (FORMAT, vec![with(Some(Bytes::Data))], "not empty"),
                (FORMAT, vec![with(Some(Bytes::Unreadable))], "cannot be read"),
                (FORMAT, vec![with(None)], "cannot be read"),
            ] {
                let found = step(entry, &drives, None, is_formatting);
                assert!(found.contains(said), "{entry} {drives:?}: {found}");
            }
        }
    }

    #[test]
    fn only_a_recorded_format_is_begun_again() {
        let half = [Drive { bytes: Some(Bytes::ZerosAtStart), ..drive("sdb", "A", &[""]) }];
        assert_eq!(step(FORMAT, &half, None, true), "format sdb");
        let text = step(FORMAT, &half, None, false);
        assert!(text.contains("not empty"), "{text}");
        let text = step("serial: A", &half, None, true);
        assert!(text.contains("has no file system"), "{text}");
    }

    #[test]
    fn exactly_one_file_system_is_mounted() {
        let system = Drive { is_system: true, ..drive("sda", "S", &["gpt", "vfat", "vfat", "ext4:data"]) };
        let drives = [
            system,
            drive("sdb", "A", &["gpt", "vfat", "ext4:data"]),
            drive("sdc", "B", &["gpt", "xfs:twin", "ext4:c"]),
            drive("sdd", "C", &["ext4:twin"]),
            drive("sde", "C", &["ext4:e"]),
        ];

        for (entry, mounted, said) in [
            ("label: data", None, "mount sdb2"),
            ("serial: A", None, "mount sdb2"),
            ("serial: S", None, "has the system"),
            ("serial: B", None, "/dev/sdc1 and /dev/sdc2 match"),
            ("label: twin", None, "/dev/sdc1 and /dev/sdd match"),
            ("serial: B, label: twin", None, "mount sdc1"),
            ("serial: C, label: e", None, "mount sde"),
            ("label: data", Some("sdb2"), "Keep"),
            // The second disk has come late.
            ("label: twin", Some("sdd"), "/dev/sdc1 and /dev/sdd match"),
            ("label: e", Some("sdb2"), "Unmount"),
            ("label: e", Some("sdf"), "Detach"),
            ("label: e", Some("sdb"), "cannot be read"),
        ] {
            let found = step(entry, &drives, mounted, false);
            assert!(found.contains(said), "{entry}: {found}");
        }
    }
}
