//! Names the build of a node's programs, since many builds have the same version.

use std::sync::OnceLock;

/// The number of digits of a commit that a node announces. Gossip's tags have little space.
const DIGITS: usize = 7;

static COMMIT: OnceLock<Option<&str>> = OnceLock::new();

/// Sets the commit of this program's sources. The program passes it in, so that a new commit does not rebuild this crate.
pub fn set(commit: Option<&'static str>) {
    COMMIT.get_or_init(|| commit?.get(..DIGITS));
}

/// The commit of this program's sources. Only a release build knows it.
pub fn own() -> Option<String> {
    COMMIT.get()?.map(str::to_owned)
}

/// A version for a table, with its commit if that is known: `0.2.0+1a2b3c4`.
pub fn with_version(version: Option<&str>, commit: Option<&str>) -> Option<String> {
    let version = version?;
    match commit {
        Some(commit) => Some(format!("{version}+{commit}")),
        None => Some(version.to_owned()),
    }
}
