//! Reads the node.yaml that is in force, and words its errors for this kind of node.

use super::paths::Paths;
use super::{Failure, files, node};
use crate::config::{Mistake, NodeYaml, Place};

/// Reads and parses `/etc/cluster-os/node.yaml`; `None` if it does not exist.
pub fn read(paths: &Paths) -> Result<Option<NodeYaml>, Failure> {
    let path = paths.node_yaml();
    let bytes = files::read_bytes(&path);
    let bytes = bytes.map_err(|error| node::unreadable(&path, &error, "correct it and start the node again"))?;
    Ok(bytes.map(|bytes| NodeYaml::parse(&bytes)))
}

/// The kind of this node. Only a machine has the status document.
pub fn place(paths: &Paths) -> Place {
    if paths.appliance_json().exists() { Place::Machine } else { Place::Container }
}

/// The error for mistakes in the node's own file.
pub fn unusable(paths: &Paths, mistakes: &[Mistake]) -> Failure {
    Failure::configuration(place(paths).unusable(&paths.node_yaml(), mistakes))
}
