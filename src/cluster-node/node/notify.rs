//! Messages to the supervisor, by sd_notify.

use log::warn;

use base::logging::reason;
use sys::socket::sd_notify;

/// Reports that this unit is ready, with a status text.
pub fn ready(status: &str) {
    notify(&format!("READY=1\nSTATUS={status}"));
}

pub fn status(status: &str) {
    notify(&format!("STATUS={status}"));
}

/// Sends a message. A failure is only logged.
fn notify(text: &str) {
    if let Err(cause) = sd_notify::notify(text) {
        let text = text.replace('\n', " ");
        warn!("unable to notify the supervisor: {}; it does not know: {text}", reason(&cause));
    }
}
