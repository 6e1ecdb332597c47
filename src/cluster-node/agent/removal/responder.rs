//! Answers the requests of other members to this server.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tokio::task::spawn_blocking;

use super::census;
use super::{Outcome, REQUEST, RESPONSE};
use crate::envelope::{self, Envelope, Nonce};
use base::UnixTime;
use k3s_policy::removal::messages::{Answer, Request};
use mesh::Identity;
use network::report::Document;
use node::{Paths, clock};

/// A request is valid for this long, and is remembered for as long. So a replayed one is not performed again.
const MAX_AGE: Duration = Duration::from_secs(300);
/// The maximum number of requests that are remembered.
const MAX_JOBS: usize = 4096;
/// The maximum number of requests that query Kubernetes at once.
const MAX_RUNNING_JOBS: usize = 8;

/// Performs a request on this node.
pub(super) fn answer(paths: &Paths, request: &Request) -> base::Result<Answer> {
    let answer = k3s::removal::answer(paths, request, || census::read(paths));
    // A request that may need work wakes the remover. That includes a request for the progress, because the server
    // that did the work may have failed.
    if !matches!(request, Request::Check(_) | Request::Etcd | Request::HandOver) {
        // If the file cannot be written, the remover still runs after its interval.
        drop(std::fs::write(paths.k3s_removal_trigger(), ""));
    }
    answer
}

struct Job {
    at: UnixTime,
    result: Arc<OnceLock<Result<Answer, String>>>,
}

/// The recent requests.
pub(crate) struct Responder {
    paths: Paths,
    identity: Arc<Identity>,
    jobs: BTreeMap<Nonce, Job>,
}

impl Responder {
    pub(crate) fn new(paths: &Paths, identity: &Arc<Identity>) -> Responder {
        Responder { paths: paths.clone(), identity: Arc::clone(identity), jobs: BTreeMap::new() }
    }

    /// The response to a direct request; `None` unless it is a verified peer's request to a server.
    pub(crate) fn respond(&mut self, bytes: &[u8]) -> Option<Vec<u8>> {
        let (from, request) = envelope::open::<Request>(REQUEST, &self.identity, bytes)?;
        let peers = Document::read(&self.paths).ok()??.peers;
        let sender = peers.iter().find(|peer| peer.verified && peer.key == Some(from.to_string()))?;
        if matches!(&request.body, Request::Rebind(_, heir) if sender.node_id.as_deref() != Some(heir.as_str())) {
            return None;
        }

        let nonce = request.nonce;
        let outcome = self.outcome(request);
        envelope::seal(RESPONSE, &self.identity, from, nonce, outcome)
    }

    /// The result of the request's job; `None` until that has finished. A new request starts a job if there is room.
    fn outcome(&mut self, Envelope { nonce, at, body }: Envelope<Request>) -> Outcome {
        let now = clock::unix_time();
        let at = UnixTime::from_secs(at);
        if now.abs_diff(at) > MAX_AGE {
            return Some(Err(format!("its clock differs from this node's by {} s", now.abs_diff(at).as_secs())));
        }

        self.jobs.retain(|_, job| now.abs_diff(job.at) <= MAX_AGE);
        if let Some(job) = self.jobs.get(&nonce) {
            return job.result.get().cloned();
        }

        let running = self.jobs.values().filter(|job| job.result.get().is_none()).count();
        if self.jobs.len() < MAX_JOBS && running < MAX_RUNNING_JOBS {
            let paths = self.paths.clone();
            let result = Arc::new(OnceLock::new());
            self.jobs.insert(nonce, Job { at, result: Arc::clone(&result) });
            spawn_blocking(move || {
                let answered = answer(&paths, &body).map_err(String::from);
                drop(result.set(answered));
            });
        }
        None
    }
}
