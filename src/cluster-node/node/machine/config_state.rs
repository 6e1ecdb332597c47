//! The file in which the commands, the agent and the unit `node-yaml` share their state, and the lock around it.

use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use zeroize::Zeroizing;

use super::appliance_status;
use crate::files::{self, Location};
use crate::{Failure, Paths, lock};
use base::logging::reason;
use findings::Kind;
use upkeep::settings::change::State;

/// The name of the state in its [`directory`].
pub const STATE_FILE: &str = "state.json";

/// The lock that protects the state, the versions of cluster.yaml, and the mounting of a partition `config`.
pub struct Lock {
    directory: PathBuf,
    _file: File,
}

impl Lock {
    /// Waits for the lock.
    pub fn take(paths: &Paths) -> io::Result<Lock> {
        let directory = directory(paths);
        files::create_parent(&directory, Location::Run)?;
        DirBuilder::new().recursive(true).mode(0o700).create(&directory)?;
        let file = lock::take(&directory.join("lock"))?;
        Ok(Lock { directory, _file: file })
    }

    /// The directory of the state, which only root can read.
    pub fn directory(&self) -> &Path {
        &self.directory
    }

    pub fn load(&self) -> io::Result<State> {
        read(&self.directory)
    }

    /// Writes the state, which wakes the unit `node-yaml`.
    pub fn save(&self, state: &State) -> io::Result<()> {
        let text = Zeroizing::new(serde_json::to_string(state)?);
        files::replace(&self.directory.join(STATE_FILE), &text, true, Location::Run)
    }

    /// Writes the state, and shows its problems in the status.
    pub fn publish(&self, paths: &Paths, state: &State) -> io::Result<()> {
        self.save(state)?;
        appliance_status::update(paths, |status| status.set_problems(&Kind::Config, state.problems()))
    }
}

fn read(directory: &Path) -> io::Result<State> {
    Ok(serde_json::from_slice(&Zeroizing::new(fs::read(directory.join(STATE_FILE))?))?)
}

/// Reads the state without the lock, so it may be outdated at once.
pub fn peek(paths: &Paths) -> io::Result<State> {
    read(&directory(paths))
}

pub fn directory(paths: &Paths) -> PathBuf {
    paths.resolve(Path::new("/run/appliance/config"))
}

/// The error for a state that cannot be read or written.
pub fn failure(error: io::Error) -> Failure {
    let remedy = if error.kind() == io::ErrorKind::PermissionDenied { "run as root" } else { "reboot" };
    Failure::internal(format!("unable to use /run/appliance/config: {}; {remedy}", reason(&error)))
}
