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
use k3s_policy::removal::census::Presence;
use k3s_policy::removal::messages::{Answer, Departure, LocalVolume, Request};
use k3s_policy::removal::record::Stage;
use mesh::NodeId;
use node::health::current;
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
    let done = run(host, args, true).map_err(failed)?;
    if args.json { print_json(&done) } else { print_text(&done.text()) }
}

/// Removes the node whose successor this one is. Its volumes are not lost, because they are restored here.
pub(super) fn predecessor(paths: &Paths, id: &NodeId) -> base::Result<()> {
    let args = RemoveArgs { name: id.to_string(), dry_run: false, cancel: false, force: false, yes: true, json: false };
    run(&Host::new(paths), &args, false).map(drop)
}

fn run(host: &Host, args: &RemoveArgs, loses_volumes: bool) -> base::Result<RemoveResult> {
    let paths = &host.paths;
    let before = key_change::record(paths, &Command::Progress)?.1;
    let census = census::with(paths, &before)?;
    let hosts = census.resolve(&args.name).map_err(unchanged)?;
    let name = hosts.first().map_or(&args.name, |host| &host.name).clone();
    let ids: Vec<NodeId> = hosts.iter().map(|host| host.id.clone()).collect();
    let (state, request) = match args {
        RemoveArgs { cancel: true, .. } => (State::Cancelled, Request::Cancel(ids.clone())),
        RemoveArgs { dry_run: true, .. } => (State::Removable, Request::Check(ids.clone())),
        _ => (State::Removed, Request::Remove(ids.clone())),
    };
    let config = host.config()?;
    let is_own = ids.contains(&census.own);
    let mut lost_volumes = Vec::new();
    let servers = find_servers(paths)?;
    let report = current::read(paths).ok();
    let removal = |id: &NodeId, dry_run| Command::Remove { node: id.clone(), force: args.force, dry_run };
    if is_own && !args.cancel && !args.force && !before.absent_majority.is_empty() {
        return Err(unchanged(Refused::Isolated(before.absent_majority)));
    }
    for id in ids.iter().filter(|_| !is_own && !args.cancel) {
        key_change::record(paths, &removal(id, true))?;
    }
    if !servers.all.is_empty() || k3s::is_in_cluster(paths, config, report.as_ref()) && !k3s::is_missing(config) {
        if state == State::Removed && loses_volumes {
            confirm_loss(&submit(&servers, &Request::Check(ids.clone()), &ids)?, &name, args)?;
        }
        lost_volumes = submit(&servers, &request, if args.cancel { &[] } else { &ids })?;
        if state == State::Removed {
            match hosts.iter().all(|host| host.presence == Presence::Expelled) {
                true => info!("{} is expelled already; checking that Kubernetes has deleted it", printable(&name)),
                false => info!("the removal of {} is recorded, and goes on if this command ends", printable(&name)),
            }
            follow(paths, &ids, is_own)?;
        }
    } else if args.cancel {
        return Err(unchanged(Refusal::NotRecorded));
    } else if is_own {
        return Err(unchanged(Refused::Own));
    } else if state == State::Removed {
        for id in &ids {
            key_change::follow(paths, key_change::record(paths, &removal(id, false))?.1)?;
        }
    }
    let reply = control::ask(paths, &Command::Progress).ok().filter(|_| state == State::Removed);
    let after = reply.as_ref().filter(|_| !is_own).map(|reply| &reply.progress);
    let was_member = hosts.iter().any(|host| host.presence != Presence::Expelled);
    let is_forgotten = was_member && after.is_some_and(|after| after.target == before.target);
    let away = after.filter(|_| !is_forgotten).map(|after| away(after, &ids)).unwrap_or_default();
    let guests_to_review = reply.map(|reply| reply.progress.status.guests_to_review).unwrap_or_default();
    let has_successor = census.hosts.iter().any(|host| host.name == name && host.is_up() && !ids.contains(&host.id));
    Ok(RemoveResult {
        version: 1,
        name,
        node_ids: ids,
        state,
        lost_volumes,
        guests_to_review,
        away,
        is_forgotten,
        has_successor,
    })
}

/// The names of the members that stay, and were not reached. A reinstalled machine is a member twice.
fn away(progress: &Progress, leaving: &[NodeId]) -> Vec<String> {
    let (away, up): (Vec<_>, Vec<_>) = progress.nodes.iter().partition(|node| node.reach == Reach::Away);
    let away = away.iter().filter(|node| !leaving.contains(&node.node_id) && up.iter().all(|it| it.name != node.name));
    away.map(|node| printable(&node.name)).collect()
}

/// Names the volumes before the removal is recorded. Fails if the owner is asked, and does not agree.
fn confirm_loss(volumes: &[LocalVolume], name: &str, args: &RemoveArgs) -> base::Result<()> {
    volumes.iter().for_each(|volume| warn!("this local volume will be lost: {}", describe(volume)));
    let asks = !volumes.is_empty() && !args.yes && !args.json;
    if asks && confirm(&format!("Remove {}, and lose that data?", printable(name))) == Some(false) {
        return Err(unchanged("it is not confirmed"));
    }
    Ok(())
}

fn unchanged(cause: impl std::fmt::Display) -> base::Error {
    format!("{cause} (nothing was changed)").into()
}

fn find_servers(paths: &Paths) -> base::Result<Servers<'_>> {
    Servers::find(paths, &members(paths).unwrap_or_default())
}

/// Has a server accept `request`, and returns the volumes that are lost.
fn submit(servers: &Servers<'_>, request: &Request, leaving: &[NodeId]) -> base::Result<Vec<LocalVolume>> {
    let mut living = servers.all.iter().filter(|server| server.is_alive).peekable();
    if living.peek().is_some() && living.all(|server| leaving.contains(&server.id)) {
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
fn follow(paths: &Paths, ids: &[NodeId], is_own: bool) -> base::Result<()> {
    let started = Instant::now();
    let mut logged = BTreeSet::new();
    let mut log = |text: &str| {
        if logged.insert(text.to_owned()) {
            info!("{}", printable(text));
        }
    };
    let stage = |one: &Departure| one.removal.as_ref().map(|removal| removal.stage);
    let mut asked = Instant::now();
    loop {
        // A server that answers slowly needs its time for the removal.
        sleep(asked.elapsed().clamp(POLL_INTERVAL, MAX_POLL_INTERVAL));
        asked = Instant::now();
        // No server answers an expelled node.
        let standing = || control::ask(paths, &Command::Progress).map(|reply| reply.progress.status.standing);
        if is_own && matches!(standing(), Ok(Standing::Expelled { .. })) {
            return Ok(());
        }
        let wait = match find_servers(paths).and_then(|servers| servers.ask(&Request::Progress(ids.to_vec()), ids)) {
            Ok(Answer::Progress(all)) => {
                all.iter().filter_map(|one| one.removal.as_ref()?.drain.as_deref()).for_each(&mut log);
                if all.iter().any(|one| !one.is_gone && matches!(stage(one), None | Some(Stage::Cancelled))) {
                    bail!("the removal was cancelled");
                }
                if all.iter().all(|one| matches!(stage(one), None | Some(Stage::Done))) {
                    return Ok(());
                }
                all.iter().find_map(|one| one.wait.as_ref()).map(ToString::to_string)
            }
            Ok(_) => None,
            Err(cause) => Some(format!("a server of k3s ({cause})")),
        };
        if started.elapsed() >= REMOVAL_TIMEOUT {
            let wait = wait.as_deref().unwrap_or("a server; see 'initctl logs node-agent' on the servers");
            bail!("it is recorded, and goes on by itself, but waits for {wait}");
        }
        wait.iter().for_each(|wait| log(&format!("waiting for {wait}")));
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
