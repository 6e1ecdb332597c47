//! `install:`, with which a machine that runs from a USB stick moves to its internal disk. It is never stored below
//! `roles.capabilities`, because the owner must be able to see on a used stick whether that stick still erases a disk.

use serde::ser::SerializeMap;
use serde::{Serialize, Serializer};

use crate::Invalid;
use crate::disks::{self, WantedDisks};
use crate::document::Kind;
use crate::reader::{Field, Reader};

/// The value of `install`: a word, or `{serial: SERIAL, erase: BOOLEAN}`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Install {
    pub permission: Permission,
    /// The serial number of the disk; `None` for the only internal one.
    pub serial: Option<String>,
}

impl Serialize for Install {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        let Some(serial) = &self.serial else { return to.serialize_str(self.permission.word()) };

        let mut map = to.serialize_map(None)?;
        map.serialize_entry("serial", serial)?;
        if self.permission == Permission::Erase {
            map.serialize_entry("erase", &true)?;
        }
        map.end()
    }
}

/// Reads the key. With any mistake it is left out, because the rest of it might allow the loss of another disk.
pub(super) fn read(reader: &mut Reader, field: &Field, data_disks: &WantedDisks) -> Option<Install> {
    if !field.node.is_some_and(|node| matches!(node.kind, Kind::Map(_))) {
        return Some(Install { permission: reader.parsed(field, Permission::parse)?, serial: None });
    }

    let mistakes_before = reader.count_all();
    let keys = reader.fields(field, &["serial", "erase"]);
    let serial = reader.parsed(&keys.get("serial"), disks::serial);
    let erases = reader.boolean(&keys.get("erase")) == Some(true);
    if reader.count_all() != mistakes_before {
        return None;
    }

    let serial = reader.check(field, system_disk(serial, data_disks))?;
    Some(Install { permission: if erases { Permission::Erase } else { Permission::IfEmpty }, serial: Some(serial) })
}

/// The serial number, if it is given, and not that of a data disk.
fn system_disk(serial: Option<String>, data_disks: &WantedDisks) -> Result<String, Invalid> {
    let serial = serial.ok_or_else(|| Invalid::new("it names no disk", "write 'serial:' below it"))?;
    match data_disks.iter().find(|(_, disk)| disk.serial.as_ref() == Some(&serial)) {
        Some((point, _)) => Err(Invalid::new(format!("that is the disk of {point} in disks"), "name another disk")),
        None => Ok(serial),
    }
}

/// What the install may do to the disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Permission {
    /// It takes only an empty disk.
    IfEmpty,
    /// It overwrites the data of one disk. The install then replaces it by [`Permission::IfEmpty`].
    Erase,
}

impl Permission {
    /// Its value in node.yaml.
    pub const fn word(self) -> &'static str {
        match self {
            Permission::IfEmpty => "if-empty",
            Permission::Erase => "erase",
        }
    }

    fn parse(text: &str) -> Result<Permission, Invalid> {
        let found = [Permission::IfEmpty, Permission::Erase].into_iter().find(|it| it.word() == text);
        found.ok_or_else(|| {
            Invalid::new("neither if-empty nor erase", "write erase only if the disk's data may be lost")
        })
    }
}

#[cfg(test)]
mod tests {
    use super::{Install, Permission};
    use crate::NodeYaml;
    use crate::shared_config::{Layer, effective};

    #[test]
    fn only_the_word_erase_in_a_machines_own_file_erases() {
        for permission in [Permission::IfEmpty, Permission::Erase] {
            let config = NodeYaml::parse(format!("install: {}", permission.word()).as_bytes()).config;
            assert_eq!(
                NodeYaml::parse(config.text().unwrap().as_bytes()).config.install,
                Some(Install { permission, serial: None })
            );
        }

        for word in ["true", "yes", "/dev/sda", "[erase]", "{erase: false}", "if-emty"] {
            let file = NodeYaml::parse(format!("install: {word}").as_bytes());
            assert_eq!(file.config.install, None, "{word}");
            assert!(!file.mistakes[0].invalidates(), "{word}");
        }
        assert_eq!(NodeYaml::parse(&effective(b"", Some(&Layer::new("install: erase")))).config.install, None);
    }

    #[test]
    fn a_disk_is_named_by_its_serial_number() {
        for (text, permission) in [
            ("install: {serial: 007}", Permission::IfEmpty),
            ("\u{feff}install:\r\n  serial: '007'\r\n  erase: true\r\n", Permission::Erase),
        ] {
            let config = NodeYaml::parse(text.as_bytes()).config;
            assert_eq!(config.install, Some(Install { permission, serial: Some("007".to_owned()) }));
            assert_eq!(NodeYaml::parse(config.text().unwrap().as_bytes()).config.install, config.install);
        }

        for text in [
            "install: {erase: true}",
            "install: {serail: A, erase: true}",
            "install: {serial: A, erase: perhaps}",
            "install: {serial: A, label: a}",
            "install: {serial: /dev/sda}",
            "install: {serial: A}\ndisks: {/data/a: {serial: A}}",
        ] {
            let file = NodeYaml::parse(text.as_bytes());
            assert_eq!(file.config.install, None, "{text}");
            assert!(file.mistakes[0].key.starts_with("install"), "{text}");
            assert!(!file.mistakes[0].invalidates(), "{text}");
        }
    }
}
