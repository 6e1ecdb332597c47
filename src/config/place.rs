//! The words for a setting, which differ between a machine and a container.

use std::path::Path;

use super::environment::VARIABLES;
use super::{Mistake, joined};

/// The kind of node for which advice is written.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Place {
    /// A machine that boots from `clusteros.img`. Its owner edits node.yaml, and cannot set a variable.
    Machine,
    /// Any other node. Variables override its node.yaml.
    #[default]
    Container,
}

impl Place {
    /// The name of a machine's configuration. The file in `/etc` is only a copy of it.
    pub const MACHINE_FILE: &str = "node.yaml on the partition config";

    /// Names the setting of a variable: `NODE_NAME` in a container, `discovery.node_name in node.yaml` on a machine.
    pub fn setting(self, variable: &str) -> String {
        match (self, VARIABLES.iter().find(|(name, _)| *name == variable)) {
            (Place::Machine, Some((_, key))) => format!("{key} in node.yaml"),
            _ => variable.to_owned(),
        }
    }

    /// The error for the mistakes of the node's own file, which is at `path` in a container.
    pub fn unusable(self, path: &Path, mistakes: &[Mistake]) -> String {
        let mistakes = joined(mistakes);
        match self {
            Place::Machine => {
                format!("unable to use {}: {mistakes}; correct it with 'node-agent config edit'", Place::MACHINE_FILE)
            }
            Place::Container => {
                format!("unable to use {}: {mistakes}; correct it and start the node again", path.display())
            }
        }
    }
}
