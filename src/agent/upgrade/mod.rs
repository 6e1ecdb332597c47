//! `node-agent upgrade`: installs a new system on a machine that boots from a disk. [`confirm`] is the unit that keeps
//! it once it is good. [`all()`] upgrades the machines of all nodes. [`crate::upgrade`] makes the decisions.

mod all;
mod confirm;
mod disk;
mod requests;
mod web;

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use log::warn;

use super::files::{self, Place};
use super::paths::Paths;
use super::{Failure, say};
use crate::control::status::{Status, UnitStatus};
use crate::say::reason;
use crate::sys::address::addresses;
use crate::upgrade::{Head, Standing, Trial, Trusted, Version, head};
pub use all::all;
pub use confirm::{LIMIT, confirm};
use disk::Disk;
pub use requests::serve;

/// The system that runs.
struct Running {
    version: Version,
    /// Its name and processor, which an upgrade must be made for.
    product: String,
}

impl Running {
    /// Reads `/etc/os-release`. On a machine that does not boot from a disk of ours it names no version.
    fn read(paths: &Paths) -> Option<Running> {
        let text = fs::read_to_string(paths.resolve(Path::new("/etc/os-release"))).ok()?;
        let value = |name: &str| text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix('='));
        let product = format!("{} {}", value("ID")?, std::env::consts::ARCH);
        Some(Running { version: value("VERSION_ID")?.parse().ok()?, product })
    }

    /// The same, if this machine boots from a disk of ours.
    fn on_disk(paths: &Paths) -> Option<Running> {
        Running::read(paths).filter(|_| paths.esp().exists())
    }
}

/// A refusal: nothing was changed.
fn refused(what: &str, cause: impl std::fmt::Display) -> Failure {
    Failure { code: 1, text: format!("unable to upgrade to {what}: {cause}") }
}

/// Installs the system in `source`, a file or a URL. The next start tries it.
pub fn upgrade(paths: &Paths, source: &OsStr) -> Result<(), Failure> {
    let checked = Checked::new(paths, source)?;
    checked.install(paths)?;
    let (new, old) = (&checked.head.version, &checked.running.version);
    say(&format!(
        "{new} is installed: 'initctl reboot' starts it. If it does not become good, {old} comes back by itself.\n"
    ))
}

/// An upgrade for this machine, with a valid signature and content.
struct Checked {
    source: Source,
    head: Head,
    running: Running,
}

impl Checked {
    /// Checks the file or URL `path`. Without an error the file is an upgrade, but it may be older than this system.
    fn new(paths: &Paths, path: &OsStr) -> Result<Checked, Failure> {
        let name = &*path.to_string_lossy();
        let running = Running::on_disk(paths).ok_or_else(|| elsewhere(name))?;
        starts_from_its_disk(paths).map_err(|cause| refused(name, cause))?;
        // A new system would fail at the same data, and be given up for it.
        if let Ok(cause) = fs::read_to_string(paths.in_memory()) {
            return Err(refused(name, cause.trim()));
        }
        let trusted = trusted(paths).map_err(|cause| refused(name, cause))?;
        let source = Source::open(paths, path)?;
        let start = source.start()?;
        let head = Head::read(&start, &running.product, &trusted).map_err(|cause| refused(name, cause))?;
        disk::system(&source.file, &head, |_| Ok(())).map_err(|error| match error.kind() {
            io::ErrorKind::InvalidData => refused(name, format!("{error}; copy the file again")),
            _ => source.unreadable(&error),
        })?;
        Ok(Checked { source, head, running })
    }

    /// Writes the system to the disk, unless it is older than one that is there. The next start tries it.
    fn install(&self, paths: &Paths) -> Result<(), Failure> {
        let Checked { source, head, running } = self;
        let disk = Disk::open(paths, true)?.ok_or_else(|| elsewhere(&source.name))?;
        let unwritable = |error: io::Error| {
            let cause = reason(&error);
            let version = &running.version;
            refused(
                &source.name,
                format!("unable to write it to the disk: {cause}; this machine still starts {version}"),
            )
        };
        let good = disk.entries().map_err(unwritable)?.into_iter().filter(|entry| entry.left.is_none());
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
        let trial = Trial::new(head.version.to_string(), &units(), cards());
        note(paths, &trial);
        disk.install(&source.file, head).map_err(unwritable)?;
        tell(paths, &Standing::Next(head.version.to_string()).text(&running.version));
        Ok(())
    }
}

/// Fails if the machine was started from the stick that the node has left: the next start would ignore the upgrade.
fn starts_from_its_disk(paths: &Paths) -> Result<(), String> {
    let disks = fs::read_to_string(paths.disks()).unwrap_or_default();
    match disks.lines().collect::<Vec<_>>().as_slice() {
        [stick, .., disk] => Err(format!(
            "this machine was started from {stick}, and the node is on {disk}; take {stick} out, and start the machine again"
        )),
        _ => Ok(()),
    }
}

/// The refusal of a node that is no machine with a disk.
fn elsewhere(source: &str) -> Failure {
    refused(source, "this system did not boot from a disk of images/appliance/build; replace its image instead")
}

/// The file of an upgrade, not checked yet.
struct Source {
    /// The path or URL, as it was typed.
    name: String,
    file: File,
    /// Deletes the file at the end, if it came from the network.
    _fetched: Option<Fetched>,
}

impl Source {
    /// Opens a file, or gets a URL.
    fn open(paths: &Paths, path: &OsStr) -> Result<Source, Failure> {
        let name = path.to_string_lossy().into_owned();
        let fetched = is_url(&name).then(|| Fetched::get(paths, &name)).transpose();
        let fetched = fetched.map_err(|cause| refused(&name, cause))?;
        let file = File::open(fetched.as_ref().map_or(Path::new(path), |fetched| &fetched.0));
        let file = file.map_err(|error| unreadable(&name, &error))?;
        Ok(Source { name, file, _fetched: fetched })
    }

    /// The bytes that have the head.
    fn start(&self) -> Result<Vec<u8>, Failure> {
        disk::start(&self.file, head::LONGEST).map_err(|error| self.unreadable(&error))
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

/// The keys whose upgrades this system accepts.
fn trusted(paths: &Paths) -> Result<Trusted, String> {
    // The key of the image, and the copy of upgrade.pub on the partition config.
    let keys = |name: &str, next: &str| {
        let path = paths.resolve(Path::new("/etc/cluster-os")).join(name);
        let text = files::read(&path).map_err(|error| reason(&error));
        let keys = text.and_then(|text| Trusted::read(text.as_deref().map_or("", String::as_str)));
        keys.map_err(|cause| format!("{}: {cause}; {next}", path.display()))
    };
    let next = "correct or delete upgrade.pub on the partition config, and start the machine again";
    let trusted = keys("upgrade.pub", "build the image again")?.and(keys("upgrade-config.pub", next)?);
    if trusted.is_empty() {
        return Err(
            "this system has no key for upgrades, because it was built without APPLIANCE_KEY; write the public \
                    key as upgrade.pub to the partition config, and start the machine again"
                .to_owned(),
        );
    }
    Ok(trusted)
}

/// A file from the network, which is deleted when this is dropped.
struct Fetched(PathBuf);

impl Fetched {
    /// Gets `url` into a file on the data partition: the memory may be too small.
    fn get(paths: &Paths, url: &str) -> Result<Fetched, String> {
        let fetched = Fetched(paths.resolve(Path::new("/var/lib/cluster-os/upgrade.part")));
        // busybox has no time limit of its own, and a server may vanish.
        let mut wget = Command::new("timeout");
        wget.args(["840", "wget", "-q", "-O"]).arg(&fetched.0).arg(url);
        let said = wget.stdin(Stdio::null()).output();
        let said = said.map_err(|error| format!("wget: {}", reason(&error)))?;
        if said.status.success() {
            return Ok(fetched);
        }
        let text = String::from_utf8_lossy(&said.stderr);
        Err(format!("unable to get it: {}", text.lines().last().unwrap_or("it took more than 14 minutes")))
    }
}

impl Drop for Fetched {
    fn drop(&mut self) {
        drop(fs::remove_file(&self.0));
    }
}

/// The units of PID 1, as they are now; none if it does not answer.
fn units() -> Vec<UnitStatus> {
    let said = Command::new("initctl").args(["status", "--json"]).stdin(Stdio::null()).output();
    let status = said.ok().and_then(|said| serde_json::from_slice::<Status>(&said.stdout).ok());
    status.map(|status| status.units).unwrap_or_default()
}

/// The number of network cards that have a driver.
fn cards() -> usize {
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

/// Writes what the next start must know.
fn note(paths: &Paths, trial: &Trial) {
    let text = serde_json::to_string(trial).unwrap_or_default();
    if let Err(error) = files::replace(&paths.trial(), &text, false, Place::State) {
        warn!("unable to write {}: {error}; if the new system fails, the reason is lost", paths.trial().display());
    }
}

/// Writes the line for `node-agent status` and the screen.
fn tell(paths: &Paths, text: &str) {
    if let Err(error) = files::replace(&paths.system(), text, false, Place::Run) {
        warn!("unable to write {}: {error}; the status does not show it", paths.system().display());
    }
}

/// The version of this system, and whether it is on trial; `None` if it did not boot from a disk of ours.
pub fn state(paths: &Paths) -> Option<String> {
    files::read(&paths.system()).ok().flatten().map(|text| text.trim().to_owned())
}
