//! The task of `node-agent start` that keeps two replicas of CoreDNS and Traefik. It is separate from the steward,
//! which must react to a dead node without waiting for these requests.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use log::debug;
use tokio::time::sleep;

use super::inspection;
use super::steward::{admin, perform, server_or_rest};
use crate::kubernetes::{Api, deadline};
use k3s_policy::addons::{self, Addons, Schedule};
use k3s_policy::api::{self, Request};
use k3s_policy::drain::objects::HelmObject;
use k3s_policy::drain::requests::{self, Chore};
use k3s_policy::steward::URGENT_INTERVAL;
use node::task::{self, Task};
use node::{Host, Paths};

/// Runs for ever. Any node but a server sleeps.
pub async fn replicate_addons(paths: Paths) {
    task::repeat(paths, Replicator { schedule: Schedule::default(), started: Instant::now(), due: None }).await;
}

struct Replicator {
    schedule: Schedule,
    started: Instant,
    /// For the next round: the living members, and how long they have been the same.
    due: Option<(BTreeSet<String>, Duration)>,
}

impl Task for Replicator {
    async fn wait(&mut self, paths: &Paths) -> Host {
        loop {
            sleep(URGENT_INTERVAL).await;
            let Some(alive) = inspection::members(paths).map(|members| members.alive) else { continue };
            let Some(stable_for) = self.schedule.due(self.started.elapsed(), &alive) else { continue };

            if let Some(host) = server_or_rest(paths).await {
                self.due = Some((alive, stable_for));
                return host;
            }
        }
    }

    fn look(&mut self, host: &Host) {
        let Some((alive, stable_for)) = self.due.take() else { return };
        let Some(config) = host.config_or_warn() else { return };
        let Some(api) = admin(&host.paths, config) else { return };

        if reconcile(&api, &alive, stable_for) {
            self.schedule.record_change(self.started.elapsed());
        }
    }
}

/// Returns whether it has changed the cluster.
fn reconcile(api: &Api, alive: &BTreeSet<String>, stable_for: Duration) -> bool {
    match chores(api, alive, stable_for) {
        Ok(chores) => !chores.is_empty() && perform(api, chores),
        Err(cause) => {
            debug!("unable to check the replicas of CoreDNS and Traefik: {cause}");
            false
        }
    }
}

fn chores(api: &Api, alive: &BTreeSet<String>, stable_for: Duration) -> Result<Vec<Chore>, api::Error> {
    let mut addons = Addons {
        deployments: api.list(&addons::deployments(), deadline())?,
        configs: helm_objects(api, &addons::chart_configs())?,
        ..Addons::default()
    };
    if addons.are_absent() {
        return Ok(Vec::new());
    }

    addons.charts = helm_objects(api, &addons::charts())?;
    addons.autoscalers = api.list(&addons::autoscalers(), deadline())?;
    let nodes = api.list(&requests::nodes(), deadline())?;
    let pods = api.list(&addons::pods(), deadline())?;
    Ok(addons.chores(nodes, pods, alive, stable_for))
}

/// The API lacks these kinds if k3s's Helm controller is disabled.
fn helm_objects(api: &Api, request: &Request) -> Result<Vec<HelmObject>, api::Error> {
    match api.list(request, deadline()) {
        Err(error) if error.status() == Some(api::Status::NotFound) => Ok(Vec::new()),
        result => result,
    }
}
