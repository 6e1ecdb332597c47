//! The last good node.yaml, and its migration from the two files into which 0.2.0 to 0.4.1 have split it.
//!
//! Those versions have left out the keys that 0.1.0c refuses, and have kept the whole text in a second file. That file is
//! *stale* if an image that does not know it has replaced the first one since.

use std::path::PathBuf;
use std::{fs, io};

use zeroize::Zeroizing;

use crate::Paths;
use crate::files::{self, Location};
use config::tree;

const LEFT_OUT: [&str; 3] = ["kernel_arguments", "gpu", "install"];
const LEFT_OUT_OF_NETWORK: [&str; 2] = ["proxy", "no_proxy"];

/// The last good file; `None` if there is none, or if it cannot be read.
pub fn read(paths: &Paths) -> Option<Zeroizing<Vec<u8>>> {
    let content = files::read_bytes(&paths.last_good_node_yaml()).ok()??;
    Some(whole(paths, &content).ok().flatten().unwrap_or(content))
}

/// Replaces the last good file, unless it has this content.
pub fn write(paths: &Paths, content: &[u8]) -> io::Result<()> {
    if read(paths).is_some_and(|kept| *kept == content) {
        return Ok(());
    }
    files::replace_bytes(&paths.last_good_node_yaml(), content, true, Location::State)?;
    files::ignore_missing(fs::remove_file(whole_path(paths)))
}

fn whole_path(paths: &Paths) -> PathBuf {
    paths.last_good_node_yaml().with_extension("whole.yaml")
}

/// The whole text of the last good file `reduced`; `None` if there is no second file, or if it is stale.
fn whole(paths: &Paths, reduced: &[u8]) -> io::Result<Option<Zeroizing<Vec<u8>>>> {
    let Some(whole) = files::read_bytes(&whole_path(paths))? else { return Ok(None) };
    let Ok(mut values) = tree::sections(&whole) else { return Ok(None) };

    values.retain(|key, _| !LEFT_OUT.contains(&key.as_str()));
    if let Some(network) = values.get_mut("network").and_then(|network| network.as_object_mut()) {
        network.retain(|key, _| !LEFT_OUT_OF_NETWORK.contains(&key.as_str()));
    }
    Ok(tree::sections(reduced).is_ok_and(|reduced| reduced == values).then_some(whole))
}

/// Leaves one file, with the whole text. It must wait until the image is good: a failed trial may return to 0.1.0c.
pub fn migrate(paths: &Paths) -> io::Result<()> {
    let last_good = paths.last_good_node_yaml();
    match files::read_bytes(&last_good)? {
        Some(reduced) if whole(paths, &reduced)?.is_some() => fs::rename(whole_path(paths), last_good),
        _ => files::ignore_missing(fs::remove_file(whole_path(paths))),
    }
}
