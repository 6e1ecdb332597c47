//! Keys and files for the unit tests of node.yaml.

pub const KEY: &str = "a2tra2tra2tra2tra2tra2tra2tra2tra2tra2tra2s=";
pub const OTHER_KEY: &str = "AQIDBAUGBwgJCgsMDQ4PEBESExQVFhcYGRobHB0eHyA=";
pub const SSH_KEY: &str = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIGtQTFVwGzYzXWwGvZdUOyNn5rJqhQc5rCzTRQbSCcbX";

/// A file with the key [`KEY`], and with `more` from its third line on.
pub fn file(more: &str) -> Vec<u8> {
    format!("cluster:\n  auth_key: {KEY}\n{more}\n").into_bytes()
}
