//! The task of `node-agent start` that looks after k3s: while k3s starts it checks the clock, and while k3s is up it
//! renews the certificates. It also advances the trial of a restart.

use std::time::Duration;

use log::warn;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use super::clock;
use super::renewal::{self, LONG_INTERVAL, SHORT_INTERVAL};
use crate::installation::enabled_role;
use crate::{RunChecks, lease, legacy_starts, restart, transition};
use config::Config;
use k3s_policy::Role;
use k3s_policy::renewal::Renewal;
use node::state::config_file;
use node::supervisor::ActiveState;
use node::{Paths, supervisor};

/// The interval between looks while k3s is stopped or has failed.
const STOPPED_INTERVAL: Duration = Duration::from_secs(60);
/// The interval between looks during the trial of a restart.
const TRIAL_INTERVAL: Duration = Duration::from_secs(5);

/// Runs for ever. A warning is logged once, as long as it stays the same.
pub async fn watch(paths: Paths, checks: RunChecks) {
    let mut renewal = Renewal::default();
    let mut interval = SHORT_INTERVAL;
    let mut logged = None;
    loop {
        let _: Result<(), _> = timeout(interval, restart::BEGUN.notified()).await;
        let config = config_file::or_warn(config_file::load(&paths));
        let Some((role, config)) = config.as_ref().and_then(enabled_role).zip(config) else {
            interval = LONG_INTERVAL;
            continue;
        };
        // kubectl may take many seconds, and the agent's loop shares this thread.
        let paths = paths.clone();
        let Ok(looked) = spawn_blocking(move || (look(&paths, &config, role, &mut renewal, checks), renewal)).await
        else {
            return;
        };
        let warning;
        ((interval, warning), renewal) = looked;
        if let Some(text) = warning.as_ref().filter(|_| warning != logged) {
            warn!("{text}");
        }
        logged = warning;
    }
}

/// Returns the time until the next look, and a warning.
fn look(
    paths: &Paths,
    config: &Config,
    role: Role,
    renewal: &mut Renewal,
    checks: RunChecks,
) -> (Duration, Option<String>) {
    legacy_starts::seal_record(paths);
    let Some((reason, trial)) = restart::advance(paths, config, checks) else {
        return tend(paths, config, role, renewal, checks);
    };
    if trial.is_some_and(|trial| !trial.has_failed) {
        return (TRIAL_INTERVAL, None);
    }

    // The repair of a failure needs the lease. This node's answers hold back the same restart elsewhere.
    lease::release(paths, reason);
    let (interval, warning) = tend(paths, config, role, renewal, checks);
    (if trial.is_some() { SHORT_INTERVAL } else { interval }, warning)
}

fn tend(
    paths: &Paths,
    config: &Config,
    role: Role,
    renewal: &mut Renewal,
    checks: RunChecks,
) -> (Duration, Option<String>) {
    match supervisor::state("k3s") {
        Some(ActiveState::Active) => {
            if role == Role::Agent {
                transition::watch_servers(paths, config);
            }
            renewal::advance(paths, config, role, renewal, checks)
        }
        Some(ActiveState::Activating | ActiveState::Deactivating) => {
            (SHORT_INTERVAL, clock::clock_obstacle(paths, config))
        }
        _ => (STOPPED_INTERVAL, None),
    }
}
