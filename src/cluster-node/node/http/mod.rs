//! Downloads files, and serves them to other nodes: upgrades, and k3s. Posts alerts.

#[cfg_attr(not(feature = "https"), path = "no_download.rs")]
pub mod download;
#[cfg_attr(not(feature = "https"), path = "no_post.rs")]
pub mod post;
#[cfg(feature = "https")]
mod proxy;
#[cfg(feature = "https")]
mod resume;
pub mod server;
mod stream;

pub use download::{download, is_proxied, open_url};
pub use post::notify;
pub use stream::{Route, Stream};
