//! Collects what the owner should hear of this node.

use super::hardware;
use cluster::alerts::finding::Finding;
use config::Config;
use node::Paths;

/// Returns the findings of one part. It runs every minute on a node with alerts, so it only reads files.
type Source = fn(&Paths, Option<&Config>) -> Vec<Finding>;

const SOURCES: &[Source] = &[
    hardware::disks,
    hardware::image,
    k3s::certificate_findings,
    crate::shared_config::summary::findings,
    crate::upgrade::notices::findings,
];

/// The findings of all parts. `config` is `None` if it is invalid.
pub(crate) fn collect(paths: &Paths, config: Option<&Config>) -> Vec<Finding> {
    SOURCES.iter().flat_map(|source| source(paths, config)).collect()
}
