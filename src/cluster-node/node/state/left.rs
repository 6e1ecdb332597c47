//! The state of a node that has left its cluster. `node-agent leave` begins it, and a `join` that succeeds ends it.

use std::fs::{self, File};
use std::io;
use std::path::PathBuf;

use log::warn;

use super::{boots, seeds};
use crate::files::{self, Location};
use crate::{Failure, Paths, lock};
use base::logging::reason;

const NAME: &str = "left";
/// The number of addresses in the advice.
const MAX_ADVISED_SEEDS: usize = 3;

/// The empty files that mark the state. The one in `/run` stands in until the disk has the other.
pub fn marks(paths: &Paths) -> [PathBuf; 2] {
    [paths.runtime(NAME), paths.state(NAME)]
}

pub fn has_left(paths: &Paths) -> bool {
    marks(paths).iter().any(|mark| mark.exists())
}

/// Begins the state, without waiting for the disk. [`store`] makes it outlast a reboot.
pub fn begin(paths: &Paths) -> io::Result<()> {
    files::replace(&paths.runtime(NAME), "", false, Location::Run)
}

pub fn store(paths: &Paths) {
    let path = paths.state(NAME);
    // The agent of this version may not have started yet.
    let obeyed = boots::FILE.update(paths, |boots| boots.obeys_leave = true);
    match obeyed.and_then(|_| files::replace(&path, "", false, Location::State)) {
        Ok(()) => files::remove_or_warn(&paths.runtime(NAME), "the next join removes it"),
        Err(error) => warn!("unable to write {}: {}; a reboot brings this node back", path.display(), reason(&error)),
    }
}

/// Ends the state. If the disk takes no writes, the node stays out.
pub fn end(paths: &Paths) -> io::Result<()> {
    marks(paths).iter().rev().filter(|mark| mark.exists()).try_for_each(fs::remove_file)
}

/// Ends the state if 0.4.1 has run since it began: that version joins at each start. Comes before [`boots::start`].
pub fn end_if_ignored(paths: &Paths) {
    let was_ignored = paths.state(NAME).exists() && boots::FILE.intact(paths).is_some_and(|boots| !boots.obeys_leave);
    if was_ignored && let Err(error) = end(paths) {
        warn!("unable to remove {}: {}; this node stays out", paths.state(NAME).display(), reason(&error));
    }
}

/// The command that ends the state.
pub fn remedy(paths: &Paths) -> String {
    let seeds = seeds::read(paths);
    let targets = if seeds.is_empty() { "ADDRESS".to_owned() } else { advised(&seeds) };
    format!("to return, type: node-agent join {targets}")
}

fn advised(seeds: &[String]) -> String {
    // A shell would take the brackets of an IPv6 address for a pattern.
    let quote = |seed: &String| if seed.starts_with('[') { format!("'{seed}'") } else { seed.clone() };
    let words = seeds.iter().take(MAX_ADVISED_SEEDS).map(quote);
    Vec::from_iter(words).join(" ")
}

/// Fails on a node that has left, whose keys and members may be out of date.
pub fn refuse(paths: &Paths) -> Result<(), Failure> {
    if !has_left(paths) {
        return Ok(());
    }
    Err(Failure::failed(format!("this node has left the cluster: use another node; {}", remedy(paths))))
}

/// The lock of a running `leave` or `join`. While it is free, the agent keeps the gossip of a node that has left out of
/// the cluster.
pub fn lock(paths: &Paths) -> io::Result<File> {
    let file = lock::open_private(&lock_path(paths))?;
    lock::wait_for(&file).map(|()| file)
}

pub fn is_locked(paths: &Paths) -> bool {
    lock::is_held(&lock_path(paths))
}

fn lock_path(paths: &Paths) -> PathBuf {
    paths.runtime("left.lock")
}
