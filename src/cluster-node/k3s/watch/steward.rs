//! The task of `node-agent start` that performs the chores of a [`Steward`] on a server.

use std::time::{Duration, Instant};

use log::{info, warn};
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};

use super::inspection;
use super::reader::{Reader, list};
use crate::drain::client::in_parallel;
use crate::installation::enabled_role;
use crate::kubectl::{KUBECTL_TIMEOUT, Kubectl};
use base::text::printable;
use config::Config;
use k3s_policy::Role;
use k3s_policy::drain::View;
use k3s_policy::drain::objects::{Pod, ReplicaSet};
use k3s_policy::drain::requests::{self, Chore};
use k3s_policy::steward::{Lookup, REST_INTERVAL, Steward, URGENT_INTERVAL};
use node::files::watch::FileWatch;
use node::state::config_file;
use node::supervisor::{self, ActiveState};
use node::{Paths, clock};
use units::logs::line::stamp;

/// Runs for ever. At rest a server only reads the agent's report, and any other node sleeps.
pub async fn steward(paths: Paths) {
    let (mut steward, started) = (Steward::default(), Instant::now());
    let mut report: Option<FileWatch> = None;
    loop {
        match &mut report {
            Some(report) => drop(timeout(URGENT_INTERVAL, report.changed()).await),
            None => sleep(URGENT_INTERVAL).await,
        }
        let now = started.elapsed();
        if !inspection::members(&paths).is_some_and(|members| steward.is_due(now, members.alive)) {
            continue;
        }
        // The task `watch` warns of a configuration that cannot be loaded.
        let Ok(config) = config_file::load(&paths) else { continue };
        if enabled_role(&config) != Some(Role::Server) {
            sleep(REST_INTERVAL).await;
            continue;
        }
        // Requests are lost until a server has acted on a failure, so it wakes when the report changes.
        report.get_or_insert_with(|| FileWatch::new(&[paths.peers_json()]));

        // kubectl may take many seconds, and the agent's loop shares this thread.
        let paths = paths.clone();
        let looked = spawn_blocking(move || {
            look(&paths, &config, &mut steward, now);
            steward
        });
        let Ok(looked) = looked.await else { return };
        steward = looked;
    }
}

fn look(paths: &Paths, config: &Config, steward: &mut Steward, now: Duration) {
    let started = stamp(clock::now().saturating_sub(now.as_secs()) * 1000);
    let Ok(Some(kubectl)) = Kubectl::find(paths, config) else { return };
    if supervisor::state("k3s").is_some_and(|state| ![ActiveState::Active, ActiveState::NotFound].contains(&state)) {
        return;
    }
    if steward.must_withdraw() && withdraw(&kubectl, steward) {
        steward.note_withdrawn();
    }

    let Some(Ok(objects)) = Reader::find(paths, config, KUBECTL_TIMEOUT).map(|it| it.objects(true, false)) else {
        return;
    };
    let view = View { nodes: objects.nodes, pods: objects.pods, has_all_pods: true, ..View::default() };
    let arguments = config.k3s.server.get("kube-apiserver-arg").map(ToString::to_string).unwrap_or_default();
    perform(&kubectl, steward.look(now, view, &started, &arguments, &kubectl));
}

/// Returns whether it has succeeded.
fn withdraw(kubectl: &Kubectl, steward: &Steward) -> bool {
    let Ok(nodes) = list(kubectl, &requests::nodes(), until()) else { return false };
    let Ok(slices) = list(kubectl, &requests::endpoint_slices(), until()) else { return false };
    perform(kubectl, steward.withdrawals(&nodes, &slices))
}

/// Returns whether all chores have succeeded.
fn perform(kubectl: &Kubectl, chores: Vec<Chore>) -> bool {
    let results = in_parallel(chores, |chore| kubectl.send(&chore.request, until()));
    for (chore, result) in &results {
        match result {
            Ok(_) => info!("{}", printable(&chore.text)),
            Err(cause) => warn!("{}", printable(&format!("{}: {cause}; trying again", chore.text))),
        }
    }
    results.iter().all(|(_, result)| result.is_ok())
}

fn until() -> Instant {
    Instant::now() + KUBECTL_TIMEOUT
}

impl Lookup for Kubectl {
    fn replica_set(&self, pod: &Pod) -> Option<ReplicaSet> {
        self.read(&requests::replica_set(pod)?, until()).ok()
    }
}
