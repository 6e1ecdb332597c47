//! The task that follows cluster.yaml on a machine. Machines poll the other nodes for newer versions, and every node
//! answers those polls here. [`upkeep::settings::shared_config`] makes the decisions.

mod exchange;
mod follower;
pub(crate) mod summary;

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{mpsc, watch};
use tokio::task::{JoinHandle, JoinSet, spawn_blocking};
use tokio::time::sleep;

use crate::envelope;
use crate::gossip_client;
use base::Time;
use cluster::Member;
use exchange::{REQUEST, RESPONSE, Route};
use follower::FollowerDriver;
use mesh::Identity;
use node::files::watch::FileWatch;
use node::machine::config_state::{self, STATE_FILE};
use node::machine::shared_config;
use node::{Failure, Node, Paths, clock};
use upkeep::settings::shared_config::follower::Step;
use upkeep::settings::shared_config::history::Chain;
use upkeep::settings::shared_config::link::{Digest, Link};
use upkeep::settings::shared_config::peers::{Report, Request, Response};

/// The number of polls that run at once. It limits the memory that their answers can take.
const MAX_RUNNING_POLLS: usize = 8;
/// The maximum number of received polls that wait for the next step. A poll that does not fit is answered, but not
/// passed to the state machine.
const MAX_QUEUED_POLLS: usize = 256;
const RETRY_DELAY: Duration = Duration::from_secs(30);
/// The pause after an event, which lets more of them gather.
const DEBOUNCE: Duration = Duration::from_millis(250);
/// The longest wait between two steps. No watched file changes at the end of a trial boot, and a watch may have failed.
const MAX_WAIT: Duration = Duration::from_secs(60);

/// What this node answers; `None` on a machine before its first step.
type Answers = Option<(Report, Chain)>;
/// A peer's poll: its id, and its newest version.
type Poll = (String, Option<Digest>);

/// The running task. It is aborted when this value is dropped.
pub(crate) struct Task {
    paths: Paths,
    identity: Arc<Identity>,
    answers: watch::Receiver<Answers>,
    polls: mpsc::Sender<Poll>,
    follower: Option<JoinHandle<()>>,
}

impl Task {
    /// Starts the task on a machine. Any other node only answers that it has no version.
    pub(crate) fn spawn(paths: &Paths, node: &Node) -> Task {
        let is_machine = paths.is_machine();
        let (sender, answers) = watch::channel(if is_machine { None } else { Some(Default::default()) });
        let (polls, received) = mpsc::channel(MAX_QUEUED_POLLS);
        let identity = Arc::clone(&node.identity);
        let port = node.config.discovery.bind_port;

        let follower = if is_machine {
            Some(tokio::spawn(run_follower(
                paths.clone(),
                node.name.clone(),
                Arc::clone(&identity),
                port,
                sender,
                received,
            )))
        } else {
            None
        };
        Task { paths: paths.clone(), identity, answers, polls, follower }
    }

    /// The response to a direct request; `None` unless it is a verified peer's request about cluster.yaml.
    pub(crate) fn respond(&self, bytes: &[u8]) -> Option<Vec<u8>> {
        let (from, request) = envelope::open::<Request>(REQUEST, &self.identity, bytes)?;
        let key = Some(from.to_string());
        let (id, _) = exchange::verified_peers(&self.paths)?.into_iter().find(|(_, peer)| peer.key == key)?;

        let answers = self.answers.borrow();
        let (report, chain) = answers.as_ref()?;
        let response = match request.body {
            Request::Poll(head) => {
                drop(self.polls.try_send((id, head)));
                Response::Report(Box::new(report.clone()))
            }
            Request::Fetch => Response::Chain(chain.clone()),
        };
        envelope::seal(RESPONSE, &self.identity, from, request.nonce, response)
    }
}

impl Drop for Task {
    fn drop(&mut self) {
        if let Some(follower) = &self.follower {
            follower.abort();
        }
    }
}

/// The result of one step of the follower, which runs in a blocking thread.
struct Stepped {
    driver: FollowerDriver,
    step: Result<Option<Step>, Failure>,
    /// The members of gossip, if the step asks peers.
    members: Vec<Member>,
}

impl Stepped {
    fn take(mut driver: FollowerDriver, paths: &Paths, name: &str) -> Stepped {
        let step = driver.step(paths, name);
        if let Err(failure) = &step {
            driver.fail(paths, failure);
        }

        let asks_peers = matches!(step, Ok(Some(Step::Poll(_) | Step::Fetch(_))));
        let members = if asks_peers { gossip_client::members(paths).unwrap_or_default() } else { Vec::new() };
        Stepped { driver, step, members }
    }

    fn after_panic() -> Stepped {
        Stepped { driver: FollowerDriver::default(), step: Ok(None), members: Vec::new() }
    }
}

fn route_to(driver: &FollowerDriver, id: &str, members: &[Member], port: u16) -> Option<Route> {
    Route::to(driver.peers.get(id)?, members, port)
}

/// Sends `request` to the peer `id`. Returns that id with the response, so that several requests can run at once.
async fn ask_peer(
    id: String,
    route: Option<Route>,
    own: Arc<Identity>,
    request: Request,
) -> (String, Option<Response>) {
    let Some(route) = route else { return (id, None) };
    let response = route.ask(&own, request).await;
    (id, response)
}

async fn run_follower(
    paths: Paths,
    name: String,
    identity: Arc<Identity>,
    port: u16,
    answers: watch::Sender<Answers>,
    mut polls: mpsc::Receiver<Poll>,
) {
    let state = config_state::directory(&paths).join(STATE_FILE);
    let mut files =
        FileWatch::new(&[paths.peers_json(), paths.membership(), shared_config::history_path(&paths), state]);
    let mut driver = FollowerDriver::default();

    loop {
        while let Ok((peer, head)) = polls.try_recv() {
            driver.follower.was_polled(&peer, head);
        }

        let own_paths = paths.clone();
        let name = name.clone();
        let stepped = spawn_blocking(move || Stepped::take(driver, &own_paths, &name)).await;
        let Stepped { driver: returned, step, members } = stepped.unwrap_or_else(|_| Stepped::after_panic());
        driver = returned;
        let Ok(step) = step else {
            // This machine answers with an empty report, so that the peers do not wait for a turn that it cannot take.
            answers.send_replace(Some(Default::default()));
            sleep(RETRY_DELAY).await;
            continue;
        };

        if step.is_some() {
            let report = driver.follower.report().clone();
            // A machine that has moved to another cluster reports no version. It must not hand out its stored versions,
            // which have the secrets of its former cluster.
            let chain = if report.head.is_some() { driver.history().chain().clone() } else { Chain::default() };
            answers.send_replace(Some((report, chain)));
        }

        match step.unwrap_or(Step::Wait(Time::MAX)) {
            Step::Poll(peers) => {
                let request = Request::Poll(driver.follower.report().head.as_ref().map(Link::digest));
                let mut waiting = peers.into_iter();
                let mut running = JoinSet::new();
                loop {
                    // Fills the free slots, then waits for one answer.
                    for id in waiting.by_ref().take(MAX_RUNNING_POLLS - running.len()) {
                        let route = route_to(&driver, &id, &members, port);
                        running.spawn(ask_peer(id, route, Arc::clone(&identity), request));
                    }
                    let Some(Ok((id, response))) = running.join_next().await else { break };
                    let report = if let Some(Response::Report(report)) = response { Some(*report) } else { None };
                    driver.follower.polled(clock::uptime(), &id, report);
                }
            }
            Step::Fetch(peer) => {
                let route = route_to(&driver, &peer, &members, port);
                let (id, response) = ask_peer(peer, route, Arc::clone(&identity), Request::Fetch).await;
                let chain = if let Some(Response::Chain(chain)) = response { Some(chain) } else { None };
                driver.follower.fetched(clock::uptime(), &id, chain);
            }
            step @ (Step::TakeLease(_) | Step::ReleaseLease | Step::Examine(_)) => {
                let paths = paths.clone();
                let performed = spawn_blocking(move || {
                    driver.perform(&paths, step);
                    driver
                });
                driver = performed.await.unwrap_or_default();
            }
            Step::Wait(until) => {
                tokio::select! {
                    () = sleep(until.since(clock::uptime()).min(MAX_WAIT)) => continue,
                    () = files.changed() => {}
                    Some((peer, head)) = polls.recv() => driver.follower.was_polled(&peer, head),
                }
                sleep(DEBOUNCE).await;
            }
        }
    }
}
