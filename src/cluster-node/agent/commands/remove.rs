//! `node-agent remove NAME`: retires a node. A server of k3s records the removal and completes it, also if this command
//! exits early.

use std::collections::BTreeSet;
use std::thread::sleep;
use std::time::{Duration, Instant};

use log::{info, warn};
use serde::Serialize;

use super::arguments::RemoveArgs;
use super::keys::key_change::{self, INVITE_HINT};
use super::move_plan::{Leaver, Move, Survey};
use crate::copies::peers::Peers;
use crate::gossip_client::{is_of_last_release, members};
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
    #[serde(skip_serializing_if = "Option::is_none")]
    moved: Option<Move>,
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
    let args = RemoveArgs {
        name: id.to_string(),
        move_to: None,
        dry_run: false,
        cancel: false,
        force: false,
        yes: true,
        json: false,
    };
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
    let servers = has_kubernetes.then_some(&servers);
    let (lost_volumes, moved) = match job.goal {
        State::Cancelled => job.cancel(servers).map(|()| (Vec::new(), None))?,
        _ if loses_volumes => job.perform_with_data(servers)?,
        _ => job.perform(servers, false).map(|()| (Vec::new(), None))?,
    };
    Ok(job.result(&before, lost_volumes, moved))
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

    fn leaver(&self, servers: Option<&Servers>) -> Leaver<'_> {
        Leaver { ids: &self.ids, name: &self.name, has_kubernetes: servers.is_some() }
    }

    /// Without `servers` no removal is recorded, so only a move can be cancelled.
    fn cancel(&self, servers: Option<&Servers>) -> base::Result<()> {
        let cancelled = match servers {
            Some(servers) => submit(servers, &Request::Cancel(self.ids.clone()), &[]).map(drop),
            None => Err(unchanged(Refusal::NotRecorded)),
        };
        let peers = Peers::read(self.paths)?;
        let leaver = self.leaver(servers);
        let survey = Survey::take(&peers, &leaver);
        if cancelled.is_err() && !self.is_expelled && !survey.is_fetched_first() {
            return cancelled;
        }
        if survey.abandon()? { Ok(()) } else { cancelled }
    }

    /// Plans the move of the node's data, asks, and removes the node. Returns the volumes that are lost, and the move.
    fn perform_with_data(&self, servers: Option<&Servers>) -> base::Result<(Vec<LocalVolume>, Option<Move>)> {
        let mut volumes = match servers {
            Some(servers) => submit(servers, &Request::Check(self.ids.clone()), &self.ids)?,
            None if self.is_own => return Err(unchanged(Refused::Own)),
            None => Vec::new(),
        };

        let peers = Peers::read(self.paths)?;
        let leaver = self.leaver(servers);
        let stale = if self.goal == State::Removed { leaver.refresh_copy(&peers).err() } else { None };
        let survey = Survey::take(&peers, &leaver);
        let moved = survey.plan(self.args.move_to.as_deref(), &volumes).map_err(unchanged)?;
        if let Some(cause) = stale.filter(|_| moved.is_some()) {
            return Err(unchanged(format!("its data cannot be copied ({cause}); correct that, or switch it off")));
        }
        if survey.lacks_copy() && self.goal == State::Removable {
            info!("it has no copy now; without --dry-run it first tries to make one, and what that has moves");
        } else if survey.lacks_copy() {
            warn!("no node has taken a copy of its data, which stays on its disk");
        }

        volumes.retain(|volume| !moved.as_ref().is_some_and(|moved| moved.covers(volume)));
        let last_copies = survey.last_copies();
        for name in &last_copies {
            warn!("it holds the last copy of {name}, which will be lost; 'node-agent remove {name}' moves that first");
        }
        if self.goal == State::Removable {
            return Ok((volumes, moved));
        }

        moved.iter().flat_map(|moved| moved.lines("will move")).for_each(|line| info!("{line}"));
        volumes.iter().for_each(|volume| warn!("this local volume will be lost: {}", describe(volume)));
        let loses_data = !volumes.is_empty() || !last_copies.is_empty();
        if (loses_data || moved.is_some()) && !self.args.yes {
            confirm(&self.question(loses_data, moved.as_ref()))?;
        }

        let Some(mut moved) = moved else {
            self.perform(servers, false)?;
            if volumes.is_empty() && !self.is_own {
                survey.release_remains();
            }
            return Ok((volumes, None));
        };
        moved.order(self.paths, &peers).map_err(unchanged)?;
        self.perform(servers, moved.has_last_copy())?;
        // No node answers one that is expelled.
        if !self.is_own {
            moved.await_end(self.paths)?;
        }
        Ok((volumes, Some(moved)))
    }

    fn question(&self, loses_data: bool, moved: Option<&Move>) -> String {
        let name = printable(&self.name);
        let reminder = match moved {
            Some(moved) if !moved.has_last_copy() => format!("Make sure that {name} is off. "),
            _ => String::new(),
        };
        format!("{reminder}Remove {name}, and {} that data?", if loses_data { "lose" } else { "move" })
    }

    /// Removes the node. Without `servers`, only the membership changes.
    fn perform(&self, servers: Option<&Servers>, needs_last_copy: bool) -> base::Result<()> {
        let ids = &self.ids;
        let Some(servers) = servers else {
            for id in ids {
                let (_, progress) = key_change::record(self.paths, &self.command(id, false))?;
                key_change::await_completion(self.paths, progress)?;
            }
            return Ok(());
        };

        if needs_last_copy {
            let hint = |cause| match members(self.paths).unwrap_or_default().iter().any(is_of_last_release) {
                true => format!("{cause}; the move of a running node's data needs a server of 0.5.0 or later").into(),
                false => cause,
            };
            submit(servers, &Request::Move(ids.clone()), ids).map_err(hint)?;
        } else {
            submit(servers, &Request::Remove(ids.clone()), ids)?;
        }

        let name = printable(&self.name);
        if self.is_expelled {
            info!("{name} is expelled already; checking that Kubernetes has deleted it");
        } else {
            info!("the removal of {name} is recorded, and goes on if this command ends");
        }
        await_departure(self.paths, ids, self.is_own)
    }

    /// Builds the result, for which it asks the agent what has changed since `before`.
    fn result(self, before: &Progress, lost_volumes: Vec<LocalVolume>, moved: Option<Move>) -> RemoveResult {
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
            moved,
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
        let verb = if self.state == State::Removed { "moved" } else { "would move" };
        text.extend(self.moved.iter().flat_map(|moved| moved.lines(verb)).map(|line| line + "\n"));
        text.extend(self.lost_volumes.iter().map(|volume| format!("{label} the local volume {}\n", describe(volume))));
        text.extend(self.guests_to_review.iter().map(|review| format!("{review}\n")));
        text + hint
    }
}
