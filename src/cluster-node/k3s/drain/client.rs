//! Performs the actions of [`Drain`] through the API.

use std::collections::BTreeSet;
use std::thread::{self, ScopedJoinHandle, sleep};
use std::time::{Duration, Instant};

use serde::de::DeserializeOwned;

use crate::kubernetes::{Api, CONTROLLER_KUBECONFIG, PROXY_KUBECONFIG, REQUEST_TIMEOUT};
use cluster::Status;
use k3s_policy::api::{self, Request};
use k3s_policy::drain::objects::{Claim, Node, Volume, VolumeClaim};
use k3s_policy::drain::outcome::Outcome;
use k3s_policy::drain::requests::{self, Cordoner};
use k3s_policy::drain::{Action, Drain, Event, Purpose, View};
use network::report::Document;
use node::Paths;

/// Since Kubernetes 1.32 kubelet may read only its own node and pods. k3s gives every node two more credentials: its
/// controller may list all pods, and in new versions all nodes; kube-proxy may list all nodes.
const READER_KUBECONFIGS: [&str; 2] = [CONTROLLER_KUBECONFIG, PROXY_KUBECONFIG];
/// The number of requests that run at once, each in a thread.
const MAX_PARALLEL_REQUESTS: usize = 16;

/// What a drain reports while it runs.
pub(crate) enum Step {
    /// The cordon is about to be sent. The API may perform it even if no answer arrives.
    Cordoning,
    Cordoned,
    /// The API has accepted the eviction or deletion of the pod with this name.
    Removed(String),
}

/// The access of one drain to the API.
pub(crate) struct Client<'a> {
    paths: &'a Paths,
    /// The credentials for writes and for reading volumes. `api.node` is the node to drain.
    api: &'a Api,
    by: Cordoner,
    /// The credentials that the API has not refused yet: `node_readers` for listing the nodes, `pod_readers` for
    /// listing all pods.
    node_readers: Vec<Api>,
    pod_readers: Vec<Api>,
}

impl<'a> Client<'a> {
    pub(crate) fn new(paths: &'a Paths, api: &'a Api, by: Cordoner) -> Client<'a> {
        // Readers are tried from the end of the list. A coordinator's `api` is the admin, and is tried first. A node's
        // own `api` is kubelet, and is tried last.
        let mut readers: Vec<_> =
            READER_KUBECONFIGS.iter().rev().filter_map(|file| api.with_credentials(file)).collect();
        let position = if by == Cordoner::Itself { 0 } else { readers.len() };
        readers.insert(position, api.clone());
        Client { paths, api, by, node_readers: readers.clone(), pod_readers: readers }
    }

    /// Drains the node. [`Drain::start`] explains the times. Returns the outcome, and the node as last seen.
    pub(crate) fn drain(
        mut self,
        purpose: Purpose,
        within: Duration,
        limit: Duration,
        record: impl Fn(Step) + Sync,
    ) -> (Outcome, Option<Node>) {
        let started = Instant::now();
        let api = self.api;
        let mut last_seen_node = None;
        let (mut drain, mut action) = Drain::start(&api.node, purpose, within, limit);

        loop {
            let deadline = started + drain.deadline();
            // A request gets at most two thirds of `within`, and never outlasts the deadline of the drain.
            let request_timeout = REQUEST_TIMEOUT.min(within * 2 / 3);
            let until = || deadline.min(Instant::now() + request_timeout);
            let event = match action {
                Action::Observe(pause) => {
                    sleep(pause);
                    let view = self.observe(until());
                    if let Ok(view) = &view
                        && let Some(node) = view.nodes.iter().find(|node| node.name() == api.node)
                    {
                        last_seen_node = Some(node.clone());
                    }
                    Event::Observed(view)
                }
                Action::Cordon(node) => {
                    record(Step::Cordoning);
                    let result = api.read(&requests::cordon(&node, self.by), until());
                    match result {
                        Ok(node) => {
                            last_seen_node = Some(node);
                            record(Step::Cordoned);
                            Event::Cordoned(Ok(()))
                        }
                        Err(error) => Event::Cordoned(Err(error)),
                    }
                }
                Action::ReadVolumes(claims) => {
                    Event::VolumesRead(in_parallel(claims, |claim| volume(api, claim, until())))
                }
                Action::Remove(node, removals) => Event::Removed(in_parallel(removals, |removal| {
                    api.send(&requests::remove(removal, &node), until())?;
                    if let Some(pod) = removal.removed_pod() {
                        record(Step::Removed(pod));
                    }
                    Ok(())
                })),
                Action::Finish(outcome) => return (outcome, last_seen_node),
            };
            action = drain.handle(started.elapsed(), event);
        }
    }

    fn observe(&mut self, until: Instant) -> Result<View, api::Error> {
        let Some(nodes) = list(&mut self.node_readers, &requests::nodes(), until)? else {
            return Err(api::Error::Other("no credentials of this node may list the other nodes".to_owned()));
        };
        let (has_all_pods, pods) = match list(&mut self.pod_readers, &requests::pods(), until)? {
            Some(pods) => (true, pods),
            None => (false, self.api.list(&requests::pods_of(&self.api.node), until)?),
        };
        Ok(View { nodes, pods, has_all_pods, away: away(self.paths) })
    }
}

/// Lists objects with the last of `readers`, and drops each reader that the API forbids. `None` if none is left.
fn list<T: DeserializeOwned>(
    readers: &mut Vec<Api>,
    request: &Request,
    until: Instant,
) -> Result<Option<Vec<T>>, api::Error> {
    while let Some(reader) = readers.last() {
        match reader.list(request, until) {
            Err(error) if error.status() == Some(api::Status::Forbidden) => drop(readers.pop()),
            result => return result.map(Some),
        }
    }
    Ok(None)
}

fn volume(api: &Api, claim: &Claim, until: Instant) -> Result<Volume, api::Error> {
    let claim: VolumeClaim = api.read(&requests::claim(claim), until)?;
    match requests::volume(&claim) {
        Some(request) => api.read(&request, until),
        None => Ok(Volume::default()),
    }
}

/// The mesh addresses of the members that are not alive. Kubernetes has them as the addresses of its nodes.
fn away(paths: &Paths) -> BTreeSet<String> {
    let peers = Document::read(paths).ok().flatten().map(|document| document.peers).unwrap_or_default();
    let away = peers.into_iter().filter(|peer| peer.status != Status::Alive.word());
    away.filter_map(|peer| Some(peer.address?.to_string())).collect()
}

/// Performs `request` for each item, and returns the items with their results.
pub(crate) fn in_parallel<T: Sync, R: Send>(
    items: Vec<T>,
    request: impl Fn(&T) -> Result<R, api::Error> + Sync,
) -> Vec<(T, Result<R, api::Error>)> {
    let mut results = Vec::new();
    for batch in items.chunks(MAX_PARALLEL_REQUESTS) {
        thread::scope(|scope| {
            let threads: Vec<_> = batch.iter().map(|item| scope.spawn(|| request(item))).collect();
            results.extend(threads.into_iter().map(answer_of));
        });
    }
    items.into_iter().zip(results).collect()
}

/// Waits for the thread of a request.
pub(crate) fn answer_of<T>(thread: ScopedJoinHandle<'_, Result<T, api::Error>>) -> Result<T, api::Error> {
    thread.join().unwrap_or_else(|_| Err(api::Error::Other("a thread failed".to_owned())))
}
