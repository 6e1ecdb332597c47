//! What an image supplies for Kubernetes, and whether that is enough for this machine. An image that lacks something is
//! refused as an upgrade. If an older image without this check has installed it, its trial boot fails.

use super::ARCHITECTURE;
use config::k3s_binary::KEY;
use findings::{Finding, Kind};

/// What an image has of k3s.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Supply {
    Nothing,
    /// The tools that k3s needs.
    Tools,
    /// The tools, and the program `k3s`.
    Program,
}

/// What a machine needs of its image.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Demand {
    /// Whether node.yaml turns k3s on, and k3s has run on this machine.
    pub is_in_use: bool,
    /// Whether node.yaml names a binary for this machine, or a stored one is selected.
    pub has_own_program: bool,
}

impl Supply {
    /// Reads the line that `images/appliance/disk/loader.sh` writes to the section `.osrel`. Older images have none.
    pub fn from_os_release(text: &str) -> Option<Supply> {
        match text.lines().find_map(|line| line.strip_prefix("CLUSTEROS_K3S="))? {
            "nothing" => Some(Supply::Nothing),
            "tools" => Some(Supply::Tools),
            "program" => Some(Supply::Program),
            _ => None,
        }
    }

    /// Why the machine loses Kubernetes with such an image, and the remedy. An older image shows this text after a
    /// rollback, so it names no command.
    pub fn shortfall(self, demand: Demand) -> Option<Finding> {
        let shortfall = match self {
            Supply::Nothing => Finding::error(
                Kind::K3sBinary,
                "this-machine-runs-k3s-and-the-new-image-lacks-the-tools-for-it",
                "this machine runs k3s, and the new image lacks the tools for it",
                "take a release, or a build with --k3s-tools",
            ),
            Supply::Tools if !demand.has_own_program => Finding::error(
                Kind::K3sBinary,
                "this-machine-runs-k3s-and-the-new-image-has-none",
                "this machine runs k3s, and the new image has none",
                format!("name a k3s for {ARCHITECTURE} as {KEY} in node.yaml, and upgrade again"),
            ),
            Supply::Tools | Supply::Program => return None,
        };
        demand.is_in_use.then_some(shortfall)
    }
}
