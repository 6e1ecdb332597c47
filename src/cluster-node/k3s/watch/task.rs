//! The task of `node-agent start` that looks after k3s: while k3s starts it checks the clock, and while k3s is up it
//! renews the certificates.

use std::time::Duration;

use log::warn;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use super::clock;
use super::renewal::{self, LONG_INTERVAL, SHORT_INTERVAL};
use crate::installation::enabled_role;
use crate::transition;
use config::Config;
use k3s_policy::Role;
use k3s_policy::renewal::Renewal;
use node::state::config_file;
use node::supervisor::ActiveState;
use node::{Paths, supervisor};

/// The interval between looks while k3s is stopped or has failed.
const STOPPED_INTERVAL: Duration = Duration::from_secs(60);
/// Runs for ever. A warning is logged once, as long as it stays the same.
pub async fn watch(paths: Paths) {
    let (mut renewal, mut interval, mut logged) = (Renewal::default(), SHORT_INTERVAL, None);
    loop {
        sleep(interval).await;
        let config = config_file::or_warn(config_file::load(&paths));
        let Some((role, config)) = config.as_ref().and_then(enabled_role).zip(config) else {
            interval = LONG_INTERVAL;
            continue;
        };
        // kubectl may take many seconds, and the agent's loop shares this thread.
        let paths = paths.clone();
        let Ok(looked) = spawn_blocking(move || (look(&paths, &config, role, &mut renewal), renewal)).await else {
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
fn look(paths: &Paths, config: &Config, role: Role, renewal: &mut Renewal) -> (Duration, Option<String>) {
    match supervisor::state("k3s") {
        Some(ActiveState::Active) => {
            if role == Role::Agent {
                transition::watch_servers(paths, config);
            }
            renewal::advance(paths, config, role, renewal)
        }
        Some(ActiveState::Activating | ActiveState::Deactivating) => {
            (SHORT_INTERVAL, clock::clock_obstacle(paths, config))
        }
        _ => (STOPPED_INTERVAL, None),
    }
}
