//! The SSH keys of the newest verified version. They are applied at once, whatever becomes of its other settings.
//!
//! node.yaml gets a copy of the keys, and their [`Origin`]. node.yaml is on another partition than the versions. So a
//! machine that has lost the versions, or could not store them, returns neither to a removed key nor to an older
//! version.

use serde::{Deserialize, Serialize};

use super::link::{Digest, Hex, Link};
use base::text;
use config::{NodeYaml, inherited, shared_config};

/// The version from which SSH keys come.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct Origin {
    pub cluster: String,
    pub serial: u64,
    /// Its digest.
    pub digest: Digest,
}

impl Origin {
    /// The origin of the keys of a version.
    pub fn of(link: &Link) -> Origin {
        Origin { cluster: link.statement.cluster.clone(), serial: link.statement.serial, digest: link.digest() }
    }

    /// The origin that a node.yaml records.
    pub fn recorded(own: &[u8]) -> Option<Origin> {
        let mark = inherited::keys_origin(own)?;
        let (name, cluster) = mark.split_once(' ')?;
        let (serial, digest) = name.split_once('-')?;
        Some(Origin { cluster: cluster.to_owned(), serial: serial.parse().ok()?, digest: Hex(text::from_hex(digest)?) })
    }

    pub fn full_name(&self) -> String {
        format!("{}-{}", self.serial, self.digest)
    }
}

/// The SSH keys of a version.
#[derive(Clone, PartialEq, Eq, Deserialize, Serialize)]
pub struct SharedKeys {
    pub origin: Origin,
    /// The lines for `authorized_keys`.
    pub lines: Vec<String>,
}

impl SharedKeys {
    /// The node.yaml `own` with these keys; `None` if it has them, or cannot take them.
    pub fn replacing(&self, own: &[u8]) -> Option<Vec<u8>> {
        let has_them = |content: &[u8]| NodeYaml::parse(content).login.keys == self.lines;
        if has_them(own) {
            return None;
        }

        let edited = shared_config::with_keys(own, &self.lines)?;
        has_them(&edited).then_some(edited)
    }

    /// The node.yaml `own` with these keys and their origin; `None` if that changes nothing.
    pub fn mirrored(&self, own: &[u8]) -> Option<Vec<u8>> {
        let replaced = self.replacing(own);
        let content = replaced.as_deref().unwrap_or(own);
        let file = NodeYaml::parse(content);
        if file.login.keys != self.lines || Origin::recorded(content).as_ref() == Some(&self.origin) {
            return replaced;
        }

        let origin = format!("{} {}", self.origin.full_name(), self.origin.cluster);
        match inherited::with_keys_origin(content, &origin) {
            Some(marked) if NodeYaml::parse(&marked).mistakes.len() == file.mistakes.len() => Some(marked),
            _ => replaced,
        }
    }
}
