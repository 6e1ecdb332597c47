//! Stores the gossip addresses of other nodes, so that a restarted node finds its cluster. This includes the first
//! node, which has no configured addresses to join.

use std::io;
use std::net::SocketAddr;

use crate::Paths;
use crate::files::{self, Location};
use cluster::search::MAX_SEEDS;

/// The stored addresses; empty if the file cannot be read.
pub fn read(paths: &Paths) -> Vec<String> {
    let text = files::read(&paths.seeds()).ok().flatten();
    let lines = text.iter().flat_map(|text| text.lines());
    lines.filter(|line| line.parse::<SocketAddr>().is_ok()).take(MAX_SEEDS).map(str::to_owned).collect()
}

/// Replaces the stored addresses.
pub fn write(paths: &Paths, addresses: &[String]) -> io::Result<()> {
    let text: String = addresses.iter().map(|address| format!("{address}\n")).collect();
    files::replace(&paths.seeds(), &text, false, Location::State)
}

/// The addresses and names through which `node-agent join` has joined, the latest first.
pub fn joined(paths: &Paths) -> Vec<String> {
    let text = files::read(&paths.joined()).ok().flatten();
    text.iter().flat_map(|text| text.split_whitespace()).take(MAX_SEEDS).map(str::to_owned).collect()
}

/// Puts `targets` at the front of the list that [`joined`] returns.
pub fn add_joined(paths: &Paths, targets: &[String]) -> io::Result<()> {
    let earlier = joined(paths);
    let all = targets.iter().chain(earlier.iter().filter(|target| !targets.contains(target)));
    let text: String = all.take(MAX_SEEDS).map(|target| format!("{target}\n")).collect();
    files::replace(&paths.joined(), &text, false, Location::State)
}
