//! Takes and releases the maintenance lease, and answers the other members about it. [`upkeep::lease`] decides. Each
//! call blocks.

use std::path::PathBuf;
use std::time::Duration;

use log::warn;

use crate::etcd::quorum;
use crate::restart;
use base::Time;
use config::Config;
use network::removed;
use network::report::Document;
use node::files::json::JsonFile;
use node::machine::appliance_status;
use node::state::config_file;
use node::supervisor::{self, ActiveState};
use node::upgrade_queries::Queries;
use node::{Node, Paths, clock, lock};
use upkeep::lease::{self, Answer, Grant, Members, Obstacle, Quorum, Reason, Register, Request, Urgency};
use upkeep::upgrade::rollout::{self, RemoteAction};

/// The warning before an edit that restarts a server which has no spare.
pub const API_OUTAGE: &str =
    "with fewer than three servers, the API of Kubernetes stops while a server restarts; the pods keep running";

/// The interval at which a command asks for the lease.
const RETRY_INTERVAL: Duration = Duration::from_secs(3);

const REGISTER: JsonFile<Register> = JsonFile::volatile(register_path);

fn register_path(paths: &Paths) -> PathBuf {
    paths.rollout_lock().with_file_name("maintenance-lease.json")
}

/// See [`lease::take`].
pub fn take(paths: &Paths, config: &Config, reason: Reason, urgency: Urgency) -> Result<Grant, Obstacle> {
    lease::take(&mut Cluster::open(paths, Node::with_config(paths, config).ok()), reason, urgency)
}

/// Takes the lease for a command of the owner, and waits while another change has it.
pub fn await_turn(paths: &Paths, config: &Config, reason: Reason) -> Result<Grant, Obstacle> {
    let deadline = clock::uptime() + lease::GRANT_TIMEOUT;
    let mut logged = None;
    loop {
        match take(paths, config, reason, Urgency::Owner) {
            Err(obstacle) if obstacle != Obstacle::Quorum && clock::uptime() < deadline => {
                if logged.as_ref() != Some(&obstacle) {
                    warn!("waiting for the maintenance lease: {obstacle}");
                }
                logged = Some(obstacle);
                std::thread::sleep(RETRY_INTERVAL);
            }
            result => return result,
        }
    }
}

/// Whether each living member answers. False if this node has peers and none is alive, since it may then be cut off
/// itself.
pub(crate) fn do_members_answer(paths: &Paths) -> bool {
    let mut cluster = Cluster::open(paths, config_file::or_warn(Node::load(paths)));
    let living = cluster.living();
    if living.is_empty() {
        let Ok(Some(report)) = Document::read(paths) else { return true };
        return report.peers.is_empty();
    }
    living.iter().all(|member| cluster.ask(member, &Request::Show).is_some())
}

/// See [`lease::release`].
pub fn release(paths: &Paths, reason: Reason) {
    if reasons(paths).contains(&reason) {
        lease::release(&mut Cluster::open(paths, config_file::or_warn(Node::load(paths))), reason);
    }
}

/// The reasons for which this node has the lease, or is asking for it.
pub fn reasons(paths: &Paths) -> Vec<Reason> {
    REGISTER.intact(paths).unwrap_or_default().reasons(clock::uptime()).collect()
}

/// Handles the request of another member. `is_upgrading`: whether this node takes an image.
pub fn answer(paths: &Paths, request: &Request, is_upgrading: bool) -> Option<Answer> {
    let own = config_file::or_warn(Node::load(paths))?;
    Some(Answer {
        is_busy: is_upgrading
            || supervisor::is_shutting_down()
            || appliance_status::read(paths).is_some_and(|status| status.may_roll_back()),
        is_k3s_down: supervisor::state("k3s").is_some_and(|state| state != ActiveState::Active),
        failed: restart::failed(paths, &own.config),
        ..with_register(paths, |register, now| register.handle(&own.name, now, request))
    })
}

/// Changes the register of the lease under its lock. A failed write is only logged: the other members' grants still
/// keep a second node from getting the lease.
fn with_register<T>(paths: &Paths, change: impl FnOnce(&mut Register, Time) -> T) -> T {
    let path = register_path(paths);
    let lock = lock::take(&path.with_extension("lock"));

    let before = REGISTER.intact(paths).unwrap_or_default();
    let mut register = before.clone();
    let result = change(&mut register, clock::uptime());
    if register != before
        && let Err(error) = lock.and_then(|_lock| REGISTER.write(paths, &register))
    {
        warn!("unable to write {}: {error}; check that file system", path.display());
    }
    result
}

/// The members, as the lease sees them. A node without an identity, or without gossip, has no members to ask.
struct Cluster<'a> {
    paths: &'a Paths,
    own: Option<Node>,
    queries: Option<Queries>,
}

impl Cluster<'_> {
    fn open(paths: &Paths, own: Option<Node>) -> Cluster<'_> {
        Cluster { paths, own, queries: Queries::open(paths).ok() }
    }
}

impl Members for Cluster<'_> {
    fn own(&self) -> String {
        self.own.as_ref().map(|node| node.name.clone()).unwrap_or_default()
    }

    fn living(&mut self) -> Vec<String> {
        let (Some(queries), Some(own)) = (&self.queries, &self.own) else { return Vec::new() };
        queries.living(own).unwrap_or_default()
    }

    fn is_removed(&mut self, node: &str) -> bool {
        removed::names(self.paths).contains(node)
    }

    fn with_register<T>(&mut self, change: impl FnOnce(&mut Register, Time) -> T) -> T {
        with_register(self.paths, change)
    }

    fn ask(&mut self, member: &str, request: &Request) -> Option<Answer> {
        let act = RemoteAction::Lease(request.clone());
        let request = rollout::Request { run: self.own(), act, is_unattended: false, ignores_window: false };
        self.queries.as_ref()?.ask(member, &request)?.lease
    }

    fn quorum(&mut self, down: &[String]) -> Quorum {
        self.own.as_ref().map(|own| quorum::without_own(self.paths, &own.config, down)).unwrap_or_default()
    }
}
