//! The task of `node-agent start` that inspects the cluster periodically, on the server that holds the [`lease`].

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use log::debug;
use tokio::time::sleep;

use super::apps;
use super::inspection::{self, Scope};
use super::reader::Reader;
use super::steward::server_or_rest;
use crate::kubernetes::{REQUEST_TIMEOUT, deadline};
use crate::split::SplitWatch;
use config::Config;
use k3s_policy::api;
use k3s_policy::inspection::lease::{self, Candidate};
use k3s_policy::inspection::{interval, validity};
use k3s_policy::steward::URGENT_INTERVAL;
use network::report::Document;
use node::supervisor::{self, ActiveState};
use node::task::{self, Task};
use node::{Host, Paths, clock};
use units::logs::line::stamp;

/// One of this many rounds reads all pods.
const ROUNDS_PER_CYCLE: u32 = 10;

#[derive(Default)]
struct Inspector {
    candidate: Candidate,
    is_holder: bool,
    /// The number of rounds before the next one that reads all pods.
    countdown: u32,
    split: SplitWatch,
}

/// Runs for ever. Any node but a server sleeps.
pub async fn inspector(paths: Paths) {
    let next = Instant::now() + URGENT_INTERVAL;
    task::repeat(paths, Rounds { inspector: Inspector::default(), alive: BTreeSet::new(), next }).await;
}

/// A round is due at `next`, or as soon as the living members differ from `alive`.
struct Rounds {
    inspector: Inspector,
    alive: BTreeSet<String>,
    next: Instant,
}

impl Task for Rounds {
    async fn wait(&mut self, paths: &Paths) -> Host {
        loop {
            let time_left = self.next.saturating_duration_since(Instant::now());
            sleep(time_left.clamp(Duration::from_secs(1), URGENT_INTERVAL)).await;

            let present = inspection::members(paths).unwrap_or_default().alive;
            if present == self.alive && Instant::now() < self.next {
                continue;
            }
            self.alive = present;
            self.next = Instant::now() + URGENT_INTERVAL;

            if let Some(host) = server_or_rest(paths).await {
                return host;
            }
        }
    }

    fn look(&mut self, host: &Host) {
        let Some(config) = host.config_or_warn() else { return };
        self.next = Instant::now() + interval(config.alerts().after);

        if let Err(cause) = self.inspector.run_round(&host.paths, config, &self.alive) {
            debug!("unable to check the Kubernetes cluster: {cause}");
        }
        self.inspector.split.update(&host.paths);
    }
}

impl Inspector {
    fn run_round(&mut self, paths: &Paths, config: &Config, alive: &BTreeSet<String>) -> Result<(), api::Error> {
        if let Some(state) = supervisor::state("k3s")
            && !matches!(state, ActiveState::Active | ActiveState::NotFound)
        {
            return Ok(());
        }
        let Some(reader) = Reader::find(paths, config, REQUEST_TIMEOUT) else { return Ok(()) };
        let (Some(admin), Ok(Some(report))) = (&reader.admin, Document::read(paths)) else { return Ok(()) };

        let own = report.own.address.to_string();
        let lease = admin.list(&lease::read(), deadline())?.pop().unwrap_or_default();
        let claims = self.candidate.claims(&lease, &own, alive, clock::uptime());
        let now = stamp(clock::clocks().unix().millis());
        let renewal = lease::write(&lease, &own, &now, validity(config.alerts().after));
        let written = if claims { Some(admin.send(&renewal, deadline())) } else { None };

        // If the API refuses all writes, no server can get the Lease. Each server then acts as its holder, and inspects
        // the cluster.
        let refusal = match &written {
            Some(Err(error)) => lease::refusal(error),
            Some(Ok(())) | None => None,
        };
        let is_holder = matches!(written, Some(Ok(()))) || refusal.is_some();
        if is_holder != self.is_holder {
            self.is_holder = is_holder;
            self.countdown = 0;
        }

        let scope = match (is_holder, self.countdown) {
            (true, 0) => Some(Scope::Everything),
            (true, _) => Some(Scope::Suspects),
            (false, 0) => Some(Scope::NoWorkloads),
            (false, _) => None,
        };
        if let Some(scope) = scope {
            inspection::inspect(paths, config, &reader, scope, refusal)?;
        }
        self.countdown = self.countdown.checked_sub(1).unwrap_or(ROUNDS_PER_CYCLE - 1);
        apps::check(paths, config, admin)
    }
}
