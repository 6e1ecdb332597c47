//! The processor architecture of a machine or an upgrade file.

use std::fmt;

use serde::{Deserialize, Serialize};

use base::text::printable;

/// An architecture, by the kernel's name, such as `aarch64`. `Display` shows Debian's name, such as `arm64`, which the
/// release files have.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize)]
#[serde(transparent)]
pub struct Architecture(String);

impl Architecture {
    /// Whether this is the architecture of a node that reports none.
    pub fn is_default(&self) -> bool {
        *self == Architecture::default()
    }
}

impl Default for Architecture {
    /// x86-64: the versions that report no architecture had disk images only for that one.
    fn default() -> Architecture {
        Architecture::from("x86_64")
    }
}

impl From<&str> for Architecture {
    fn from(name: &str) -> Architecture {
        Architecture(name.to_owned())
    }
}

impl fmt::Display for Architecture {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0.as_str() {
            "x86_64" => out.write_str("amd64"),
            "aarch64" => out.write_str("arm64"),
            other => out.write_str(&printable(other)),
        }
    }
}
