//! What a node tells the others about the version of its k3s.

use serde::{Deserialize, Serialize};

use crate::version::Version;

/// The k3s of one node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default)]
pub struct VersionReport {
    /// The version of k3s that was last started on the node.
    pub version: Option<Version>,
    /// The last k3s release that has failed its trial (the health checks after an upgrade) on the node. This covers
    /// only the releases in the system image's list of k3s releases.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub failed: Option<Version>,
}
