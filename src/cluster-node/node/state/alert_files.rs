//! Reads and writes the files of alerts. None has a URL, and a damaged one counts as absent.

use std::io;
use std::path::Path;

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::Paths;
use crate::files::{self, Location};
use cluster::alerts::journal::Stored;
use cluster::alerts::smart::FailingDisks;
use cluster::alerts::status::Status;

/// A value that has a file.
pub trait AlertFile: Serialize + DeserializeOwned {
    /// The path of the file.
    const PATH: &str;
    /// Whether it outlasts a reboot.
    const LOCATION: Location = Location::State;

    /// The value in the file.
    fn read(paths: &Paths) -> Option<Self> {
        serde_json::from_slice(&files::read_shared(&paths.resolve(Path::new(Self::PATH))).ok()??).ok()
    }

    /// Replaces the file.
    fn write(&self, paths: &Paths) -> io::Result<()> {
        let text = serde_json::to_string(self)? + "\n";
        files::replace(&paths.resolve(Path::new(Self::PATH)), &text, false, Self::LOCATION)
    }
}

impl AlertFile for Stored {
    const PATH: &str = "/var/lib/cluster-os/alerts.json";
}

impl AlertFile for FailingDisks {
    const PATH: &str = "/var/lib/cluster-os/smart.json";
}

impl AlertFile for Status {
    const PATH: &str = "/run/cluster-os/alerts.json";
    const LOCATION: Location = Location::Run;
}
