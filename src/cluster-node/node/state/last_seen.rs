//! Reads and writes `/var/lib/cluster-os/last-seen.json`.

use std::io;

use crate::Paths;
use crate::files::{self, Location};
use cluster::sightings::Sightings;

/// The stored sightings. A damaged file only loses the times: `membership.json` has the members and their addresses.
pub fn read(paths: &Paths) -> Sightings {
    let bytes = files::read_shared(&paths.last_seen()).ok().flatten();
    bytes.and_then(|bytes| serde_json::from_slice(&bytes).ok()).unwrap_or_default()
}

/// Replaces the file.
pub fn write(paths: &Paths, sightings: &Sightings) -> io::Result<()> {
    files::replace(&paths.last_seen(), &(serde_json::to_string(sightings)? + "\n"), false, Location::State)
}
