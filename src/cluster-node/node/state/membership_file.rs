//! Reads and writes `/var/lib/cluster-os/membership.json`, and sets it aside when the node gets another cluster's key.

use std::fs;
use std::io;
use std::path::Path;

use log::warn;
use zeroize::Zeroizing;

use super::left;
use crate::files::{self, Location};
use crate::{Failure, Paths, failure};
use base::Context;
use cluster::membership::{Ledger, Secret, Stored};

/// Reads the file at `path`; `None` if there is none. A damaged file counts as none, and is left for [`load`].
pub fn read(path: &Path) -> Result<Option<Stored>, Failure> {
    Ok(content(path)?.and_then(|bytes| Stored::parse(&bytes).ok()))
}

/// Reads the file at `path`, and verifies its statements; `None` if there is none. Of a damaged file it returns the
/// intact parts, and keeps a copy. `primary` is the key of the keyring.
pub fn load(path: &Path, primary: &Secret) -> Result<Option<Stored>, Failure> {
    let Some(bytes) = content(path)? else { return Ok(None) };
    let (stored, damage) = Stored::load(&bytes, primary);
    if let Some(cause) = damage {
        let copy = path.with_extension("damaged");
        let is_copied = fs::copy(path, &copy).is_ok();
        let kept = if is_copied { format!("; {} is a copy", copy.display()) } else { String::new() };
        warn!("{} is damaged: {cause}; this node fetches the lost statements from the others{kept}", path.display());
    }
    Ok(Some(stored))
}

fn content(path: &Path) -> Result<Option<Zeroizing<Vec<u8>>>, Failure> {
    let advice = "move it away, and it is fetched from the other nodes";
    Ok(files::read_shared(path).map_err(|error| failure::unreadable(path, &error, advice))?.map(Zeroizing::new))
}

/// Replaces the file. The error is the start of a log line.
pub fn write(paths: &Paths, stored: &Stored) -> base::Result<()> {
    let path = paths.membership();
    files::replace(&path, &stored.text(), true, Location::State)
        .with_context(|| format!("unable to write {}", path.display()))
}

/// Moves the membership of this node's cluster aside, in case the new key was a mistake.
///
/// A membership without peers never replaces one that is set aside already. It is itself the result of such a mistake,
/// so it is removed.
pub fn set_aside(paths: &Paths, stored: &Stored) -> Result<(), Failure> {
    let path = paths.membership();
    let previous = paths.previous_membership();
    if stored.contested {
        // The file `expelled` may name nodes that the cluster has not expelled. This node gets the right list from the
        // cluster.
        remove(&paths.expelled()).map_err(|error| failure::unwritable(&paths.expelled(), &error))?;
    }
    remove(&paths.joined()).map_err(|error| failure::unwritable(&paths.joined(), &error))?;
    left::end(paths).map_err(|error| failure::unwritable(&path, &error))?;
    let moved = if stored.has_peers() || !previous.exists() { fs::rename(&path, &previous) } else { remove(&path) };
    moved.map_err(|error| failure::unwritable(&path, &error))
}

/// Starts a new membership if the owner has removed the cluster's files except `expelled`. The new membership records
/// that `expelled` may belong to a former cluster.
pub fn start_over(paths: &Paths, key: &[u8]) -> Result<(), Failure> {
    let is_left_over = paths.expelled().exists() && !paths.previous_membership().exists();
    if !is_left_over {
        return Ok(());
    }
    let Some(key) = Secret::new(key) else { return Ok(()) };

    let path = paths.membership();
    let stored = Stored::arriving(key, &Ledger::default());
    files::replace(&path, &stored.text(), true, Location::State).map_err(|error| failure::unwritable(&path, &error))
}

/// Restores the state that [`set_aside`] has preserved.
pub fn restore(paths: &Paths) -> Result<(), Failure> {
    fs::rename(paths.previous_membership(), paths.membership())
        .map_err(|error| failure::unwritable(&paths.membership(), &error))
}

fn remove(path: &Path) -> io::Result<()> {
    files::ignore_missing(fs::remove_file(path))
}
