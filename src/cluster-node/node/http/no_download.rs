//! Refuses every download, in a build without the feature `https`.

use std::fs::File;

use super::stream::{Route, Stream};
use crate::Paths;
use upkeep::upgrade::progress::Transfer;

const NO_HTTPS: &str = "this node-agent was built without the feature https; download the file, and name that";

/// Always fails.
pub fn download(_: &Paths, _: &str, _: Route, _: &mut dyn FnMut(Transfer)) -> base::Result<File> {
    Err(NO_HTTPS.into())
}

/// Always fails.
pub fn open_url(_: &Paths, _: &str, _: Route) -> base::Result<Stream> {
    Err(NO_HTTPS.into())
}

/// Always false.
pub fn is_proxied(_: &Paths, _: &str) -> bool {
    false
}
