//! The units `screen` and `serial`, which show the page of [`appliance::console`] and offer a login.

mod cards;
mod facts;
pub mod screen;
pub mod serial;

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::process::{Command, Stdio};

use log::warn;

use base::logging::reason;

/// Whether node.yaml allows a login by password. That changes while the machine runs.
fn has_login() -> bool {
    Path::new("/etc/shadow").exists()
}

/// Opens a terminal without waiting for carrier. It does not become the controlling terminal, so Ctrl-C there sends no
/// signal to this process, and getty can take it.
fn open_terminal(name: &str) -> io::Result<File> {
    let path = Path::new("/dev").join(name);
    OpenOptions::new().read(true).write(true).custom_flags(libc::O_NOCTTY | libc::O_NONBLOCK).open(path)
}

/// Runs getty until the user logs out, or has typed no name for a minute. The kernel then hangs up all descriptors of
/// the terminal, so the caller must open it again.
fn log_in(options: &[&str], terminal: &str, kind: &str) {
    let mut getty = Command::new("getty");
    if let Err(error) = getty.args(options).args(["-t", "60", "0", terminal, kind]).stdin(Stdio::null()).status() {
        warn!("unable to run getty: {}; there is no login on {terminal}", reason(&error));
    }
}
