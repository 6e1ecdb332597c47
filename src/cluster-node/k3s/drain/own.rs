//! Drains this node before it stops, and uncordons it when it is back. Servers and agents do both with kubelet's
//! credentials.

use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use log::{info, warn};

use super::client::{Client, Step};
use super::farewell::Farewell;
use crate::kubernetes::{Api, deadline};
use crate::requirements::facts;
use crate::stop::cleanup;
use crate::stop::killed_pods::{self, Report};
use crate::stop::running::Running;
use crate::virtual_ip::handover;
use crate::watch::readiness;
use base::{duration, stop_env};
use config::Config;
use k3s_policy::disabled_components;
use k3s_policy::drain::Purpose;
use k3s_policy::drain::objects::Node;
use k3s_policy::drain::outcome::Outcome;
use k3s_policy::drain::requests::{self, Cordoner};
use k3s_policy::stop_budget::{DRAIN_STOP_TIMEOUT, DRAIN_TIMEOUT_VARIABLE, StopBudget};
use node::files::{self, Location};
use node::{Failure, Paths, supervisor};

/// The exit code if the pods were replaced, and some are still terminating on this node. PID 1 treats every nonzero
/// exit code as a failure, so a `stop` command does not use it.
pub const EXIT_PODS_TERMINATING: u8 = 3;

/// Drains this node within the time that PID 1 gives its `stop` command.
pub fn drain(paths: &Paths, config: &Config) -> Result<(), Failure> {
    let Some(api) = Api::of_kubelet(paths, config)? else { return Ok(()) };
    let started = Instant::now();
    let budget = stop_budget();
    let is_server = config.k3s_role() == Ok(Some(k3s_policy::Role::Server));
    let purpose = if budget.is_shutdown() { Purpose::Shutdown } else { Purpose::Maintenance };
    let farewell = match Farewell::new(paths, config) {
        Some(farewell) if is_server && budget.is_shutdown() => Some(farewell),
        _ => None,
    };
    // Leaves time for taking the pods out of their Services after the drain.
    let reserve = if farewell.is_some() { budget.withdrawal() / 2 } else { Duration::ZERO };

    let [within, limit] = [budget.drain(), budget.api()].map(|time| time.saturating_sub(reserve));
    let outcome = run(paths, &api, purpose, within, limit);
    if let Some(farewell) = farewell
        && outcome.error.is_none()
        && !outcome.is_alone
    {
        // The withdrawal gets the rest of the drain's time, and at least its own timeout.
        let time = budget.drain().max(started.elapsed() + budget.withdrawal());
        farewell.withdraw_before_stop(started + time.min(budget.api()));
    }

    let text = outcome.text(&api.node);
    let by_hand = std::env::var_os(stop_env::REASON_VARIABLE).is_none();
    if outcome.is_complete() {
        if by_hand && !outcome.terminating.is_empty() {
            return Err(Failure { code: EXIT_PODS_TERMINATING, text });
        }
        info!("{text}");
    } else if purpose == Purpose::Shutdown {
        warn!("{text}; what is left here stops with the node");
    } else {
        return Err(Failure::failed(format!("{text}; what is left here keeps running")));
    }
    Ok(())
}

/// The budget of the `stop` command, with the owner's timeout for the drain. An invalid timeout is ignored, so that it
/// does not prevent the drain.
fn stop_budget() -> StopBudget {
    let mut budget = cleanup::stop_budget();
    if facts::in_container() {
        let command_line = fs::read("/proc/1/cmdline").unwrap_or_default();
        budget = budget.for_drain_in_container(&String::from_utf8_lossy(&command_line));
    }

    let Ok(text) = std::env::var(DRAIN_TIMEOUT_VARIABLE) else { return budget };
    let Some(timeout) = duration::parse(&text) else {
        warn!("unable to read {DRAIN_TIMEOUT_VARIABLE}: {text:?} is not {}; using the default", duration::SYNTAX_HINT);
        return budget;
    };
    budget.with_drain_timeout(timeout)
}

/// Drains this node before a rollout reboots it. Returns the outcome, or `None` if there is nothing to drain. If the
/// node must not reboot, it is uncordoned again, and the error says why.
pub fn drain_for_upgrade(paths: &Paths, config: &Config, within: Duration) -> base::Result<Option<String>> {
    let Some(api) = Api::of_kubelet(paths, config)? else { return Ok(None) };
    // If the unit k3s-node is stopped, it has drained the node already. If it is disabled, nothing would uncordon the
    // node after a drain.
    if supervisor::is_inactive("k3s") || supervisor::is_inactive("k3s-node") {
        return Ok(None);
    }

    let was_drained = is_marked(paths);
    let outcome = run(paths, &api, Purpose::Upgrade, within, within + DRAIN_STOP_TIMEOUT);
    let text = outcome.text(&api.node);
    if outcome.allows_reboot() {
        return Ok(Some(text));
    }

    if !was_drained && let Err(cause) = release(paths, &api) {
        warn!("unable to uncordon {}: {cause}; type: initctl restart k3s-node", api.node);
    }
    Err(text.into())
}

/// Performs a drain, and records it unless the owner has cordoned the node.
fn run(paths: &Paths, api: &Api, purpose: Purpose, within: Duration, limit: Duration) -> Outcome {
    let started = Instant::now();
    handover::begin(paths);
    let [within, limit] = [within, limit].map(|time| time.saturating_sub(started.elapsed()));

    let had_marker = paths.k3s_drained().exists();
    let client = Client::new(paths, api, Cordoner::Itself);

    // Before a stop the drain waits for the pods that it evicts, so it sees which of them kubelet kills.
    let containers = if purpose == Purpose::Maintenance { Vec::new() } else { Running::all(paths).unwrap_or_default() };
    let (outcome, node) = killed_pods::record(paths, &containers, purpose == Purpose::Shutdown, |reports| {
        client.drain(purpose, within, limit, |step| match step {
            Step::Cordoning => write_marker(&paths.k3s_cordoning(), ""),
            Step::Cordoned => write_marker(&paths.k3s_drained(), "a drain has begun, and has not ended"),
            Step::Removed(pod) => drop(reports.send(Report::Removed(pod, Instant::now()))),
        })
    });

    if node.is_some_and(|node| requests::is_cordoned_by_drain(&node, had_marker)) {
        write_marker(&paths.k3s_drained(), &outcome.text(&api.node));
    }
    outcome
}

/// Writes one of the files that record a drain. A failure is only logged.
fn write_marker(path: &Path, text: &str) {
    if let Err(error) = files::replace(path, text, false, Location::State) {
        warn!("unable to write {}: {error}; the status does not show the drain", path.display());
    }
}

/// Whether a file says that a drain may have cordoned this node.
fn is_marked(paths: &Paths) -> bool {
    paths.k3s_cordoning().exists() || paths.k3s_drained().exists()
}

/// Uncordons this node if a drain has cordoned it. Then compares the disabled components of the servers.
pub fn uncordon(paths: &Paths, config: &Config) -> Result<(), Failure> {
    // The API is asked even if no file records a drain: the disk may have been full during the drain.
    if let Some(api) = Api::of_kubelet(paths, config)?
        && let Err(cause) = release(paths, &api)
        && is_marked(paths)
    {
        return Err(Failure::failed(format!("unable to uncordon {}: {cause}; trying again", api.node)));
    }

    if let Some(api) = Api::of_admin(paths, config)? {
        compare_servers(config, &api);
    }
    Ok(())
}

/// Undoes the cordon of a drain, and then removes the files that record it.
fn release(paths: &Paths, api: &Api) -> base::Result<()> {
    handover::end(paths);
    for node in api.list::<Node>(&requests::node(&api.node), deadline())? {
        let is_ours = requests::is_cordoned_by_drain(&node, paths.k3s_drained().exists());
        if let Some(request) = requests::release(&node, is_ours) {
            api.send(&request, deadline())?;
            readiness::forget(paths);
        }
        if is_ours {
            info!("uncordoned {}", api.node);
        }
    }

    for path in [paths.k3s_drained(), paths.k3s_cordoning()] {
        files::ignore_missing(fs::remove_file(&path)).map_err(|error| format!("{}: {error}", path.display()))?;
    }
    Ok(())
}

/// Warns if another server disables a different set of k3s components.
fn compare_servers(config: &Config, api: &Api) {
    let own = config.k3s.server.get(disabled_components::KEY).map(disabled_components::named).unwrap_or_default();
    // Without an answer there is nothing to compare. The next start asks again.
    let nodes = api.list(&requests::nodes(), deadline()).unwrap_or_default();
    for line in disabled_components::differing(&api.node, &own, &nodes) {
        warn!("{line}");
    }
}
