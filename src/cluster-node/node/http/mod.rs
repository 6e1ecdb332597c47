//! Downloads files, and serves them to other nodes: upgrades, and k3s. Posts alerts.

pub mod download;
pub mod post;
mod proxy;
mod resume;
pub mod server;
mod stream;

pub use download::{download, is_proxied, open_url};
pub use post::notify;
pub use stream::{Route, Stream};
