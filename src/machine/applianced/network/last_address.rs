//! Keeps the last leased address of each interface across reboots, so that the DHCP client can ask for it again.

use std::fs;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};

use log::warn;

use base::logging::reason;
use node::Paths;
use node::files::{self, Location};

/// The file with the address of `link`. Its name includes the MAC address, so that a copy of this disk does not ask for
/// the original's address.
fn path(paths: &Paths, link: &str) -> PathBuf {
    let mac = fs::read_to_string(format!("/sys/class/net/{link}/address")).unwrap_or_default();
    paths.resolve(Path::new(&format!("/var/lib/cluster-os/dhcp-{link}-{}", mac.trim().replace(':', ""))))
}

pub(super) fn read(paths: &Paths, link: &str) -> Option<Ipv4Addr> {
    files::read(&path(paths, link)).ok()??.trim().parse().ok()
}

/// Stores the address. A renewal causes no write.
pub(super) fn store(paths: &Paths, link: &str, address: Ipv4Addr) {
    if read(paths, link) != Some(address)
        && let Err(error) = files::replace(&path(paths, link), &format!("{address}\n"), false, Location::State)
    {
        warn!("unable to store the address of {link}: {}; it may change at the next boot", reason(&error));
    }
}
