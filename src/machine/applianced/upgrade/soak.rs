//! The unit `upgrade-soak`, which watches a new image for a while after its trial boot (the soak), and rolls it back if
//! it fails. [`upkeep::upgrade::soak`] decides. The unit needs neither gossip nor the agent, since the image may break
//! those.

use std::collections::BTreeSet;
use std::thread::sleep;
use std::time::{Duration, Instant};

use log::{info, warn};

use super::{harm, rollback};
use k3s::{evidence, k3s_binary, lease};
use node::machine::image::RunningImage;
use node::machine::soak_state::{self, FILE, Record};
use node::machine::{appliance_status, config_state, own_units, upgrade_state};
use node::state::{boots, config_file};
use node::{Failure, Host, Paths, clock, supervisor};
use upkeep::checks::{Check, Results};
use upkeep::lease::{Reason, Urgency};
use upkeep::unit_checks;
use upkeep::upgrade::soak::{Faults, Look, Soak, Stage, watched};
use upkeep::upgrade::{Baseline, Version};

/// The pause between two observations is this fraction of the soak, within the limits below.
const OBSERVATIONS_PER_SOAK: u32 = 60;
const MIN_PAUSE: Duration = Duration::from_secs(2);
const MAX_PAUSE: Duration = Duration::from_secs(30);
/// Most checks fail without these units.
const MESH_UNITS: [&str; 3] = ["wg0", "gossip", "node-agent"];

/// At the trial boot of `running`, records the facts that a later rollback depends on.
pub(super) fn prepare(paths: &Paths, running: &Version) {
    let baseline = baseline(paths, running);
    let stored = FILE.intact(paths).filter(|record| record.soak.version == *running);
    let Some(mut record) = stored.or_else(|| record_from_ledger(paths, running, &baseline)) else { return };
    if record.soak.stage != Stage::Installed {
        return;
    }

    if record.node_yaml.is_none() {
        record.node_yaml = node_yaml_hash(paths);
    }
    record.settings = settings_hash(paths);

    // A server that was not Ready at the install has recorded nothing of its k3s.
    let before = baseline.kubernetes.or_else(|| evidence::implied(paths));
    let has_other_k3s = before.is_some_and(|before| !before.allows_trial(|| k3s_binary::fingerprint(paths)));
    if has_other_k3s && !k3s_binary::has_minor_of_data(paths) {
        record.obstacle = Some("its k3s may have migrated the data, so it stays: publish a corrected release".into());
    }
    record.store(paths);
}

/// The record for an image that 0.2.0 has installed. That version stores neither a record nor checks, but its ledger
/// shows whether a rollout has brought the image.
fn record_from_ledger(paths: &Paths, running: &Version, baseline: &Baseline) -> Option<Record> {
    let is_rolled_out = upgrade_state::ledger(paths).ledger.open_attempt().is_some_and(|it| it.version == *running);
    let has_window = Host::new(paths).config_or_warn().is_some_and(|config| config.upgrade().window.is_some());
    if !baseline.checks.is_empty() || !is_rolled_out || !has_window {
        return None;
    }
    Some(Record::new(Soak::installed(running.clone(), None), None))
}

/// Blocks the version `failed`, whose trial boots are used up, unless it gets another try.
pub(super) fn rolled_back(paths: &Paths, failed: &Version) {
    if let Some(mut record) = FILE.intact(paths).filter(|record| record.soak.version == *failed) {
        record.soak.rolled_back(clock::unix_time());
        if record.store(paths) && record.soak.is_excused() {
            return;
        }
    }
    upgrade_state::record_rollback(paths, failed);
}

/// Runs the unit. It ends when nothing is left to decide.
pub(super) fn run(paths: &Paths) -> Result<(), Failure> {
    let Some(RunningImage { version: running, .. }) = RunningImage::read(paths) else { return Ok(()) };
    while awaits_verdict(paths) {
        sleep(MIN_PAUSE);
    }

    let stored = FILE.intact(paths).filter(|record| record.soak.version == running);
    if let Some(record) = stored
        && let Some(ended) = watch(paths, record)
        && ended.soak.stage != Stage::Passed
    {
        go_back(paths, ended);
    }
    harm::watch(paths);
    Ok(())
}

/// Whether the unit `upgrade` has yet to mark the running image good, or to find that it is not on trial.
fn awaits_verdict(paths: &Paths) -> bool {
    let Some(status) = appliance_status::read(paths) else { return false };
    status.disks.is_some() && (status.may_roll_back() || status.upgrade.is_none())
}

/// Runs the checks until the soak has a result; `None` if another process has ended it.
fn watch(paths: &Paths, mut record: Record) -> Option<Record> {
    let mut faults = Faults::default();
    let mut last = Instant::now();
    let mut expected = None;
    let version = record.soak.version.clone();
    count_crashes(paths, &mut record);

    while record.soak.is_open() {
        sleep(pause(paths));
        let expected = expected.get_or_insert_with(|| watched(expected_checks(paths, &version)));
        let observed = observation(paths, results(paths, &record, expected), last.elapsed());
        last = Instant::now();

        let is_still_open =
            FILE.intact(paths).is_some_and(|stored| stored.soak.version == version && stored.soak.is_open());
        if !is_still_open {
            return None;
        }
        if !is_changing(paths) && !has_stopped_mesh(paths, expected) {
            let before = record.soak.clone();
            record.soak.observe(&mut faults, &observed, soak_state::length(&Host::new(paths)));
            if matches!(record.soak.stage, Stage::Failed { .. }) {
                harm::record(paths, &version, observed.results.regressions(expected).map(|(check, _)| check.clone()));
            }

            // A pass counts only once it is stored, because other nodes wait for the stored result.
            if !record.store(paths) && record.soak.stage == Stage::Passed {
                record.soak = before;
            }
        }
        if record.soak.stage == Stage::Passed {
            info!("{version} has passed its soak");
        }
    }
    Some(record)
}

/// The results of the `expected` checks, without the failures that the owner has caused.
fn results(paths: &Paths, record: &Record, expected: &BTreeSet<Check>) -> Results {
    let mut results = health::checks::run(paths, Some(expected));
    let has_new_settings = record.settings.is_some() && record.settings != settings_hash(paths);
    results.excuse_mistakes(has_new_settings);
    baseline(paths, &record.soak.version).excuse_edits(&mut results, &supervisor::units(), &own_units::present(paths));
    results
}

/// Counts the crashes at once, because the machine may crash again before the first checks. A pass is not stored here:
/// a soak passes only after checks.
fn count_crashes(paths: &Paths, record: &mut Record) {
    let mut soak = record.soak.clone();
    let observed = observation(paths, Results::default(), Duration::ZERO);
    soak.observe(&mut Faults::default(), &observed, soak_state::length(&Host::new(paths)));

    if soak != record.soak && soak.stage != Stage::Passed {
        record.soak = soak;
        record.store(paths);
    }
}

fn observation(paths: &Paths, results: Results, elapsed: Duration) -> Look {
    let crashes = boots::findings(paths).into_iter().map(|crash| crash.key).collect();
    Look { now: clock::unix_time(), elapsed, results, crashes }
}

/// Whether the failed release can get another try. That needs a previous image that boots, and that reads the record.
fn can_be_excused(record: &Record) -> bool {
    record.installer.is_some() && record.obstacle.is_none()
}

/// The checks that must pass during the soak. 0.2.0 has stored none, so after an upgrade from it they are those that
/// pass at the end of the trial boot.
fn expected_checks(paths: &Paths, version: &Version) -> BTreeSet<Check> {
    let Baseline { checks, units, .. } = baseline(paths, version);
    if !checks.is_empty() {
        return checks;
    }
    units.into_iter().map(Check::Unit).chain(health::checks::run(paths, None).passed()).collect()
}

/// Whether a fault may come from another change, which has its own trial.
fn is_changing(paths: &Paths) -> bool {
    config_state::peek(paths).is_ok_and(|state| state.deadline().is_some())
        || lease::reasons(paths).iter().any(|reason| *reason != Reason::Image)
        || supervisor::is_shutting_down()
}

/// Whether the owner has taken this machine out of the mesh. The soak then neither fails nor advances.
fn has_stopped_mesh(paths: &Paths, expected: &BTreeSet<Check>) -> bool {
    let units = supervisor::units();
    let stopped = unit_checks::stopped_by_owner(&units, &own_units::present(paths));
    MESH_UNITS.into_iter().any(|name| stopped.contains(name) && expected.contains(&Check::Unit(name.to_owned())))
}

/// Leaves the failed image as soon as that is safe.
fn go_back(paths: &Paths, mut record: Record) {
    let version = record.soak.version.clone();
    if let Some(finding) = record.finding(paths, &version) {
        warn!("{finding}");
    }
    // The release gets another try only if the record that says so is stored. Otherwise it is blocked.
    let gets_another_try = !record.soak.bars() && can_be_excused(&record) && record.store(paths);
    if !gets_another_try {
        upgrade_state::record_rollback(paths, &version);
    }
    if record.obstacle.is_some() {
        return;
    }

    while !take_reboot_lease(paths) {
        sleep(MAX_PAUSE);
    }
    // A later release may have come meanwhile.
    if FILE.intact(paths).is_some_and(|stored| stored.soak.version == version) {
        // The obstacle prevents a second rollback, in case the previous image fails its trial and this image boots
        // again.
        record.obstacle = Some("if this machine does not roll back now, publish a corrected release".to_owned());
        record.store(paths);

        let has_new_settings = record.node_yaml != node_yaml_hash(paths);
        let Err(failure) = rollback::after_soak(paths, has_new_settings) else { return };
        warn!("{}", failure.text);
        record.obstacle = Some(failure.text);
        record.store(paths);
        upgrade_state::record_rollback(paths, &version);
    }
    lease::release(paths, Reason::Image);
}

/// Tries to take the lease, and returns whether the machine may reboot. etcd must keep its quorum, unless the upgrade
/// was allowed to stop etcd, too.
fn take_reboot_lease(paths: &Paths) -> bool {
    let Some(config) = config_file::or_warn(config_file::load(paths)) else { return true };
    let is_needed = k3s::etcd::quorum::needs_own(paths, &config);
    upgrade_state::ledger(paths).ledger.objection(false, is_needed).is_none()
        && lease::take(paths, &config, Reason::Image, Urgency::Routine).is_ok()
}

fn pause(paths: &Paths) -> Duration {
    (soak_state::length(&Host::new(paths)) / OBSERVATIONS_PER_SOAK).clamp(MIN_PAUSE, MAX_PAUSE)
}

fn baseline(paths: &Paths, version: &Version) -> Baseline {
    upgrade_state::stored_baseline(paths).filter(|it| it.version == version.to_string()).unwrap_or_default()
}

fn node_yaml_hash(paths: &Paths) -> Option<u64> {
    config_state::peek(paths).ok().map(|state| base::text::hash(state.confirmed().iter().copied()))
}

fn settings_hash(paths: &Paths) -> Option<u64> {
    config_state::peek(paths).ok().map(|state| base::text::hash(state.effective().iter().copied()))
}
