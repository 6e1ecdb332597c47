//! What a command, or one iteration of a loop, knows of its node.

use std::sync::OnceLock;

use crate::state::config_file;
use crate::{Failure, Paths};
use config::{Config, Platform};

/// The paths, the platform and the configuration of this node.
///
/// The platform and the configuration are each read at their first use, and then cached. So a command that must work
/// with a broken node.yaml can still create a `Host`. Code that must see a change, as after a long wait, creates a new
/// `Host`.
pub struct Host {
    pub paths: Paths,
    platform: OnceLock<Platform>,
    config: OnceLock<Result<Config, Failure>>,
}

impl Host {
    pub fn new(paths: &Paths) -> Host {
        Host { paths: paths.clone(), platform: OnceLock::new(), config: OnceLock::new() }
    }

    /// A host whose configuration is not read from its files.
    pub fn with_config(paths: &Paths, config: Config) -> Host {
        Host { config: OnceLock::from(Ok(config)), ..Host::new(paths) }
    }

    pub fn platform(&self) -> Platform {
        *self.platform.get_or_init(|| self.paths.platform())
    }

    pub fn is_machine(&self) -> bool {
        self.platform() == Platform::Machine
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
