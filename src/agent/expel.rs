//! `node-agent expel NAME`: removes a stolen, lost or sold node from the cluster. The other nodes refuse its identity
//! permanently and change to a new cluster key. Each node receives the new key in a message encrypted for it alone,
//! which the old cluster key cannot decrypt.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use log::{info, warn};
use serde::Serialize;
use tokio::task::JoinSet;
use tokio::time::sleep;
use zeroize::Zeroizing;

use super::expelled::{DONE, Order, STEP, Source, Step};
use super::keys::Key;
use super::leave::Gossip;
use super::node::{self, Node};
use super::paths::Paths;
use super::rpc::{Client, Error};
use super::{Failure, k3s, runtime, say, say_json};
use crate::cluster::{Member, Status, k3s as kubernetes};
use crate::mesh::keyring::Fingerprint;
use crate::mesh::{Expulsion, Identity, Keyring, Record, WgKey, sealed};
use crate::text::printable;

/// Timeout of one attempt to send a step to a node, and the number of attempts.
const ANSWER: Duration = Duration::from_secs(5);
const TRIES: usize = 3;
/// Number of nodes to which a step is sent in parallel.
const ABREAST: usize = 16;
/// Timeout for the expelled node: a thief may control it, and it may never answer.
const FAREWELL: Duration = Duration::from_secs(2);
/// Timeout for all records to name the new key. A changed record reaches every node within seconds.
const RECORDS: Duration = Duration::from_secs(60);
/// Timeout for gossip to notice that the expelled node no longer answers, which takes a few seconds.
const SILENCE: Duration = Duration::from_secs(20);
const LOOK: Duration = Duration::from_millis(300);

/// The result of `expel`, as printed by `--json`.
#[derive(Serialize)]
struct Done {
    version: u32,
    expelled: String,
    node_id: Option<String>,
    /// Fingerprint of the new cluster key.
    key: String,
    /// Nodes that use the new key and refuse the expelled identity.
    nodes: Vec<String>,
    /// Nodes that were unreachable: they need the new key to return.
    away: Vec<String>,
    /// Members without a valid record, which did not receive the new key.
    strangers: Vec<String>,
    /// `deleted`, `by hand`, or `none` without k3s.
    kubernetes: &'static str,
}

/// A node that stays in the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Target {
    name: String,
    key: WgKey,
}

/// The members of the cluster, divided into the expelled node and the others.
#[derive(Debug, PartialEq, Eq)]
struct ExpulsionPlan {
    thrown: Option<(Record, Status)>,
    staying: Vec<Target>,
    away: Vec<String>,
    strangers: Vec<String>,
}

impl ExpulsionPlan {
    /// Divides the members. Fails if `name` cannot be expelled from the node `own`, with the reason and the next step.
    fn new(own: &str, name: &str, members: &[Member], keyring: &Keyring) -> Result<ExpulsionPlan, String> {
        if name == own {
            return Err("it is this node; run it on another one (nothing was changed)".to_owned());
        }
        let named = members.iter().filter(|member| member.name == name).count();
        if named == 0 {
            return Err("gossip shows no member of that name; 'node-agent peers' shows all (nothing was changed). It forgets one that \
                        is away for a day: 'node-agent keys rotate' locks that out"
                .to_owned());
        }
        if named > 1 {
            return Err(
                "gossip shows two members of that name; give one of them another NODE_NAME, and start it again \
                        (nothing was changed)"
                    .to_owned(),
            );
        }
        let read = |member: &Member| Record::read(&member.name, &member.tags, keyring).ok();
        let mut cast = ExpulsionPlan { thrown: None, staying: Vec::new(), away: Vec::new(), strangers: Vec::new() };
        for member in members {
            match (read(member), member.status) {
                (record, status) if member.name == name => cast.thrown = record.map(|record| (record, status)),
                (Some(record), Status::Alive) => {
                    cast.staying.push(Target { name: member.name.clone(), key: record.key });
                }
                (None, Status::Alive) => cast.strangers.push(member.name.clone()),
                _ => cast.away.push(member.name.clone()),
            }
        }
        let key = cast.thrown.as_ref().map(|(record, _)| record.key);
        let same: Vec<&str> =
            cast.staying.iter().filter(|target| Some(target.key) == key).map(|target| target.name.as_str()).collect();
        if !same.is_empty() {
            return Err(format!(
                "{} has the same identity (a copied disk), and would be thrown out, too; move identity.json away on the one that is to \
                 stay, and start it again (nothing was changed)",
                same.join(", ")
            ));
        }
        Ok(cast)
    }
}

/// Sends the steps of an expulsion to other nodes.
struct Expeller {
    gossip: Gossip,
    identity: Arc<Identity>,
    key: Zeroizing<String>,
    thrown: Option<Expulsion>,
}

impl Expeller {
    /// Opens a connection to gossip.
    async fn client(&self) -> Result<Client, Error> {
        Client::connect(&self.gossip.rpc_addr, &self.gossip.rpc_auth).await
    }

    /// Sends a sealed step to one node and waits for its answer. The error is the cause, or `None` if no answer came.
    async fn tell(
        client: Result<Client, Error>,
        sealed: &[u8],
        node: &str,
        patience: Duration,
    ) -> Result<(), Option<String>> {
        let said = |error: Error| Some(error.to_string());
        match client.map_err(said)?.query(STEP, sealed, node, patience).await.map_err(said)? {
            Some(answer) if answer == DONE.as_bytes() => Ok(()),
            Some(answer) => Err(Some(printable(&String::from_utf8_lossy(&answer)))),
            None => Err(None),
        }
    }

    /// Encrypts a step for the node with the WireGuard key `to`. The expelled node's message contains no cluster key.
    fn seal(&self, step: Step, to: WgKey) -> Option<Vec<u8>> {
        let mut salt = [0; 32];
        getrandom::fill(&mut salt).ok()?;
        let key = if step == Step::Farewell { Zeroizing::default() } else { self.key.clone() };
        let order = Order { step, key, thrown: self.thrown.clone() };
        sealed::seal(&self.identity, to, &salt, order.text().as_bytes())
    }

    /// Sends a step to all targets. Returns those that did not perform it, with the causes.
    async fn round(&self, step: Step, targets: &[Target]) -> Vec<String> {
        let mut failed = Vec::new();
        for some in targets.chunks(ABREAST) {
            let mut tasks = JoinSet::new();
            for target in some {
                let Some(sealed) = self.seal(step, target.key) else {
                    failed.push(format!("{}: its key protects nothing", target.name));
                    continue;
                };
                let (name, rpc, password) =
                    (target.name.clone(), self.gossip.rpc_addr.clone(), self.gossip.rpc_auth.clone());
                tasks.spawn(async move {
                    let mut why = None;
                    for _ in 0..TRIES {
                        let client = Client::connect(&rpc, &password).await;
                        match Expeller::tell(client, &sealed, &name, ANSWER).await {
                            Ok(()) => return None,
                            Err(cause) => why = cause,
                        }
                    }
                    Some(why.map_or_else(|| format!("{name} does not answer"), |why| format!("{name}: {why}")))
                });
            }
            while let Some(done) = tasks.join_next().await {
                failed.extend(done.unwrap_or_else(|error| Some(error.to_string())));
            }
        }
        failed.sort_unstable();
        failed
    }

    /// Waits until the members satisfy `ready`; false after the timeout `patience`.
    async fn wait(&self, patience: Duration, ready: impl Fn(&[Member]) -> bool) -> Result<bool, Error> {
        let begun = Instant::now();
        loop {
            if ready(&self.client().await?.members().await?) {
                return Ok(true);
            }
            if begun.elapsed() >= patience {
                return Ok(false);
            }
            sleep(LOOK).await;
        }
    }
}

/// Expels the member `name` from the cluster, and prints the result, as JSON if `json`.
pub(super) fn expel(paths: &Paths, name: &str, json: bool) -> Result<(), Failure> {
    let shown_name = printable(name);
    let failed = |cause: &str| Failure { code: 1, text: format!("unable to expel {shown_name}: {cause}") };
    let gossip = Gossip::read(paths).map_err(|cause| failed(&format!("{cause}; is the unit gossip up?")))?;
    let own = Node::load(paths)?;
    let runtime = runtime()?;
    let members =
        runtime.block_on(async { Client::connect(&gossip.rpc_addr, &gossip.rpc_auth).await?.members().await });
    let members =
        members.map_err(|error| failed(&format!("gossip at {}: {error}; is the unit up?", gossip.rpc_addr)))?;
    let refused = Source::new(paths).read().unwrap_or_default();
    if !members.iter().any(|member| member.name == name)
        && let Some(by) = refused.by(name)
    {
        return Err(failed(&format!("{by} has expelled it already, and no member has the name (nothing was changed)")));
    }
    let cast = ExpulsionPlan::new(&own.name, name, &members, &own.keyring).map_err(|cause| failed(&cause))?;
    let key = Key::random()?;
    let thrown = cast.thrown.as_ref().map(|(record, _)| Expulsion {
        node_id: record.node_id.clone(),
        key: record.key,
        at: node::now(),
        by: own.name.clone(),
        name: record.name.clone(),
    });
    if thrown.is_none() {
        warn!("{shown_name} shows no valid record: the other nodes get another key, but cannot refuse its identity");
    }
    let expeller = Expeller { gossip, identity: own.identity, key: key.text, thrown };
    runtime.block_on(change(&expeller, &cast, &own.name, name, key.name)).map_err(|cause| failed(&cause))?;
    let deleted = k3s::forget_node(paths, name);
    let has_k3s = members.iter().any(|member| member.tags.contains_key(kubernetes::TAG));
    let done = Done {
        version: 1,
        expelled: name.to_owned(),
        node_id: expeller.thrown.as_ref().map(|one| one.node_id.to_string()),
        key: key.name.to_string(),
        nodes: cast.staying.iter().map(|target| target.name.clone()).collect(),
        away: cast.away,
        strangers: cast.strangers,
        kubernetes: match deleted {
            Ok(true) => "deleted",
            Ok(false) if !has_k3s => "none",
            _ => "by hand",
        },
    };
    if json {
        say_json(&done)?
    } else {
        say(&done.text())?
    }
    deleted.map(drop)
}

/// Performs the steps of the expulsion. Each step begins only after every node has performed the previous one. The
/// error says what failed and what to do. `own` is the name of this node.
async fn change(
    expeller: &Expeller,
    cast: &ExpulsionPlan,
    own: &str,
    name: &str,
    key: Fingerprint,
) -> Result<(), String> {
    let ExpulsionPlan { thrown, staying, .. } = cast;
    let again = "start node-agent there, or switch that node off; then run the same command again";
    let lost = |error: Error| format!("gossip does not answer: {error}; run the same command again");
    let late = expeller.round(Step::Hear, staying).await;
    if !late.is_empty() {
        let others = staying.len() - late.len();
        let refuse = if thrown.is_some() { "refuse its identity" } else { "are ready" };
        return Err(format!(
            "{}; {others} of {} nodes {refuse}, and the cluster's key is the old one; {again}",
            late.join("; "),
            staying.len()
        ));
    }
    if let Some((record, Status::Alive)) = thrown
        && let Some(sealed) = expeller.seal(Step::Farewell, record.key)
        && Expeller::tell(expeller.client().await, &sealed, name, FAREWELL).await.is_err()
    {
        info!("{name} does not answer: it cannot say in its status that it was expelled");
    }
    // A node accepts orders only from a member whose record was made with a key in its keyring. The new key enters the
    // keyrings in this step, so this node, which sends the orders, changes to it last.
    let (this, others): (Vec<Target>, Vec<Target>) = staying.iter().cloned().partition(|target| target.name == own);
    let mut late = expeller.round(Step::Use, &others).await;
    if late.is_empty() {
        late = expeller.round(Step::Use, &this).await;
    }
    if !late.is_empty() {
        return Err(format!(
            "{}; other nodes may use key {key} already, and all still hear each other; {again}",
            late.join("; ")
        ));
    }
    let names: BTreeSet<&str> = staying.iter().map(|target| target.name.as_str()).collect();
    let digits = key.to_string();
    // The preshared keys of the tunnels are derived from the cluster keys that the records name.
    let uses = |member: &Member| member.tags.get("keys").is_some_and(|keys| keys.starts_with(&digits));
    let ready = |members: &[Member]| {
        members
            .iter()
            .all(|member| !names.contains(member.name.as_str()) || member.status != Status::Alive || uses(member))
    };
    if !expeller.wait(RECORDS, ready).await.map_err(lost)? {
        return Err(format!("not every node says that it uses key {key}; {again}"));
    }
    let late = expeller.round(Step::Alone, staying).await;
    if !late.is_empty() {
        return Err(format!("{}; there the old key still counts, too; {again}", late.join("; ")));
    }
    let silent = |members: &[Member]| {
        !members.iter().any(|member| member.name == name && matches!(member.status, Status::Alive | Status::Leaving))
    };
    // If gossip notices the failure only later, it forgets the member a day after that.
    if expeller.wait(SILENCE, silent).await.map_err(lost)? {
        drop(expeller.client().await.map_err(lost)?.forget(name).await);
    }
    Ok(())
}

impl Done {
    /// The result for the user.
    fn text(&self) -> String {
        let (name, count) = (printable(&self.expelled), self.nodes.len());
        let refuse = if self.node_id.is_some() { "refuse its identity for good, and " } else { "" };
        let mut text = format!("{name} is expelled: {count} of {count} nodes {refuse}use another key, {}\n", self.key);
        if !self.away.is_empty() {
            text += &format!(
                "away: {}; to come back, a copy of this node's /var/lib/cluster-os/keyring is needed there\n",
                self.away.join(", ")
            );
        }
        if !self.strangers.is_empty() {
            text += &format!("without a valid record, and told no key: {}\n", self.strangers.join(", "));
        }
        match self.kubernetes {
            "deleted" => text += &format!("Kubernetes: node {} is deleted\n", name.to_ascii_lowercase()),
            "by hand" => {
                text +=
                    &format!("Kubernetes: on a server, type: k3s kubectl delete node {}\n", name.to_ascii_lowercase());
            }
            _ => {}
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use super::{Done, ExpulsionPlan};
    use crate::cluster::member::tests::{identity, keyring, member, record};
    use crate::cluster::{Member, Status};

    fn members() -> Vec<Member> {
        let of = |seed: u8| {
            let identity = identity(seed);
            member(&record(&identity, &format!("node{seed}")), &identity)
        };
        let mut all: Vec<Member> = (1..=5).map(of).collect();
        all[3].status = Status::Failed;
        all[4].tags = std::sync::Arc::default();
        all
    }

    #[test]
    fn only_remaining_members_get_the_new_key() {
        let cast = ExpulsionPlan::new("node1", "node2", &members(), &keyring()).unwrap();
        let names: Vec<&str> = cast.staying.iter().map(|target| target.name.as_str()).collect();
        assert_eq!(
            (names, cast.away, cast.strangers),
            (vec!["node1", "node3"], vec!["node4".into()], vec!["node5".into()])
        );
        assert_eq!(cast.thrown.map(|(record, _)| record.node_id), Some(identity(2).node_id().clone()));
        // A failed member, and a member without a valid record.
        assert!(matches!(
            ExpulsionPlan::new("node1", "node4", &members(), &keyring()),
            Ok(ExpulsionPlan { thrown: Some((_, Status::Failed)), .. })
        ));
        assert!(matches!(
            ExpulsionPlan::new("node1", "node5", &members(), &keyring()),
            Ok(ExpulsionPlan { thrown: None, .. })
        ));
    }

    #[test]
    fn a_name_that_means_no_one_node_is_refused() {
        let said = |name: &str, members: &[Member]| ExpulsionPlan::new("node1", name, members, &keyring()).unwrap_err();
        assert!(said("node1", &members()).starts_with("it is this node; "));
        assert!(said("node9", &members()).starts_with("gossip shows no member of that name; "));
        let mut twice = members();
        twice.push(twice[1].clone());
        assert!(said("node2", &twice).starts_with("gossip shows two members of that name; "));
        let mut copied = members();
        copied.push(member(&record(&identity(2), "copy"), &identity(2)));
        assert!(said("node2", &copied).starts_with("copy has the same identity (a copied disk), "));
    }

    #[test]
    fn what_came_of_it_is_said() {
        let done = Done {
            version: 1,
            expelled: "Node3".to_owned(),
            node_id: Some(String::new()),
            key: "45e4cf33".to_owned(),
            nodes: vec!["node1".to_owned(), "node2".to_owned()],
            away: vec!["node4".to_owned()],
            strangers: vec!["printer".to_owned()],
            kubernetes: "by hand",
        };
        assert_eq!(
            done.text(),
            "Node3 is expelled: 2 of 2 nodes refuse its identity for good, and use another key, 45e4cf33\n\
             away: node4; to come back, a copy of this node's /var/lib/cluster-os/keyring is needed there\n\
             without a valid record, and told no key: printer\n\
             Kubernetes: on a server, type: k3s kubectl delete node node3\n"
        );
    }
}
