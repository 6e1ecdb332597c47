//! The unit `ssh`: provides the host key, and executes dropbear. Only root logs in, and only by key.

use std::fs::{self, File};
use std::io;
use std::net::Ipv6Addr;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Stdio};

use log::{info, warn};

use base::logging::reason;
use findings::{Finding, Kind, Severity};
use mesh::firewall::SSH_PORT;
use mesh::firewall::ports::Protocol;
use node::machine::appliance_status;
use node::{Failure, Paths};

/// The host key, which stays with the node.
pub const HOST_KEY: &str = "/var/lib/cluster-os/ssh_host_key";

/// The host key for this boot, if the disk is full or the stored key is damaged.
const VOLATILE_HOST_KEY: &str = "/run/ssh_host_key";

/// Returns only if it fails.
pub fn run(paths: &Paths) -> Result<(), Failure> {
    let (key, fingerprint, problem) = match ensure_key(Path::new(HOST_KEY)) {
        Ok(fingerprint) => (HOST_KEY, fingerprint, None),
        Err(error) => {
            let fingerprint = ensure_key(Path::new(VOLATILE_HOST_KEY)).map_err(|error| {
                Failure::internal(format!("unable to make {VOLATILE_HOST_KEY}: {}; trying again", reason(&error)))
            })?;
            let text = format!(
                "unable to use {HOST_KEY}: {}; SSH has a temporary host key; once /var is writable, type: rm -f \
                 {HOST_KEY} && reboot",
                reason(&error)
            );
            warn!("{text}");
            (
                VOLATILE_HOST_KEY,
                fingerprint,
                Some(Finding::from_message(Severity::Warning, Kind::Ssh, "host-key", text)),
            )
        }
    };

    info!("the key of this machine is {fingerprint}");
    let published = appliance_status::update(paths, |status| {
        status.ssh_fingerprint = Some(fingerprint);
        status.set_problems(&Kind::Ssh, problem);
    });
    if let Err(error) = published {
        warn!("unable to write {}: {}; the screen lacks the key", paths.appliance_json().display(), reason(&error));
    }

    // dropbear complains at each login if this file is missing.
    drop(File::options().append(true).create(true).open("/var/log/lastlog"));
    k3s::free_port(paths, Protocol::Tcp, (Ipv6Addr::UNSPECIFIED, SSH_PORT).into());
    let error = Command::new("dropbear")
        .args(["-F", "-E", "-s", "-D", "/etc/dropbear", "-r", key, "-P", "/run/ssh.pid"])
        .exec();
    Err(Failure::internal(format!("unable to execute dropbear: {}; trying again", reason(&error))))
}

/// Generates the key at `path` if it is missing or empty, and returns its fingerprint.
fn ensure_key(path: &Path) -> io::Result<String> {
    let has_key = fs::metadata(path).is_ok_and(|key| key.len() > 0);
    if !has_key {
        let new = path.with_extension("new");
        // If a leftover stays, dropbearkey fails and says so.
        drop(fs::remove_file(&new));
        dropbearkey(&["-t", "ed25519"], &new)?;
        // Later versions of dropbearkey also write the public key.
        drop(fs::remove_file(path.with_extension("new.pub")));

        // Without the syncs, a power loss would give the machine another key.
        File::open(&new)?.sync_all()?;
        fs::rename(&new, path)?;
        File::open(path.parent().unwrap_or(path))?.sync_all()?;
    }

    let public = dropbearkey(&["-y"], path)?;
    let fingerprint = public.lines().find_map(|line| line.strip_prefix("Fingerprint: "));
    fingerprint.map(str::to_owned).ok_or_else(|| io::Error::other("dropbearkey prints no fingerprint"))
}

/// Runs dropbearkey on the file `key`, and returns its output.
fn dropbearkey(options: &[&str], key: &Path) -> io::Result<String> {
    let output = Command::new("dropbearkey").args(options).arg("-f").arg(key).stdin(Stdio::null()).output()?;
    if !output.status.success() {
        let message = String::from_utf8_lossy(&output.stderr);
        return Err(io::Error::other(format!("dropbearkey: {}", message.lines().last().unwrap_or("it has failed"))));
    }
    Ok(String::from_utf8_lossy_owned(output.stdout))
}
