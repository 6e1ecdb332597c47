//! `node-agent rollback`: reboots into a trial of the previous image, if that image accepts node.yaml and the units,
//! and its k3s can use the data.

use std::fs::{self, DirBuilder};
use std::io::{self, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;
use std::process::{Command, Output, Stdio};

use super::esp::Esp;
use super::publication::{publish, publish_current};
use super::{harm, health};
use base::bail;
use base::logging::reason;
use base::text::printable;
use config::NodeYaml;
use node::machine::image::{NOT_AN_APPLIANCE, RunningImage};
use node::machine::{appliance_status, soak_state, upgrade_state};
use node::{Failure, Paths, print_text, supervisor};
use upkeep::upgrade::boot_loader::{BootLoader, Part};
use upkeep::upgrade::esp::{EspFacts, Rollback};
use upkeep::upgrade::{Baseline, UpgradeStatus, Version, initramfs, uki};

/// Where the previous image's programs are unpacked. The root is in memory, so a full disk does not prevent a rollback.
const PREVIOUS_ROOT: &str = "/previous-image";
const PROGRAM: &str = "usr/bin/node-agent";
const INITCTL: &str = "usr/bin/initctl";
const K3S: &str = "usr/bin/k3s";
/// The hard links of `initctl`. The archive has the content only with one of the three names.
const INITCTL_LINKS: &str = "usr/bin/journalctl usr/bin/systemctl";

fn refusal(cause: impl std::fmt::Display) -> Failure {
    Failure::failed(format!("unable to roll back: {cause}"))
}

/// What has asked for a rollback.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Caller {
    Owner,
    /// A soak, which decides itself whether the version is blocked.
    Soak {
        has_new_settings: bool,
    },
}

pub(super) fn run(paths: &Paths) -> Result<(), Failure> {
    roll_back(paths, Caller::Owner)
}

/// Rolls back an image that has failed its soak, the period of observation after an upgrade. The previous image checks
/// node.yaml only if the file has changed since the upgrade.
pub(super) fn after_soak(paths: &Paths, has_new_settings: bool) -> Result<(), Failure> {
    roll_back(paths, Caller::Soak { has_new_settings })
}

fn roll_back(paths: &Paths, caller: Caller) -> Result<(), Failure> {
    let machine = appliance_status::read(paths).zip(RunningImage::read(paths));
    let (status, RunningImage { version: running, .. }) = machine.ok_or_else(|| refusal(NOT_AN_APPLIANCE))?;
    let device = status.esp_for_upgrade().map_err(refusal)?;

    // The node.yaml that the previous image has to accept; `None` skips that check. An error in reading it counts only
    // further down, once there is a previous image to check.
    let read_node_yaml = match caller {
        Caller::Owner => Some(crate::settings::stored_node_yaml(paths)),
        // An unreadable file does not stop this rollback, because the owner may be unable to log in and repair it. The
        // trial boot then decides.
        Caller::Soak { has_new_settings: true } => crate::settings::stored_node_yaml(paths).ok().map(Ok),
        Caller::Soak { has_new_settings: false } => None,
    };

    let esp = Esp::open(paths, device, true).map_err(refusal)?;
    let failed =
        |error: io::Error| refusal(format!("the ESP {} fails: {}; try again", device.display(), reason(&error)));
    if !status.may_roll_back() {
        // An earlier command may have ended before its reboot.
        esp.change(&running, &[EspFacts::restore_fallback]).map_err(failed)?;
    }

    let facts = esp.facts().map_err(failed)?;
    let on_trial =
        || refusal(format!("{running} is on trial; it rolls back by itself unless it becomes good, so wait"));
    let previous = match facts.rollback(&running) {
        Rollback::Try(previous) => previous,
        Rollback::Discard(newer) => {
            upgrade_state::record_rollback(paths, &newer);
            esp.change(&running, &[EspFacts::discard_newer]).map_err(failed)?;
            publish_current(paths, &esp, &running).map_err(failed)?;
            return print_text(&format!("{newer} is removed. This machine stays with {running}.\n"));
        }
        Rollback::OnTrial => return Err(on_trial()),
        Rollback::NoImage => {
            return Err(refusal(format!("the disk has no image that is older than {running}; nothing was changed")));
        }
    };

    let content = read_node_yaml.transpose()?;
    if let Some(content) = &content {
        // The rollback goes on if the terminal is gone.
        drop(print_text(&format!("Checking that {previous} accepts node.yaml and your units ...\n")));
        check_configuration(paths, &esp, facts.loader(), &previous, content, caller).map_err(refusal)?;
    }

    // An image that does not know `kernel_arguments` would write its good entry without arguments, so its trial must
    // run without them too. The trial therefore gets no arguments if node.yaml adds none.
    let adds_no_arguments =
        content.is_some_and(|content| NodeYaml::parse(&content).config.added_arguments().is_empty());
    let plan = facts.try_again(&running, &previous, if adds_no_arguments { &[] } else { &facts.arguments });
    if soak_state::FILE.intact(paths).is_some_and(|record| record.soak.suspects(&running)) {
        harm::record(paths, &running, None);
    }
    health::store_baseline(paths, &Baseline { is_rollback: true, ..health::present(paths, &previous) });
    if caller == Caller::Owner {
        upgrade_state::record_rollback(paths, &running);
    }
    esp.perform(&plan.ok_or_else(on_trial)?, None).map_err(failed)?;
    publish(paths, UpgradeStatus::Pending(previous.to_string()));
    drop(esp);

    // The disk is changed already, so the reboot follows even if the terminal is gone.
    drop(print_text(&format!(
        "This machine reboots into {previous}. If that trial boot fails, it returns to {running}.\n"
    )));
    supervisor::reboot().map_err(|cause| Failure::internal(format!("unable to reboot: {cause}; type 'reboot'")))
}

/// Removes the image `version`, if it waits for its first boot. That is no rollback: the image was never tried.
pub(super) fn discard(paths: &Paths, version: &str) -> Result<(), Failure> {
    let failed = |cause: base::Error| Failure::failed(format!("unable to remove {version}: {cause}"));
    let machine = appliance_status::read(paths).zip(RunningImage::read(paths));
    let (status, RunningImage { version: running, .. }) = machine.ok_or_else(|| failed(NOT_AN_APPLIANCE.into()))?;
    let esp = Esp::open(paths, status.esp_for_upgrade().map_err(failed)?, true).map_err(failed)?;
    discard_if_pending(paths, &esp, &running, version).map_err(|error| failed(reason(&error).into()))
}

fn discard_if_pending(paths: &Paths, esp: &Esp, running: &Version, version: &str) -> io::Result<()> {
    if UpgradeStatus::of(&esp.facts()?.entries(), running, None) == UpgradeStatus::Pending(version.to_owned()) {
        esp.change(running, &[EspFacts::discard_newer])?;
        publish_current(paths, esp, running)?;
    }
    Ok(())
}

/// Fails with cause and remedy unless the previous image accepts the node.yaml `content`, with all its SSH keys,
/// and the owner's units. For the owner it also fails if the k3s of that image would not start.
fn check_configuration(
    paths: &Paths,
    esp: &Esp,
    loader: BootLoader,
    previous: &Version,
    content: &[u8],
    caller: Caller,
) -> base::Result<()> {
    let root = paths.resolve(Path::new(PREVIOUS_ROOT));
    let answers = unpack_programs(esp, loader, previous, &root)
        .and_then(|()| Ok((ask_for_keys(&root, content)?, unit_mistakes(paths, &root)?)));
    let k3s_refusal = if caller == Caller::Owner { k3s::too_old_for_data(paths, &root.join(K3S)) } else { None };
    // If the removal fails, the files only take memory until the next boot.
    drop(fs::remove_dir_all(&root));
    let (keys, units_refusal) = answers.map_err(|error| {
        format!("unable to run the programs of {previous}: {}; nothing was changed", reason(&error))
    })?;

    if !keys.status.success() {
        let message = printable(String::from_utf8_lossy(&keys.stderr).replace(PREVIOUS_ROOT, "").trim());
        bail!("{previous} refuses node.yaml; change it with 'node-agent config edit'. That image says: {message}");
    }
    if String::from_utf8_lossy(&keys.stdout).lines().count() < NodeYaml::parse(content).login.keys.len() {
        bail!(
            "{previous} would miss an SSH key of node.yaml; with 'node-agent config edit', put each key on a line that \
             begins with '- '"
        );
    }
    if let Some(message) = units_refusal {
        bail!(
            "{previous} would leave out all your units; change units.d on the partition config, and type 'initctl \
             reload'. That image says: {message}"
        );
    }
    if let Some(message) = k3s_refusal {
        bail!("{previous} has an older k3s, so nothing was changed: {message}");
    }
    Ok(())
}

/// What the image in `root` says if it refuses the owner's units. The trial boot would not reveal that: it would
/// succeed without the units.
fn unit_mistakes(paths: &Paths, root: &Path) -> io::Result<Option<String>> {
    let settings = root.join("etc/cluster-os");
    if !crate::settings::copy_own_units(paths, &settings.join("units.d"))? {
        return Ok(None);
    }
    // With --root, initctl would miss the env-files of the units.
    let script = r#"exec "$0" check units.toml units.d/*.toml"#;
    let answer = Command::new("sh").args(["-c", script]).arg(root.join(INITCTL)).current_dir(settings).output()?;
    if answer.status.success() {
        return Ok(None);
    }
    Ok(Some(printable(String::from_utf8_lossy(&answer.stderr).trim())))
}

/// Runs a command that every released version has, and that fails if node.yaml has any mistake.
fn ask_for_keys(root: &Path, content: &[u8]) -> io::Result<Output> {
    fs::create_dir_all(root.join("etc/cluster-os"))?;
    fs::write(root.join("etc/cluster-os/node.yaml"), content)?;
    Command::new(root.join(PROGRAM)).args(["config", "--ssh-keys", "--root"]).arg(root).output()
}

/// Unpacks `node-agent`, `initctl`, any k3s and the units of an image into `root`. zstd verifies the whole initramfs.
fn unpack_programs(esp: &Esp, loader: BootLoader, version: &Version, root: &Path) -> io::Result<()> {
    let damaged = || io::Error::other("its initramfs does not unpack");
    let mut files = loader.image_files(version).into_iter();
    let (name, part) = files.find(|(_, part)| matches!(part, Part::Uki | Part::Initrd)).ok_or_else(damaged)?;
    let file = fs::read(esp.image_path(&name))?;
    let initrd = if part == Part::Uki { uki::initrd(&file).ok_or_else(damaged)? } else { &file };
    let initrd = initramfs::compressed_part(initrd).ok_or_else(damaged)?;

    DirBuilder::new().recursive(true).mode(0o700).create(root)?;
    let wanted = format!("{PROGRAM} {INITCTL} {INITCTL_LINKS} {K3S} 'etc/cluster-os/units*'");
    // cpio may exit before the padding of the archive, so cat reads the rest.
    let script = format!("set -o pipefail; zstd -dcq | {{ cpio -idu {wanted} && cat; }} >/dev/null 2>&1");
    let mut child = Command::new("sh").args(["-c", &script]).current_dir(root).stdin(Stdio::piped()).spawn()?;
    let written = match child.stdin.take() {
        Some(mut input) => input.write_all(initrd),
        None => Ok(()),
    };
    if child.wait()?.success() { written } else { Err(damaged()) }
}
