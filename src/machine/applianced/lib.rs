//! `applianced`: performs the decisions of [`appliance`] and [`upkeep`] on a machine that boots from
//! `clusteros.img`. It is `/init`, and the program of the machine's own units. The owner reaches it through `node-agent`.
//!
//! # How a machine boots
//!
//! The disk has three GPT partitions: the ESP, `config` (FAT, for the user's `node.yaml`), and data. A fourth, before
//! the others, has GRUB for a BIOS. No shell script runs.
//!
//! 1. The firmware starts GRUB, under UEFI through shim. GRUB boots the newest entry that is good or has attempts left:
//!    a kernel and an initramfs on the ESP. The root file system stays in memory. Older disks have systemd-boot; see
//!    `src/design/boot-loader.md`.
//! 2. `/init` is `applianced`. It makes the root a mount of its own, because `pivot_root` fails on an initramfs. A
//!    child does the rest, so that a crash is no kernel panic. `/init` reboots the machine if that child makes no
//!    progress.
//! 3. The child loads drivers, arms the watchdog, and runs [`appliance::boot`]. That finds the ESP by the PARTUUID from
//!    the loader. At the first boot it creates the data partition, and replaces the image's GUIDs. It checks and grows
//!    that partition, completes a pending install or reset, and mounts it on `/var`. If that fails, the node runs
//!    from memory, or reboots in a trial boot.
//! 4. The child merges a NoCloud volume into `node.yaml`, reads that and `units.d` from `config`, and sets the host
//!    name and logins. `/init` then executes `clusteros-init`.
//! 5. PID 1 runs the node's units, and those for the network, DHCP, time, console, SSH, further disks, kernel events
//!    and watchdog. The unit `node-yaml` applies and rolls back what `node-agent config apply` has asked for, so no
//!    change depends on its caller.
//! 6. In a trial boot, the unit `upgrade` marks the entry good or reboots. After three attempts the loader picks the
//!    previous image.
//!
//! Each part records its state and problems in one typed document, `/run/appliance/status.json`. It is outside of
//! `/run/cluster-os`, which PID 1 empties when it starts.
#![forbid(unsafe_code)]
// This runs on a machine before PID 1, where a panic would end the boot.
#![cfg_attr(not(test), deny(clippy::disallowed_macros, clippy::exit, clippy::expect_used, clippy::unwrap_used))]

mod boot;
mod data;
mod device_nodes;
mod drivers;
mod firmware;
mod install;
mod kernel_events;
mod new_stick;
mod pci;
mod self_install;
mod storage;

mod settings;

mod clocks;
mod console;
mod guest_agent;
mod new_identity;
mod power;
mod reset;
mod ssh;
mod watchdog;

#[cfg_attr(not(test), expect(clippy::disallowed_macros, reason = "its daemons are units, and use tokio's select!"))]
mod network;

mod upgrade;

#[cfg(test)]
#[path = "../../../tests/kit/samples/upgrade_file.rs"]
mod sample_upgrade_file;

use std::ffi::OsString;
use std::path::Path;
use std::process::ExitCode;

use log::{LevelFilter, error};

use node::{Failure, Host, Paths};

/// Runs a command. `arguments` begins with the program's name, which is the command if the program is called through a
/// link, such as `/init`.
pub fn command(arguments: impl Iterator<Item = OsString>) -> ExitCode {
    let mut arguments: Vec<String> = arguments.map(|argument| argument.to_string_lossy().into_owned()).collect();
    if let Some(first) = arguments.first_mut() {
        *first = Path::new(first).file_name().unwrap_or_default().to_string_lossy().into_owned();
    }
    let words: Vec<&str> = arguments.iter().map(String::as_str).collect();
    let words = words.trim_prefix(&["applianced"]);

    // The owner types these commands as those of node-agent, and reads their messages.
    let is_typed = matches!(words, ["config" | "install" | "new-identity" | "reset" | "upgrade", ..])
        && !matches!(words, ["config", "serve" | "k3s-files"] | ["upgrade", "soak"]);
    let program = if is_typed { "node-agent" } else { "applianced" };
    // The hook inherits udhcpc's stderr, which is discarded.
    let target = if matches!(words, ["lease", ..]) { env_logger::Target::Stdout } else { env_logger::Target::Stderr };
    sys::logger::init(program, target, LevelFilter::Info);

    match run(&Paths::new("/".into()), words) {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            error!("{failure}");
            ExitCode::from(failure.code)
        }
    }
}

fn run(paths: &Paths, words: &[&str]) -> Result<(), Failure> {
    match words {
        // The kernel passes the words of its command line that it does not know.
        ["init", ..] => boot::init(paths),
        ["boot"] => boot::prepare(paths, false),
        ["boot", "--after-crash"] => boot::prepare(paths, true),
        ["install", arguments @ ..] => install::install(paths, arguments),
        ["self-install"] => self_install::run(paths),
        ["new-stick"] => new_stick::run(paths),

        ["screen"] => console::screen::run(paths),
        ["screen", "--stop"] => console::screen::stop(),
        ["serial"] => console::serial::run(paths),
        ["ssh"] => ssh::run(paths),
        ["guest-agent"] => guest_agent::run(paths),
        ["kernel"] => kernel_events::run(),
        ["watchdog"] => watchdog::run(),
        ["watchdog", "--stop"] => watchdog::stop(),
        ["watchdog", "--if-disabled"] => watchdog::disarm_if_disabled(),
        ["reset", options @ ..] => reset::run(paths, options),
        ["new-identity"] => new_identity::run(&Host::new(paths)),
        [name @ ("reboot" | "poweroff" | "halt" | "shutdown"), arguments @ ..] => power::command(name, arguments),
        ["config", rest @ ..] => settings::command(paths, rest),

        ["disks"] => data::serve(paths),
        ["iscsid"] => data::iscsid(&Host::new(paths)),

        ["dhcp"] => network::dhcp(paths),
        ["lease", event] => network::lease(paths, event),
        ["time"] => network::time(paths),

        ["upgrade" | "trial-boot", ..] => upgrade::command(paths, words),
        ["--version"] => node::print_text(concat!("applianced ", env!("CARGO_PKG_VERSION"), "\n")),
        _ => Err(Failure::usage(
            "unable to read the command line: only the appliance calls this program; run 'node-agent help'",
        )),
    }
}
