//! One finding, and its JSON.

use std::fmt::{self, Display};

use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use crate::key::{SEPARATOR, key_of, split};
use crate::kind::Kind;
use base::text::printable;

/// The length limit of a key. Nodes of 0.2.0 cut a longer one.
pub const MAX_KEY_CHARS: usize = 80;
/// The limits of a finding that goes to another node. It then fits into a datagram, and into a post.
const MAX_KIND_CHARS: usize = 20;
const MAX_MESSAGE_BYTES: usize = 900;
const MAX_REMEDY_BYTES: usize = 500;
const MAX_PEERS: usize = 12;

/// What follows from a finding, from the least to the most severe.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Severity {
    /// It is shown, but not posted as an alert: it is intended, ends by itself, or is posted in another way.
    Note,
    /// It is shown and posted, and the node is healthy.
    #[default]
    Warning,
    /// The node cannot do its job, so `node-agent status --check` fails too.
    Error,
}

impl Severity {
    /// Its name in JSON and in metrics.
    pub const fn word(self) -> &'static str {
        match self {
            Severity::Note => "note",
            Severity::Warning => "warning",
            Severity::Error => "error",
        }
    }
}

/// A lasting fault, or a one-time event. It is displayed as `TEXT; REMEDY`.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(from = "Json", into = "Json")]
pub struct Finding {
    pub kind: Kind,
    /// Identifies it within its kind, such as a mount point or a unit. The text may change while the key stays.
    pub key: String,
    pub severity: Severity,
    /// What is wrong. It begins with a short [`title`].
    pub text: String,
    /// What to do; empty if the text says it.
    pub remedy: String,
    /// Whether it is a one-time event, which is posted once, without delay. Otherwise it is a fault, which is posted
    /// when it has lasted for a while, and again when it has ended.
    pub is_event: bool,
    /// Whether it concerns the whole cluster. It is then posted once, however many nodes have it.
    pub is_cluster_wide: bool,
    /// Whether the node only waits for a step that is under way. Such an error fails the health check like any other,
    /// but the status labels it `waiting` instead of `wrong`.
    pub is_waiting: bool,
    /// The members whose faults would explain this finding. It is not posted while each of those members has an alert
    /// itself.
    pub peers: Vec<String>,
}

impl Finding {
    /// Creates a fault. Mutes and alerts are stored by `kind` and `key`, so a key must not change once it is released.
    /// `remedy` may be empty.
    pub fn new(
        severity: Severity,
        kind: Kind,
        key: impl AsRef<str>,
        text: impl Display,
        remedy: impl Display,
    ) -> Finding {
        Finding {
            is_cluster_wide: kind.is_of_kubernetes(),
            kind,
            key: short_key(key.as_ref()),
            severity,
            text: text.to_string(),
            remedy: remedy.to_string(),
            is_event: false,
            is_waiting: false,
            peers: Vec::new(),
        }
    }

    pub fn error(kind: Kind, key: impl AsRef<str>, text: impl Display, remedy: impl Display) -> Finding {
        Finding::new(Severity::Error, kind, key, text, remedy)
    }

    pub fn warning(kind: Kind, key: impl AsRef<str>, text: impl Display, remedy: impl Display) -> Finding {
        Finding::new(Severity::Warning, kind, key, text, remedy)
    }

    pub fn note(kind: Kind, key: impl AsRef<str>, text: impl Display, remedy: impl Display) -> Finding {
        Finding::new(Severity::Note, kind, key, text, remedy)
    }

    /// An event, which the node lists for a day or longer, also after a reboot. Each occurrence needs its own key.
    pub fn event(kind: Kind, key: impl AsRef<str>, text: impl Display, remedy: impl Display) -> Finding {
        Finding { is_event: true, ..Finding::warning(kind, key, text, remedy) }
    }

    /// Creates a fault from a whole message: one that is worded elsewhere, or that quotes an error with its own remedy.
    /// The remedy is what follows the first `"; "`.
    pub fn from_message(severity: Severity, kind: Kind, key: impl AsRef<str>, message: impl Display) -> Finding {
        let message = message.to_string();
        let (text, remedy) = split(&message);
        Finding::new(severity, kind, key, text, remedy)
    }

    #[must_use]
    pub fn with_peers(self, peers: impl IntoIterator<Item = String>) -> Finding {
        Finding { peers: peers.into_iter().collect(), ..self }
    }

    #[must_use]
    pub fn with_severity(self, severity: Severity) -> Finding {
        Finding { severity, ..self }
    }

    /// Marks it as a matter of the whole cluster.
    #[must_use]
    pub fn cluster_wide(self) -> Finding {
        Finding { is_cluster_wide: true, ..self }
    }

    /// Marks it as a step that is under way.
    #[must_use]
    pub fn waiting(self) -> Finding {
        Finding { is_waiting: true, ..self }
    }

    /// Whether it fails the health check.
    pub fn is_error(&self) -> bool {
        self.severity == Severity::Error
    }

    /// Whether it is shown as a warning. The result of an upgrade is not: the status has its own lines for that.
    pub fn is_warning(&self) -> bool {
        let is_upgrade_result = self.is_event && matches!(self.kind, Kind::Upgrade | Kind::Rollback);
        !self.is_error() && !is_upgrade_result
    }

    /// Replaces control characters, and shortens the finding so that it can be sent to another node. The text is cut to
    /// fit beside the remedy.
    #[must_use]
    pub fn sanitized(self) -> Finding {
        let kind = Kind::from(printable(self.kind.word()).chars().take(MAX_KIND_CHARS).collect::<String>());
        let remedy = shortened(&self.remedy, MAX_REMEDY_BYTES);
        let text = shortened(&self.text, MAX_MESSAGE_BYTES - remedy.len());
        let peers = self.peers.iter().take(MAX_PEERS).map(|name| shortened(name, MAX_KEY_CHARS)).collect();
        Finding { kind, key: short_key(&self.key), text, remedy, peers, ..self }
    }
}

impl Display for Finding {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let separator = if self.remedy.is_empty() { "" } else { SEPARATOR };
        write!(out, "{}{separator}{}", self.text, self.remedy)
    }
}

/// The title of a finding with this message. A text names the fault first, and then its details or its effect.
pub fn title(message: &str) -> &str {
    let end = [": ", SEPARATOR, ", so "].iter().filter_map(|separator| message.find(separator)).min();
    end.and_then(|end| message.get(..end)).unwrap_or(message)
}

/// `key` within [`MAX_KEY_CHARS`]. A longer one ends in a digest, so that different keys stay different.
pub fn short_key(key: &str) -> String {
    let key = printable(key);
    if key.chars().count() <= MAX_KEY_CHARS {
        return key;
    }

    // The first four bytes of the SHA-256, as a big-endian number.
    let digest = Sha256::digest(&key).iter().take(4).fold(0, |digest, byte| digest << 8 | u32::from(*byte));
    let end = format!("-{digest:08x}");
    key.chars().take(MAX_KEY_CHARS - end.len()).chain(end.chars()).collect()
}

fn shortened(text: &str, max_bytes: usize) -> String {
    let text = printable(text);
    if text.len() <= max_bytes {
        return text;
    }

    let kept = text.char_indices().take_while(|(at, letter)| at + letter.len_utf8() + "...".len() <= max_bytes);
    kept.map(|(_, letter)| letter).chain("...".chars()).collect()
}

/// The JSON form of a [`Finding`]. As in released versions, `text` is the whole message, and `remedy` repeats its end.
#[derive(Deserialize, Serialize)]
struct Json {
    #[serde(alias = "subsystem")]
    kind: Kind,
    key: Option<String>,
    #[serde(default)]
    severity: Severity,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_event: bool,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_cluster_wide: bool,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_waiting: bool,
    text: String,
    remedy: Option<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    peers: Vec<String>,
}

impl From<Finding> for Json {
    fn from(finding: Finding) -> Json {
        let text = finding.to_string();
        let Finding { kind, key, severity, remedy, is_event, is_cluster_wide, is_waiting, peers, .. } = finding;
        Json {
            kind,
            key: Some(key),
            severity,
            is_event,
            is_cluster_wide,
            is_waiting,
            text,
            remedy: Some(remedy),
            peers,
        }
    }
}

impl From<Json> for Finding {
    fn from(Json { kind, key, severity, is_event, is_cluster_wide, is_waiting, text, remedy, peers }: Json) -> Finding {
        // An older version may send no key, and no remedy.
        let from_text = Finding::from_message(severity, kind, key_of(&text), &text);
        let mut finding = Finding { is_event, is_cluster_wide, is_waiting, peers, ..from_text };
        if let Some(key) = key {
            finding.key = key;
        }

        if let Some(remedy) = remedy
            && let Some(start) = text.strip_suffix(&format!("{SEPARATOR}{remedy}"))
        {
            finding.text = start.to_owned();
            finding.remedy = remedy;
        }
        finding
    }
}

#[cfg(test)]
mod tests {
    use super::{Finding, Kind, MAX_MESSAGE_BYTES};

    #[test]
    fn a_long_text_leaves_the_remedy_whole() {
        let finding = Finding::error(Kind::Unit, "web", "🚀; \n".repeat(999), "see its log").sanitized();
        assert!(finding.text.len() < MAX_MESSAGE_BYTES, "{}", finding.text.len());
        assert!(finding.to_string().ends_with("...; see its log"), "{finding}");
        assert_eq!(finding.clone().sanitized(), finding);
    }

    #[test]
    fn the_json_has_the_whole_message_as_its_text() {
        let finding = Finding::error(Kind::Unit, "a", "a; b", "c");
        let json = serde_json::to_value(&finding).unwrap();
        assert_eq!(json["text"].as_str(), Some("a; b; c"));
        assert_eq!(json["remedy"].as_str(), Some("c"));
        assert_eq!(serde_json::from_value::<Finding>(json).unwrap(), finding);

        let released = serde_json::from_str::<Finding>(r#"{"kind": "disk_full", "key": "/var", "text": "a; b"}"#);
        assert_eq!(released.unwrap(), Finding::warning(Kind::DiskFull, "/var", "a", "b"));
    }
}
