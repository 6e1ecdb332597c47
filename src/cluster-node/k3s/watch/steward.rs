//! The task of `node-agent start` that performs the chores of a [`Steward`] on a server: it takes a dead node's pods
//! out of their Services, and replaces them early.

use std::thread;
use std::time::{Duration, Instant};

use log::{info, warn};
use tokio::time::{sleep, timeout};

use super::inspection;
use super::reader::Reader;
use crate::drain::client::{answer_of, in_parallel};
use crate::installation::enabled_role;
use crate::kubernetes::{Api, REQUEST_TIMEOUT, deadline};
use crate::stale_nodes;
use base::text::printable;
use config::Config;
use k3s_policy::Role;
use k3s_policy::api;
use k3s_policy::drain::View;
use k3s_policy::drain::objects::{Pod, ReplicaSet};
use k3s_policy::drain::requests::{self, Chore};
use k3s_policy::steward::{Lookup, REST_INTERVAL, Steward, URGENT_INTERVAL};
use node::files::watch::FileWatch;
use node::supervisor::{self, ActiveState};
use node::task::{self, Task};
use node::{Host, Paths, clock};
use units::logs::line::stamp;

/// Runs for ever. At rest a server only reads the agent's report, and any other node sleeps.
pub async fn steward(paths: Paths) {
    let task =
        Stewardship { steward: Steward::default(), started: Instant::now(), due_at: Duration::ZERO, report: None };
    task::repeat(paths, task).await;
}

struct Stewardship {
    steward: Steward,
    started: Instant,
    /// When the present round became due, since `started`.
    due_at: Duration,
    report: Option<FileWatch>,
}

impl Task for Stewardship {
    async fn wait(&mut self, paths: &Paths) -> Host {
        loop {
            match &mut self.report {
                Some(report) => drop(timeout(URGENT_INTERVAL, report.changed()).await),
                None => sleep(URGENT_INTERVAL).await,
            }

            self.due_at = self.started.elapsed();
            let Some(members) = inspection::members(paths) else { continue };
            if self.steward.is_due(self.due_at, members.alive)
                && let Some(host) = server_or_rest(paths).await
            {
                // Watches the agent's report from now on, to react at once: requests to a dead node's pods are lost
                // until a server has acted.
                self.report.get_or_insert_with(|| FileWatch::new(&[paths.peers_json()]));
                return host;
            }
        }
    }

    fn look(&mut self, host: &Host) {
        if let Some(config) = host.config_or_warn() {
            run_round(&host.paths, config, &mut self.steward, self.due_at);
        }
    }
}

/// Returns the host if it is a server. An agent, or a node without k3s, sleeps for a long interval, and then gets
/// `None`.
pub(super) async fn server_or_rest(paths: &Paths) -> Option<Host> {
    let host = Host::new(paths);
    if enabled_role(host.config_or_warn()?) == Some(Role::Server) {
        return Some(host);
    }

    drop(host);
    sleep(REST_INTERVAL).await;
    None
}

fn run_round(paths: &Paths, config: &Config, steward: &mut Steward, now: Duration) {
    let started = stamp((clock::unix_time() - Duration::from_secs(now.as_secs())).millis());
    let api = admin(paths, config);
    if let Some(api) = &api
        && steward.must_withdraw()
        && let Ok(chores) = withdrawals(api, steward)
        && perform(api, chores)
    {
        steward.record_withdrawal();
    }
    let are_corrected = correct_nodes(paths, config).unwrap_or(false);

    if let Some(api) = api
        && let Some(reader) = Reader::find(paths, config, REQUEST_TIMEOUT)
        && let Ok(objects) = reader.objects(true, false)
    {
        let view = View { nodes: objects.nodes, pods: objects.pods, has_all_pods: true, ..View::default() };
        let arguments = config.k3s.server.get("kube-apiserver-arg").map(ToString::to_string).unwrap_or_default();
        perform(&api, steward.look(now, view, &started, &arguments, &api));
    }
    if !are_corrected {
        steward.record_failure(now);
    }
}

/// Corrects stale addresses, also while k3s starts: other nodes can join as soon as its API is up. Returns whether
/// all corrections have succeeded.
fn correct_nodes(paths: &Paths, config: &Config) -> base::Result<bool> {
    let api = Api::of_admin(paths, config)?.ok_or("k3s has not started yet")?;
    let nodes = api.list(&requests::nodes(), deadline())?;
    Ok(perform(&api, stale_nodes::corrections(paths, config, &api.node, &nodes)?))
}

/// The API with the admin's credentials; `None` while k3s is down.
pub(super) fn admin(paths: &Paths, config: &Config) -> Option<Api> {
    let api = Api::of_admin(paths, config).ok()??;
    let is_up = supervisor::state("k3s").is_none_or(|it| [ActiveState::Active, ActiveState::NotFound].contains(&it));
    is_up.then_some(api)
}

fn withdrawals(api: &Api, steward: &Steward) -> Result<Vec<Chore>, api::Error> {
    thread::scope(|scope| {
        let services = scope.spawn(|| api.list(&requests::services(), deadline()));
        let slices = scope.spawn(|| api.list(&requests::endpoint_slices(), deadline()));
        let nodes = api.list(&requests::nodes(), deadline())?;
        Ok(steward.withdrawals(&api.node, &nodes, &answer_of(services)?, &answer_of(slices)?))
    })
}

/// Returns whether all chores have succeeded.
pub(super) fn perform(api: &Api, chores: Vec<Chore>) -> bool {
    let results = in_parallel(chores, |chore| api.send(&chore.request, deadline()));
    for (chore, result) in &results {
        match result {
            Ok(()) => info!("{}", printable(&chore.text)),
            Err(cause) => warn!("{}", printable(&format!("{}: {cause}; trying again", chore.text))),
        }
    }
    results.iter().all(|(_, result)| result.is_ok())
}

impl Lookup for Api {
    fn replica_set(&self, pod: &Pod) -> Option<ReplicaSet> {
        self.read(&requests::replica_set(pod)?, deadline()).ok()
    }
}
