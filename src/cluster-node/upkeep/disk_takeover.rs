//! Decides what becomes of the files in a mount point that gets a new disk. The disk is never mounted over them: they
//! stay in use until a boot moves them to the disk.
//!
//! ```text
//! new --boot, copy, sync--> copied --rename, delete the originals, mount--> established
//! ```
//!
//! The originals are the current files until the record says that they are copied, so a power cut before that only
//! repeats the copy.
//!
//! An entry of `disks` in node.yaml that a boot finds without a record is *unknown*. An older image may have used that
//! disk, and the files under the mount point are then outdated. So such a disk counts as new only if it is empty.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use config::disks::{WantedDisk, WantedDisks};

/// How an entry names its disk, such as `serial A, label b`.
pub fn name(wanted: &WantedDisk) -> String {
    let mut parts = Vec::new();
    if let Some(serial) = &wanted.serial {
        parts.push(format!("serial {serial}"));
    }
    if let Some(label) = &wanted.label {
        parts.push(format!("label {label}"));
    }
    parts.join(", ")
}

/// How far a disk has taken its mount point over.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Stage {
    /// The entry has no record.
    Unknown,
    /// The current files are those on the data partition.
    New,
    /// The disk has a complete copy of them.
    Copied,
    /// The disk was mounted, and has the current files.
    Established,
}

impl Stage {
    /// Whether the files on the data partition may be the current ones.
    pub fn may_be_new(self) -> bool {
        matches!(self, Stage::Unknown | Stage::New)
    }
}

/// The last disk of each mount point, by its name in node.yaml, and its stage.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub struct Takeovers(BTreeMap<String, (String, Stage)>);

impl Takeovers {
    /// Forgets the finished copies whose disks node.yaml no longer names at this boot. Their originals are not
    /// protected from writes, so the copies may become outdated.
    pub fn boot(&mut self, wanted: &WantedDisks) {
        self.0.retain(|point, (known, stage)| {
            *stage != Stage::Copied || wanted.get(point).is_some_and(|disk| name(disk) == *known)
        });
    }

    /// The stage of an entry of node.yaml.
    pub fn stage(&self, point: &str, disk: &WantedDisk) -> Stage {
        match self.0.get(point) {
            Some((known, stage)) if *known == name(disk) => *stage,
            _ => Stage::Unknown,
        }
    }

    pub fn set(&mut self, point: &str, disk: &WantedDisk, stage: Stage) {
        self.0.insert(point.to_owned(), (name(disk), stage));
    }
}

#[cfg(test)]
mod tests {
    use super::{Stage, Takeovers, WantedDisks};

    fn disks(label: &str) -> WantedDisks {
        config::NodeYaml::parse(format!("disks: {{/data: {{label: {label}}}}}").as_bytes()).config.disks
    }

    #[test]
    fn a_boot_with_another_disk_forgets_a_copied_stage_but_not_an_established_one() {
        for (stage, label, after) in [
            (Stage::Copied, "a", Stage::Copied),
            (Stage::Copied, "b", Stage::Unknown),
            (Stage::Established, "b", Stage::Established),
        ] {
            let mut record = Takeovers::default();
            record.set("/data", &disks("a")["/data"], stage);
            record.boot(&disks(label));
            assert_eq!(["a", "b"].map(|it| record.stage("/data", &disks(it)["/data"])), [after, Stage::Unknown]);
        }
    }
}
