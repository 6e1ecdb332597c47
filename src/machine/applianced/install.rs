//! `node-agent install`: lists the disks, or prepares one and reboots. [`appliance::install`] decides.

use std::fs::{self, File, TryLockError};
use std::io::IsTerminal;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use crate::drivers::Drivers;
use crate::storage::{self, Display, Storage, block};
use appliance::action::Step;
use appliance::fat;
use appliance::install::{Install, Request};
use appliance::layout::SECTOR_BYTES;
use appliance::status::Disks;
use base::logging::reason;
use findings::{Finding, Kind};
use node::machine::appliance_status;
use node::{Failure, Paths, print_text, supervisor};

/// The signature of a disk with a partition table.
const PARTITIONS: &str = "partitions";

/// Why a disk was not prepared, with the remedy.
pub(crate) enum Refusal {
    /// Another command has a lock. That says nothing about the disk.
    Busy(String),
    /// Any other cause.
    Lasting(String),
}

impl<Text: Into<String>> From<Text> for Refusal {
    fn from(cause: Text) -> Refusal {
        Refusal::Lasting(cause.into())
    }
}

/// Performs the command. `arguments` are the disk and `--erase`, both optional.
pub fn install(paths: &Paths, arguments: &[&str]) -> Result<(), Failure> {
    let disk = arguments.iter().find(|argument| **argument != "--erase");
    report(paths, run(paths, disk.copied(), arguments.contains(&"--erase")))
}

/// Turns the result into that of the command. A unit also publishes a refusal.
pub(crate) fn report(paths: &Paths, result: Result<(), Refusal>) -> Result<(), Failure> {
    result.map_err(|(Refusal::Busy(cause) | Refusal::Lasting(cause))| {
        let text = format!("unable to install: {cause}");
        // The messages of a unit would reach only its log.
        if std::os::unix::process::parent_id() == 1 && !std::io::stderr().is_terminal() {
            let problem = Finding::warning(Kind::Install, text.clone());
            drop(appliance_status::update(paths, |status| {
                if !status.problems.contains(&problem) {
                    status.problems.push(problem);
                }
            }));
        }
        Failure { code: 1, text }
    })
}

/// Prepares the disk `typed`, and reboots. Without a disk it lists them.
pub(crate) fn run(paths: &Paths, typed: Option<&str>, erase: bool) -> Result<(), Refusal> {
    let status = appliance_status::read(paths).unwrap_or_default();
    let disks = status.disks.ok_or("this machine does not know the disk that it has booted from")?;
    let Some(typed) = typed else { return print_text(&list(&disks)).map_err(|failure| failure.text.into()) };
    // The names of disks change when the stick is removed, and a unit that installs must not take another disk then.
    let installed = Path::new("/var").join(storage::INSTALLED);
    if installed.exists() {
        let (own, installed) = (disks.node.display(), installed.display());
        Display::Command
            .announce(&format!("this node was installed on {own} before; to move it again, delete {installed} first"));
        return Ok(());
    }
    let target = fs::canonicalize(typed).unwrap_or_else(|_| PathBuf::from(typed));
    let Some(name) = block::names().into_iter().find(|name| target == device(name) || target == Path::new(name)) else {
        Display::Command.announce("this machine has these disks:");
        drop(print_text(&list(&disks)));
        return Err(format!("{typed} is not a disk; name a whole disk, such as /dev/sda").into());
    };
    let target = device(&name);
    if [&disks.boot, &disks.node].contains(&&target) {
        return Err(format!("this system runs from {}; name another disk", target.display()).into());
    }
    if status.in_memory.is_some() {
        return Err("this node has no data to move, because its own disk is damaged or missing".into());
    }
    let lock = |name, holder| lock(paths, name, holder).map_err(Refusal::Busy);
    let _locks = (lock("install.lock", "another install")?, lock("esp.lock", "an upgrade")?);
    nix::unistd::sync();
    let request = Request {
        source: disks.node.clone(),
        erase,
        contents: contents(&name),
        sector_bytes: block::number(&name, "queue/logical_block_size"),
        is_in_use: block::is_in_use(&target),
        data_bytes: storage::used_bytes(Path::new("/var")),
        esp_ranges: block::reader(&disks.esp).ok().and_then(fat::used_ranges),
        target: target.clone(),
    };
    let mut install = Install::new(request, storage::new_guids());
    let next = |facts: &_, result| -> Step<_> { install.next(facts, result) };
    Storage::new(Path::new("/var"), Display::Command, Drivers::default())
        .run(next)
        .map_err(|refusal| refusal.to_string())?;
    Display::Command.announce(&format!("the machine reboots now, and moves this node to {}", target.display()));
    supervisor::reboot().map_err(|cause| {
        format!("{} is prepared, but PID 1 does not reboot: {cause}; power-cycle the machine", target.display()).into()
    })
}

/// The device of the disk with this name.
pub(crate) fn device(name: &str) -> PathBuf {
    Path::new("/dev").join(name)
}

/// Takes a lock in the runtime directory, which `holder` may have. It lasts until the file is closed.
pub fn lock(paths: &Paths, name: &str, holder: &str) -> Result<File, String> {
    let path = paths.resolve(Path::new("/run/cluster-os")).join(name);
    let failed = |error: std::io::Error| format!("{}: {}", path.display(), reason(&error));
    let file = File::create(&path).map_err(failed)?;
    // The unit `upgrade` has the lock of the ESP for a moment after each boot.
    for _ in 0..100 {
        match file.try_lock() {
            Ok(()) => return Ok(file),
            Err(TryLockError::WouldBlock) => std::thread::sleep(std::time::Duration::from_millis(100)),
            Err(TryLockError::Error(error)) => return Err(failed(error)),
        }
    }
    Err(format!("{holder} is running; try again when it has ended"))
}

/// What is on the disk with this name; `None` if it is empty.
fn contents(name: &str) -> Option<String> {
    let found = signature(&device(name))?;
    let own = block::probe(name).filter(|_| found == PARTITIONS).and_then(|disk| disk.table()?.own_contents());
    Some(own.map_or(found, str::to_owned))
}

/// Whether the disk with this name has partitions that are not ours.
pub(crate) fn has_other_system(name: &str) -> bool {
    contents(name).as_deref() == Some(PARTITIONS)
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
    let text = output.map(|output| String::from_utf8_lossy(&output.stdout).into_owned()).unwrap_or_default();
    let kind = |line: &'_ str| {
        line.strip_prefix("TYPE=").or(line.starts_with("PTTYPE=").then_some(PARTITIONS)).map(str::to_owned)
    };
    Some(text.lines().find_map(kind).unwrap_or_else(|| "unknown".to_owned()))
}

/// The table of this machine's disks.
fn list(own: &Disks) -> String {
    let row = |disk: &str, size: &str, model: &str, contents: &str| {
        format!("{disk:<14} {size:>10}  {model:<24} {contents}\n")
    };
    let rows = block::names().into_iter().map(|name| {
        let disk = device(&name);
        let size = format!("{:.1} GB", (block::number(&name, "size") * SECTOR_BYTES) as f64 / 1e9);
        let model = block::attribute(&name, "device/model").or_else(|| block::attribute(&name, "device/name"));
        let contents = match [&own.boot, &own.node].contains(&&disk) {
            true => "this system".to_owned(),
            false => contents(&name).map_or_else(|| "empty".to_owned(), |kind| format!("data ({kind})")),
        };
        row(
            &disk.to_string_lossy(),
            &size,
            model.as_deref().filter(|model| !model.is_empty()).unwrap_or("-"),
            &contents,
        )
    });
    row("DISK", "SIZE", "MODEL", "CONTENTS") + &rows.collect::<String>()
}
