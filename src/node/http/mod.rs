//! Downloads files, and serves them to other nodes: upgrades, and k3s.

#[cfg_attr(not(feature = "https"), path = "no_download.rs")]
pub mod download;
pub mod server;
mod stream;

pub use download::{download, open_url};
pub use stream::{Route, Stream};
