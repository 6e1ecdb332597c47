//! The decisions on a machine's node.yaml: which file a boot uses, how a change is tried and rolled back, how it is
//! stored, and when a stick may repair the machine.

pub mod change;
pub mod checked_trial;
pub mod connections;
pub mod difference;
pub mod edits;
pub mod legacy_last_good;
pub mod origins;
pub mod repair;
pub mod shared_config;
pub mod source;
pub mod stick;
pub mod store;
pub mod way_in;

/// Files for the tests.
#[cfg(test)]
pub(crate) mod sample {
    pub const KEY: &str = "a2tra2tra2tra2tra2tra2tra2tra2tra2tra2tra2s=";
    pub const OTHER_KEY: &str = "AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8=";
    pub const SSH_KEY: &str = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIGtQTFVwGzYzXWwGvZdUOyNn5rJqhQc5rCzTRQbSCcbX";

    /// A file with the key [`KEY`], and with `more` from its third line on.
    pub fn file(more: &str) -> Vec<u8> {
        format!("cluster:\n  auth_key: {KEY}\n{more}\n").into_bytes()
    }
}
