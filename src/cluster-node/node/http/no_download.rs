//! Refuses every download, in a build without the feature `https`.

use std::fs::File;

use super::stream::{Route, Stream};
use crate::Paths;
use upkeep::upgrade::progress::Transfer;

const NO_HTTPS: &str = "this node-agent was built without the feature https; download the file, and name that";

/// Always fails.
pub fn download(_: &Paths, _: &str, _: Route, _: &mut dyn FnMut(Transfer)) -> Result<File, String> {
    Err(NO_HTTPS.to_owned())
}

/// Always fails.
pub fn open_url(_: &Paths, _: &str, _: Route) -> Result<Stream, String> {
    Err(NO_HTTPS.to_owned())
}

/// Always false.
pub fn is_proxied(_: &Paths, _: &str) -> bool {
    false
}
