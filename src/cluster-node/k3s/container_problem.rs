//! Stores why a container runs no k3s, or the wrong one. A machine reports this in its status document instead.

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
        if let Some(problem) = &problem {
            warn!("{problem}");
        }
        if let Err(error) = PROBLEM.write(paths, &problem) {
            warn!("unable to write {}: {error}; the status shows an old state of k3s", PROBLEM.path(paths).display());
        }
    }
}

/// The finding of a container whose k3s cannot start, or cannot be fetched.
pub fn container_findings(paths: &Paths, _: Option<&Config>) -> Vec<Finding> {
    Vec::from_iter(PROBLEM.intact(paths).flatten())
}
