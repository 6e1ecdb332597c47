//! `node-agent remove NAME`: retires a node. A server of k3s records the removal and completes it, also if this command
//! exits early.

use std::collections::BTreeSet;
use std::thread::sleep;
use std::time::{Duration, Instant};

use log::{info, warn};
use serde::Serialize;

use super::arguments::RemoveArgs;
use super::keys::key_change::{self, INVITE_HINT};
use crate::gossip_client::members;
use crate::membership::control;
use crate::removal::census;
use crate::removal::client::Servers;
use base::bail;
use base::text::printable;
use cluster::membership::{Command, Progress, Reach, Refused, Review, Standing};
use k3s_policy::removal::Refusal;
use k3s_policy::removal::census::{Census, Presence};
use k3s_policy::removal::messages::{Answer, Departure, LocalVolume, Request};
use k3s_policy::removal::record::Stage;
use mesh::NodeId;
use network::connection::current;
use node::{Failure, Host, Paths, confirm, print_json, print_text};

/// Interval between requests for the progress.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
const MAX_POLL_INTERVAL: Duration = Duration::from_secs(15);
/// How long the command waits for a removal.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(600);

/// The result, as printed by `--json`.
#[derive(Serialize)]
struct RemoveResult {
    version: u32,
    name: String,
    node_ids: Vec<NodeId>,
    state: State,
    lost_volumes: Vec<LocalVolume>,
    guests_to_review: Vec<Review>,
    /// The members that have not heard of the removal yet.
    away: Vec<String>,
    /// Whether the node is ephemeral and absent, so that the cluster keeps its key.
    #[serde(skip)]
    is_forgotten: bool,
    /// Whether a remaining member has the same name.
    #[serde(skip)]
    has_successor: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
enum State {
    Removed,
    Removable,
    Cancelled,
}

/// Performs the command, and prints its result.
pub(super) fn remove(host: &Host, args: &RemoveArgs) -> Result<(), Failure> {
    let verb = if args.cancel { "cancel the removal of" } else { "remove" };
    let failed = |cause| Failure::failed(printable(&format!("unable to {verb} {}: {cause}", args.name)));
    let loses_volumes = true;
    let done = run(host, args, loses_volumes).map_err(failed)?;
    if args.json { print_json(&done) } else { print_text(&done.text()) }
}

/// Removes the node that this node replaces by a restore. Its volumes are not lost, because they are restored here.
pub(super) fn predecessor(paths: &Paths, id: &NodeId) -> base::Result<()> {
    let args = RemoveArgs { name: id.to_string(), dry_run: false, cancel: false, force: false, yes: true, json: false };
    let loses_volumes = false;
    run(&Host::new(paths), &args, loses_volumes).map(drop)
}

fn run(host: &Host, args: &RemoveArgs, loses_volumes: bool) -> base::Result<RemoveResult> {
    let paths = &host.paths;
    let before = key_change::record(paths, &Command::Progress)?.1;
    let job = Job::new(paths, args, &census::with(paths, &before)?)?;
    let config = host.config()?;
    let servers = find_servers(paths)?;
    let report = current::read(paths).ok();

    job.check_membership(&before)?;

    let has_kubernetes =
        !servers.all.is_empty() || (k3s::is_in_cluster(paths, config, report.as_ref()) && !k3s::is_missing(config));
    let lost_volumes = if has_kubernetes {
        job.perform_by_server(&servers, loses_volumes)?
    } else {
        job.perform_without_kubernetes()?;
        Vec::new()
    };
    Ok(job.result(&before, lost_volumes))
}

/// What the command is to do, and with which node.
struct Job<'a> {
    paths: &'a Paths,
    args: &'a RemoveArgs,
    /// The state after a success.
    goal: State,
    name: String,
    ids: Vec<NodeId>,
    /// Whether this node is among the `ids`.
    is_own: bool,
    /// Whether all `ids` are expelled already.
    is_expelled: bool,
    /// Whether a remaining member has the same name.
    has_successor: bool,
}

impl<'a> Job<'a> {
    fn new(paths: &'a Paths, args: &'a RemoveArgs, census: &Census) -> base::Result<Job<'a>> {
        let goal = match args {
            RemoveArgs { cancel: true, .. } => State::Cancelled,
            RemoveArgs { dry_run: true, .. } => State::Removable,
            _ => State::Removed,
        };
        let hosts = census.resolve(&args.name).map_err(unchanged)?;
        let name = hosts.first().map_or(&args.name, |host| &host.name).clone();
        let ids: Vec<NodeId> = hosts.iter().map(|host| host.id.clone()).collect();

        let is_own = ids.contains(&census.own);
        let is_expelled = hosts.iter().all(|host| host.presence == Presence::Expelled);
        let has_successor =
            census.hosts.iter().any(|host| host.name == name && host.is_up() && !ids.contains(&host.id));
        Ok(Job { paths, args, goal, name, ids, is_own, is_expelled, has_successor })
    }

    fn command(&self, id: &NodeId, dry_run: bool) -> Command {
        Command::Remove { node: id.clone(), force: self.args.force, dry_run }
    }

    /// Fails if the membership does not allow the removal. Changes nothing.
    fn check_membership(&self, before: &Progress) -> base::Result<()> {
        if self.goal == State::Cancelled {
            return Ok(());
        }

        if !self.is_own {
            let dry_run = true;
            for id in &self.ids {
                key_change::record(self.paths, &self.command(id, dry_run))?;
            }
        } else if !self.args.force && !before.absent_majority.is_empty() {
            return Err(unchanged(Refused::Isolated(before.absent_majority.clone())));
        }
        Ok(())
    }

    /// Sends the request to a server of k3s, and returns the volumes that are lost.
    fn perform_by_server(&self, servers: &Servers<'_>, loses_volumes: bool) -> base::Result<Vec<LocalVolume>> {
        let ids = &self.ids;
        let check = || submit(servers, &Request::Check(ids.clone()), ids);

        match self.goal {
            State::Cancelled => submit(servers, &Request::Cancel(ids.clone()), &[]),
            State::Removable => check(),
            State::Removed => {
                if loses_volumes {
                    confirm_loss(&check()?, &self.name, self.args)?;
                }
                let lost_volumes = submit(servers, &Request::Remove(ids.clone()), ids)?;

                let name = printable(&self.name);
                if self.is_expelled {
                    info!("{name} is expelled already; checking that Kubernetes has deleted it");
                } else {
                    info!("the removal of {name} is recorded, and goes on if this command ends");
                }
                await_departure(self.paths, ids, self.is_own)?;
                Ok(lost_volumes)
            }
        }
    }

    /// Removes the node from a cluster without k3s. Only the membership changes. No server records the removal, so it
    /// cannot be cancelled.
    fn perform_without_kubernetes(&self) -> base::Result<()> {
        match self.goal {
            State::Cancelled => Err(unchanged(Refusal::NotRecorded)),
            _ if self.is_own => Err(unchanged(Refused::Own)),
            State::Removable => Ok(()),
            State::Removed => {
                for id in &self.ids {
                    let (_, progress) = key_change::record(self.paths, &self.command(id, false))?;
                    key_change::await_completion(self.paths, progress)?;
                }
                Ok(())
            }
        }
    }

    /// Builds the result, for which it asks the agent what has changed since `before`.
    fn result(self, before: &Progress, lost_volumes: Vec<LocalVolume>) -> RemoveResult {
        let reply = match control::ask(self.paths, &Command::Progress) {
            Ok(reply) if self.goal == State::Removed => Some(reply),
            _ => None,
        };
        let after = if self.is_own { None } else { reply.as_ref().map(|reply| &reply.progress) };
        // If the cluster's key has not changed, the node was ephemeral, and was only forgotten.
        let is_forgotten = !self.is_expelled && after.is_some_and(|after| after.target == before.target);
        let away = match after {
            Some(after) if !is_forgotten => away_members(after, &self.ids),
            _ => Vec::new(),
        };

        RemoveResult {
            version: 1,
            name: self.name,
            node_ids: self.ids,
            state: self.goal,
            lost_volumes,
            guests_to_review: reply.map(|reply| reply.progress.status.guests_to_review).unwrap_or_default(),
            away,
            is_forgotten,
            has_successor: self.has_successor,
        }
    }
}

/// The names of the remaining members that were not reached. A reinstalled machine is a member twice, and is not listed
/// if one of its identities is up.
fn away_members(progress: &Progress, leaving: &[NodeId]) -> Vec<String> {
    let (away, up): (Vec<_>, Vec<_>) = progress.nodes.iter().partition(|node| node.reach == Reach::Away);
    let away = away.iter().filter(|node| !leaving.contains(&node.node_id) && up.iter().all(|it| it.name != node.name));
    away.map(|node| printable(&node.name)).collect()
}

/// Names the volumes before the removal is recorded. Fails unless the owner agrees to lose them.
fn confirm_loss(volumes: &[LocalVolume], name: &str, args: &RemoveArgs) -> base::Result<()> {
    volumes.iter().for_each(|volume| warn!("this local volume will be lost: {}", describe(volume)));
    if volumes.is_empty() || args.yes {
        return Ok(());
    }
    confirm(&format!("Remove {}, and lose that data?", printable(name)))
}

fn unchanged(cause: impl std::fmt::Display) -> base::Error {
    format!("{cause} (nothing was changed)").into()
}

fn find_servers(paths: &Paths) -> base::Result<Servers<'_>> {
    Servers::find(paths, &members(paths).unwrap_or_default())
}

/// Sends `request` to a k3s server, and returns the volumes that the removal loses.
fn submit(servers: &Servers<'_>, request: &Request, leaving: &[NodeId]) -> base::Result<Vec<LocalVolume>> {
    let living: Vec<_> = servers.all.iter().filter(|server| server.is_alive).collect();
    if !living.is_empty() && living.iter().all(|server| leaving.contains(&server.id)) {
        return Err(unchanged(Refusal::Leaving));
    }
    match servers.ask(request, leaving) {
        Ok(Answer::Accepted(volumes)) => Ok(volumes),
        Ok(Answer::Refused(refusal)) => Err(unchanged(refusal)),
        Ok(_) => Err("the server's answer does not fit the request; upgrade all nodes to one version".into()),
        Err(cause) => Err(format!(
            "no server of k3s can do it ({cause}); start the servers, and run this again; if they are gone for good, \
             follow \"Most servers are gone\" or \"The only server is gone\" in recovery.md"
        )
        .into()),
    }
}

/// Waits until `ids` have left, and logs each new state. `is_own`: whether this node is among them.
fn await_departure(paths: &Paths, ids: &[NodeId], is_own: bool) -> base::Result<()> {
    let started = Instant::now();
    let mut logged = BTreeSet::new();
    let stage_of = |node: &Departure| node.removal.as_ref().map(|removal| removal.stage);
    let mut last_poll = Instant::now();

    loop {
        // A server that answers slowly is polled less often, which leaves it time for the removal.
        sleep(last_poll.elapsed().clamp(POLL_INTERVAL, MAX_POLL_INTERVAL));
        last_poll = Instant::now();

        // If this node removes itself, its expulsion is the end: no server answers an expelled node.
        let standing = || control::ask(paths, &Command::Progress).map(|reply| reply.progress.status.standing);
        if is_own && matches!(standing(), Ok(Standing::Expelled { .. })) {
            return Ok(());
        }

        let answer = find_servers(paths).and_then(|servers| servers.ask(&Request::Progress(ids.to_vec()), ids));
        let obstacle = match answer {
            Ok(Answer::Progress(all)) => {
                for drain in all.iter().filter_map(|node| node.removal.as_ref()?.drain.as_deref()) {
                    log_once(&mut logged, drain);
                }
                if all.iter().any(|node| !node.is_gone && matches!(stage_of(node), None | Some(Stage::Cancelled))) {
                    bail!("the removal was cancelled");
                }
                if all.iter().all(|node| matches!(stage_of(node), None | Some(Stage::Done))) {
                    return Ok(());
                }
                all.iter().find_map(Departure::obstacle)
            }
            Ok(_) => None,
            Err(cause) => Some(format!("a server of k3s ({cause})")),
        };

        if started.elapsed() >= REMOVAL_TIMEOUT {
            let wait = obstacle.as_deref().unwrap_or("a server; see the log of node-agent on the servers");
            bail!("it is recorded, and goes on by itself, but waits for {wait}");
        }
        if let Some(wait) = obstacle {
            log_once(&mut logged, &format!("waiting for {wait}"));
        }
    }
}

fn log_once(logged: &mut BTreeSet<String>, text: &str) {
    if logged.insert(text.to_owned()) {
        info!("{}", printable(text));
    }
}

fn describe(volume: &LocalVolume) -> String {
    let mut text = volume.name.clone();
    text.extend(volume.claim.iter().map(|claim| format!(", claimed by {claim}")));
    text.extend(volume.path.iter().map(|path| format!(", in {path}")));
    printable(&text)
}

impl RemoveResult {
    fn text(&self) -> String {
        let (outcome, label, hint) = match self.state {
            State::Removed if self.is_forgotten => {
                ("is removed: it was ephemeral, so the cluster forgets it, and keeps its key", "lost", "")
            }
            State::Removed if !self.away.is_empty() => {
                ("is removed: the nodes that are up refuse its identity, and use another key", "lost", INVITE_HINT)
            }
            State::Removed => {
                ("is removed: the other nodes refuse its identity, and use another key", "lost", INVITE_HINT)
            }
            State::Removable => ("can be removed (nothing was changed)", "would lose", ""),
            State::Cancelled => ("stays: its removal is cancelled", "", ""),
        };

        let (which, hint) = if self.has_successor { ("the earlier ", "") } else { ("", hint) };
        let mut text = format!("{which}{} {outcome}\n", printable(&self.name));
        if !self.away.is_empty() {
            text += &format!("away: {}; each learns of it when it is back\n", self.away.join(", "));
        }
        text.extend(self.lost_volumes.iter().map(|volume| format!("{label} the local volume {}\n", describe(volume))));
        text.extend(self.guests_to_review.iter().map(|review| format!("{review}\n")));
        text + hint
    }
}
