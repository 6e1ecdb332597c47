//! `node-agent install`: lists the disks, or prepares one and reboots. [`appliance::install`] decides.

use std::fmt::{self, Formatter};
use std::fs::{self, File};
use std::io::IsTerminal;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use log::warn;

use crate::data::probe;
use crate::drivers::Drivers;
use crate::storage::{self, Display, Storage, block};
use crate::{firmware, pci};
use appliance::disk_contents::{Contents, PARTITIONS};
use appliance::fat;
use appliance::install::{self, Install, Request};
use appliance::install_target::{Candidate, Obstacle, PciDevice};
use appliance::layout::SECTOR_BYTES;
use base::logging::reason;
use findings::{Finding, Kind, Severity};
use node::machine::appliance_status;
use node::{Failure, Paths, lock, print_text, supervisor};
use upkeep::machine_status::Disks;

/// Why a disk was not prepared.
pub(crate) enum Refusal {
    /// Another command has a lock. The disk itself may be usable.
    Busy(String),
    /// `install:` of node.yaml finds no disk to take.
    Choice(Obstacle),
    /// The install has refused the disk, or has failed.
    Disk(install::Refusal),
    /// Any other cause, with the remedy.
    Other(String),
}

impl<Text: Into<String>> From<Text> for Refusal {
    fn from(cause: Text) -> Refusal {
        Refusal::Other(cause.into())
    }
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        match self {
            Refusal::Busy(text) | Refusal::Other(text) => text.fmt(f),
            Refusal::Choice(obstacle) => obstacle.fmt(f),
            Refusal::Disk(refusal) => refusal.fmt(f),
        }
    }
}

/// Performs the command. `arguments` are the disk and `--erase`, both optional.
pub fn install(paths: &Paths, arguments: &[&str]) -> Result<(), Failure> {
    let disk = arguments.iter().find(|argument| **argument != "--erase");
    run(paths, disk.copied(), arguments.contains(&"--erase")).map_err(|refusal| report(paths, &refusal.to_string()))
}

/// Turns a refusal into the failure of the command. If a unit runs the command, the refusal also goes into the status.
pub(crate) fn report(paths: &Paths, cause: &str) -> Failure {
    let text = format!("unable to install: {cause}");
    let is_run_by_unit = std::os::unix::process::parent_id() == 1 && !std::io::stderr().is_terminal();
    // The messages of a unit would reach only its log.
    if is_run_by_unit {
        let problem = Finding::from_message(Severity::Warning, Kind::Install, "unable-to-install", text.clone());
        // If this fails, the log still has the text.
        drop(appliance_status::update(paths, |status| {
            if !status.problems.contains(&problem) {
                status.problems.insert(0, problem);
            }
        }));
    }
    Failure::failed(text)
}

/// Prepares the disk `typed`, and reboots. Without a disk it lists them.
fn run(paths: &Paths, typed: Option<&str>, erase: bool) -> Result<(), Refusal> {
    let disks = own_disks(paths)?;
    let Some(typed) = typed else {
        for obstacle in pci::devices().iter().filter_map(PciDevice::obstacle) {
            warn!("{obstacle}");
        }
        return print_text(&list(&disks)).map_err(|failure| failure.text.into());
    };
    if was_installed(paths) {
        return Ok(());
    }

    let target = fs::canonicalize(typed).unwrap_or_else(|_| PathBuf::from(typed));
    let Some(name) = block::names().into_iter().find(|name| target == device(name) || target == Path::new(name)) else {
        Display::Command.announce("this machine has these disks:");
        // The list is only a hint for the error that follows.
        drop(print_text(&list(&disks)));
        return Err(format!("{typed} is not a disk; name a whole disk, such as /dev/sda").into());
    };
    Job::new(paths, &examine(name), erase, Display::Command)?.prepare()?.reboot()
}

fn own_disks(paths: &Paths) -> Result<Disks, Refusal> {
    let disks = appliance_status::read(paths).and_then(|status| status.disks);
    Ok(disks.ok_or("this machine does not know the disk that it has booted from")?)
}

/// Whether an install has put the node on its present disk. If so, this prints a message. The names of disks change
/// when the stick is removed, and a unit that installs must not take another disk then.
pub(crate) fn was_installed(paths: &Paths) -> bool {
    let installed = Path::new("/var").join(storage::INSTALLED);
    let Ok(disks) = own_disks(paths) else { return false };
    if !installed.exists() {
        return false;
    }

    let node_disk = disks.node.display();
    let installed = installed.display();
    Display::Command.announce(&format!(
        "this node was installed on {node_disk} before; to move it again, delete {installed} first"
    ));
    true
}

/// An install that has passed its checks, and has written nothing.
pub(crate) struct Job {
    install: Install,
    storage: Storage,
    target: PathBuf,
    locks: [File; 2],
}

/// An install that lacks only the reboot.
pub(crate) struct Prepared {
    /// Whether the firmware has refused to boot from the same disk again.
    pub needs_boot_menu: bool,
    target: PathBuf,
    _locks: [File; 2],
}

impl Job {
    /// Takes the locks, and checks the disk.
    pub fn new(paths: &Paths, disk: &Candidate, erase: bool, display: Display) -> Result<Job, Refusal> {
        let disks = own_disks(paths)?;
        let target = device(&disk.name);
        if [&disks.boot, &disks.node].contains(&&target) {
            return Err(format!("this system runs from {}; name another disk", target.display()).into());
        }
        if appliance_status::read(paths).is_some_and(|status| status.in_memory.is_some()) {
            return Err("this node has no data to move, because its own disk is damaged or missing".into());
        }

        let take_lock = |name, holder| lock(paths, name, holder).map_err(|cause| Refusal::Busy(cause.into()));
        let locks = [take_lock("install.lock", "another install")?, take_lock("esp.lock", "an upgrade")?];
        nix::unistd::sync();

        let request = Request {
            source: disks.node,
            target: target.clone(),
            erase,
            contents: disk.contents.clone(),
            sector_bytes: sector_bytes(&disk.name),
            is_in_use: block::is_in_use(&target),
            data_bytes: storage::used_bytes(Path::new("/var")),
            esp_ranges: block::reader(&disks.esp).ok().and_then(fat::used_ranges),
        };
        let install = Install::new(request, storage::new_guids());
        let storage = Storage::new(Path::new("/var"), display, Drivers::default());
        install.check(storage.facts()).map_err(Refusal::Disk)?;
        Ok(Job { install, storage, target, locks })
    }

    /// Overwrites the disk.
    pub fn prepare(mut self) -> Result<Prepared, Refusal> {
        // The firmware is told first, so that the machine also returns to the stick after a power cut.
        let firmware_error = firmware::boot_again().err();
        self.storage.run(|facts, result| self.install.next(facts, result)).map_err(Refusal::Disk)?;

        if let Some(cause) = &firmware_error {
            warn!("the firmware refuses to return to the stick: {cause}; choose the stick again in the boot menu");
        }
        Ok(Prepared { needs_boot_menu: firmware_error.is_some(), target: self.target, _locks: self.locks })
    }
}

impl Prepared {
    /// Asks PID 1 for the reboot.
    pub fn reboot(self) -> Result<(), Refusal> {
        let target = self.target.display();
        Display::Command.announce(&format!("the machine reboots now, and moves this node to {target}"));
        supervisor::reboot().map_err(|cause| {
            format!("{target} is prepared, but PID 1 does not reboot: {cause}; power-cycle the machine").into()
        })
    }
}

/// The device of the disk with this name.
fn device(name: &str) -> PathBuf {
    Path::new("/dev").join(name)
}

/// Takes the lock file `name` in the runtime directory, until the returned file is closed. `holder` tells the owner who
/// has the lock if it is taken.
pub fn lock(paths: &Paths, name: &str, holder: &str) -> base::Result<File> {
    let path = paths.resolve(Path::new("/run/cluster-os")).join(name);
    let failed = |error: std::io::Error| format!("{}: {}", path.display(), reason(&error));
    let file = File::create(&path).map_err(failed)?;
    // The unit `upgrade` has the lock of the ESP for a moment after each boot.
    if lock::take_within(&file, Duration::from_secs(10)).map_err(failed)? {
        return Ok(file);
    }
    Err(format!("{holder} is running; try again when it has ended").into())
}

/// Finds out what is on the disk with this name.
pub(crate) fn examine(name: String) -> Candidate {
    let signature = signature(&device(&name));
    let disk = block::probe(&name);
    let contents = Contents::of(signature.as_deref(), disk.as_ref(), || block::sample(&name));
    Candidate { description: describe(&name), serial: probe::serial(&name), contents, name }
}

/// What blkid finds on a disk, such as `ext4` or `partitions`; `None` if it finds no signature.
fn signature(disk: &Path) -> Option<String> {
    const NOTHING_FOUND: i32 = 2;
    let output =
        Command::new("/usr/bin/blkid").args(["-p", "-o", "export"]).arg(disk).stdin(Stdio::null()).output().ok();
    // blkid has the same exit status for a disk that it cannot read, but then says so.
    if output.as_ref().is_some_and(|output| output.status.code() == Some(NOTHING_FOUND) && output.stderr.is_empty()) {
        return None;
    }

    let text = output.map(|output| String::from_utf8_lossy_owned(output.stdout)).unwrap_or_default();
    Some(text.lines().find_map(signature_in).unwrap_or_else(|| "unknown".to_owned()))
}

/// The signature that a line of blkid's output names.
fn signature_in(line: &str) -> Option<String> {
    if line.starts_with("PTTYPE=") {
        return Some(PARTITIONS.to_owned());
    }
    line.strip_prefix("TYPE=").map(str::to_owned)
}

fn sector_bytes(name: &str) -> u64 {
    block::number(name, "queue/logical_block_size")
}

fn size(name: &str) -> String {
    format!("{:.1} GB", (block::number(name, "size") * SECTOR_BYTES) as f64 / 1e9)
}

fn model(name: &str) -> Option<String> {
    let model = block::attribute(name, "device/model").or_else(|| block::attribute(name, "device/name"));
    model.filter(|model| !model.is_empty())
}

/// The disk with this name as its owner knows it, such as `/dev/sda (Samsung SSD 860, 256.1 GB)`.
pub(crate) fn describe(name: &str) -> String {
    let model = model(name).map(|model| format!("{model}, ")).unwrap_or_default();
    format!("{} ({model}{})", device(name).display(), size(name))
}

/// The table of this machine's disks.
fn list(own_disks: &Disks) -> String {
    let mut table = table_row("DISK", "SIZE", "MODEL", "CONTENTS");
    for name in block::names() {
        let disk = device(&name);
        let mut contents = if [&own_disks.boot, &own_disks.node].contains(&&disk) {
            "this system".to_owned()
        } else {
            examine(name.clone()).contents.to_string()
        };
        if sector_bytes(&name) != SECTOR_BYTES {
            contents += &format!(", but its sectors of {} bytes are not supported", sector_bytes(&name));
        }
        table += &table_row(&disk.to_string_lossy(), &size(&name), model(&name).as_deref().unwrap_or("-"), &contents);
    }
    table
}

fn table_row(disk: &str, size: &str, model: &str, contents: &str) -> String {
    format!("{disk:<14} {size:>10}  {model:<24} {contents}\n")
}
