//! The keys of node.yaml that a volume sets one by one.

use serde::{Deserialize, Serialize};
use serde_json::Value;
use sha2::{Digest, Sha256};

use base::text::to_hex;

/// A part of node.yaml that a volume sets.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Setting {
    /// `discovery.node_name`.
    Name,
    /// `login.password_hash`.
    Password,
    /// `network:`, which is merged key by key.
    Network,
}

impl Setting {
    /// The settings that are one value, each with its key.
    pub(super) const SINGLE: [(Setting, &str); 2] =
        [(Setting::Name, "discovery.node_name"), (Setting::Password, "login.password_hash")];
}

pub(super) fn digest(bytes: &[u8]) -> String {
    to_hex(&Sha256::digest(bytes))
}

pub(super) fn digest_of(value: &Value) -> String {
    digest(value.to_string().as_bytes())
}
