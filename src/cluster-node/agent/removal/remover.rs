//! The task of a server that completes the recorded removals, and deletes the Nodes of expelled identities.

use std::fs;
use std::time::{Duration, Instant};

use log::{debug, warn};
use tokio::time::timeout;

use super::{census, client, last_copy};
use crate::copies::peers::Peers;
use crate::membership::control;
use base::text::printable;
use cluster::membership::Command;
use k3s::removal::Server;
use k3s_policy::removal::messages::Request;
use k3s_policy::removal::record::{Record, Removal, Stage};
use k3s_policy::removal::{Activity, View};
use mesh::NodeId;
use node::files::watch::FileWatch;
use node::files::{self, Location};
use node::task::{self, Task};
use node::{Host, Paths, supervisor};

/// The interval between checks while a removal is open or the API fails. It doubles while nothing happens.
const MIN_INTERVAL: Duration = Duration::from_secs(2);
const MAX_INTERVAL: Duration = Duration::from_secs(30);
/// The interval while no removal is open. The checks go on, because another server may have recorded a removal and then
/// failed.
const IDLE_INTERVAL: Duration = Duration::from_secs(300);
/// This server takes over a removal from another living server if the record has not changed for this long.
const STALL_TIMEOUT: Duration = Duration::from_secs(180);

/// Runs for ever.
pub(crate) async fn run(paths: Paths) {
    let triggers = FileWatch::new(&[paths.expelled(), paths.k3s_removal_trigger()]);
    let remover = Remover {
        triggers,
        interval: MAX_INTERVAL,
        activity: None,
        changed: Instant::now(),
        logged: None,
        last_copy: None,
    };
    task::repeat(paths, remover).await;
}

/// The outcome of one check, which decides when the next one follows.
enum Pace {
    Idle,
    Working,
    Waiting,
}

struct Remover {
    triggers: FileWatch,
    /// The longest wait for the next check.
    interval: Duration,
    /// The last observed state of the removals.
    activity: Option<Activity>,
    /// When `activity` last changed.
    changed: Instant,
    /// The last error, so that it is logged once.
    logged: Option<String>,
    /// The request for a last copy for which the previous step has waited. After any other step pods may have run.
    last_copy: Option<(NodeId, u64)>,
}

impl Task for Remover {
    async fn wait(&mut self, paths: &Paths) -> Host {
        drop(timeout(self.interval, self.triggers.changed()).await);
        Host::new(paths)
    }

    fn look(&mut self, host: &Host) {
        self.interval = match self.step(host) {
            Pace::Idle => IDLE_INTERVAL,
            Pace::Working => Duration::ZERO,
            Pace::Waiting if self.interval == IDLE_INTERVAL => MIN_INTERVAL,
            Pace::Waiting => (self.interval * 2).clamp(MIN_INTERVAL, MAX_INTERVAL),
        };
    }
}

impl Remover {
    /// Performs at most one step.
    fn step(&mut self, host: &Host) -> Pace {
        let paths = &host.paths;
        let Some(server) = Server::find(host) else { return Pace::Idle };
        if supervisor::is_inactive("k3s") {
            return Pace::Waiting;
        }

        // The health check reports an API that does not answer.
        let Ok(record) = server.record() else { return Pace::Waiting };
        if record.version.is_none() && !paths.expelled().exists() {
            publish(paths, "");
            return Pace::Idle;
        }

        let result = self.advance(paths, &server, record);
        let cause = result.as_ref().err().map(|cause| printable(&cause.to_string()));
        if cause != self.logged
            && let Some(cause) = &cause
        {
            warn!("unable to take the next step for the nodes that leave: {cause}; trying again");
        }
        self.logged = cause;
        result.unwrap_or(Pace::Waiting)
    }

    /// Observes the cluster, publishes the warnings, and performs the next step if one is due.
    fn advance(&mut self, paths: &Paths, server: &Server<'_>, record: Record) -> base::Result<Pace> {
        let awaited = self.last_copy.take();
        let has_open_removal = record.open().next().is_some();
        let seen = server.observe(record, || census::read(paths))?;
        let activity = Some(seen.view.activity());
        if activity != self.activity {
            self.activity = activity;
            self.changed = Instant::now();
        }

        let removals = seen.view.record.open().filter(|removal| removal.stage != Stage::Cancelled);
        let mut warnings: String = removals.map(|removal| warning(&seen.view, removal)).collect();
        warnings.extend(held_orphans(&seen.view));
        publish(paths, &warnings);

        let has_work = has_open_removal || seen.view.deletions().next().is_some();
        let is_stalled = self.changed.elapsed() >= STALL_TIMEOUT;
        let Some(step) = seen.view.next(is_stalled) else {
            return Ok(if has_work { Pace::Waiting } else { Pace::Idle });
        };
        let last_copy = |id: &NodeId, is_drained: bool| {
            let peers = Peers::read(paths)?;
            if !is_drained {
                last_copy::require_no_pods(&peers, id)?;
            }
            self.await_last_copy(&peers, id, awaited)
        };
        server.perform(&seen, step, |id| hand_over(paths, id), last_copy, |id| expel(paths, id))?;
        Ok(Pace::Working)
    }

    fn await_last_copy(&mut self, peers: &Peers, id: &NodeId, awaited: Option<(NodeId, u64)>) -> base::Result<()> {
        let number = match awaited {
            Some((node, number)) if node == *id => number,
            _ => last_copy::number()?,
        };
        match last_copy::is_made(peers, id, number) {
            Ok(true) => Ok(()),
            Ok(false) => {
                self.last_copy = Some((id.clone(), number));
                Err("its pods have stopped, and it makes a last copy of its data".into())
            }
            Err(cause) => Err(format!("its last copy fails ({cause}); to do without it, switch that node off").into()),
        }
    }
}

/// Asks the node to pass the virtual IP on. A failure does not stop the drain: a node whose agent does not answer holds
/// no address.
fn hand_over(paths: &Paths, id: &NodeId) {
    if let Err(cause) = client::ask_peer(paths, id, &Request::HandOver) {
        debug!("unable to ask {id} to pass the virtual IP on: {}", printable(&cause.to_string()));
    }
}

/// Expels the node, whose Kubernetes Node is deleted by now. `force` is set, because the owner's command has already
/// checked that most members are present.
fn expel(paths: &Paths, id: &NodeId) -> base::Result<()> {
    let command = Command::Remove { node: id.clone(), force: true, dry_run: false };
    let reply = control::ask(paths, &command).map_err(base::Error::new)?;
    reply.outcome.map(drop).map_err(base::Error::new)
}

/// The line of `node-agent status` for an open removal.
fn warning(view: &View, removal: &Removal) -> String {
    let mut text = format!("{} is being removed", removal.name);
    if let Some(wait) = view.wait(removal) {
        text += &format!(": waiting for {wait}");
    }
    if let Some(hold) = view.hold(&removal.id) {
        text += &format!(": {hold}");
    }
    if removal.stage != Stage::Deleting {
        text.extend(removal.drain.iter().map(|outcome| format!("; {outcome}")));
        text += &format!("; to keep it: node-agent remove --cancel {}", removal.id);
    }
    printable(&text) + "\n"
}

/// The lines for the Nodes of expelled identities that cannot be deleted.
fn held_orphans(view: &View) -> impl Iterator<Item = String> {
    let orphans = view.deletions().filter(|(id, _)| view.record.open().all(|removal| removal.id != *id));
    orphans.filter_map(|(id, node)| {
        let hold = view.hold(id)?;
        Some(printable(&format!("{} is being removed: {hold}", node.name)) + "\n")
    })
}

/// Stores the warnings. If that fails, the next check tries again.
fn publish(paths: &Paths, warnings: &str) {
    let path = paths.k3s_removals();
    if warnings.is_empty() {
        drop(fs::remove_file(path));
    } else {
        drop(files::replace(&path, warnings, false, Location::Run));
    }
}
