//! What a node tells the others about the version of its k3s.

use serde::{Deserialize, Serialize};

use crate::version::Version;

/// The k3s of one node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default)]
pub struct VersionReport {
    /// The version that has last started there.
    pub version: Option<Version>,
    /// The last release from the list of an image that has failed its trial there.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub failed: Option<Version>,
}
