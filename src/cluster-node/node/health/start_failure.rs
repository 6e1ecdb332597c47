//! Keeps the error of a command that brings the node up, so that the status can name it under any supervisor.

use crate::files::{self, Location};
use crate::{Failure, Paths};

/// The commands, in the order in which they run.
#[derive(Clone, Copy, Debug)]
pub enum Step {
    /// `node-agent init`.
    Init,
    /// `node-agent wg0`.
    Interface,
    /// `node-agent k3s`, until it executes k3s.
    K3s,
}

impl Step {
    fn path(self, paths: &Paths) -> std::path::PathBuf {
        paths.start_failure(match self {
            Step::Init => "init",
            Step::Interface => "wg0",
            Step::K3s => "k3s",
        })
    }

    /// Stores or removes the error. The command also prints it, so a failed write is ignored.
    pub fn record(self, paths: &Paths, failure: Option<&Failure>) {
        let path = self.path(paths);
        match failure {
            // The error may quote node.yaml, which only root may read.
            Some(failure) if path.parent().is_some_and(std::path::Path::exists) => {
                drop(files::replace(&path, &failure.text, true, Location::Run));
            }
            Some(_) | None => drop(std::fs::remove_file(path)),
        }
    }

    /// The error of the last run, if that has failed.
    pub fn failure(self, paths: &Paths) -> Option<String> {
        Some(files::read(&self.path(paths)).ok()??.to_string())
    }
}
