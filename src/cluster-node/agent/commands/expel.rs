//! `node-agent expel NAME`: makes the cluster permanently refuse a stolen, lost or sold node, and rotates to a key that
//! the expelled node does not get.

use std::collections::{BTreeMap, BTreeSet};
use std::thread::sleep;
use std::time::{Duration, Instant};

use log::{info, warn};
use serde::Serialize;

use super::keys::key_change::{self, INVITE_HINT, KeyChange};
use super::move_plan;
use crate::gossip_client::{is_of_last_release, members};
use crate::removal::census;
use crate::removal::client::{Server, Servers};
use base::text::printable;
use cluster::Member;
use cluster::membership::{Command, NodeProgress, Progress, Review};
use k3s_policy::configuration::API_PORT;
use k3s_policy::exposure::Exposure;
use k3s_policy::removal::messages::{Answer, Request};
use k3s_policy::removal::quorum::{EtcdMember, Shortfall};
use mesh::NodeId;
use mesh::keyring::Fingerprint;
use mesh::thefts::Theft;
use network::firewall;
use node::state::thefts;
use node::{Failure, Host, Paths, confirm, print_json, print_text};

/// How long the command waits for a server to delete a Node, and how often it asks.
const DELETION_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The result of `expel`, as printed by `--json`.
#[derive(Serialize)]
struct ExpelResult {
    version: u32,
    expelled: String,
    /// The latest identity of that name; `None` for a member of gossip without a record.
    node_id: Option<NodeId>,
    /// All identities that are refused.
    node_ids: Vec<NodeId>,
    key: Fingerprint,
    #[serde(flatten)]
    changed: KeyChange,
    kubernetes: Deletion,
    /// The Kubernetes credentials that the expelled node still holds.
    #[serde(skip_serializing_if = "Option::is_none")]
    k3s: Option<Exposure>,
    /// Whether the nodes shut the ports of Kubernetes. If not, an earlier `expel` of this node is dealt with.
    #[serde(skip)]
    is_shut: bool,
    /// The guests that an expelled node has added, whose key it knows, or whose peer it was.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    guests_to_review: Vec<Review>,
}

/// Whether the node was deleted from Kubernetes.
#[derive(Clone, Copy, Serialize)]
enum Deletion {
    #[serde(rename = "deleted")]
    Deleted,
    /// The API has accepted the deletion, and k3s may not have completed it.
    #[serde(rename = "deleted")]
    Begun,
    /// No server has confirmed the deletion. The JSON value stays "by hand", because released versions print it.
    #[serde(rename = "by hand")]
    Pending,
    #[serde(rename = "none")]
    NoK3s,
}

impl Deletion {
    /// The line that reports it for the node `name`.
    fn line(self, name: &str) -> String {
        let name = name.to_ascii_lowercase();
        match self {
            Deletion::Deleted => format!("Kubernetes: node {name} is deleted\n"),
            Deletion::Begun => format!("Kubernetes: node {name} is being deleted\n"),
            Deletion::Pending => format!(
                "Kubernetes: no server has deleted the node yet; if none does, type on one: k3s kubectl delete node {name}\n"
            ),
            Deletion::NoK3s => String::new(),
        }
    }
}

/// The result of `expel --left`, as printed by `--json`.
#[derive(Default, Serialize)]
struct LeftResult {
    version: u32,
    /// The names and the ids of the nodes that have left, in the same order.
    left: Vec<String>,
    node_ids: Vec<NodeId>,
    /// The same nodes as text for the user.
    #[serde(skip)]
    names: String,
    /// The new key; `None` if nothing was changed.
    key: Option<Fingerprint>,
    #[serde(flatten)]
    changed: Option<KeyChange>,
    /// This field and `k3s` are keyed by the node's name. Both are empty in a cluster without k3s.
    kubernetes: BTreeMap<String, Deletion>,
    k3s: BTreeMap<String, Exposure>,
    guests_to_review: Vec<Review>,
}

/// Expels the node with this name or node id, waits for the cluster, and prints the result, as JSON if `json`.
pub(super) fn expel(host: &Host, wanted: &str, force: bool, json: bool) -> Result<(), Failure> {
    let paths = &host.paths;
    let failed = |cause: base::Error| Failure::failed(format!("unable to expel {}: {cause}", printable(wanted)));

    let census = census::read(paths).ok();
    let abbreviated = census.as_ref().and_then(|census| census.abbreviated(wanted));
    let wanted = abbreviated.map_or(wanted, |found| found.id.as_str());

    let members = members(paths).unwrap_or_default();
    if !force {
        check_unneeded(paths, &members, wanted).map_err(failed)?;
        move_plan::require_no_last_copy(paths, wanted).map_err(failed)?;
    }

    let (recorded, progress) =
        key_change::record(paths, &Command::Expel { node: wanted.to_owned(), force }).map_err(failed)?;
    let name = recorded.expelled.first().map_or(wanted, |one| &one.name).to_owned();
    if recorded.expelled.is_empty() {
        warn!("{} shows no valid record: the nodes get another key, but cannot refuse its identity", printable(&name));
    }
    info!("{}", key_change::recipients_line(&progress));
    if host.is_machine() {
        warn!(
            "each machine still accepts a repair stick with the former key; 'node-agent status' there says what to do"
        );
    }
    warn_of_backups(host);
    warn_of_last_release(&members, &progress.nodes);

    // If an earlier identity was expelled by id, a current member may have its name. The gossip tags and the Kubernetes
    // Node under that name then belong to the current member.
    let is_name_reused = progress.nodes.iter().any(|node| node.name.eq_ignore_ascii_case(&name));
    let guests_to_review = progress.status.guests_to_review.clone();
    let mut changed = key_change::await_completion(paths, progress).map_err(failed)?;
    changed.strangers.retain(|stranger| *stranger != name);

    let member = if is_name_reused { None } else { members.iter().find(|member| member.name == name) };
    let tags = member.map(|member| &*member.tags);
    let config = host.config_or_warn().cloned().unwrap_or_default();
    let exposure = k3s::exposure(paths, &config, &name, tags, is_api_closed(paths));
    let node_ids: Vec<NodeId> = recorded.expelled.into_iter().map(|one| one.node_id).collect();

    // A member without a record has no node id, so its Kubernetes Node can only be deleted by name.
    let node = name.to_ascii_lowercase();
    let deleted_by_name = match k3s::removal::Server::find(host) {
        Some(server) if !is_name_reused => Some(server.delete_node(&node)),
        _ => None,
    };
    let deleted_by_id = match exposure {
        None => Deletion::NoK3s,
        Some(_) if node_ids.is_empty() => Deletion::Pending,
        Some(_) => await_deletion(paths, &members, &node_ids),
    };
    let (kubernetes, result) = match (deleted_by_id, deleted_by_name) {
        // The advice to delete the Node by hand is left out, because it would name the Node of the current member.
        (Deletion::Pending, _) if is_name_reused => (Deletion::NoK3s, Ok(())),
        (Deletion::Pending, Some(Ok(()))) => (Deletion::Begun, Ok(())),
        (Deletion::Pending, Some(failure)) => (Deletion::Pending, failure),
        (other, _) => (other, Ok(())),
    };

    let done = ExpelResult {
        version: 1,
        expelled: name,
        node_id: node_ids.first().cloned(),
        node_ids,
        key: changed.key,
        changed,
        kubernetes,
        k3s: exposure,
        is_shut: is_shut(paths),
        guests_to_review,
    };
    if json { print_json(&done) } else { print_text(&done.text()) }?;
    result.map_err(|cause| {
        let text = format!("unable to take {node} out of Kubernetes: {cause}; type: k3s kubectl delete node {node}");
        Failure::failed(printable(&text))
    })
}

fn left_failure(cause: base::Error) -> Failure {
    Failure::failed(format!("unable to expel the nodes that left: {cause}"))
}

/// Asks whether the members that have left are gone for good, since one that reboots has left, too. Returns whether
/// there are any, and fails unless the owner agrees.
pub(super) fn confirm_left(paths: &Paths) -> Result<bool, Failure> {
    let list = || record_left(paths, true, false).map(|(listed, _)| listed);
    let listed = list()?;
    if listed.left.is_empty() {
        return Ok(false);
    }

    info!("left: {}; a node that is just rebooting is among them", listed.names);
    confirm("Expel these nodes for good, with the data on their disks?").map_err(left_failure)?;
    if list()?.node_ids.iter().any(|id| !listed.node_ids.contains(id)) {
        return Err(left_failure("another node has left since the question (nothing was changed); repeat this".into()));
    }
    Ok(true)
}

fn record_left(paths: &Paths, dry_run: bool, force: bool) -> Result<(LeftResult, Progress), Failure> {
    let (recorded, progress) =
        key_change::record(paths, &Command::ExpelLeft { dry_run, force }).map_err(left_failure)?;
    let (left, node_ids) = recorded.expelled.into_iter().map(|one| (one.name, one.node_id)).unzip();
    let mut done = LeftResult { version: 1, left, node_ids, ..LeftResult::default() };
    done.names = done.describe(&progress.nodes);
    Ok((done, progress))
}

/// Expels all members that have left, waits for the cluster, and prints the result. `dry_run` only lists them.
/// The owner has shut them down, so they count as removed, and not as stolen.
pub(super) fn expel_left(host: &Host, dry_run: bool, force: bool, json: bool) -> Result<(), Failure> {
    let paths = &host.paths;
    let members = members(paths).unwrap_or_default();
    let (mut done, progress) = record_left(paths, dry_run, force)?;

    let mut deleted = None;
    if !dry_run && !done.left.is_empty() {
        info!("expelling {}", done.names);
        info!("{}", key_change::recipients_line(&progress));
        let changed = key_change::await_completion(paths, progress.clone()).map_err(left_failure)?;
        done.key = Some(changed.key);
        done.changed = Some(changed);

        let config = host.config_or_warn().cloned().unwrap_or_default();
        // If a member has the same name, the Kubernetes node belongs to that member.
        for name in done.left.iter().filter(|name| progress.nodes.iter().all(|node| node.name != **name)) {
            let tags = members.iter().find(|member| member.name == *name).map(|member| &*member.tags);
            let Some(exposure) = k3s::exposure(paths, &config, name, tags, is_api_closed(paths)) else { continue };
            // One wait covers all nodes.
            let deletion = *deleted.get_or_insert_with(|| await_deletion(paths, &members, &done.node_ids));
            done.kubernetes.insert(name.clone(), deletion);
            done.k3s.insert(name.clone(), exposure);
        }
        done.guests_to_review = progress.status.guests_to_review;
    }

    if json { print_json(&done) } else { print_text(&done.text()) }
}

/// Opens the ports of Kubernetes on all nodes, although expelled nodes have its credentials.
pub(super) fn reopen(paths: &Paths) -> Result<(), Failure> {
    let failed = |cause: String| Failure::failed(format!("unable to open the ports of Kubernetes: {cause}"));
    if let Some(damage) = thefts::FILE.finding(paths) {
        return Err(failed(damage.to_string()));
    }
    key_change::record(paths, &Command::AcceptThefts).map_err(|cause| failed(cause.to_string()))?;

    let names = Vec::from_iter(BTreeSet::from_iter(thefts::read(paths).iter().map(Theft::name)));
    if names.is_empty() {
        return print_text("no 'expel' has shut the ports of Kubernetes; 'node-agent status' shows the open ones\n");
    }
    print_text(&format!(
        "ports 6443 and 10250 are as configured again, on every node\nuntil the token and the CAs have changed, the \
         disk of {} makes anyone who reaches these ports an administrator of Kubernetes\n",
        printable(&names.join(", "))
    ))
}

fn warn_of_backups(host: &Host) {
    if host.config_or_warn().is_some_and(|config| config.backup() != Ok(None)) {
        warn!(
            "backups lack the cluster key until backup.password has changed; keep the old backups and their password: \
             they have the volumes of an expelled node, which can read them, and may be able to delete them"
        );
    }
}

/// Names the remaining nodes whose version knows no thefts.
fn warn_of_last_release(members: &[Member], remaining: &[NodeProgress]) {
    let remains = |member: &&Member| remaining.iter().any(|node| node.name == member.name);
    let older = members.iter().filter(|member| is_of_last_release(member)).filter(remains);
    let names = Vec::from_iter(older.map(|member| member.name.as_str()));
    if !names.is_empty() {
        warn!(
            "a version before 0.5.0 runs on {}: it shuts no port of Kubernetes, and its backups have the new key; \
             upgrade it now",
            printable(&names.join(", "))
        );
    }
}

/// Fails if `wanted` is a living server without which Kubernetes stops.
fn check_unneeded(paths: &Paths, members: &[Member], wanted: &str) -> base::Result<()> {
    // A node whose files are unusable must still be able to expel a thief.
    let Ok(servers) = Servers::find(paths, members) else { return Ok(()) };
    let is_wanted = |server: &&Server| server.name == wanted || server.id.as_str() == wanted;
    let living = || servers.all.iter().filter(|server| server.is_alive);
    let Some(target) = living().find(is_wanted) else { return Ok(()) };
    if servers.is_own(target) {
        return Ok(());
    }

    let cause = if living().count() == 1 {
        "it is the only server of k3s that is up; to retire it, first start or add another server".to_owned()
    } else {
        // etcd's own list of members is preferred, because gossip forgets a server that has been off for a day.
        let as_etcd_member =
            |server: &Server| EtcdMember { address: server.address, is_up: server.is_alive, votes: true };
        let etcd = match servers.ask(&Request::Etcd, std::slice::from_ref(&target.id)) {
            Ok(Answer::Etcd(members)) => members,
            _ => servers.all.iter().map(as_etcd_member).collect(),
        };
        let Some(shortfall) = Shortfall::after_expulsion(&etcd, target.address) else { return Ok(()) };
        format!("{shortfall}; to retire it, use 'node-agent remove', which first takes it out of etcd")
    };
    Err(format!("Kubernetes would stop, because {cause}; if it was stolen, add --force (nothing was changed)").into())
}

/// Waits a short time for the servers to delete the Nodes of the expelled `ids`.
fn await_deletion(paths: &Paths, members: &[Member], ids: &[NodeId]) -> Deletion {
    let started = Instant::now();
    let request = Request::Progress(ids.to_vec());
    loop {
        match Servers::find(paths, members).and_then(|servers| servers.ask(&request, ids)) {
            Ok(Answer::Progress(all)) if all.iter().all(|one| one.is_gone) => return Deletion::Deleted,
            Ok(_) if started.elapsed() < DELETION_TIMEOUT => sleep(POLL_INTERVAL),
            _ => return Deletion::Pending,
        }
    }
}

/// Whether the nodes shut the ports of Kubernetes. Unlike its firewall, this is also known on a node without k3s.
fn is_shut(paths: &Paths) -> bool {
    thefts::read(paths).shut_kubernetes(&thefts::credentials(paths))
}

/// Whether this node closes the API on the outer interfaces, or is about to.
fn is_api_closed(paths: &Paths) -> bool {
    is_shut(paths) || firewall::Status::present(paths).is_some_and(|status| status.closes_tcp(API_PORT))
}

impl ExpelResult {
    /// The result for the user.
    fn text(&self) -> String {
        let name = printable(&self.expelled);
        let KeyChange { nodes, strangers, .. } = &self.changed;
        let refuse = match self.node_ids.len() {
            0 => String::new(),
            1 => "refuse its identity for good, and ".to_owned(),
            count => format!("refuse its {count} identities for good, and "),
        };

        let count = nodes.len();
        let mut text = format!("{name} is expelled: {count} of {count} nodes {refuse}use another key, {}\n", self.key);
        text += &format!("with the new key: {}\n{}", nodes.join(", "), self.changed.away_lines());
        if !strangers.is_empty() {
            text += &format!("without a valid record, and told no key: {}\n", strangers.join(", "));
        }
        text += &self.kubernetes.line(&name);
        text.extend(self.k3s.as_ref().map(ToString::to_string));
        text.extend(self.k3s.as_ref().filter(|_| self.is_shut).map(Exposure::ways_in));
        text.extend(self.guests_to_review.iter().map(|review| format!("{review}\n")));
        text + INVITE_HINT
    }
}

impl LeftResult {
    /// Lists the nodes that have left. If a remaining member has the same name, the node id is added.
    fn describe(&self, members: &[NodeProgress]) -> String {
        let mut labels = Vec::new();
        for (name, id) in self.left.iter().zip(&self.node_ids) {
            let is_name_reused =
                members.iter().any(|node| node.name == *name && !self.node_ids.contains(&node.node_id));
            if is_name_reused {
                labels.push(format!("the former {name} (node id {id}; the present {name} stays)"));
            } else {
                labels.push(name.clone());
            }
        }
        printable(&labels.join(", "))
    }

    /// The result for the user.
    fn text(&self) -> String {
        let names = &self.names;
        if self.left.is_empty() {
            return "no member has left, as far as this node has seen; remove a node that has failed by its name\n"
                .to_owned();
        }
        let Some(changed) = &self.changed else {
            return format!("left: {names}\n'node-agent expel --left' expels these nodes for good\n");
        };

        let mut text = format!("expelled for good: {names}\n");
        text += &format!("with the new key {}: {}\n{}", changed.key, changed.nodes.join(", "), changed.away_lines());
        text.extend(self.kubernetes.iter().map(|(name, deletion)| deletion.line(&printable(name))));
        text.extend(self.k3s.values().map(ToString::to_string));
        text += "if one of them was stolen, also run: node-agent expel NAME\n";
        text.extend(self.guests_to_review.iter().map(|review| format!("{review}\n")));
        text + INVITE_HINT
    }
}

#[cfg(test)]
mod tests {
    use super::{Deletion, ExpelResult, Fingerprint, KeyChange, LeftResult, NodeProgress};
    use cluster::membership::Reach;
    use mesh::Identity;

    #[test]
    fn a_node_that_left_is_listed_with_its_id_if_a_member_has_its_name() {
        let id = |seed: u8| Identity::from_seed(&[seed; 32]).node_id().clone();
        let members = [("node4", 4), ("node6", 6), ("node6", 7)].map(|(name, seed)| NodeProgress {
            name: name.to_owned(),
            node_id: id(seed),
            reach: Reach::Current,
            older: false,
            unsaved: None,
            is_storing: false,
        });
        let left = vec!["node4".to_owned(), "node6".to_owned()];
        let done = LeftResult { left, node_ids: vec![id(4), id(6)], ..LeftResult::default() };

        assert_eq!(
            done.describe(&members),
            format!("node4, the former node6 (node id {}; the present node6 stays)", id(6))
        );
    }

    #[test]
    fn the_result_names_every_node_and_keeps_its_released_fields() {
        let key = Fingerprint([0x45, 0xe4, 0xcf, 0x33]);
        let node_id = Identity::from_seed(&[3; 32]).node_id().clone();
        let names = |names: &[&str]| names.iter().map(ToString::to_string).collect();
        let nodes = names(&["node1", "node2"]);
        let away = names(&["node4", "node5"]);
        let done = ExpelResult {
            version: 1,
            expelled: "Node3".to_owned(),
            node_id: Some(node_id.clone()),
            node_ids: vec![node_id.clone()],
            key,
            changed: KeyChange { key, nodes, away, older: names(&["node5"]), strangers: names(&["printer"]) },
            kubernetes: Deletion::Pending,
            k3s: None,
            is_shut: false,
            guests_to_review: Vec::new(),
        };

        assert_eq!(
            done.text(),
            "Node3 is expelled: 2 of 2 nodes refuse its identity for good, and use another key, 45e4cf33\n\
             with the new key: node1, node2\n\
             away: node4; each gets the key by itself when it is back\n\
             away, with serf agent or a version of 0.1.0: node5; each gets the key once it runs this gossipd\n\
             without a valid record, and told no key: printer\n\
             Kubernetes: no server has deleted the node yet; if none does, type on one: k3s kubectl delete node node3\n\
             a new node needs the new key: 'node-agent invite' prints its configuration\n"
        );

        let released = serde_json::json!({
            "version": 1, "expelled": "Node3", "node_id": node_id, "node_ids": [node_id], "key": "45e4cf33",
            "nodes": ["node1", "node2"], "away": ["node4", "node5"], "strangers": ["printer"], "kubernetes": "by hand",
        });
        assert_eq!(serde_json::to_value(&done).unwrap(), released);
    }
}
