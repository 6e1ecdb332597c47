//! The child of `/init`: loads the drivers, mounts `/var` as [`appliance::boot`] decides, applies the
//! configuration, and records the result in the status document. The machine boots as far as it can.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use log::warn;
use nix::mount::{MsFlags, mount, umount};
use nix::sys::reboot::{RebootMode, reboot};

use super::{gpu, watchdog};
use crate::drivers::{Drivers, modprobe};
use crate::storage::{self, Display, Storage};
use crate::{firmware, install, new_stick, self_install, settings};
use appliance::boot::{Boot, Loader, Outcome};
use appliance::boot_variables::DESCRIPTION;
use appliance::facts::Facts;
use appliance::layout::{CONFIG, ESP, Guid};
use base::logging::reason;
use findings::{Finding, Kind, Severity};
use node::files::{self, Location};
use node::machine::{appliance_status, pstore};
use node::{Failure, Paths};
use upkeep::machine_status::ApplianceStatus;

/// The modules for the file systems of the boot. ext4 needs `crc32c_generic`, but does not name it as a dependency.
const MODULES: [&str; 6] = ["efivarfs", "crc32c_generic", "ext4", "vfat", "nls_cp437", "nls_ascii"];
/// The vendor GUID of the variables of the Boot Loader Interface.
const LOADER_VENDOR: &str = "4a67b082-0a4c-41cf-b6c7-440b29bb8c4f";
/// Where the data partition is mounted until the boot knows that it has the node.
const DATA: &str = "/run/data";
/// How long the reason for a reboot stays on the screen.
const MESSAGE_TIME: Duration = Duration::from_secs(5);

/// Prepares the machine for PID 1. `is_after_crash` says that an earlier attempt in this boot has crashed.
pub fn prepare(paths: &Paths, is_after_crash: bool) -> Result<(), Failure> {
    modprobe(&MODULES);
    let loader = read_loader();
    // This precedes the drivers and the disks, because whatever has crashed there would crash again.
    if is_after_crash && loader.is_trial {
        return Err(give_up("its boot has crashed"));
    }

    let mut drivers = Drivers::default();
    drivers.load();
    watchdog::arm();

    let mut storage = Storage::new(Path::new(DATA), Display::Boot, drivers);
    let mut status = appliance_status::read(paths).unwrap_or_default();
    let mut boot = Boot::new(loader, storage::new_guids());
    if is_after_crash {
        // This fails if the crash came before the data partition was mounted.
        umount(DATA).unwrap_or_default();
        boot = boot.without_writes(status.in_memory.clone().unwrap_or_default());
    }

    // `/init` presets `in_memory`, and this block clears it once /var is on the disk. So if it is `None` after a crash,
    // the first attempt has mounted /var already.
    if !is_after_crash || status.in_memory.is_some() {
        let in_memory = match storage.run(|facts, result| boot.next(facts, result)) {
            Outcome::OnDisk => None,
            Outcome::InMemory(cause) => Some(cause),
            Outcome::Reboot(cause) => return Err(give_up(&cause)),
        };
        status = ApplianceStatus { disks: boot.disks(), in_memory, is_trial_boot: loader.is_trial, ..status };
        status.problems.extend_from_slice(boot.problems());
        if let Some(cause) = &status.in_memory {
            Display::Boot.show("error", cause);
            status.problems.push(memory_warning());
        }
        store(paths, &status)?;
    }

    let installed = Path::new("/var").join(storage::INSTALLED);
    if let Some(disks) = &status.disks
        && status.in_memory.is_none()
        && let Err(error) = settings::reset::restore_install_record(paths, &disks.config, &installed)
    {
        let text = format!("unable to restore {} after the reset: {}; reboot", installed.display(), reason(&error));
        let key = format!("unable-to-restore-{}-after-the-reset", installed.display());
        status.problems.push(Finding::from_message(Severity::Warning, Kind::Install, key, text));
    }

    if !is_after_crash {
        status.firmware = firmware::kind();
        status.problems.extend(add_boot_entry(&status, storage.facts()));
    }

    let is_node_disk = |path: &Path| status.disks.as_ref().is_some_and(|disks| disks.node == path);
    let other_config_partitions: Vec<PathBuf> = storage
        .facts()
        .disks
        .iter()
        .filter(|disk| !is_node_disk(&disk.path))
        .filter(|disk| disk.partition(CONFIG).is_some_and(|partition| partition.name == "config"))
        .map(|disk| disk.partition_path(CONFIG))
        .collect();
    let loaded = settings::load_at_boot(paths, status.disks.as_ref(), &other_config_partitions);
    let installs = match self_install::prepare(paths, &status, &loaded.problems) {
        Ok(installs) => installs,
        Err(finding) => {
            status.problems.push(*finding);
            false
        }
    };

    let is_held = new_stick::prepare(paths, &status).unwrap_or_else(|error| {
        Display::Boot.show("warning", &format!("unable to keep this stick out of the cluster: {}", reason(&error)));
        false
    });

    // Trying new arguments takes a trial boot. An install does not begin in a trial boot, and a stick that is held out
    // of the cluster has no gossip, without which no trial passes. In both cases the arguments wait for the next boot.
    if let Some(wanted) = &loaded.kernel_arguments
        && !is_after_crash
        && !installs
        && !is_held
    {
        status.problems.extend(try_kernel_arguments(paths, &status, wanted));
    }

    if !is_after_crash {
        open_pstore(paths);
        status.problems.extend(gpu::prepare());
    }
    crate::guest_agent::link_port();

    let generated = generated_name();
    if let Err(errno) = nix::unistd::sethostname(loaded.node_name.unwrap_or(generated)) {
        warn!("unable to set the host name: {}; the machine keeps the kernel's", errno.desc());
    }
    status.runs_k3s = loaded.runs_k3s && status.in_memory.is_none();
    status.problems.extend(loaded.problems);
    status.problems.extend(crate::data::prepare(paths, status.in_memory.is_none(), loader.is_trial));

    // This must follow `data::prepare`, which links the stored k3s. That program decides whether the trial holds k3s
    // back. If the unit `upgrade` later saw another program, it could wait for a k3s that is held back.
    if loader.is_trial {
        write_trial_units(paths);
    }

    for problem in &status.problems {
        Display::Boot.show(if problem.severity == Severity::Error { "error" } else { "warning" }, &problem.to_string());
    }
    store(paths, &status)?;
    watchdog::ConsoleLevel::lower();
    Ok(())
}

/// Adds the units of a trial boot to the table.
fn write_trial_units(paths: &Paths) {
    let read = |name| fs::read_to_string(Path::new("/usr/libexec/cluster-os").join(name)).unwrap_or_default();
    let hold_k3s =
        if crate::upgrade::health::trial_includes_k3s(paths) { String::new() } else { read("hold-k3s.toml") };

    let path = "/etc/cluster-os/units.d/99-trial.toml";
    if let Err(error) = fs::write(path, read("trial.toml") + &hold_k3s) {
        warn!("unable to write {path}: {}; this trial boot runs with the ordinary units", reason(&error));
    }
}

/// Adds a firmware boot entry for the node's disk, if the machine has booted from a stick. This happens only after the
/// move is complete. An earlier entry could keep the stick from booting again, and the node's private key would then
/// stay on the stick.
fn add_boot_entry(status: &ApplianceStatus, facts: &Facts) -> Option<Finding> {
    let disks = status.disks.as_ref()?;
    if disks.boot == disks.node || status.in_memory.is_some() {
        return None;
    }

    let esp = facts.disk(&disks.node).filter(|disk| disk.is_bootable)?.partition(ESP)?;
    let present = Vec::from_iter(facts.disks.iter().filter_map(|disk| Some(disk.partition(ESP)?.guid)));
    let Err(cause) = firmware::add_entry(esp, &present) else { return None };

    let disk = install::describe(disks.node.file_name()?.to_str()?);
    let text = format!(
        "the firmware refuses the boot entry {DESCRIPTION}: {cause}; in its setup, put {disk} first in the boot order"
    );
    Some(Finding::from_message(Severity::Warning, Kind::Install, "the-firmware-refuses-the-boot-entry-ClusterOS", text))
}

/// Reboots into a trial if node.yaml has new kernel arguments. No unit has started yet, so the reboot stops nothing.
fn try_kernel_arguments(paths: &Paths, status: &ApplianceStatus, wanted: &[String]) -> Option<Finding> {
    let cause = match crate::upgrade::kernel_arguments::stage(paths, status, wanted) {
        Ok(false) => return None,
        Ok(true) => {
            Display::Boot.show("warning", "kernel_arguments has changed: the machine reboots, and tries them");
            nix::unistd::sync();
            let Err(errno) = reboot(RebootMode::RB_AUTOBOOT);
            format!("unable to reboot: {}; switch the machine off and on", errno.desc())
        }
        Err(cause) => cause.to_string(),
    };
    Some(Finding::from_message(
        Severity::Warning,
        Kind::KernelArguments,
        "kernel_arguments-of-node.yaml-is-not-in-force",
        format!("kernel_arguments of node.yaml is not applied: {cause}"),
    ))
}

/// Lets a panic leave its log in EFI's variables, and moves the last panic's log out. A BIOS has no such store.
fn open_pstore(paths: &Paths) {
    modprobe(&["efi_pstore"]);
    let flags = MsFlags::MS_NOSUID | MsFlags::MS_NODEV | MsFlags::MS_NOEXEC;
    // If the mount fails, there are no records to move.
    mount(Some("pstore"), pstore::MOUNT_POINT, Some("pstore"), flags, None::<&str>).unwrap_or_default();
    pstore::empty(paths);
}

/// Stores the fields of the status that the boot decides.
fn store(paths: &Paths, status: &ApplianceStatus) -> Result<(), Failure> {
    let updated = appliance_status::update(paths, |stored| {
        stored.disks = status.disks.clone();
        stored.in_memory = status.in_memory.clone();
        stored.firmware = status.firmware;
        stored.is_trial_boot = status.is_trial_boot;
        stored.runs_k3s = status.runs_k3s;
        stored.problems.clone_from(&status.problems);
    });
    updated.map_err(|error| Failure::internal(format!("unable to write the status: {}; booting on", reason(&error))))
}

/// Reads what GRUB has put on the kernel's command line, or else what systemd-boot has left in EFI variables.
fn read_loader() -> Loader {
    if let Some(loader) = Loader::from_arguments(&fs::read_to_string("/proc/cmdline").unwrap_or_default()) {
        return loader;
    }
    let store = firmware::Store::open(MsFlags::MS_RDONLY).ok();
    let variable = |name: &str| store.as_ref()?.read(name, LOADER_VENDOR).ok();
    // The text is ASCII in UTF-16.
    let text = |bytes: Vec<u8>| bytes.into_iter().filter(|byte| *byte != 0).map(char::from).collect::<String>();
    let esp = variable("LoaderDevicePartUUID").and_then(|bytes| Guid::parse(&text(bytes)));
    Loader { esp, is_trial: variable("LoaderBootCountPath").is_some() }
}

/// Reboots a trial boot. Returns only if the kernel refuses.
fn give_up(cause: &str) -> Failure {
    reboot_after(&format!("this trial boot has failed, and the machine reboots: {cause}"))
}

fn reboot_after(error: &str) -> Failure {
    Display::Boot.show("error", error);
    nix::unistd::sync();
    std::thread::sleep(MESSAGE_TIME);
    let Err(errno) = reboot(RebootMode::RB_AUTOBOOT);
    Failure::internal(format!("unable to reboot: {}; booting on", errno.desc()))
}

fn memory_warning() -> Finding {
    if Path::new("/var/lib/cluster-os/identity.json").exists() {
        let key = "this-node-runs-from-memory-without-k3s";
        let text = "this node runs from memory, without k3s: it forgets all changes at shutdown";
        Finding::warning(Kind::Disk, key, text, "")
    } else {
        let key = "this-machine-runs-from-memory-and-is-no-node";
        let text = "this machine runs from memory, and is no node: it has no identity, and makes no new one";
        Finding::warning(Kind::Disk, key, text, "")
    }
}

/// The name that this machine has without `node_name`. Machines of one image need different ones.
fn generated_name() -> String {
    let path = Path::new("/var/lib/cluster-os/name");
    let stored = fs::read_to_string(path).unwrap_or_default();
    if !stored.trim().is_empty() {
        return stored.trim().to_owned();
    }
    // The top 24 bits of a GUID are random, and give six digits.
    let name = format!("node-{:06x}", storage::new_guids().disk.0 >> 104);
    // On a full disk the machine has this name until its next boot.
    drop(files::replace(path, &format!("{name}\n"), false, Location::State));
    name
}
