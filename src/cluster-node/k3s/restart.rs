//! Restarts k3s for new certificates or a new address of the host, and keeps the [`Trial`] of that.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use log::warn;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;

use crate::installation::enabled_role;
use crate::trial_checks::{self, RunChecks};
use crate::watch::readiness;
use config::Config;
use findings::{Finding, Kind};
use node::files::json::JsonFile;
use node::state::stored::K3S_RENEWAL;
use node::{Paths, clock, supervisor};
use units::unit::UnitState;
use upkeep::checks::Check;
use upkeep::k3s_restart::{State, Trial};
use upkeep::lease::Reason;

/// Wakes the task that advances the trial.
pub(crate) static BEGUN: Notify = Notify::const_new();

#[derive(Clone, PartialEq, Eq, Deserialize, Serialize)]
struct Restart {
    reason: Reason,
    trial: Trial,
    /// The checks that have passed before the restart, and not since.
    awaited: BTreeSet<Check>,
    /// The finding of the first check in `awaited` that fails, from the latest run.
    fault: Option<String>,
}

const RESTART: JsonFile<Restart> =
    JsonFile::volatile(|paths| paths.resolve(Path::new("/run/cluster-os/k3s-restart.json")));

/// The state of the unit k3s. `is_ready` is called only if the unit is up.
fn state(is_ready: impl FnOnce() -> bool) -> State {
    let units = supervisor::units();
    let Some(unit) = units.iter().find(|unit| unit.name == "k3s") else { return State::Starting };
    match (unit.state, unit.pid) {
        (UnitState::Off | UnitState::Skipped, _) => State::Off,
        (UnitState::Up, Some(pid)) => State::Up { pid, is_ready: is_ready() },
        _ if findings::unit::finding(unit, clock::clocks().unix()).is_some() => State::Failing,
        _ => State::Starting,
    }
}

fn observe(paths: &Paths, config: &Config) -> State {
    state(|| readiness::condition(paths, config, false).is_some_and(|it| it.ready == Some(true)))
}

fn store(paths: &Paths, restart: Option<&Restart>) {
    let path = RESTART.path(paths);
    let result = match restart {
        Some(restart) => RESTART.write(paths, restart),
        None => fs::remove_file(&path),
    };
    if let Err(error) = result {
        warn!("unable to write {}: {error}; check that file system", path.display());
    }
}

/// Restarts k3s if it runs, and returns whether a trial has begun. The caller has the lease for `reason`.
pub(crate) fn begin(paths: &Paths, config: &Config, reason: Reason, checks: RunChecks) -> base::Result<bool> {
    let awaited = trial_checks::before_restart(paths, checks).passed();
    let trial = Trial::begin(observe(paths, config), clock::uptime());
    supervisor::try_restart("k3s").map_err(base::Error::new)?;

    if let Some(trial) = trial {
        store(paths, Some(&Restart { reason, trial, awaited, fault: None }));
        BEGUN.notify_one();
    }
    Ok(trial.is_some())
}

/// Checks k3s if there is a trial. Returns its reason, and the trial unless it is over now.
pub(crate) fn advance(paths: &Paths, config: &Config, checks: RunChecks) -> Option<(Reason, Option<Trial>)> {
    let before = RESTART.intact(paths)?;
    let mut awaited = before.awaited.clone();
    let mut fault = None;
    let trial = before.trial.after(observe(paths, config), clock::uptime(), || {
        let results = checks(paths, Some(&before.awaited));
        awaited = results.regressions(&before.awaited).map(|(check, _)| check.clone()).collect();
        fault = results.regressions(&before.awaited).next().map(|(_, finding)| finding.text.clone());
        awaited.is_empty()
    });

    let needs_test_pod = awaited.contains(&Check::NewPod) && trial.is_some();
    if !needs_test_pod {
        trial_checks::end(paths);
    }

    let after = trial.map(|trial| Restart { reason: before.reason, trial, awaited, fault });
    if after.as_ref() != Some(&before) {
        store(paths, after.as_ref());
    }
    Some((before.reason, trial))
}

/// The reason of the last restart, if k3s or a check has failed since that restart. After a reboot the trial is gone,
/// and only an unfinished renewal of the certificates is known.
pub(crate) fn failed(paths: &Paths, config: &Config) -> Option<Reason> {
    enabled_role(config)?;
    match RESTART.intact(paths) {
        Some(restart) => restart.trial.has_failed.then_some(restart.reason),
        None => {
            let is_renewing = K3S_RENEWAL.intact(paths).is_some();
            let has_failed = is_renewing && state(|| true) == State::Failing;
            has_failed.then_some(Reason::Certificates)
        }
    }
}

/// The finding about a restart that has failed.
pub fn restart_findings(paths: &Paths, config: Option<&Config>) -> Vec<Finding> {
    let Some(reason) = config.and_then(|config| failed(paths, config)) else { return Vec::new() };
    let purpose = if reason == Reason::Address { "a new address of the host" } else { "new certificates" };
    let text = match RESTART.intact(paths).and_then(|restart| restart.fault) {
        Some(fault) => {
            format!("a check fails since k3s restarted for {purpose}, so the other nodes postpone that: {fault}")
        }
        None => format!("k3s does not work since its restart for {purpose}, so the other nodes postpone theirs"),
    };
    vec![Finding::warning(Kind::K3s, "restart", text, "see 'initctl logs k3s'")]
}
