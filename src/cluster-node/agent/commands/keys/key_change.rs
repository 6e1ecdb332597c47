//! Asks the running agent to record a change of the cluster key, and polls its progress. The change does not depend on
//! this process: if the command exits early, the nodes still complete it.

use std::collections::BTreeSet;
use std::io::{self, ErrorKind};
use std::thread::sleep;
use std::time::{Duration, Instant};

use log::info;
use serde::Serialize;

use crate::membership::control;
use base::text::printable;
use cluster::membership::{Command, NodeProgress, Progress, Reach, Recorded, Refused, Reply, Standing};
use mesh::keyring::Fingerprint;
use node::Paths;

/// Interval between progress requests to the agent.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Time limit for a new agent to learn its cluster, and for a restarting agent to answer again.
/// A refusal for lack of a majority must fit in it too: that can take three connect timeouts of 3.5 s.
const AGENT_TIMEOUT: Duration = Duration::from_secs(15);
/// Time limit for the agent to start listening on its socket.
const START_TIMEOUT: Duration = Duration::from_secs(2);
/// Time limit for all live nodes to switch to the new key.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(45);
/// Time limit for an obstacle that probably needs an operator, and for gossip to show what a node has reported.
const OBSTACLE_TIMEOUT: Duration = Duration::from_secs(8);
/// An obstacle is logged once it has lasted this long.
const PROGRESS_DELAY: Duration = Duration::from_secs(1);

/// The last line of `expel` and `rotate`.
pub(crate) const INVITE_HINT: &str = "a new node needs the new key: 'node-agent invite' prints its configuration\n";

/// A change of the key that has reached every node that is up.
#[derive(Debug, Serialize)]
pub(crate) struct KeyChange {
    /// The key that the cluster uses now.
    #[serde(skip)]
    pub(crate) key: Fingerprint,
    /// The nodes that use it.
    pub(crate) nodes: Vec<String>,
    /// The members that could not be reached. They fetch the key when they are back.
    pub away: Vec<String>,
    /// The unreachable members that run an older version, which does not fetch the key.
    #[serde(skip)]
    pub older: Vec<String>,
    /// The members of gossip without a valid record.
    pub(crate) strangers: Vec<String>,
}

/// Sends a command, and repeats it while the agent is not ready for it. The error has the cause and the next step.
pub(crate) fn record(paths: &Paths, command: &Command) -> base::Result<(Recorded, Progress)> {
    let started = Instant::now();
    loop {
        match control::ask(paths, command) {
            Ok(Reply { outcome: Ok(recorded), progress }) => return Ok((recorded, progress)),
            Ok(Reply { outcome: Err(Refused::NotYet | Refused::Damaged), .. }) if started.elapsed() < AGENT_TIMEOUT => {
                // The command is sent again.
            }
            Ok(Reply { outcome: Err(refused), .. }) => {
                return Err(printable(&format!("{refused} (nothing was changed)")).into());
            }
            Err(error) if is_absent(&error) && started.elapsed() < START_TIMEOUT => {}
            Err(error) if is_absent(&error) => {
                return Err("node-agent does not run; run 'initctl start node-agent' (nothing was changed)".into());
            }
            Err(error) if error.kind() == ErrorKind::PermissionDenied => {
                base::bail!("{}: {error}; run as root (nothing was changed)", paths.agent_socket().display());
            }
            Err(error) => {
                base::bail!(
                    "node-agent does not answer: {error}; run 'initctl restart node-agent', and then this again"
                );
            }
        }
        sleep(POLL_INTERVAL);
    }
}

/// Polls the agent while it is writing its state to a slow disk, for a limited time. Returns the last reply.
pub(crate) fn await_storage(paths: &Paths) -> io::Result<Reply> {
    let started = Instant::now();
    loop {
        let reply = control::ask(paths, &Command::Progress)?;
        if !reply.progress.status.is_storing || started.elapsed() >= CHANGE_TIMEOUT {
            return Ok(reply);
        }
        sleep(POLL_INTERVAL);
    }
}

/// Like [`record`], but fails if the disk is still writing the change after a long time.
pub(crate) fn record_and_store(paths: &Paths, command: &Command) -> base::Result<(Recorded, Progress)> {
    let recorded = record(paths, command)?;
    if await_storage(paths).is_ok_and(|reply| reply.progress.status.is_storing) {
        base::bail!("it applies, but this node's disk is slow, and has not stored it; see 'node-agent status'");
    }
    Ok(recorded)
}

/// Whether the error means that no agent is listening.
fn is_absent(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::NotFound | ErrorKind::ConnectionRefused)
}

/// Waits until every node that is up uses the cluster's key, and logs lasting obstacles. The error has the cause and
/// the next step.
pub(crate) fn await_completion(paths: &Paths, mut progress: Progress) -> base::Result<KeyChange> {
    let started = Instant::now();
    let mut last_answer = Instant::now();
    let mut last_obstacle = None;
    let mut obstacle_since = Instant::now();
    let mut logged = BTreeSet::new();
    let strangers = progress.strangers.clone();

    while let Some(obstacle) = Obstacle::of(&progress) {
        if last_obstacle.as_ref() != Some(&obstacle.text) {
            last_obstacle = Some(obstacle.text.clone());
            obstacle_since = Instant::now();
        }
        let timeout = if obstacle.kind == ObstacleKind::Transient { CHANGE_TIMEOUT } else { OBSTACLE_TIMEOUT };
        let has_timed_out = obstacle_since.elapsed() >= timeout || started.elapsed() >= CHANGE_TIMEOUT;
        match obstacle.kind {
            ObstacleKind::Fatal => return Err(obstacle.text.into()),
            ObstacleKind::Cosmetic if has_timed_out => break,
            ObstacleKind::Transient | ObstacleKind::Persistent if has_timed_out => {
                base::bail!("it is recorded, and goes on by itself, but waits for {}", obstacle.text);
            }
            _ => {}
        }

        if obstacle_since.elapsed() >= PROGRESS_DELAY && logged.insert(obstacle.text.clone()) {
            info!("waiting for {}", obstacle.text);
        }

        sleep(POLL_INTERVAL);
        match control::ask(paths, &Command::Progress) {
            Ok(reply) => {
                progress = reply.progress;
                last_answer = Instant::now();
            }
            Err(_) if last_answer.elapsed() < AGENT_TIMEOUT => {}
            Err(error) => {
                base::bail!("it is recorded, but node-agent does not answer any more: {error}; start its unit");
            }
        }
    }

    let key = progress.target.ok_or("the cluster has no key yet; see 'node-agent status'")?;
    // `Reach` has the most advanced stage first, so `present` are the nodes that use the key.
    let (present, away): (Vec<&NodeProgress>, Vec<_>) =
        progress.nodes.iter().partition(|node| node.reach <= Reach::Switched);
    // Omit an earlier identity whose name a live node now has. The list of recipients has shown both with their ids.
    let away: Vec<_> = away.into_iter().filter(|node| present.iter().all(|other| other.name != node.name)).collect();
    let older = names(away.iter().copied().filter(|node| node.older));
    Ok(KeyChange { key, nodes: names(present), away: names(away), older, strangers })
}

fn names<'a>(nodes: impl IntoIterator<Item = &'a NodeProgress>) -> Vec<String> {
    nodes.into_iter().map(|node| node.name.clone()).collect()
}

/// Formats the line that lists the recipients of the new key. A name that several identities share is followed by the
/// node id, so that the operator can expel one of them by id.
pub(crate) fn recipients_line(progress: &Progress) -> String {
    let mut recipients = Vec::new();
    for node in &progress.nodes {
        let is_ambiguous = progress.nodes.iter().filter(|other| other.name == node.name).count() > 1;
        recipients.push(if is_ambiguous { format!("{} ({})", node.name, node.node_id) } else { node.name.clone() });
    }
    format!("the new key goes to: {}", printable(&recipients.join(", ")))
}

impl KeyChange {
    /// Formats the lines about unreachable members.
    pub(crate) fn away_lines(&self) -> String {
        let returning: Vec<&str> =
            self.away.iter().filter(|name| !self.older.contains(name)).map(String::as_str).collect();
        let mut text = String::new();
        if !returning.is_empty() {
            text += &format!("away: {}; each gets the key by itself when it is back\n", returning.join(", "));
        }
        if !self.older.is_empty() {
            text += &format!(
                "away, with serf agent or a version of 0.1.0: {}; each gets the key once it runs this gossipd\n",
                self.older.join(", ")
            );
        }
        text
    }
}

/// What keeps a change from being complete.
#[derive(Debug, PartialEq, Eq)]
struct Obstacle {
    kind: ObstacleKind,
    text: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ObstacleKind {
    /// The nodes have the key, and only gossip does not show it yet.
    Cosmetic,
    /// The obstacle clears without intervention.
    Transient,
    /// The obstacle probably needs an operator.
    Persistent,
    /// This node has been excluded from the cluster in the meantime.
    Fatal,
}

impl Obstacle {
    fn of(progress: &Progress) -> Option<Obstacle> {
        let obstacle = |kind, text: String| Some(Obstacle { kind, text: printable(&text) });
        let names_at = |reach: Reach| names(progress.nodes.iter().filter(|node| node.reach == reach)).join(", ");
        let status = &progress.status;

        if let Some(dispute) = status.disputes.iter().find(|dispute| dispute.member) {
            return obstacle(ObstacleKind::Fatal, dispute.to_string());
        }
        if status.standing != Standing::Member {
            return obstacle(ObstacleKind::Fatal, Refused::Outsider(status.standing.clone()).to_string());
        }
        if let Some(wait) = &status.waiting {
            return obstacle(
                if wait.needs_owner() { ObstacleKind::Persistent } else { ObstacleKind::Transient },
                wait.to_string(),
            );
        }

        let behind = names_at(Reach::Behind);
        if !behind.is_empty() {
            return obstacle(ObstacleKind::Transient, format!("{behind} to take the new key"));
        }

        let silent = names_at(Reach::NoAgent);
        if !silent.is_empty() {
            let text = format!("{silent}, where gossip runs and node-agent does not answer: start it there");
            return obstacle(ObstacleKind::Persistent, text);
        }

        if let Some((node, cause)) = progress.nodes.iter().find_map(|node| Some((node, node.unsaved.as_ref()?))) {
            let text = format!("{} to store the new key, which it uses: {cause}", node.name);
            if node.is_storing {
                return obstacle(ObstacleKind::Transient, text);
            }
            return obstacle(ObstacleKind::Persistent, format!("{text}; repair its disk"));
        }
        if !progress.unconfirmed.is_empty() {
            let text = format!("{} to store the new key", progress.unconfirmed.join(", "));
            return obstacle(ObstacleKind::Transient, text);
        }

        let switched = names_at(Reach::Switched);
        if !switched.is_empty() {
            return obstacle(ObstacleKind::Cosmetic, format!("gossip to show {switched} with the new key"));
        }
        None
    }
}
