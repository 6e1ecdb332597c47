//! The task of `node-agent start` that asks the API for this node's state. Health checks use the stored answer while
//! the API is slow. If k3s keeps trying a server that is gone, the task restarts k3s.

use std::net::Ipv4Addr;
use std::time::Duration;

use log::{info, warn};
use tokio::time::sleep;

use super::readiness;
use crate::installation::{enabled_role, has_data, living_servers};
use crate::kubernetes::{Api, deadline};
use crate::split;
use crate::start::server_choice::accepts;
use k3s_policy::api;
use k3s_policy::drain::requests;
use k3s_policy::server_choice::Outage;
use k3s_policy::steward::REST_INTERVAL;
use node::supervisor::{self, ActiveState};
use node::task::{self, Task};
use node::{Host, Paths, clock, files};

const INTERVAL: Duration = Duration::from_secs(20);

/// Runs for ever. A node without k3s sleeps.
pub async fn keep_contact(paths: Paths) {
    task::repeat(paths, Contact::default()).await;
}

#[derive(Default)]
struct Contact {
    outage: Outage,
}

impl Task for Contact {
    async fn wait(&mut self, paths: &Paths) -> Host {
        sleep(INTERVAL).await;
        loop {
            let host = Host::new(paths);
            if host.config_or_warn().and_then(enabled_role).is_some() {
                return host;
            }

            drop(host);
            sleep(REST_INTERVAL).await;
        }
    }

    fn look(&mut self, host: &Host) {
        let Some(config) = host.config_or_warn() else { return };
        let paths = &host.paths;
        let api = Api::of_kubelet(paths, config).ok().flatten();
        let has_reached = match &api {
            Some(api) => is_answer(&readiness::refresh(paths, api, deadline())),
            None => false,
        };

        // No outage counts if the API answers or k3s is stopped. Nor does one count on a member of etcd: it is its own
        // server, and its restart could cost the quorum.
        let is_excused = has_reached
            || has_data(paths)
            || !matches!(supervisor::state("k3s"), Some(ActiveState::Active | ActiveState::Activating));
        let is_long_outage = self.outage.record(is_excused, clock::uptime());
        if is_long_outage && let Some((gone, other)) = better_server(paths, api.as_ref()) {
            match supervisor::try_restart("k3s") {
                Ok(()) => info!("the k3s server at {gone} is gone, and the one at {other} answers: restarting k3s"),
                Err(cause) => warn!("unable to restart k3s, whose server {gone} is gone: {cause}; restart it by hand"),
            }
            self.outage = Outage::default();
        }
    }
}

/// Whether the API has answered. "Not found" is an answer, too.
fn is_answer<T>(result: &Result<T, api::Error>) -> bool {
    match result {
        Ok(_) => true,
        Err(error) => error.is_not_found(),
    }
}

/// The server that k3s was started with, if that is gone, and another one that answers.
fn better_server(paths: &Paths, api: Option<&Api>) -> Option<(Ipv4Addr, Ipv4Addr)> {
    let stored = files::read(&paths.k3s_server()).ok()??;
    let joined: Ipv4Addr = stored.trim().parse().ok()?;
    if accepts(joined) {
        return None;
    }
    let other = living_servers(paths)?.into_iter().find(|server| *server != joined && answers(*server, api))?;
    Some((joined, other))
}

/// Whether k3s on `server` answers. A node that has never joined has no credentials, and so no `api`.
fn answers(server: Ipv4Addr, api: Option<&Api>) -> bool {
    match api {
        Some(api) => is_answer(&api.at(server).send(&requests::read_node(&api.node), deadline())),
        None => split::request(server).is_ok(),
    }
}
