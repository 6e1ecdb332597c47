//! What a node has found out that its owner should hear of. Its summary carries the findings to the sender of alerts.

use serde::{Deserialize, Serialize};

use base::text::printable;

/// Length limits of a kind, of a key and of a text, in characters.
const MAX_KIND_CHARS: usize = 20;
pub(super) const MAX_KEY_CHARS: usize = 80;
const MAX_TEXT_CHARS: usize = 300;

/// The subject of a finding.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Kind {
    /// A member is off, or cannot be reached.
    Missing,
    /// A member fails its health check, or does not answer.
    Unhealthy,
    /// A member has joined.
    NewMember,
    /// A guest was added.
    NewGuest,
    /// A file system is nearly full.
    DiskFull,
    /// A disk fails its SMART check.
    Smart,
    /// Certificates expire.
    Certificates,
    /// The image is old.
    OldImage,
    /// An image or a configuration was rolled back.
    Rollback,
    /// An upgrade is available, is blocked, or has ended.
    Upgrade,
    /// The shared configuration is refused, or has forked.
    Config,
    /// A kind of a later version. It keeps its name, so that the journals of both versions are equal.
    #[serde(untagged)]
    Other(String),
}

/// A lasting fault, or a one-time event.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct Finding {
    /// Its subject.
    pub kind: Kind,
    /// Identifies it within its kind, such as a mount point or a version. The text may change while the key stays.
    pub key: String,
    /// An event is reported once and at once. A fault is reported when it has lasted, and again when it has ended.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_event: bool,
    /// Whether it concerns the whole cluster. It is then reported once, however many nodes have it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_cluster_wide: bool,
    /// The problem and what to do, as `PROBLEM; REMEDY`. The alert puts the node's name before it.
    pub text: String,
}

impl Finding {
    /// A fault, which the node lists for as long as it lasts.
    pub fn fault(kind: Kind, key: impl Into<String>, text: impl Into<String>) -> Finding {
        Finding { kind, key: key.into(), is_event: false, is_cluster_wide: false, text: text.into() }.sanitized()
    }

    /// An event, which the node lists for a day or longer, also after a reboot. Each occurrence needs its own key.
    pub fn event(kind: Kind, key: impl Into<String>, text: impl Into<String>) -> Finding {
        Finding { is_event: true, ..Finding::fault(kind, key, text) }
    }

    /// Marks it as a matter of the whole cluster.
    #[must_use]
    pub fn cluster_wide(self) -> Finding {
        Finding { is_cluster_wide: true, ..self }
    }

    /// Shortens the texts, and replaces their control characters.
    #[must_use]
    pub fn sanitized(self) -> Finding {
        let kind =
            if let Kind::Other(name) = &self.kind { Kind::Other(short(name, MAX_KIND_CHARS)) } else { self.kind };
        Finding { kind, key: short(&self.key, MAX_KEY_CHARS), text: short(&self.text, MAX_TEXT_CHARS), ..self }
    }
}

pub(super) fn short(text: &str, max_chars: usize) -> String {
    printable(text).chars().take(max_chars).collect()
}
