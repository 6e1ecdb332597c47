//! The settings that all programs of a file share.

use std::collections::BTreeMap;

use crate::host::Host;

/// What the other sections decide for every program.
pub struct Shared<'a> {
    /// The host, with the user and the directory that supervisord has changed to.
    pub host: Host<'a>,
    pub variables: BTreeMap<String, String>,
    pub server_url: Option<String>,
    pub umask: Option<u64>,
    /// Whether a listener would print the streams that have events.
    pub prints_log_events: bool,
}
