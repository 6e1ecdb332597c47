//! The unit `upgrade`: marks a new image good after its trial boot, or reboots. [`upkeep::upgrade::trial`] decides.

use std::fmt::Display;
use std::path::Path;
use std::thread::sleep;
use std::time::{Duration, Instant};

use log::{info, warn};

use super::esp::{Esp, Plan, command_line};
use super::publication::{publish, publish_current};
use super::{harm, health, kernel_arguments, shim, signature, soak};
use base::Context;
use base::bail;
use base::logging::reason;
use k3s::evidence::{self, Observer};
use node::machine::image::RunningImage;
use node::machine::{appliance_status, own_units, upgrade_state};
use node::supervisor::{self, reboot};
use node::{Failure, Paths};
use upkeep::checks::Check;
use upkeep::upgrade::boot_entry::is_on_trial;
use upkeep::upgrade::esp::EspFacts;
use upkeep::upgrade::trial::{Boot, BootFacts, Health, Trial, TrialAction};
use upkeep::upgrade::{UpgradeStatus, Version};

/// Interval between polls of the units.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// The longer interval if Kubernetes is polled, too. Each poll lists the pods of a node that is busy starting them.
const KUBERNETES_POLL_INTERVAL: Duration = Duration::from_secs(5);

/// The plans that tidy the ESP once an image is good.
const TIDY: [Plan; 2] = [EspFacts::remove_leftovers, EspFacts::extend_loader];

/// Publishes the status of the running image. In a trial boot, waits until the image is healthy, and marks it good, or
/// reboots after `timeout`.
pub(super) fn confirm(paths: &Paths, timeout: Duration) -> Result<(), Failure> {
    let status = appliance_status::read(paths).unwrap_or_default();
    let Some((RunningImage { version, .. }, disks)) = RunningImage::read(paths).zip(status.disks.clone()) else {
        info!("this node has no disk of an appliance: there is nothing to confirm");
        return Ok(());
    };
    evidence::remove_probe(paths);

    let unreadable = |error| retried(format!("unable to read the boot entries: {}", reason(&error)));
    let esp = Esp::open(paths, &disks.esp, false).map_err(retried)?;
    let mut facts = esp.facts().map_err(unreadable)?;
    shim::check(paths, &esp, facts.loader());
    drop(esp);

    let is_in_memory = status.in_memory.is_some();
    // `restore_fallback` only plans. Its plan is empty unless a trial of an installed image has failed.
    if !is_in_memory && !status.may_roll_back() && !facts.restore_fallback(&version).is_empty() {
        let restored = change(paths, &disks.esp, &version, &[EspFacts::restore_fallback]);
        let esp = restored.context("unable to end the failed trial").map_err(retried)?;
        facts = esp.facts().map_err(unreadable)?;
    }

    // An install publishes its status before it releases the ESP, so the status is read after the entries.
    let published = appliance_status::read(paths).and_then(|status| status.upgrade);
    // Whether the boot loader has seen these entries: it has booted this disk, and no install has changed them since.
    let has_loader_seen = disks.boot == disks.node && matches!(published, None | Some(UpgradeStatus::Skipped(..)));

    let mut baseline = match health::in_place_of_damaged(paths, &version) {
        Some(implied) if status.may_roll_back() => {
            health::store_baseline(paths, &implied);
            Some(implied)
        }
        _ => health::stored_baseline(paths),
    };
    if is_on_trial(&facts.entries(), &version) {
        baseline = Some(health::for_trial(paths, baseline, &version));
    }

    let boot =
        BootFacts { running: version.clone(), entries: facts.entries(), baseline, is_in_memory, has_loader_seen };
    match boot.classify(timeout) {
        Boot::Ordinary(status) => {
            end_ordinary_boot(paths, &version, status);
            if !is_in_memory {
                tidy(paths, &disks.esp, &version, &facts);
            }
        }
        Boot::Uncounted => {
            warn!("unable to mark {version} good or to roll it back: the disk cannot be written; it stays on trial");
            publish(paths, UpgradeStatus::OnTrial);
            return Ok(());
        }
        Boot::Trial(trial) => run_trial(paths, &disks.esp, &version, *trial, timeout)?,
    }

    crate::settings::end_trial_boot(paths)
        .map_err(|error| retried(format!("unable to allow changes of node.yaml: {}", reason(&error))))
}

/// The failure after which the supervisor runs the unit again.
fn retried(cause: impl Display) -> Failure {
    Failure::failed(format!("{cause}; trying again"))
}

/// Publishes the status of a good image, and records a rollback to it.
fn end_ordinary_boot(paths: &Paths, version: &Version, status: UpgradeStatus) {
    let is_chosen = command_line(paths).split_whitespace().any(|word| word == "clusteros.chosen");
    let status = if is_chosen { status.chosen() } else { status };

    match &status {
        UpgradeStatus::RolledBack(failed, _) => {
            warn!("{}; correct it, and install another build", status.text(version));
            if let Some(failed) = failed.parse::<Version>().ok().filter(|failed| failed > version) {
                soak::rolled_back(paths, &failed);
            }
        }
        UpgradeStatus::Skipped(..) => warn!("{}", status.text(version)),
        _ => {}
    }

    publish(paths, status);
}

/// Tidies the ESP. It is mounted for writing only if `facts` shows something to clean.
fn tidy(paths: &Paths, device: &Path, version: &Version, facts: &EspFacts) {
    if TIDY.iter().all(|plan| plan(facts, version).is_empty()) {
        return;
    }

    match change(paths, device, version, &TIDY) {
        Ok(_) => info!("cleaned the ESP after an interrupted upgrade or a damaged boot entry"),
        Err(cause) => warn!("unable to clean the ESP: {cause}; the next upgrade tries again"),
    }
}

/// Marks the image good once it is healthy. Otherwise reboots, and fails.
fn run_trial(
    paths: &Paths,
    device: &Path,
    version: &Version,
    mut trial: Trial,
    timeout: Duration,
) -> Result<(), Failure> {
    soak::prepare(paths, version);
    let possible_harm = trial.inherit(version, upgrade_state::harm(paths));
    if let Some(harm) = &possible_harm {
        upgrade_state::store_harm(paths, harm);
    }
    info!("trial boot of {version}: it is marked good if what worked before works within {} s", timeout.as_secs());
    publish(paths, UpgradeStatus::OnTrial);

    let unable = |cause: base::Error| format!("unable to mark {version} good: {cause}");
    await_healthy(paths, version, trial, timeout).map_err(|cause| Failure::failed(unable(cause)))?;

    let esp = change(paths, device, version, &[EspFacts::mark_good]).map_err(|cause| retried(unable(cause)))?;
    kernel_arguments::forget_trial(paths);
    if possible_harm.is_some() {
        upgrade_state::forget_harm(paths);
    }
    if let Err(error) = esp.change(version, &TIDY) {
        warn!("unable to clean the ESP: {}; the next boot tries again", reason(&error));
    }
    publish_current(paths, &esp, version).map_err(|error| retried(unable(reason(&error).into())))?;
    drop(esp);

    info!("{version} is marked good");
    Ok(())
}

/// Makes and performs plans under one lock, because an install may have changed the ESP since it was read. The
/// result still has that lock.
fn change(paths: &Paths, device: &Path, running: &Version, plans: &[Plan]) -> base::Result<Esp> {
    let esp = Esp::open(paths, device, true)?;
    match esp.change(running, plans) {
        Ok(()) => Ok(esp),
        Err(error) => Err(reason(&error).into()),
    }
}

/// Returns when the image is to be marked good. Otherwise reboots, and fails with the cause.
fn await_healthy(paths: &Paths, running: &Version, mut trial: Trial, timeout: Duration) -> base::Result<()> {
    if health::trial_includes_k3s(paths) {
        info!("this node must also be Ready in Kubernetes, and run its pods");
        trial.include_kubernetes();
    }
    let mut observer = trial.expectation().map(|expectation| Observer::new(paths, expectation.probe_image.clone()));
    let began = Instant::now();
    let had_baseline_file = paths.trial().exists();
    let mut open_checks = trial.checks();
    let mut shown = None;

    loop {
        // The time is taken before the checks, which may be slow. The trial must fail only by checks that began after
        // the timeout.
        let elapsed = began.elapsed();
        let kubernetes = observer.as_ref().and_then(Observer::observe);
        let mut checks = ::health::checks::run(paths, Some(&open_checks));
        let units = supervisor::units();
        trial.add_vanished(&mut checks, &units);
        trial.baseline().excuse_edits(&mut checks, &units, &own_units::present(paths));
        if let Some(signatures) = trial.signatures()
            && open_checks.contains(&Check::Signature)
        {
            let product = RunningImage::read(paths).map(|image| image.product).unwrap_or_default();
            checks.0.insert(Check::Signature, signatures.check(&product, signature::trusted_keys(paths)));
        }
        // A costly check is not repeated once it has passed.
        open_checks.retain(|check| !(check.is_costly() && checks.0.get(check) == Some(&Ok(()))));

        // The owner waives the checks by deleting the file of the baseline. A later problem creates that file again.
        if had_baseline_file && !paths.trial().exists() {
            trial.waive();
            open_checks = trial.checks();
            observer = None;
        }

        let actions = trial.poll(elapsed, &Health { checks, kubernetes });
        if let Some(problem) = trial.problem().filter(|problem| Some(*problem) != shown.as_deref()) {
            info!("{running} is not good yet: {problem}");
            shown = Some(problem.to_owned());
        }

        for action in actions {
            match action {
                TrialAction::StoreBaseline(baseline) => health::update_baseline(paths, running, &baseline),
                TrialAction::MarkGood => return Ok(()),
                TrialAction::Reboot(problem) => {
                    // The shutdown may kill this process before the request returns.
                    drop(observer);
                    harm::record(paths, running, trial.baseline().failed.clone());
                    warn!("this trial boot of {running} has failed: {problem}");
                    let next = match reboot() {
                        Ok(()) => "the machine reboots".to_owned(),
                        Err(cause) => format!("unable to reboot: {cause}"),
                    };
                    bail!("after {} s {problem}; {next}", timeout.as_secs());
                }
            }
        }
        sleep(if observer.is_some() { KUBERNETES_POLL_INTERVAL } else { POLL_INTERVAL });
    }
}
