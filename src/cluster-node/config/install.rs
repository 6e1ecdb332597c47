//! `install:`, with which a machine that runs from a USB stick moves to its internal disk. It is never stored below
//! `roles.capabilities`, because the owner must be able to see on a used stick whether that stick still erases a disk.

use serde::Serialize;

use crate::Invalid;

/// What the install may do to the disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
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

    pub(crate) fn parse(text: &str) -> Result<Permission, Invalid> {
        let found = [Permission::IfEmpty, Permission::Erase].into_iter().find(|it| it.word() == text);
        found.ok_or_else(|| {
            Invalid::new("neither if-empty nor erase", "write erase only if the disk's data may be lost")
        })
    }
}

#[cfg(test)]
mod tests {
    use super::Permission;
    use crate::NodeYaml;
    use crate::shared_config::{Layer, effective};

    #[test]
    fn only_the_word_erase_in_a_machines_own_file_erases() {
        for permission in [Permission::IfEmpty, Permission::Erase] {
            let config = NodeYaml::parse(format!("install: {}", permission.word()).as_bytes()).config;
            assert_eq!(NodeYaml::parse(config.text().unwrap().as_bytes()).config.install, Some(permission));
        }

        for word in ["true", "yes", "/dev/sda", "[erase]", "{erase: false}", "if-emty"] {
            let file = NodeYaml::parse(format!("install: {word}").as_bytes());
            assert_eq!(file.config.install, None, "{word}");
            assert!(!file.mistakes[0].invalidates(), "{word}");
        }
        assert_eq!(NodeYaml::parse(&effective(b"", Some(&Layer::new("install: erase")))).config.install, None);
    }
}
