//! `/init`: the first process of a machine. The kernel panics if it exits, so it does little itself. A child prepares
//! the machine (`prepare`), and this process watches it (`stall_detector`), and then becomes `clusteros-init`.

mod gpu;
mod prepare;
mod stall_detector;
mod watchdog;

use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Stdio};

use log::warn;
use nix::mount::{MsFlags, mount};

use crate::storage::Display;
use base::logging::reason;
use findings::{Finding, Kind};
use node::machine::appliance_status;
use node::{Failure, Paths};
pub use prepare::prepare;

/// This program.
const PROGRAM: &str = "/usr/bin/applianced";

/// Boots the machine. Returns only if `clusteros-init` cannot be executed.
pub fn init(paths: &Paths) -> Result<(), Failure> {
    if std::process::id() != 1 {
        return Err(Failure::usage("unable to boot: only the kernel starts /init"));
    }

    if let Err(errno) = move_root() {
        Display::Boot.show("warning", &format!("unable to move the root: {}; no pod can start", errno.desc()));
    }
    mount_kernel_file_systems();
    // The console is the serial port. Without this line the screen would be empty until the unit `screen` runs.
    Display::write_to_screen("This machine is starting. That may take a minute.\n");

    // The status says "in memory" until the child has mounted /var, so that no unit creates an identity there if the
    // child fails.
    let cause = "the boot has failed before the disk was mounted, and the serial port shows why; reboot";
    if let Err(error) = appliance_status::update(paths, |status| status.in_memory = Some(cause.to_owned())) {
        let path = paths.appliance_json();
        warn!("unable to write {}: {}; the status may miss a failed boot", path.display(), reason(&error));
    }
    stall_detector::start();

    let console_level = watchdog::ConsoleLevel::read();
    if !run_child(&["boot"]) && !run_child(&["boot", "--after-crash"]) {
        let problem = Finding::error(
            Kind::Disk,
            "the-boot-has-crashed-twice-and-the-serial-port-shows-why",
            "the boot has crashed twice, and the serial port shows why",
            "reboot",
        );
        if let Err(error) = appliance_status::update(paths, |status| status.problems.push(problem)) {
            let path = paths.appliance_json();
            warn!("unable to write {}: {}; the status misses the crashes", path.display(), reason(&error));
        }
    }
    console_level.restore();

    // This child waits until PID 1 has read its table, and switches the watchdog off if its unit is disabled there.
    if Path::new(watchdog::DEVICE).exists() {
        drop(
            Command::new(PROGRAM)
                .args(["watchdog", "--if-disabled"])
                .env("PATH", "/usr/bin")
                .stdin(Stdio::null())
                .spawn(),
        );
    }

    let status = appliance_status::read(paths).unwrap_or_default();
    let mut pid1 = Command::new("/usr/bin/clusteros-init");
    // Only the pods need so long a budget to stop. Every other unit is limited by its own stop-timeout.
    pid1.args(["--budget", &base::duration::short(k3s_policy::stop_budget::FULL_BUDGET)]);
    // k3s stays off while /var is in memory. Without its data a server would begin a second cluster, and the images of
    // pods would fill the memory.
    if status.runs_k3s || status.in_memory.is_some() {
        pid1.env("NODE_K3S_ENABLED", status.in_memory.is_none().to_string());
    }
    let error = pid1.env("PATH", "/usr/bin").exec();
    Err(Failure::internal(format!("unable to execute clusteros-init: {}; the machine reboots", reason(&error))))
}

/// Runs this program with these arguments. Returns whether it has succeeded.
fn run_child(arguments: &[&str]) -> bool {
    Command::new(PROGRAM).args(arguments).env("PATH", "/usr/bin").status().is_ok_and(|status| status.success())
}

/// Makes the root a mount of its own. Pods cannot start from an initramfs, because `pivot_root` fails there.
fn move_root() -> nix::Result<()> {
    mount(Some("/"), "/mnt", None::<&str>, MsFlags::MS_BIND, None::<&str>)?;
    nix::unistd::chdir("/mnt")?;
    let moved =
        mount(Some("."), "/", None::<&str>, MsFlags::MS_MOVE, None::<&str>).and_then(|()| nix::unistd::chroot("."));

    // The working directory is restored even if the move has failed.
    let restored = nix::unistd::chdir("/");
    moved.and(restored)
}

/// Mounts `/proc`, `/sys`, `/dev` and `/run` with PID 1's options. PID 1 keeps a mount that exists already.
fn mount_kernel_file_systems() {
    let no_devices = MsFlags::MS_NODEV;
    let no_programs = MsFlags::MS_NOEXEC;
    for (kind, directory, flags, options) in [
        ("proc", "/proc", no_devices | no_programs, None),
        ("sysfs", "/sys", no_devices | no_programs, None),
        ("devtmpfs", "/dev", no_programs, Some("mode=0755")),
        ("tmpfs", "/run", no_devices, Some("mode=0755")),
    ] {
        if let Err(errno) = mount(Some(kind), directory, Some(kind), flags | MsFlags::MS_NOSUID, options) {
            Display::Boot.show("error", &format!("unable to mount {directory}: {}; booting on", errno.desc()));
        }
    }
}
