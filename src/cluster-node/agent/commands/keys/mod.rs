//! `node-agent keys`: lists the keys of the whole cluster, and changes them step by step through gossip. Prints only
//! the fingerprint of a key.

pub(crate) mod key_change;
pub(crate) mod rotation;

use std::collections::BTreeSet;
use std::fmt::Display;
use std::io::Read;
use std::path::Path;
use std::time::{Duration, Instant};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use log::warn;
use serde::Serialize;
use tokio::runtime::Runtime;
use zeroize::Zeroizing;

use crate::membership::control;
use crate::membership::key_answer::all_done;
use base::Context;
use base::text::printable;
pub(super) use cluster::KeyStep as Step;
use cluster::member::claimed_id;
use cluster::membership::{Command, Progress, Refused, Secret, Stored};
use cluster::{KeyCounts, KeyDistribution, Member, Obstacle, Status};
use mesh::Keyring;
use mesh::keyring::{Fingerprint, MAX_KEYS};
use node::rpc::codec::KeyAnswer;
use node::rpc::{Client, Error};
use node::state::serf_config::Gossip;
use node::state::{expelled, keyring, membership_file};
use node::{Failure, Paths, files, print_json, print_text, runtime};

/// Maximum length of a key on standard input, in bytes.
const MAX_KEY_INPUT_BYTES: u64 = 4096;

/// How long [`Session::wait`] tolerates that gossip does not answer.
const GOSSIP_TIMEOUT: Duration = Duration::from_secs(60);
/// Interval between polls while a command waits.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Timeout of [`await_settled`]. Gossip takes a few seconds to notice that a member has another key.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(20);

/// The version of the documents that `--json` prints.
pub(super) const VERSION: u32 = 1;

/// The message for a step that succeeded on all nodes; `nodes` is their number.
pub(crate) fn success_message(step: Step, key: Fingerprint, nodes: u64) -> String {
    let nodes = if nodes == 1 { "the only node".to_owned() } else { format!("{nodes} of {nodes} nodes") };
    match step {
        Step::Install => format!("key {key} is on {nodes}"),
        Step::Use => format!("key {key} is in use on {nodes}"),
        Step::Remove => format!("key {key} is gone from {nodes}"),
    }
}

/// A key with its fingerprint (`name`) and its base64 text.
#[derive(Clone, PartialEq, Eq)]
struct Key {
    name: Fingerprint,
    text: Zeroizing<String>,
}

impl Key {
    /// Creates the key from its bytes; `None` if there are not 16, 24 or 32.
    fn of(bytes: &[u8]) -> Option<Key> {
        if !matches!(bytes.len(), 16 | 24 | 32) {
            return None;
        }

        let name = *Keyring::new([bytes]).fingerprints().first()?;
        Some(Key { name, text: Zeroizing::new(STANDARD.encode(bytes)) })
    }
}

/// A key given by the user: complete, or only its fingerprint.
#[derive(PartialEq, Eq)]
enum KeyArgument {
    Complete(Key),
    ByFingerprint(Fingerprint),
}

impl KeyArgument {
    /// Parses a fingerprint, a gossip key in base64, or a cluster key, from which the gossip key is derived. The error
    /// contains no part of the text.
    fn parse(text: &str) -> Result<KeyArgument, &'static str> {
        let text = text.trim();
        if let Ok(name) = text.parse() {
            return Ok(KeyArgument::ByFingerprint(name));
        }
        if let Ok(bytes) = config::value::bytes(text)
            && let Some(key) = Key::of(&config::auth_key::to_gossip_key(bytes))
        {
            return Ok(KeyArgument::Complete(key));
        }
        Err("neither a key (16, 24, 32 or more bytes in base64) nor the 8 digits that 'node-agent keys list' shows \
             of one")
    }
}

/// The source of a key on the command line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Origin<'a> {
    /// An operand; `-` means standard input.
    Typed(&'a str),
    /// The path given with `--file`.
    File(&'a Path),
}

impl Origin<'_> {
    /// Reads the key from its source.
    fn read(self) -> Result<KeyArgument, Failure> {
        let (label, text) = match self {
            Origin::Typed("-") => {
                let mut text = Zeroizing::new(String::with_capacity(MAX_KEY_INPUT_BYTES as usize));
                let read = std::io::stdin().lock().take(MAX_KEY_INPUT_BYTES).read_to_string(&mut text);
                ("the key from standard input".to_owned(), read.map(|_| Some(text)))
            }
            Origin::Typed(text) => ("the key".to_owned(), Ok(Some(Zeroizing::new(text.to_owned())))),
            Origin::File(path) => (path.display().to_string(), files::read(path)),
        };
        let failed = |cause: &str| Failure::failed(format!("unable to read {label}: {cause}; nothing was changed"));
        let text = text.map_err(|error| failed(&error.to_string()))?.ok_or_else(|| failed("no such file"))?;
        KeyArgument::parse(&text).map_err(failed)
    }
}

/// A connection to gossip. `what` is the operation, for error messages.
struct Session {
    runtime: Runtime,
    client: Client,
    label: String,
    what: String,
    paths: Paths,
}

impl Session {
    /// Connects to this node's gossip for the operation `what`, a verb phrase that follows "unable to".
    fn open(paths: &Paths, what: String) -> Result<Session, Failure> {
        let failed = |cause: base::Error| failure(&what, cause, "is the unit gossip up?");
        let gossip = Gossip::read(paths).map_err(failed)?;
        let runtime = runtime()?;
        let label = format!("gossip at {}", gossip.rpc_addr);
        let client =
            runtime.block_on(Client::connect(&gossip.rpc_addr, &gossip.rpc_auth)).context(&label).map_err(failed)?;
        Ok(Session { runtime, client, label, what, paths: paths.clone() })
    }

    /// The error for a failed operation: cause and next step.
    fn failed(&self, cause: impl Display, next: &str) -> Failure {
        failure(&self.what, cause, next)
    }

    /// Sends a key operation to all nodes; without a step, requests their keys.
    fn ask(&mut self, step: Option<Step>, key: &str) -> Result<KeyAnswer, Error> {
        self.runtime.block_on(self.client.keys(step, key))
    }

    /// The error if gossip does not answer.
    fn no_answer(&self, error: &Error) -> Failure {
        self.failed(format!("{}: {error}", self.label), "'node-agent keys list' shows the present state")
    }

    /// Requests the keys of every node, and compares them with the records of the members. Returns how the keys are
    /// distributed, and the keys themselves.
    fn read_distribution(&mut self) -> Result<(KeyDistribution, Vec<Key>), Failure> {
        let answer = self.ask(None, "").map_err(|error| self.no_answer(&error))?;
        let mut count = KeyCounts { nodes: answer.nodes, answered: answer.answered, ..KeyCounts::default() };
        let mut keys = Vec::new();
        for (text, nodes) in answer.keys {
            let key = config::value::gossip_key(&text).ok().and_then(|bytes| Key::of(&bytes));
            if let Some(key) = key {
                count.held.insert(key.name, nodes);
                keys.push(key);
            }
        }

        let path = self.paths.keyring();
        let Some(own) = keyring::read(&path)? else {
            return Err(self.failed(format!("there is no {}", path.display()), "run 'node-agent init'"));
        };

        let mut members = self.runtime.block_on(self.client.members()).map_err(|error| self.no_answer(&error))?;
        // Gossip lists an expelled or forgotten node as failed or left until it has pruned it. Such a node misses no key.
        let expelled = expelled::Reader::new(&self.paths).read().unwrap_or_default();
        let stored = membership_file::read(&self.paths.membership()).ok().flatten();
        let is_forgotten = |id| stored.as_ref().is_some_and(|stored| stored.is_forgotten(&id));
        let is_removed =
            |member: &Member| claimed_id(member).is_some_and(|id| expelled.of(&id).is_some() || is_forgotten(id));
        members.retain(|member| member.status == Status::Alive || !is_removed(member));

        Ok((KeyDistribution::new(count, &own, &members), keys))
    }

    /// Waits until `ready` accepts the state of the cluster. The error is the reason why it did not in time.
    fn wait(&mut self, ready: impl Fn(&KeyDistribution) -> Result<(), Obstacle>) -> base::Result<()> {
        let started = Instant::now();
        loop {
            let (cause, timeout) = match self.read_distribution() {
                Ok((distribution, _)) => match ready(&distribution) {
                    Ok(()) => return Ok(()),
                    Err(obstacle) => (obstacle.to_string(), obstacle.timeout()),
                },
                Err(failure) => (failure.text, GOSSIP_TIMEOUT),
            };
            if started.elapsed() >= timeout {
                return Err(cause.into());
            }
            self.runtime.block_on(async { tokio::time::sleep(POLL_INTERVAL).await });
        }
    }

    /// Performs the step on every node. Returns the number of nodes if all have succeeded, otherwise an error that
    /// names the others.
    fn step(&mut self, step: Step, key: &Key) -> base::Result<u64> {
        all_done(&self.ask(Some(step), &key.text).context(&self.label)?)
    }
}

/// Waits until a key change in progress has finished, and gossip has noticed the nodes that it excluded. Returns the
/// last state; `None` if `node-agent start` does not answer.
fn await_settled(paths: &Paths) -> Option<Progress> {
    let started = Instant::now();
    loop {
        let progress = control::ask(paths, &Command::Progress).ok()?.progress;
        let will_clear = progress.status.waiting.as_ref().is_some_and(|wait| !wait.needs_owner());
        let awaits_gossip = !progress.outsiders.is_empty() && progress.status.waiting.is_none();
        let is_settled = !will_clear && !awaits_gossip;
        if is_settled || started.elapsed() >= SETTLE_TIMEOUT {
            return Some(progress);
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// Fails if a step could disclose `key` to an expelled node, or make the cluster use a key that such a node has. Serf's
/// key operations are encrypted with the key in use. `progress` comes from the running agent, which may be ahead of its
/// file.
fn check_secrecy(paths: &Paths, step: Step, key: &Key, progress: Option<&Progress>) -> base::Result<()> {
    let stored = membership_file::read(&paths.membership())?;
    let ledger = stored.as_ref().map(Stored::ledger).unwrap_or_default();
    let known = ledger.keys();
    let exposure = |key: &Secret| if known.contains(key.id()) { ledger.exposed_to(key.id()) } else { BTreeSet::new() };
    let ring = keyring::read(&paths.keyring())?.unwrap_or_default();

    let listed = |names: BTreeSet<&str>| names.into_iter().collect::<Vec<_>>().join(", ");
    // The expelled nodes that can decrypt the request, because they know a key that this node still has.
    let readers = match progress {
        Some(progress) => progress.status.exposed_to.iter().map(String::as_str).collect(),
        None => {
            let own_keys = ring.keys().filter_map(Secret::new).chain(stored.map(|stored| stored.key));
            own_keys.flat_map(|own| exposure(&own)).collect::<BTreeSet<_>>()
        }
    };
    // The expelled nodes that know `key` itself.
    let holders = Secret::parse(&key.text).map(|key| exposure(&key)).unwrap_or_default();

    if step == Step::Remove {
        return Ok(());
    }
    if !readers.is_empty() {
        return Err(format!("the expelled {} could read it on its way", listed(readers)).into());
    }
    if !holders.is_empty() {
        return Err(format!("the expelled {} may know it", listed(holders)).into());
    }
    match progress.and_then(|progress| progress.status.waiting.as_ref()) {
        Some(wait) => Err(format!("another change of the key waits for {wait}").into()),
        None => Ok(()),
    }
}

/// The error "unable to `what`", with the cause and the next step.
fn failure(what: &str, cause: impl Display, next: &str) -> Failure {
    Failure::failed(format!("unable to {what}: {cause}; {next}"))
}

/// The result of one step, as printed by `--json`.
#[derive(Serialize)]
struct StepResult {
    version: u32,
    step: &'static str,
    key: String,
    nodes: u64,
}

/// Performs one step of a key change on every reachable node. Members without a record receive the key only if they are
/// listed in `serf_agents`.
pub(super) fn change(
    paths: &Paths,
    step: Step,
    origin: Origin<'_>,
    serf_agents: &[String],
    force: bool,
    json: bool,
) -> Result<(), Failure> {
    let named = origin.read()?;
    let name = match &named {
        KeyArgument::Complete(key) => key.name,
        KeyArgument::ByFingerprint(name) => *name,
    };

    let progress = await_settled(paths);
    let mut session = Session::open(paths, format!("{} key {name}", step.word()))?;
    let (distribution, keys) = session.read_distribution()?;
    let key = match named {
        KeyArgument::Complete(key) => key,
        KeyArgument::ByFingerprint(name) => keys.into_iter().find(|key| key.name == name).ok_or_else(|| {
            session
                .failed("no node holds it", "'node-agent keys list' shows those that are there (nothing was changed)")
        })?,
    };

    check_secrecy(paths, step, &key, progress.as_ref())
        .map_err(|cause| session.failed(cause, "see 'node-agent status' (nothing was changed)"))?;
    check_step(step, name, &distribution, serf_agents).map_err(|(cause, next)| session.failed(cause, &next))?;
    // The removal of the last earlier key excludes every member that lacks the new one.
    let absent_majority = progress.map(|progress| progress.absent_majority).unwrap_or_default();
    if step == Step::Remove && !force && !absent_majority.is_empty() {
        return Err(session.failed(printable(&Refused::Isolated(absent_majority).to_string()), "nothing was changed"));
    }
    if step == Step::Use {
        // Wait until the record of each node names the key. A node with a full disk or an older gossip has the key only
        // in memory, and its record does not name it.
        session
            .wait(|distribution| distribution.announced(name))
            .map_err(|cause| session.failed(cause, &missing_key_advice(name)))?;
    }

    for member in distribution.away() {
        warn!("{member}: {}", absent_member_advice(step));
    }

    let nodes = session.step(step, &key).map_err(|cause| {
        session.failed(
            cause,
            "running the same command again does no harm, and 'node-agent keys list' shows the present state",
        )
    })?;
    if step != Step::Install {
        // If this request fails, one of the agents notices the new primary key a few seconds later.
        drop(control::ask(paths, &Command::Stepped { removed: step == Step::Remove }));
    }

    if json {
        return print_json(&StepResult { version: VERSION, step: step.word(), key: name.to_string(), nodes });
    }
    let next = match step {
        Step::Install => format!("; 'node-agent keys use {name}' makes them use it"),
        Step::Use => match distribution.primary() {
            Some(old) if old != name => format!("; 'node-agent keys remove {old}' removes the old one"),
            _ => String::new(),
        },
        Step::Remove => String::new(),
    };
    print_text(&format!("{}{next}\n", success_message(step, name, nodes)))
}

/// Fails if a step would split the cluster. The error is the cause and what to do first.
fn check_step(
    step: Step,
    key: Fingerprint,
    distribution: &KeyDistribution,
    serf_agents: &[String],
) -> Result<(), (String, String)> {
    // These two steps send the key to every member.
    if matches!(step, Step::Install | Step::Use) {
        distribution.recorded(serf_agents).map_err(|obstacle| (obstacle.to_string(), NO_RECORD_ADVICE.to_owned()))?;
    }
    match step {
        Step::Install if distribution.keys().len() >= MAX_KEYS && !distribution.keys().contains(&key) => {
            Err((too_many_keys(distribution.keys().len()), "remove one first (nothing was changed)".to_owned()))
        }
        Step::Install => Ok(()),
        // Some nodes already have the key: `Session::wait` waits for the records of the others.
        Step::Use if distribution.held(key) > 0 => Ok(()),
        Step::Use => distribution.installed(key).map_err(|obstacle| (obstacle.to_string(), missing_key_advice(key))),
        Step::Remove => distribution.removable(key).map_err(|obstacle| {
            let next = "run 'node-agent keys use' with another key first (nothing was changed)";
            (obstacle.to_string(), next.to_owned())
        }),
    }
}

/// Advice for a key that is missing on some nodes.
fn missing_key_advice(key: Fingerprint) -> String {
    format!("'node-agent keys install {key}' first: nodes without it would be lost (nothing was changed)")
}

/// Advice for members without a record.
const NO_RECORD_ADVICE: &str = "nothing was changed: if it is a node of yours, start node-agent there; if it is a serf agent of yours, \
                     add '--serf-agent NAME'; else a stranger has the cluster's key: 'node-agent expel NAME'";

/// Advice for members that are unreachable during a step.
const fn absent_member_advice(step: Step) -> &'static str {
    match step {
        Step::Install => "run the same command again if it is back before 'use'",
        Step::Use | Step::Remove => "it gets the key by itself when it is back; a serf agent does not",
    }
}

/// The error if the nodes already hold the maximum number of keys.
fn too_many_keys(held: usize) -> String {
    format!("the nodes hold {held} keys, and {MAX_KEYS} are the most")
}

/// The keys of the cluster, as printed by `--json`.
#[derive(Serialize)]
struct Listing {
    version: u32,
    nodes: u64,
    answered: u64,
    failed: Vec<String>,
    left: Vec<String>,
    keys: Vec<Row>,
}

#[derive(Serialize)]
struct Row {
    key: String,
    held: u64,
    used: usize,
    /// Nodes that have the key according to gossip, but whose records do not name it.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    unnamed: Vec<String>,
}

impl Row {
    /// `nodes` is the number of nodes in the cluster.
    fn new(distribution: &KeyDistribution, key: Fingerprint, nodes: u64) -> Row {
        let held = distribution.held(key);
        let used = distribution.used(key);
        let unnamed = if held < nodes { Vec::new() } else { distribution.unnamed(key) };
        Row { key: key.to_string(), held, used, unnamed }
    }
}

impl Listing {
    fn new(distribution: &KeyDistribution) -> Listing {
        let (nodes, answered) = distribution.nodes();
        let keys = distribution.keys().into_iter().map(|key| Row::new(distribution, key, nodes)).collect();
        let failed = distribution.failed().to_vec();
        let left = distribution.left().to_vec();
        Listing { version: VERSION, nodes, answered, failed, left, keys }
    }

    /// The keys as a table for the user.
    fn table(&self) -> String {
        let mut text = "KEY       HELD BY         USED BY\n".to_owned();
        for Row { key, held, used, .. } in &self.keys {
            text += &format!("{key}  {:<14}  {used}\n", format!("{held} of {}", self.nodes));
        }
        for Row { key, unnamed, .. } in self.keys.iter().filter(|row| !row.unnamed.is_empty()) {
            text += &format!("{key}: {}\n", Obstacle::Unnamed(unnamed.clone()));
        }
        if self.answered < self.nodes {
            text += &format!("{}\n", Obstacle::Silent(self.answered, self.nodes));
        }
        if !self.failed.is_empty() {
            text += &format!("{}: what is held there is not known\n", Obstacle::Failed(self.failed.clone()));
        }
        if !self.left.is_empty() {
            text += &format!("{}: what is held there is not known\n", Obstacle::Left(self.left.clone()));
        }
        text
    }
}

/// Prints the keys of the cluster, and how many nodes hold and use each.
pub(super) fn list(paths: &Paths, json: bool) -> Result<(), Failure> {
    await_settled(paths);
    let mut session = Session::open(paths, "list the cluster's keys".to_owned())?;
    let listing = Listing::new(&session.read_distribution()?.0);
    if json { print_json(&listing) } else { print_text(&listing.table()) }
}

#[cfg(test)]
mod tests {
    use super::{Key, KeyArgument, Listing, Step, check_step};
    use crate::membership::key_answer::partial_failure;
    use base64::Engine;
    use base64::engine::general_purpose::STANDARD;
    use cluster::{KeyCounts, KeyDistribution};
    use mesh::Keyring;
    use mesh::keyring::Fingerprint;
    use node::rpc::codec::KeyAnswer;
    use std::collections::BTreeMap;

    fn key(n: u8) -> Fingerprint {
        Key::of(&[n; 32]).unwrap().name
    }

    /// The state of three nodes without records: all hold the first key, two hold each other key.
    fn distribution(keys: &[u8]) -> KeyDistribution {
        let held = keys.iter().enumerate().map(|(at, n)| (key(*n), if at == 0 { 3 } else { 2 })).collect();
        let bytes: Vec<[u8; 32]> = keys.iter().map(|n| [*n; 32]).collect();
        let ring = Keyring::new(bytes.iter().map(|key| &key[..]));
        KeyDistribution::new(KeyCounts { nodes: 3, answered: 3, held }, &ring, &[])
    }

    #[test]
    fn a_key_argument_is_a_gossip_key_a_fingerprint_or_a_cluster_key_and_errors_do_not_echo_it() {
        let named = |text: &str| {
            KeyArgument::parse(text).map(|named| match named {
                KeyArgument::Complete(key) => (key.name, Some(key.text.len())),
                KeyArgument::ByFingerprint(name) => (name, None),
            })
        };

        let text = STANDARD.encode([7; 32]);
        assert_eq!(named(&text), Ok((key(7), Some(44))));
        assert_eq!(named(&format!(" {text}\n")), Ok((key(7), Some(44))));
        assert_eq!(named(&key(7).to_string()), Ok((key(7), None)));

        // A cluster key that is too long for gossip: the derived key is used.
        assert_eq!(named(&STANDARD.encode([7; 40])).map(|(_, length)| length), Ok(Some(44)));

        for wrong in ["", "c2VjcmV0", "secret!", "0001ABFF", &STANDARD.encode([7; 20])] {
            let message = "neither a key (16, 24, 32 or more bytes in base64) nor the 8 digits that 'node-agent keys list' shows of one";
            assert_eq!(named(wrong), Err(message), "{wrong}");
        }
    }

    #[test]
    fn a_step_that_would_part_the_cluster_is_refused() {
        let message = |step: Step, n: u8, keys: &[u8]| {
            check_step(step, key(n), &distribution(keys), &[]).map_err(|(cause, next)| format!("{cause}; {next}"))
        };

        assert_eq!(message(Step::Install, 2, &[1]), Ok(()));
        assert_eq!(message(Step::Install, 4, &[1, 2, 3, 4]), Ok(()));
        assert_eq!(
            message(Step::Install, 5, &[1, 2, 3, 4]),
            Err("the nodes hold 4 keys, and 4 are the most; remove one first (nothing was changed)".to_owned())
        );

        assert_eq!(message(Step::Use, 1, &[1, 2]), Ok(()));
        let lost = format!(
            "0 of 3 nodes hold it; 'node-agent keys install {}' first: nodes without it would be lost (nothing was changed)",
            key(2)
        );
        assert_eq!(message(Step::Use, 2, &[1]), Err(lost));

        assert_eq!(message(Step::Remove, 2, &[1, 2]), Ok(()));
        let used = "this node uses it; run 'node-agent keys use' with another key first (nothing was changed)";
        assert_eq!(message(Step::Remove, 1, &[1, 2]), Err(used.to_owned()));
    }

    #[test]
    fn a_partial_failure_reports_the_failed_and_the_silent_nodes() {
        let messages = BTreeMap::from([("node3".to_owned(), "the keyring is full".to_owned())]);
        let answer = KeyAnswer { nodes: 4, answered: 3, failed: 1, messages, keys: Vec::new() };
        assert_eq!(
            partial_failure(&answer),
            "2 of 4 nodes have done it (node3: the keyring is full; one did not answer)"
        );

        let silent = KeyAnswer { nodes: 3, answered: 1, ..KeyAnswer::default() };
        assert_eq!(partial_failure(&silent), "1 of 3 nodes have done it (2 did not answer)");
    }

    #[test]
    fn the_key_table_and_the_step_messages_show_fingerprints_and_node_counts() {
        let table = Listing::new(&distribution(&[1, 2])).table();
        assert_eq!(
            table,
            format!(
                "KEY       HELD BY         USED BY\n{}  3 of 3          0\n{}  2 of 3          0\n",
                key(1),
                key(2)
            )
        );

        assert_eq!(super::success_message(Step::Use, key(1), 3), format!("key {} is in use on 3 of 3 nodes", key(1)));
        assert_eq!(
            super::success_message(Step::Remove, key(1), 1),
            format!("key {} is gone from the only node", key(1))
        );
    }
}
