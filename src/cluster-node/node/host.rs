//! What a command, or one iteration of a loop, knows of its node.

use std::sync::OnceLock;

use crate::state::config_file;
use crate::{Failure, Paths};
use config::{Config, Platform};

/// The paths, the platform and the configuration of this node.
///
/// The configuration is loaded at its first use, and then stays the same. So a command that must work with a broken
/// node.yaml has a `Host`, too.
pub struct Host {
    pub paths: Paths,
    pub platform: Platform,
    config: OnceLock<Result<Config, Failure>>,
}

impl Host {
    pub fn new(paths: &Paths) -> Host {
        Host { paths: paths.clone(), platform: config_file::platform(paths), config: OnceLock::new() }
    }

    /// node.yaml if it exists, overridden by the environment.
    pub fn config(&self) -> Result<&Config, Failure> {
        self.config.get_or_init(|| config_file::load(&self.paths)).as_ref().map_err(Failure::clone)
    }

    /// For a caller that continues without the configuration. Logs the error, unless this process has just logged it.
    pub fn config_or_warn(&self) -> Option<&Config> {
        config_file::or_warn(self.config())
    }
}
