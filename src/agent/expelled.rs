//! `/var/lib/cluster-os/expelled`: the expelled identities, as stored on this node. Also performs the steps that
//! `node-agent expel` on another node sends to this one.

use std::io;
use std::path::PathBuf;
use std::time::Duration;

use log::{info, warn};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};
use zeroize::Zeroizing;

use super::files::{self, Place};
use super::gossip::Own;
use super::paths::Paths;
use super::rpc::codec::Question;
use super::rpc::{Client, Error};
use super::{keyring, node};
use crate::cluster::Member;
use crate::mesh::{Expelled, Expulsion, Record, expelled, sealed};

/// Name of the query that sends a step of an expulsion to one node. Its payload is encrypted for that node.
pub(super) const STEP: &str = "clusteros-expel";
/// Name of the query for the identities that a node refuses. Its payload is the last id of the previous page.
const LIST: &str = "clusteros-expelled";
/// Answer of a node that has performed its step.
pub(super) const DONE: &str = "done";

/// Maximum size of an answer's text in bytes: Serf limits an answer to 1,024 bytes, including its own fields.
const ROOM: usize = 800;
/// Timeout for a page of the list.
const ANSWER: Duration = Duration::from_secs(5);
/// Delay before reconnecting to gossip, and minimum interval between requests for another node's list.
const PAUSE: Duration = Duration::from_secs(5);

/// A step of an expulsion: what the node does with the new cluster key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// Accept messages that are encrypted with it.
    Hear,
    /// Use it to encrypt.
    Use,
    /// Remove all other keys.
    Alone,
    /// Sent to the expelled node, without a key: informs it of its expulsion.
    Farewell,
}

impl Step {
    const ALL: [Step; 4] = [Step::Hear, Step::Use, Step::Alone, Step::Farewell];

    const fn word(self) -> &'static str {
        match self {
            Step::Hear => "hear",
            Step::Use => "use",
            Step::Alone => "alone",
            Step::Farewell => "farewell",
        }
    }
}

/// A message from one node to another: the step, the new key in base64, and the expelled identity if it is known.
pub(super) struct Order {
    pub(super) step: Step,
    pub(super) key: Zeroizing<String>,
    pub(super) thrown: Option<Expulsion>,
}

impl Order {
    /// The plain text of the message: step and key, then the expelled identity as a line of the file.
    pub(super) fn text(&self) -> Zeroizing<String> {
        let line = self.thrown.as_ref().map(ToString::to_string).unwrap_or_default();
        Zeroizing::new(format!("{} {}\n{line}", self.step.word(), self.key.as_str()))
    }

    /// Parses the text made by `text`; `None` if it is invalid.
    fn parse(text: &[u8]) -> Option<Order> {
        let (head, line) = std::str::from_utf8(text).ok()?.split_once('\n')?;
        let (word, key) = head.split_once(' ')?;
        let thrown = if line.is_empty() { None } else { Some(line.parse().ok()?) };
        let step = Step::ALL.into_iter().find(|step| step.word() == word)?;
        Some(Order { step, key: Zeroizing::new(key.to_owned()), thrown })
    }
}

/// Reads the file repeatedly, and logs a problem only once.
pub(super) struct Source {
    path: PathBuf,
    damage: Option<String>,
}

impl Source {
    /// Source for this node's file.
    pub(super) fn new(paths: &Paths) -> Source {
        Source { path: paths.expelled(), damage: None }
    }

    /// The identities in the file. `None` if it cannot be read: the caller then keeps the previous ones. Logs a new
    /// problem once.
    pub(super) fn read(&mut self) -> Option<Expelled> {
        let (found, damage) = match files::read(&self.path) {
            Ok(text) => {
                let (all, wrong) = Expelled::parse(text.as_deref().map_or("", String::as_str));
                (Some(all), wrong.map(|cause| format!("{cause}; the other lines count; correct it")))
            }
            Err(error) => (None, Some(format!("{error}; the identities that were refused before still are"))),
        };
        if let Some(cause) = damage.as_ref().filter(|cause| Some(*cause) != self.damage.as_ref()) {
            warn!("unable to read {}: {cause}", self.path.display());
        }
        self.damage = damage;
        found
    }
}

/// Adds identities to the file, unless it already has them. Lines that cannot be parsed stay.
fn refuse(paths: &Paths, thrown: Vec<Expulsion>) -> io::Result<()> {
    let path = paths.expelled();
    let mut text = files::read(&path)?.map(|text| text.as_str().to_owned()).unwrap_or_default();
    let (mut all, _) = Expelled::parse(&text);
    let before = text.len();
    for one in thrown {
        if all.of(&one.node_id).is_none() && all.is_full() {
            return Err(io::Error::other(format!("it has {} lines, and more are not kept", expelled::MOST)));
        }
        let line = format!("{one}\n");
        if all.add(one) {
            if !text.is_empty() && !text.ends_with('\n') {
                text.push('\n');
            }
            text += &line;
        }
    }
    if text.len() == before {
        return Ok(());
    }
    files::replace(&path, &text, false, Place::State)
}

/// Answers the expulsion queries of other nodes, and fetches the list of the node that `better` names. Reconnects
/// whenever gossip restarts.
pub(super) async fn serve(paths: Paths, own: Own, mut better: watch::Receiver<Option<String>>) {
    loop {
        if let Ok(client) = Client::connect(&own.rpc, &own.password).await {
            // The task that follows the members logs why the connection ended.
            drop(listen(client, &paths, &own, &mut better).await);
        }
        sleep(PAUSE).await;
        if better.has_changed().is_err() {
            return;
        }
    }
}

/// Answers queries on one connection to gossip, and starts `fetch_expelled` when `better` changes. Returns when the
/// connection breaks or this program ends.
async fn listen(
    mut client: Client,
    paths: &Paths,
    own: &Own,
    better: &mut watch::Receiver<Option<String>>,
) -> Result<(), Error> {
    client.offer(&[STEP, LIST]).await?;
    let mut asked: Option<Instant> = None;
    loop {
        tokio::select! {
            question = client.question() => answer(&mut client, paths, own, question?).await?,
            changed = better.changed() => {
                if changed.is_err() {
                    return Ok(());
                }
                let name = better.borrow_and_update().clone();
                if let Some(name) = name.filter(|_| asked.is_none_or(|at| at.elapsed() >= PAUSE)) {
                    asked = Some(Instant::now());
                    tokio::spawn(fetch_expelled(paths.clone(), own.clone(), name));
                }
            }
        }
    }
}

/// Answers a query: with a page of the list, or with the result of a step.
async fn answer(client: &mut Client, paths: &Paths, own: &Own, question: Question) -> Result<(), Error> {
    let answer = if question.name == LIST {
        let last = String::from_utf8_lossy(&question.payload).into_owned();
        Source::new(paths).read().unwrap_or_default().page(&last, ROOM)
    } else {
        match perform_order(client, paths, own, &question.payload).await? {
            Ok(()) => DONE.to_owned(),
            Err(cause) => cause.chars().take(ROOM / 4).collect(),
        }
    };
    match client.respond(question.id, answer.as_bytes()).await {
        // The query has timed out on the node that sent it.
        Err(Error::Said(_)) => Ok(()),
        other => other,
    }
}

/// Performs a step that another node has encrypted for this one. The inner error is the answer to that node.
async fn perform_order(
    client: &mut Client,
    paths: &Paths,
    own: &Own,
    sealed: &[u8],
) -> Result<Result<(), String>, Error> {
    let members = client.members().await?;
    let order = match read(paths, &members, sealed) {
        Ok(order) => order,
        Err(cause) => {
            warn!("unable to take an order to expel a node: {cause}; nothing was changed");
            return Ok(Err(cause));
        }
    };
    if let Some(one) = &order.thrown {
        if order.step == Step::Hear {
            info!("{} expels {} from the cluster: its identity {} is refused for good", one.by, one.name, one.node_id);
        }
        if let Err(error) = refuse(paths, vec![one.clone()]) {
            return Ok(Err(format!("unable to write {}: {error}", paths.expelled().display())));
        }
    }
    if order.step == Step::Farewell {
        return Ok(Ok(()));
    }
    // Uses a second connection: a serf agent closes it at this unknown command, and the answer must still be sent on
    // the first.
    let done = async { Client::connect(&own.rpc, &own.password).await?.own_key(order.step.word(), &order.key).await };
    Ok(done.await.map_err(|error| format!("its gossip does not take the key: {error}")))
}

/// Decrypts an order, and checks that the sender is a member of the cluster that was not expelled.
fn read(paths: &Paths, members: &[Member], sealed: &[u8]) -> Result<Order, String> {
    let told = |failure: super::Failure| failure.text;
    let (config, _) = node::configuration(paths).map_err(told)?;
    let identity = node::identity(&paths.resolve(&config.identity.path)).map_err(told)?.ok_or("no identity")?;
    let (from, text) = sealed::open(&identity, sealed).ok_or("it is not for this node, or was changed")?;
    let keyring = keyring::read(&paths.keyring()).map_err(told)?.ok_or("no keyring")?;
    let refused = Source::new(paths).read().unwrap_or_default();
    let sender = members.iter().filter_map(|member| Record::read(&member.name, &member.tags, &keyring).ok());
    let sender = sender.into_iter().find(|record| record.key == from);
    sender.filter(|record| !refused.has(&record.node_id, record.key)).ok_or("it comes from no node of the cluster")?;
    Order::parse(&text).ok_or_else(|| "it cannot be read: is the other node of a newer version?".to_owned())
}

/// Fetches the identities that the node `name` refuses, page by page, and adds them to this node's file.
async fn fetch_expelled(paths: Paths, own: Own, name: String) {
    let mut last = String::new();
    for _ in 0..expelled::MOST {
        let Ok(mut client) = Client::connect(&own.rpc, &own.password).await else { return };
        let Ok(Some(page)) = client.query(LIST, last.as_bytes(), &name, ANSWER).await else { return };
        let (all, _) = Expelled::parse(&String::from_utf8_lossy(&page));
        let thrown = all.into_vec();
        let Some(end) = thrown.last().map(|one| one.node_id.to_string()) else { return };
        let names: Vec<&str> = thrown.iter().map(|one| one.name.as_str()).collect();
        info!("{name} says that the cluster has expelled {}: refused here, too", names.join(", "));
        if let Err(error) = refuse(&paths, thrown) {
            warn!(
                "unable to keep in {} the nodes that the cluster has expelled: {error}; trying again",
                paths.expelled().display()
            );
            return;
        }
        last = end;
    }
}

#[cfg(test)]
mod tests {
    use super::{Order, Source, Step, refuse};
    use crate::agent::paths::Paths;
    use crate::mesh::{Expulsion, Identity};
    use zeroize::Zeroizing;

    fn one(seed: u8) -> Expulsion {
        let identity = Identity::from_seed(&[seed; 32]);
        let (node_id, key) = (identity.node_id().clone(), identity.wireguard_key());
        Expulsion { node_id, key, at: 1_798_000_000, by: "node1".to_owned(), name: format!("node{seed}") }
    }

    #[test]
    fn an_order_is_read_as_it_is_written_and_fits_a_query() {
        for step in Step::ALL {
            for thrown in [None, Some(Expulsion { name: "n".repeat(63), by: "b".repeat(63), ..one(3) })] {
                let text = Order { step, key: Zeroizing::new("a2V5".to_owned()), thrown: thrown.clone() }.text();
                let read = Order::parse(text.as_bytes()).unwrap();
                assert_eq!((read.step, read.key.as_str(), read.thrown), (step, "a2V5", thrown));
                assert!(text.len() < 400);
            }
        }
        for wrong in ["", "hear a2V5", "forget a2V5\n", "use a2V5\nnode3"] {
            assert!(Order::parse(wrong.as_bytes()).is_none(), "{wrong}");
        }
    }

    #[test]
    fn identities_are_added_to_the_file_and_nothing_in_it_is_lost() {
        let root = std::env::temp_dir().join(format!("clusteros-init-expelled-{}", std::process::id()));
        drop(std::fs::remove_dir_all(&root));
        let paths = Paths::new(root.clone());
        assert!(Source::new(&paths).read().unwrap().is_empty());
        refuse(&paths, vec![one(3)]).unwrap();
        let by_hand = format!("{}a line of a person", std::fs::read_to_string(paths.expelled()).unwrap());
        std::fs::write(paths.expelled(), &by_hand).unwrap();
        refuse(&paths, vec![one(4), one(3)]).unwrap();
        assert_eq!(std::fs::read_to_string(paths.expelled()).unwrap(), format!("{by_hand}\n{}\n", one(4)));
        let all = Source::new(&paths).read().unwrap();
        assert!(all.of(&one(3).node_id).is_some() && all.of(&one(4).node_id).is_some());
        std::fs::remove_dir_all(root).unwrap();
    }
}
