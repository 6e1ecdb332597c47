//! `disks:` of node.yaml: the further disks that a machine mounts, by mount point.

use std::collections::BTreeMap;
use std::path::Path;

use serde::Serialize;

use crate::Invalid;
use crate::document::Kind;
use crate::reader::{Field, Reader};

/// The directories outside of `/var` that a machine keeps on its data partition.
pub const KEPT_DIRECTORIES: [&str; 4] = ["/mnt", "/opt", "/srv", "/data"];
/// These are kept too, but are no place for a disk.
pub const KEPT_HOMES: [&str; 2] = ["/home", "/root"];
/// A disk at or below one of these would hide the state of the node or of k3s.
const RESERVED_DIRECTORIES: [&str; 4] = ["/var/lib/cluster-os", "/var/lib/rancher", "/var/lib/kubelet", "/var/lib/cni"];
pub const LOCAL_PATH_DIRECTORY: &str = "/var/lib/rancher/k3s/storage";
/// The size of a label of ext4. XFS has 12 bytes.
const MAX_LABEL_BYTES: usize = 16;

/// The disks by their mount points, which are normalised, and none of which is below another.
pub type WantedDisks = BTreeMap<String, WantedDisk>;

/// One entry of `disks:`. It has a serial number, a label, or both. A disk must match each of those that is given.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct WantedDisk {
    /// The serial number of the disk.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub serial: Option<String>,
    /// The label of the file system.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub label: Option<String>,
    /// Whether the disk gets ext4 if it is empty. This needs a serial number.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub format: bool,
}

/// Reads the section. An entry with any mistake is left out, because the rest of it might match another disk.
pub(super) fn read(reader: &mut Reader, section: &Field) -> WantedDisks {
    let mut disks = WantedDisks::new();
    if section.node.is_some_and(|node| !matches!(node.kind, Kind::Map(_))) {
        let remedy = "write a line such as '/mnt/media: {label: media}' for each disk";
        reader.report(section, Invalid::new("not mount points with disks", remedy));
    }

    for entry in section.entries() {
        let field = section.child(&entry.key);
        let mistakes_before = reader.count();
        let point = reader.check(&field, mount_point(&entry.key));
        let keys = reader.fields(&field, &["serial", "label", "format"]);
        let disk = WantedDisk {
            serial: reader.parsed(&keys.get("serial"), serial),
            label: reader.parsed(&keys.get("label"), label),
            format: reader.boolean(&keys.get("format")).unwrap_or(false),
        };

        let Some(point) = point else { continue };
        if reader.count() != mistakes_before {
            continue;
        }
        if reader.check(&field, check_entry(&point, &disk, &disks)).is_some() {
            disks.insert(point, disk);
        }
    }

    disks
}

/// Checks an entry as a whole, and against the earlier ones.
fn check_entry(point: &str, disk: &WantedDisk, earlier: &WantedDisks) -> Result<(), Invalid> {
    if disk.serial.is_none() && disk.label.is_none() {
        return Err(Invalid::new("it names no disk", "write 'serial:' or 'label:' below it"));
    }
    if disk.format && disk.serial.is_none() {
        return Err(Invalid::new("an empty disk has no label to find it by", "add 'serial:', or remove 'format:'"));
    }

    for (other_point, other) in earlier {
        if Path::new(point).starts_with(other_point) || Path::new(other_point).starts_with(point) {
            return Err(Invalid::new(format!("it overlaps {other_point}"), "choose another mount point"));
        }
        let may_be_same = |a: &Option<String>, b: &Option<String>| a.is_none() || b.is_none() || a == b;
        let is_same_disk = disk.serial.is_some() && disk.serial == other.serial;
        let is_same_label = disk.label.is_some() && disk.label == other.label;
        let either_formats = disk.format || other.format;
        let clashes_by_serial = is_same_disk && (either_formats || may_be_same(&disk.label, &other.label));
        let clashes_by_label = is_same_label && may_be_same(&disk.serial, &other.serial);
        if clashes_by_serial || clashes_by_label {
            return Err(Invalid::new(format!("{other_point} has this disk already"), "remove one of the two"));
        }
    }

    Ok(())
}

/// Normalises a mount point. Fails if no disk may be mounted there.
pub fn mount_point(text: &str) -> Result<String, Invalid> {
    let point = text.trim_suffix('/');
    if !point.strip_prefix('/').is_some_and(|rest| rest.split('/').all(is_path_component)) {
        return Err(Invalid::new("not a mount point", "write a path of letters, digits and ._-, such as /mnt/media"));
    }

    let is_in = |directory: &&str| Path::new(point).starts_with(directory);
    if RESERVED_DIRECTORIES.iter().any(is_in) && !is_in(&LOCAL_PATH_DIRECTORY) {
        let remedy = format!("the volumes of k3s are in {LOCAL_PATH_DIRECTORY}");
        return Err(Invalid::new("a disk there would hide the state of the node", remedy));
    }
    if !KEPT_DIRECTORIES.iter().any(is_in) && !point.starts_with("/var/lib/") {
        return Err(Invalid::new(
            "no disk can be mounted there",
            "choose a path in /mnt, /opt, /srv, /data or /var/lib",
        ));
    }

    Ok(point.to_owned())
}

fn is_path_component(part: &str) -> bool {
    !matches!(part, "" | "." | "..") && part.chars().all(|letter| letter.is_alphanumeric() || "._-".contains(letter))
}

fn name(text: &str) -> Result<String, Invalid> {
    match text.trim() {
        "" => Err(Invalid::new("empty", "write a value, or remove the key")),
        name if name.contains(char::is_control) => Err("it has a control character".into()),
        name => Ok(name.to_owned()),
    }
}

pub(crate) fn serial(text: &str) -> Result<String, Invalid> {
    if text.starts_with("/dev/") {
        let remedy = "write its serial number; 'node-agent status' lists them while an entry matches no disk";
        return Err(Invalid::new("a device's name, which may change at each boot", remedy));
    }
    name(text)
}

fn label(text: &str) -> Result<String, Invalid> {
    let label = name(text)?;
    match label.len() {
        ..=MAX_LABEL_BYTES => Ok(label),
        bytes => Err(format!("{bytes} bytes, and a label has at most {MAX_LABEL_BYTES}").into()),
    }
}

#[cfg(test)]
mod tests {
    use crate::{NodeYaml, Part, joined};

    #[test]
    fn entries_are_read_and_written_back_as_they_are_spelt() {
        let file = NodeYaml::parse(
            b"disks:\n  /data/: {label: no}\n  /var/lib/rancher/k3s/storage: {serial: 007, format: true}\n  \
              /mnt/a: {serial: 1e5, label: a}\n  /mnt/ab: {serial: 1e5, label: b}\n",
        );

        assert_eq!(joined(&file.mistakes), "");
        let disks = &file.config.disks;
        assert_eq!(disks["/data"].label.as_deref(), Some("no"));
        assert_eq!(disks["/var/lib/rancher/k3s/storage"].serial.as_deref(), Some("007"));
        assert_eq!(&NodeYaml::parse(file.config.text().unwrap().as_bytes()).config.disks, disks);
        assert!(NodeYaml::parse(b"disks: {}").mistakes.is_empty());
    }

    #[test]
    fn a_mistake_drops_only_its_own_entry() {
        for (entry, start) in [
            ("/mnt/b:", "disks./mnt/b: it names no disk; write"),
            ("/mnt/b: sdb", "disks./mnt/b: not keys with values"),
            ("/mnt/b: {label: b, format: true}", "disks./mnt/b: an empty disk has no label"),
            ("/mnt/b: {serial: b, format: ext4}", "disks./mnt/b.format: neither true nor false"),
            ("/mnt/b: {serial: b, lable: c}", "disks./mnt/b.lable: unknown key"),
            ("/mnt/b: {serial: ' ', format: true}", "disks./mnt/b.serial: empty"),
            ("/mnt/b: {serial: /dev/sdb}", "disks./mnt/b.serial: a device's name"),
            ("/mnt/b: {label: seventeen-letters}", "disks./mnt/b.label: 17 bytes"),
            ("/mnt/b: {serial: A, label: b}", "disks./mnt/b: /mnt/a has this disk already"),
            ("/mnt/b: {label: a}", "disks./mnt/b: /mnt/a has this disk already"),
            ("/mnt/a/b: {label: b}", "disks./mnt/a/b: it overlaps /mnt/a"),
            ("/mnt: {label: b}", "disks./mnt: it overlaps /mnt/a"),
            ("/mnt/../etc: {label: b}", "disks./mnt/../etc: not a mount point"),
            ("media: {label: b}", "disks.media: not a mount point"),
            ("/var/lib: {label: b}", "disks./var/lib: no disk can be mounted there"),
            ("/database: {label: b}", "disks./database: no disk can be mounted there"),
            ("/var/lib/rancher/k3s: {label: b}", "disks./var/lib/rancher/k3s: a disk there would hide"),
        ] {
            let text = format!("disks:\n  /mnt/a: {{serial: A, label: a, format: true}}\n  {entry}\n");
            let file = NodeYaml::parse(text.as_bytes());

            let found = joined(&file.mistakes_in(Part::Disks));
            assert!(found.starts_with(&format!("line 3: {start}")), "{entry}: {found}");
            assert_eq!(file.mistakes.len(), 1, "{entry}");
            assert_eq!(file.config.disks.len(), 1, "{entry}");
        }

        let list = NodeYaml::parse(b"disks:\n- label: a\n");
        let message = joined(&list.mistakes);
        assert!(message.starts_with("line 1: disks: not mount points with disks; write a line such"), "{message}");
    }
}
