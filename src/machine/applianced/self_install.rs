//! The unit `self-install`, which performs `install:` of node.yaml. [`appliance::install_target`] chooses the disk, and
//! [`appliance::install_countdown`] the time.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use log::{info, warn};

use crate::drivers::entries;
use crate::install::{self, Job, Refusal};
use crate::pci;
use crate::storage::{self, Display, block};
use appliance::install_countdown::{COUNTDOWN, Countdown, Readiness, WAITING_KEY};
use appliance::install_target::{self, Attachment, Boot, Candidate};
use base::logging::reason;
use config::NodeYaml;
use config::install::{Install, Permission};
use findings::{Finding, Kind, Severity};
use node::files::{self, Location};
use node::machine::{appliance_status, config_state};
use node::state::config_file;
use node::{Failure, Paths, clock, supervisor, underlay};
use upkeep::machine_status::{ApplianceStatus, InstallProgress, InstallStep};
use upkeep::settings::change::State;

/// The unit runs only if the boot has created this file.
const WANTED: &str = "/run/appliance/install";
/// The file with the value of `install` that was refused. 0.3.0 compares the whole file with that value, so the ids of
/// the machine are in a second file, [`REFUSAL_RECORD`].
const REFUSED: &str = "/var/install-refused";
const REFUSAL_RECORD: &str = "/var/install-refused-on";
/// How often the unit checks the address and node.yaml.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Lets the unit run if this boot is to install. Returns whether it will run. The error is a warning that says why
/// `install` is ignored.
pub fn prepare(paths: &Paths, status: &ApplianceStatus, config_problems: &[Finding]) -> Result<bool, Box<Finding>> {
    // The boot reports the error among `config_problems`.
    let Some(wanted) = config_file::load(paths).ok().and_then(|config| config.install) else { return Ok(false) };
    let disks = if status.in_memory.is_none() { status.disks.as_ref() } else { None };
    let refused = last_refusal();
    let boot = Boot {
        own_disk: disks.and_then(|disks| disks.node.file_name()?.to_str()).map(attachment),
        has_config_fault: config_problems.iter().any(|problem| problem.kind == Kind::Config),
        refused: refused.as_deref(),
        machine_ids: &storage::machine_ids(),
        is_trial: status.is_trial_boot,
    };

    if !boot.installs(&wanted).map_err(|cause| ignored_key(&cause))? {
        return Ok(false);
    }
    if let Err(error) = fs::write(WANTED, "") {
        warn!("unable to write {WANTED}: {}; this boot does not install", reason(&error));
        return Ok(false);
    }
    Ok(true)
}

fn ignored_key(cause: &str) -> Box<Finding> {
    let message = format!("install has no effect: {cause}");
    Box::new(Finding::from_message(Severity::Warning, Kind::Install, "install-has-no-effect", message))
}

fn last_refusal() -> Option<String> {
    let word = fs::read_to_string(REFUSED).ok()?;
    Some(install_target::last_refusal(word, fs::read_to_string(REFUSAL_RECORD).ok()))
}

pub fn run(paths: &Paths) -> Result<(), Failure> {
    if install::was_installed(paths) {
        return Ok(());
    }

    // The owner may change node.yaml meanwhile, and a disk may appear late.
    loop {
        let state = config_state::peek(paths).map_err(config_state::failure)?;
        let file = NodeYaml::parse(state.effective());
        let Some(wanted) = &file.config.install else { return Ok(()) };

        let result = attempt(paths, &state, &file, wanted);
        if !matches!(result, Ok(Attempt::Rebooting)) {
            publish(paths, None, None);
        }
        match result {
            Ok(Attempt::Outdated) => {}
            Ok(Attempt::Cancelled | Attempt::Rebooting) => return Ok(()),
            Err(refusal) => return refuse(paths, &file, wanted, refusal),
        }
    }
}

/// How an attempt has ended without a refusal.
enum Attempt {
    /// node.yaml or the disks have changed.
    Outdated,
    /// The machine shuts down.
    Cancelled,
    /// The disk is prepared.
    Rebooting,
}

fn attempt(paths: &Paths, state: &State, file: &NodeYaml, wanted: &Install) -> Result<Attempt, Refusal> {
    let disk = choose(wanted)?;
    let erase = wanted.permission == Permission::Erase
        && install_target::is_erasable(&disk.contents, wanted, &file.config.disks);
    let checked_job = || Job::new(paths, &disk, erase, Display::Screen);
    // A disk that will be refused gets no countdown.
    checked_job()?;

    let description = &disk.description;
    let has_data = disk.contents.has_data();
    let progress = |step| Some(InstallProgress { disk: description.clone(), has_data, step });

    let mut countdown = Countdown::Waiting;
    loop {
        let present = match config_state::peek(paths) {
            Ok(present) if present.effective() == state.effective() => present,
            _ => return Ok(Attempt::Outdated),
        };
        let has_address = underlay::has_lan_address(|_| true);
        let missing = Readiness { file, is_on_trial: present.deadline().is_some(), has_address }.finding(description);

        // A warning is also written directly to the terminal, because a login of the owner would hide the page with the
        // countdown.
        if countdown == Countdown::Waiting && missing.is_none() {
            let text = format!("{description} is overwritten in {} s; the power button cancels", COUNTDOWN.as_secs());
            Display::Boot.show("warning", &text);
        }

        countdown = countdown.next(clock::uptime(), missing.is_none());
        match countdown {
            Countdown::Waiting => publish(paths, None, missing),
            Countdown::Until(end) => publish(paths, progress(InstallStep::Countdown { end }), None),
            Countdown::Over => break,
        }
        std::thread::sleep(POLL_INTERVAL);
    }

    if choose(wanted)? != disk {
        return Ok(Attempt::Outdated);
    }
    let job = checked_job()?;
    // The owner may have cancelled with the power button, and PID 1 may not have stopped this unit yet.
    if supervisor::fresh_status().is_some_and(|status| status.goal.is_some()) {
        return Ok(Attempt::Cancelled);
    }

    // Earlier refusals are forgotten. After a power cut node.yaml has `if-empty`, and a refusal of that value would
    // keep the install from resuming.
    for path in [REFUSED, REFUSAL_RECORD] {
        files::remove_or_warn(Path::new(path), "an interrupted install may not resume");
    }
    publish(paths, progress(InstallStep::Writing { percent: 0 }), None);
    let prepared = job.prepare()?;

    publish(paths, progress(InstallStep::Rebooting { needs_boot_menu: prepared.needs_boot_menu }), None);
    if prepared.needs_boot_menu {
        std::thread::sleep(COUNTDOWN);
    }
    prepared.reboot().map(|()| Attempt::Rebooting)
}

fn internal_disks() -> Vec<String> {
    block::names().into_iter().filter(|name| attachment(name) == Attachment::Internal).collect()
}

/// The internal disk to install on.
fn choose(wanted: &Install) -> Result<Candidate, Refusal> {
    let internal = Vec::from_iter(internal_disks().into_iter().map(install::examine));
    install_target::choose(&internal, &pci::devices(), wanted.serial.as_deref()).cloned().map_err(Refusal::Choice)
}

/// Gives the screen the step of the install, or the finding about what it waits for.
fn publish(paths: &Paths, progress: Option<InstallProgress>, waiting: Option<Finding>) {
    let is_waiting = |problem: &Finding| problem.kind == Kind::Install && problem.key == WAITING_KEY;
    let updated = appliance_status::update(paths, |status| {
        status.install = progress;
        if status.problems.iter().find(|problem| is_waiting(problem)) != waiting.as_ref() {
            if let Some(finding) = &waiting {
                info!("{finding}");
            }
            status.problems.retain(|problem| !is_waiting(problem));
            status.problems.splice(..0, waiting);
        }
    });
    if let Err(error) = updated {
        warn!("unable to write the status: {}; the screen does not show the install", reason(&error));
    }
}

fn refuse(paths: &Paths, file: &NodeYaml, wanted: &Install, refusal: Refusal) -> Result<(), Failure> {
    let permission = wanted.permission;
    let (cause, applies_to_later_boots) = match &refusal {
        Refusal::Busy(_) => (refusal.to_string(), false),
        Refusal::Choice(obstacle) => (refusal.to_string(), obstacle.lasts(!internal_disks().is_empty())),
        Refusal::Disk(refusal) => {
            (install_target::explain(refusal, wanted, &file.config.disks), install_target::lasts(refusal, permission))
        }
        Refusal::Other(_) => (refusal.to_string(), true),
    };

    if applies_to_later_boots && wanted.serial.is_none() {
        let record = install_target::refusal_record(permission, &storage::machine_ids(), &cause);
        for (path, text) in [(REFUSAL_RECORD, record.as_str()), (REFUSED, permission.word())] {
            if let Err(error) = files::replace(Path::new(path), text, false, Location::State) {
                warn!("unable to write {path}: {}; the next boot may try the install again", reason(&error));
            }
        }
    }
    Err(install::report(paths, &cause))
}

pub(crate) fn attachment(name: &str) -> Attachment {
    let Ok(disk) = fs::canonicalize(Path::new("/sys/block").join(name)) else { return Attachment::Other };
    let kind = block::attribute(name, "device/type");

    let device = nvme_controller(&disk).unwrap_or(disk);
    Attachment::of(&device.to_string_lossy(), block::number(name, "removable") != 0, kind.as_deref())
}

/// The controller of an NVMe disk that may have several. In sysfs such a disk is not below its controller, but below
/// its subsystem: a virtual device with a link to each controller.
fn nvme_controller(disk: &Path) -> Option<PathBuf> {
    let subsystem = disk.parent().filter(|parent| parent.to_string_lossy().contains("/nvme-subsystem/"))?;
    fs::canonicalize(entries(subsystem).find(|entry| entry.join("transport").exists())?).ok()
}
