//! Runs the [checks](upkeep::checks) that every trial compares.

#![expect(clippy::result_large_err, reason = "a result is stored in a map, and not passed up through calls")]

mod login;
mod network;

use std::cell::LazyCell;
use std::collections::BTreeSet;

pub(crate) use self::network::channel;
use crate::{Survey, sources};
use config::Config;
use findings::{Finding, Findings, Kind, Severity};
use k3s::{evidence, k3s_binary, lease, trial_checks};
use node::machine::own_units;
use node::{Host, Paths, supervisor};
use units::control::status::UnitStatus;
use units::unit::UnitState;
use upkeep::checks::{Check, Results};
use upkeep::lease::Reason;
use upkeep::settings::checked_trial::Examination;
use upkeep::unit_checks::{self, describe};

/// The result of a check; `None` if it does not apply.
type Outcome = Option<Result<(), Finding>>;

/// The checks of the node as a whole, in the order in which they run.
const NODE_CHECKS: [Check; 8] = [
    Check::Address,
    Check::K3sSupply,
    Check::Login,
    Check::Peer,
    Check::Kubernetes,
    Check::NewPod,
    Check::PodTraffic,
    Check::Channel,
];

/// Runs the `requested` checks. With `None` it takes a baseline instead: it records the node's present errors, and runs
/// all checks except [`Check::NewPod`] and [`Check::Workload`].
///
/// It blocks for about a second, and for at most two minutes if nothing answers. It must not run within an async task.
pub fn run(paths: &Paths, requested: Option<&BTreeSet<Check>>) -> Results {
    let is_baseline = requested.is_none();
    let is_wanted = |check: &Check| requested.is_none_or(|checks| checks.contains(check));
    let host = &Host::new(paths);
    let config = host.config();
    let units = supervisor::fresh_status().unwrap_or_default().units;
    let findings = Findings::from_iter(sources::unit_findings(paths, &units));

    let own = own_units::present(paths);
    let stopped = unit_checks::stopped_by_owner(&units, &own);

    let mut results = unit_checks::results(&units, &findings, &own);
    results.0.retain(|check, _| is_wanted(check));
    if units.is_empty() {
        let silence =
            Finding::error(Kind::Unit, "PID-does-not-answer", "PID 1 does not answer", "see 'initctl status'");
        let expected = requested.into_iter().flatten().filter(|check| matches!(check, Check::Unit(_)));
        results.0.extend(expected.map(|check| (check.clone(), Err(silence.clone()))));
    }

    let all_findings = LazyCell::new(|| Survey::without_kubernetes(host).findings);
    let mesh_fault =
        || all_findings.errors().find(|it| matches!(it.kind, Kind::Agent | Kind::Mesh | Kind::Tunnel)).cloned();

    // On a machine only a stop by the owner excuses a unit, because a new image could have disabled it.
    let is_stopped = |unit: &UnitStatus| if host.is_machine() { stopped.contains(&*unit.name) } else { unit.off() };
    let enabled_k3s = units.iter().find(|unit| unit.name == "k3s" && !is_stopped(unit));

    for check in NODE_CHECKS.into_iter().filter(is_wanted) {
        let outcome = match (&check, &config) {
            (Check::Address, _) => Some(network::address()),
            (Check::K3sSupply, _) => k3s_supply(host),
            (Check::Login, _) => login::check(host, &units, &stopped),
            (Check::Peer, _) => Some(network::peer(paths).map_err(|silence| mesh_fault().unwrap_or(silence))),
            (Check::NewPod, _) if !is_baseline => enabled_k3s.and_then(|unit| new_pod(paths, unit)),
            // If the configuration does not load, a check that needs it fails instead of being skipped.
            (Check::Kubernetes | Check::PodTraffic | Check::Channel, Err(failure)) => {
                Some(Err(Finding::from_message(Severity::Error, Kind::InvalidConfig, "", &failure.text)))
            }
            (Check::Kubernetes, Ok(config)) if lacks_k3s_unit(config, &units) => {
                Some(Err(Finding::error(Kind::K3s, "no-unit", "the unit k3s is missing", "see 'initctl status'")))
            }
            (Check::Kubernetes, Ok(config)) => enabled_k3s.and_then(|unit| kubernetes(paths, config, unit)),
            (Check::PodTraffic, Ok(config)) if enabled_k3s.is_some() => network::pods(paths, config),
            (Check::Channel, Ok(config)) => channel(paths, config),
            _ => None,
        };
        if let Some(result) = outcome {
            results.0.insert(check, result);
        }
    }

    if let Some(requested) = requested
        && let Ok(config) = &config
        && enabled_k3s.is_some()
    {
        results.0.extend(workloads(paths, config, requested));
    }
    results.add_errors(requested, || all_findings.clone());
    results
}

/// Like [`run`], with the further facts by which a change of settings is judged.
pub fn examine(paths: &Paths, requested: Option<&BTreeSet<Check>>) -> Examination {
    let switch = k3s_binary::switch(paths);
    let is_baseline = requested.is_none();
    let restarts_k3s = is_baseline && lease::reasons(paths).contains(&Reason::K3sSettings);
    let results = if restarts_k3s { trial_checks::before_restart(paths, run) } else { run(paths, requested) };
    let findings = sources::unit_findings(paths, &supervisor::fresh_status().unwrap_or_default().units);
    let k3s_failure = findings.into_iter().find(|finding| finding.key == "k3s").map(|finding| finding.text);
    Examination { results, k3s_failure, switch }
}

/// Whether k3s is enabled, and PID 1 has answered with a table that has no unit for it.
fn lacks_k3s_unit(config: &Config, units: &[UnitStatus]) -> bool {
    config.is_k3s_enabled() && !units.is_empty() && units.iter().all(|unit| unit.name != "k3s")
}

fn new_pod(paths: &Paths, k3s: &UnitStatus) -> Outcome {
    let failed = |text: String| Finding::error(Kind::K3s, "no-new-pod", text, "see 'initctl logs k3s'");
    Some(match evidence::has_new_pod(paths, k3s.pid)? {
        Ok(true) => Ok(()),
        Ok(false) => Err(failed("no new pod starts on this node".to_owned())),
        Err(cause) => Err(failed(format!("no new pod starts on this node: {cause}"))),
    })
}

/// The results of each [`Check::Workload`] among `checks` that has pods on this node.
fn workloads(paths: &Paths, config: &Config, checks: &BTreeSet<Check>) -> Vec<(Check, Result<(), Finding>)> {
    if !config.is_k3s_enabled() {
        return Vec::new();
    }
    let failed = |text: String| Err(Finding::error(Kind::K3s, "workload", text, "see 'node-agent status'"));
    let pods = LazyCell::new(|| evidence::workload_pods(paths, config));

    let mut results = Vec::new();
    for check in checks {
        let Check::Workload(revision) = check else { continue };
        let result = match &*pods {
            Ok(pods) => {
                let own = Vec::from_iter(pods.iter().filter(|pod| pod.revision == *revision));
                let Some(first) = own.first() else { continue };
                if own.iter().any(|pod| pod.is_serving) {
                    Ok(())
                } else {
                    failed(format!("its pod {} is not ready", first.name))
                }
            }
            Err(cause) => failed(format!("unable to list the pods of this node: {cause}")),
        };
        results.push((check.clone(), result));
    }
    results
}

fn k3s_supply(host: &Host) -> Outcome {
    if !host.is_machine() {
        return None;
    }

    let paths = &host.paths;
    let lack = k3s_binary::supply(paths).shortfall(k3s_binary::demand(paths));
    match lack.or_else(|| k3s::built_in_refusal(paths)) {
        Some(finding) => Some(Err(finding)),
        None => Some(Ok(())),
    }
}

fn kubernetes(paths: &Paths, config: &Config, unit: &UnitStatus) -> Outcome {
    if !config.is_k3s_enabled() {
        return None;
    }

    let condition = k3s::condition(paths, config, false);
    match condition {
        Some(condition) if condition.off => None,
        Some(condition) if condition.ready == Some(true) && unit.state == UnitState::Up => Some(Ok(())),
        _ => {
            let state = describe(unit.state);
            let key = format!("k3s-is-{}-and-this-node-is-not-Ready", state.replace(' ', "-"));
            let text = format!("k3s is {state}, and this node is not Ready");
            let not_ready = || Finding::error(Kind::K3s, key, text, "see 'initctl logs k3s'");
            Some(Err(condition.and_then(|it| it.finding()).unwrap_or_else(not_ready)))
        }
    }
}
