//! `node-agent upgrade`: installs a new image on a disk appliance. [`confirm()`] marks it good after a successful trial
//! boot. [`all()`] is the rolling upgrade of all nodes. [`crate::upgrade`] makes the decisions.

mod confirm;
mod esp;
mod http_server;
mod rollout;
mod rollout_requests;

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use log::warn;

use super::files::{self, Location};
use super::paths::Paths;
use super::{Failure, print_text};
use crate::control::status::{Status, UnitStatus};
use crate::logging::reason;
use crate::sys::address::addresses;
use crate::upgrade::{Baseline, Manifest, TrustedKeys, UpgradeStatus, Version, manifest};
pub use confirm::{DEFAULT_TRIAL_TIMEOUT, confirm};
use esp::Esp;
pub use rollout::all;
pub use rollout_requests::serve;

/// The running image.
struct CurrentImage {
    version: Version,
    /// The OS id and the CPU architecture, which an upgrade must match.
    product: String,
}

impl CurrentImage {
    /// Parses `/etc/os-release`; `None` if it has no valid id and version.
    fn read(paths: &Paths) -> Option<CurrentImage> {
        let text = fs::read_to_string(paths.resolve(Path::new("/etc/os-release"))).ok()?;
        let value = |name: &str| text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix('='));
        let product = format!("{} {}", value("ID")?, std::env::consts::ARCH);
        Some(CurrentImage { version: value("VERSION_ID")?.parse().ok()?, product })
    }

    /// Like [`CurrentImage::read`], but `None` unless this machine is a disk appliance.
    fn on_disk(paths: &Paths) -> Option<CurrentImage> {
        CurrentImage::read(paths).filter(|_| paths.esp().exists())
    }
}

/// The error for a refused upgrade.
fn refused(what: &str, cause: impl std::fmt::Display) -> Failure {
    Failure { code: 1, text: format!("unable to upgrade to {what}: {cause}") }
}

/// Installs the image in `source`, a file or a URL. The next boot is its trial boot.
pub fn upgrade(paths: &Paths, source: &OsStr) -> Result<(), Failure> {
    let verified = VerifiedUpgrade::new(paths, source)?;
    verified.install(paths)?;
    let (new, old) = (&verified.head.version, &verified.running.version);
    print_text(&format!(
        "{new} is installed: 'initctl reboot' boots it. If its trial boot fails, the machine rolls back to {old}.\n"
    ))
}

/// An upgrade file for this machine, whose signature and checksum are verified.
struct VerifiedUpgrade {
    source: UpgradeFile,
    head: Manifest,
    running: CurrentImage,
}

impl VerifiedUpgrade {
    /// Verifies the file or URL `path`. Does not check that its version is newer than the running one.
    fn new(paths: &Paths, path: &OsStr) -> Result<VerifiedUpgrade, Failure> {
        let name = &*path.to_string_lossy();
        let running = CurrentImage::on_disk(paths).ok_or_else(|| not_an_appliance(name))?;
        check_boot_disk(paths).map_err(|cause| refused(name, cause))?;
        // Refuse without a usable data disk: the trial boot would fail for the same reason, and be rolled back.
        if let Ok(cause) = fs::read_to_string(paths.in_memory()) {
            return Err(refused(name, cause.trim()));
        }
        let trusted = trusted(paths).map_err(|cause| refused(name, cause))?;
        let source = UpgradeFile::open(paths, path)?;
        let start = source.read_header()?;
        let head = Manifest::parse(&start, &running.product, &trusted).map_err(|cause| refused(name, cause))?;
        esp::read_verified_image(&source.file, &head, |_| Ok(())).map_err(|error| match error.kind() {
            io::ErrorKind::InvalidData => refused(name, format!("{error}; copy the file again")),
            _ => source.unreadable(&error),
        })?;
        Ok(VerifiedUpgrade { source, head, running })
    }

    /// Writes the image to the ESP for a trial boot. Fails unless it is newer than the running image and all good ones.
    fn install(&self, paths: &Paths) -> Result<(), Failure> {
        let VerifiedUpgrade { source, head, running } = self;
        let disk = Esp::open(paths, true)?.ok_or_else(|| not_an_appliance(&source.name))?;
        let unwritable = |error: io::Error| {
            let cause = reason(&error);
            let version = &running.version;
            refused(
                &source.name,
                format!("unable to write it to the disk: {cause}; this machine still boots {version}"),
            )
        };
        let good = disk.entries().map_err(unwritable)?.into_iter().filter(|entry| entry.tries_left.is_none());
        let newest = good.map(|entry| entry.version).chain([running.version.clone()]).max();
        let newest = newest.unwrap_or(head.version.clone());
        if head.version <= newest {
            let relation = if head.version == newest { "the same as" } else { "older than" };
            return Err(refused(
                &source.name,
                format!(
                    "it is {}, {relation} {newest}, which is on this machine; build a newer one, or the old sources with a \
                     later SOURCE_DATE_EPOCH",
                    head.version
                ),
            ));
        }
        disk.clean(&running.version).map_err(unwritable)?;
        let trial = Baseline::new(head.version.to_string(), &units(), count_nics());
        store_trial(paths, &trial);
        disk.install(&source.file, head).map_err(unwritable)?;
        write_status(paths, &UpgradeStatus::Pending(head.version.to_string()).text(&running.version));
        Ok(())
    }
}

/// Fails if the machine booted from the USB stick after the node was installed to a disk: the next boot would ignore
/// the upgrade.
fn check_boot_disk(paths: &Paths) -> Result<(), String> {
    let disks = fs::read_to_string(paths.disks()).unwrap_or_default();
    match disks.lines().collect::<Vec<_>>().as_slice() {
        [stick, .., disk] => {
            Err(format!("this machine booted from {stick}, and the node is on {disk}; take {stick} out, and reboot"))
        }
        _ => Ok(()),
    }
}

/// The error for a node that is not a disk appliance.
fn not_an_appliance(source: &str) -> Failure {
    refused(source, "this node is not a disk appliance; replace its image instead")
}

/// An upgrade file that is not verified yet.
struct UpgradeFile {
    /// The path or URL, as it was typed.
    name: String,
    file: File,
    /// Deletes a downloaded file when this value is dropped.
    _fetched: Option<Download>,
}

impl UpgradeFile {
    /// Opens a file, or downloads a URL.
    fn open(paths: &Paths, path: &OsStr) -> Result<UpgradeFile, Failure> {
        let name = path.to_string_lossy().into_owned();
        let fetched = is_url(&name).then(|| Download::get(paths, &name)).transpose();
        let fetched = fetched.map_err(|cause| refused(&name, cause))?;
        let file = File::open(fetched.as_ref().map_or(Path::new(path), |fetched| &fetched.0));
        let file = file.map_err(|error| unreadable(&name, &error))?;
        Ok(UpgradeFile { name, file, _fetched: fetched })
    }

    /// Reads the start of the file, which contains the signed header.
    fn read_header(&self) -> Result<Vec<u8>, Failure> {
        esp::read_prefix(&self.file, manifest::MAX_MANIFEST_BYTES).map_err(|error| self.unreadable(&error))
    }

    fn unreadable(&self, error: &io::Error) -> Failure {
        unreadable(&self.name, error)
    }
}

fn unreadable(name: &str, error: &io::Error) -> Failure {
    refused(name, format!("{}; name a file or an http URL", reason(error)))
}

/// Whether an upgrade comes from a web server.
fn is_url(source: &str) -> bool {
    source.starts_with("http://") || source.starts_with("https://")
}

/// Reads the public keys that may sign upgrades for this machine.
fn trusted(paths: &Paths) -> Result<TrustedKeys, String> {
    // The keys are the one built into the image, and the copy of upgrade.pub from the partition `config`.
    let keys = |name: &str, next: &str| {
        let path = paths.resolve(Path::new("/etc/cluster-os")).join(name);
        let text = files::read(&path).map_err(|error| reason(&error));
        let keys = text.and_then(|text| TrustedKeys::parse(text.as_deref().map_or("", String::as_str)));
        keys.map_err(|cause| format!("{}: {cause}; {next}", path.display()))
    };
    let next = "correct or delete upgrade.pub on the partition config, and reboot";
    let trusted = keys("upgrade.pub", "build the image again")?.and(keys("upgrade-config.pub", next)?);
    if trusted.is_empty() {
        return Err(
            "this image has no key for upgrades, because it was built without APPLIANCE_KEY; write the public \
                    key as upgrade.pub to the partition config, and reboot"
                .to_owned(),
        );
    }
    Ok(trusted)
}

/// A downloaded file, which is deleted when this value is dropped.
struct Download(PathBuf);

impl Download {
    /// Downloads `url` to the data partition, because the image may not fit into memory.
    fn get(paths: &Paths, url: &str) -> Result<Download, String> {
        let fetched = Download(paths.resolve(Path::new("/var/lib/cluster-os/upgrade.part")));
        // busybox's wget has no overall timeout, and the server may vanish.
        let mut wget = Command::new("timeout");
        wget.args(["840", "wget", "-q", "-O"]).arg(&fetched.0).arg(url);
        let output = wget.stdin(Stdio::null()).output();
        let output = output.map_err(|error| format!("wget: {}", reason(&error)))?;
        if output.status.success() {
            return Ok(fetched);
        }
        let text = String::from_utf8_lossy(&output.stderr);
        Err(format!("unable to download it: {}", text.lines().last().unwrap_or("it took more than 14 minutes")))
    }
}

impl Drop for Download {
    fn drop(&mut self) {
        drop(fs::remove_file(&self.0));
    }
}

/// The current status of PID 1's units; empty if PID 1 does not answer.
fn units() -> Vec<UnitStatus> {
    let output = Command::new("initctl").args(["status", "--json"]).stdin(Stdio::null()).output();
    let status = output.ok().and_then(|output| serde_json::from_slice::<Status>(&output.stdout).ok());
    status.map(|status| status.units).unwrap_or_default()
}

/// The number of NICs that have a driver.
fn count_nics() -> usize {
    let links = fs::read_dir("/sys/class/net").into_iter().flatten().flatten();
    links.filter(|link| link.path().join("device").exists()).count()
}

/// Whether this machine has an address that other nodes can reach.
fn has_address() -> bool {
    addresses().iter().any(|(name, address)| {
        let is_local = match address {
            std::net::IpAddr::V4(v4) => v4.is_loopback() || v4.is_link_local(),
            std::net::IpAddr::V6(v6) => v6.is_loopback() || v6.is_unicast_link_local(),
        };
        !is_local && name != "lo"
    })
}

/// Stores the trial record for the next boot.
fn store_trial(paths: &Paths, trial: &Baseline) {
    let text = serde_json::to_string(trial).unwrap_or_default();
    if let Err(error) = files::replace(&paths.trial(), &text, false, Location::State) {
        warn!("unable to write {}: {error}; if the trial boot fails, the reason is lost", paths.trial().display());
    }
}

/// Writes the upgrade status line for `node-agent status` and the console.
fn write_status(paths: &Paths, text: &str) {
    if let Err(error) = files::replace(&paths.image_status(), text, false, Location::Run) {
        warn!("unable to write {}: {error}; the status does not show it", paths.image_status().display());
    }
}

/// The upgrade status line, with the version of the running image; `None` if this is not a disk appliance.
pub fn state(paths: &Paths) -> Option<String> {
    files::read(&paths.image_status()).ok().flatten().map(|text| text.trim().to_owned())
}
