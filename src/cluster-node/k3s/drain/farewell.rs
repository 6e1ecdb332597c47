//! Sends the requests of [`farewell`], which take a stopping node's pods out of their Services. kubelet would undo
//! these requests, so a node sends them after its k3s has stopped, to another server. A server also sends them before
//! its k3s stops, because its k3s may be the last one that serves the API.

use std::net::Ipv4Addr;
use std::thread::sleep;
use std::time::{Duration, Instant};

use log::warn;

use super::client::in_parallel;
use crate::installation::living_servers;
use crate::kubernetes::{Api, PROXY_KUBECONFIG};
use config::Config;
use k3s_policy::api::{self, Request};
use k3s_policy::drain::{farewell, requests};
use node::Paths;

/// The time that the other nodes get to apply a changed Service. kube-proxy writes its rules at most once a second, and
/// no object says when it has done so.
const PROXY_DELAY: Duration = Duration::from_secs(2);
/// kubelet restores the status of its pods every 10 s.
const RESTORE_TIMEOUT: Duration = Duration::from_secs(11);
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The access of a stopping node to the API.
pub(crate) struct Farewell {
    kubelet: Api,
    /// Only kube-proxy may read the endpoints of Services.
    proxy: Api,
    /// The other server to which `kubelet` and `proxy` send their requests.
    server: Option<Ipv4Addr>,
}

impl Farewell {
    /// `None` if k3s has never run here.
    pub(crate) fn new(paths: &Paths, config: &Config) -> Option<Farewell> {
        let kubelet = Api::of_kubelet(paths, config).ok()??;
        let proxy = kubelet.with_credentials(PROXY_KUBECONFIG)?;
        Some(Farewell { kubelet, proxy, server: None })
    }

    /// Takes the pods out of their Services while k3s still runs. kubelet puts them back at its next status update. So
    /// this waits for that update and withdraws the pods again, which leaves k3s almost 10 s to stop.
    pub(super) fn withdraw_before_stop(&self, until: Instant) {
        let started = Instant::now();
        if !self.withdraw_serving_pods(until) {
            return;
        }

        let withdrawal_time = started.elapsed() + PROXY_DELAY;
        let restored_by = Instant::now() + RESTORE_TIMEOUT;
        while Instant::now() < restored_by && Instant::now() + withdrawal_time < until {
            sleep(POLL_INTERVAL);
            if self.withdraw_serving_pods(until) {
                break;
            }
        }
        await_proxies(until);
    }

    /// Takes the pods out of their Services after k3s has stopped.
    pub(crate) fn withdraw_after_stop(&mut self, paths: &Paths, until: Instant) {
        if let Some(Ok(pods)) = self.ask_servers(paths, until, Farewell::withdrawals)
            && self.withdraw(pods, until)
        {
            await_proxies(until);
        }
    }

    /// Asks the other servers in turn, and keeps using the first that answers. Each gets half of the remaining time, so
    /// that a silent server does not use up all of it. `None` if there is no other server.
    fn ask_servers<T>(
        &mut self,
        paths: &Paths,
        until: Instant,
        ask: impl Fn(&Farewell, Instant) -> Result<T, api::Error>,
    ) -> Option<Result<T, api::Error>> {
        let mut servers = living_servers(paths)?;
        let mut answer = None;
        // The server that was asked last goes first.
        servers.sort_by_key(|server| Some(*server) != self.server);
        for server in servers {
            *self = Farewell { kubelet: self.kubelet.at(server), proxy: self.proxy.at(server), server: Some(server) };
            let now = Instant::now();
            let result = ask(self, now + until.saturating_duration_since(now) / 2);
            if result.is_ok() {
                return Some(result);
            }
            answer = Some(result);
        }
        answer
    }

    /// Reports that the terminating pods have ended. A StatefulSet replaces a pod only after that.
    pub(crate) fn confirm_ends(&mut self, paths: &Paths, until: Instant) {
        let own_pods = |it: &Farewell, until: Instant| it.kubelet.list(&requests::pods_of(&it.kubelet.node), until);
        let Some(pods) = self.ask_servers(paths, until, own_pods) else { return };

        let result = pods.and_then(|pods| for_all(farewell::deletions(&pods), |it| self.kubelet.send(it, until)));
        if let Err(cause) = result {
            warn!("unable to report the end of the pods: {cause}; some may stay Terminating until this node is back");
        }
    }

    fn withdrawals(&self, until: Instant) -> Result<Vec<Request>, api::Error> {
        Ok(farewell::withdrawals(&self.proxy.list(&requests::endpoint_slices(), until)?, &self.kubelet.node))
    }

    /// Lists the pods that are still in their Services, and withdraws them. Returns whether it has found any.
    fn withdraw_serving_pods(&self, until: Instant) -> bool {
        let Ok(pods) = self.withdrawals(until) else { return false };
        self.withdraw(pods, until)
    }

    /// Returns whether there was a pod to withdraw.
    fn withdraw(&self, pods: Vec<Request>, until: Instant) -> bool {
        let has_any = !pods.is_empty();
        if let Err(cause) = for_all(pods, |request| self.kubelet.send(request, until)) {
            warn!("unable to take the remaining pods out of their Services: {cause}; requests to them may fail");
        }
        has_any
    }
}

/// Performs `request` for every item, and returns the first error.
fn for_all<T: Sync>(items: Vec<T>, request: impl Fn(&T) -> Result<(), api::Error> + Sync) -> Result<(), api::Error> {
    in_parallel(items, request).into_iter().try_for_each(|(_, result)| result)
}

fn await_proxies(until: Instant) {
    sleep(PROXY_DELAY.min(until.saturating_duration_since(Instant::now())));
}
