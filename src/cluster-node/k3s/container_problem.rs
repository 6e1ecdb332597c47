//! The finding of a container that runs no k3s, or not the wanted one. A machine has that in its status document.

use std::path::Path;

use log::warn;

use config::Config;
use findings::Finding;
use node::Paths;
use node::files::json::JsonFile;

const PROBLEM: JsonFile<Option<Finding>> =
    JsonFile::volatile(|paths| paths.resolve(Path::new("/run/cluster-os/k3s-problem.json")));

/// Replaces the problem, and logs a new one.
pub(crate) fn publish(paths: &Paths, problem: Option<Finding>) {
    if PROBLEM.intact(paths).flatten() != problem {
        problem.iter().for_each(|problem| warn!("{problem}"));
        drop(PROBLEM.write(paths, &problem));
    }
}

/// The finding of a container whose k3s cannot start, or cannot be fetched.
pub fn container_findings(paths: &Paths, _: Option<&Config>) -> Vec<Finding> {
    Vec::from_iter(PROBLEM.intact(paths).flatten())
}
