//! The task of `node-agent start` that looks after k3s: while k3s starts it checks the clock, and while k3s is up it
//! renews the certificates. It also advances the trial of a restart.

use std::time::Duration;

use log::warn;
use tokio::time::timeout;

use super::clock;
use super::renewal::{self, LONG_INTERVAL, SHORT_INTERVAL};
use crate::installation::enabled_role;
use crate::{RunChecks, lease, restart, transition};
use config::Config;
use k3s_policy::Role;
use node::supervisor::ActiveState;
use node::task::{self, Task};
use node::{Host, Paths, supervisor};

/// The interval between checks while k3s is stopped or has failed.
const STOPPED_INTERVAL: Duration = Duration::from_secs(60);
/// The interval between checks during the trial of a restart.
const TRIAL_INTERVAL: Duration = Duration::from_secs(5);

/// Runs for ever. A warning is logged once, as long as it stays the same.
pub async fn watch(paths: Paths, checks: RunChecks) {
    task::repeat(paths, Watch { checks, interval: SHORT_INTERVAL, logged: None }).await;
}

struct Watch {
    checks: RunChecks,
    /// The time until the next check.
    interval: Duration,
    /// The warning of the last check.
    logged: Option<String>,
}

impl Task for Watch {
    async fn wait(&mut self, paths: &Paths) -> Host {
        loop {
            let _: Result<(), _> = timeout(self.interval, restart::BEGUN.notified()).await;

            let host = Host::new(paths);
            if host.config_or_warn().and_then(enabled_role).is_some() {
                return host;
            }
            self.interval = LONG_INTERVAL;
        }
    }

    fn look(&mut self, host: &Host) {
        let Some(config) = host.config_or_warn() else { return };
        let Some(role) = enabled_role(config) else { return };
        let (interval, warning) = check(&host.paths, config, role, self.checks);

        if let Some(text) = &warning
            && warning != self.logged
        {
            warn!("{text}");
        }
        self.interval = interval;
        self.logged = warning;
    }
}

/// Returns the time until the next check, and a warning.
fn check(paths: &Paths, config: &Config, role: Role, checks: RunChecks) -> (Duration, Option<String>) {
    let Some((reason, trial)) = restart::advance(paths, config, checks) else {
        return tend(paths, config, role, checks);
    };
    let has_failed = trial.is_some_and(|trial| trial.has_failed);
    let is_on_trial = trial.is_some() && !has_failed;
    if is_on_trial {
        return (TRIAL_INTERVAL, None);
    }

    // The trial is over or has failed. The lease is released, since a repair may need it. Other nodes still postpone
    // the same restart, because this node reports its failure.
    lease::release(paths, reason);
    let (interval, warning) = tend(paths, config, role, checks);
    (if has_failed { SHORT_INTERVAL } else { interval }, warning)
}

/// Does what the state of the unit k3s calls for. Returns the time until the next check, and a warning.
fn tend(paths: &Paths, config: &Config, role: Role, checks: RunChecks) -> (Duration, Option<String>) {
    match supervisor::state("k3s") {
        Some(ActiveState::Active) => {
            if role == Role::Agent {
                transition::watch_servers(paths, config);
            }
            renewal::advance(paths, config, role, checks)
        }
        Some(ActiveState::Activating | ActiveState::Deactivating) => {
            (SHORT_INTERVAL, clock::clock_obstacle(paths, config))
        }
        _ => (STOPPED_INTERVAL, None),
    }
}
