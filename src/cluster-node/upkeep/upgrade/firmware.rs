//! The kind of a machine's firmware.

use serde::{Deserialize, Serialize};

/// What has started the boot loader.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Firmware {
    #[default]
    Bios,
    Uefi,
    /// UEFI, which has Secure Boot on.
    SecureBoot,
}
