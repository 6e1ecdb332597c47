//! Decides whether a removal is accepted, and what a server does next.

use std::collections::BTreeMap;
use std::fmt::{self, Display, Formatter};
use std::net::Ipv4Addr;

use serde::{Deserialize, Serialize};

use super::census::{Census, Host, Presence};
use super::quorum::{EtcdMember, Shortfall};
use super::record::{Record, Removal, Stage};
use mesh::NodeId;

/// What a removal needs to know of a Node of Kubernetes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Registration {
    pub name: String,
    /// Its addresses, one of which is in the mesh.
    pub addresses: Vec<Ipv4Addr>,
    /// Whether its kubelet can stop pods.
    pub is_ready: bool,
    /// Whether it was deleted, and waits for k3s's finalizers. One of them removes the member of etcd.
    pub is_terminating: bool,
    /// Whether k3s should have completed that deletion by now.
    pub is_overdue: bool,
    pub finalizers: Vec<String>,
}

/// Whether k3s itself has set this finalizer of a Node.
pub(crate) fn is_of_k3s(finalizer: &str) -> bool {
    finalizer.strip_prefix("wrangler.cattle.io/").is_some_and(|name| name == "node" || name.starts_with("managed-etcd"))
}

/// The cluster, as a server with a working API sees it.
#[derive(Clone, Debug)]
pub struct View {
    census: Census,
    pub record: Record,
    /// The Nodes that belong to a known identity.
    nodes: Vec<(NodeId, Registration)>,
    etcd: Vec<EtcdMember>,
}

/// What a server watches in the record. The removals are stalled if it stays the same for a long time.
#[derive(Debug, PartialEq, Eq)]
pub enum Activity {
    /// The performer (the server that does the work) watches only the stages. It writes the record after each drain,
    /// and repeated drains of one node must not prolong the wait for another, silent node. It also watches who owes a
    /// last copy, so that such a node has the whole wait for a reboot.
    Stages(BTreeMap<NodeId, (Stage, bool)>),
    /// Any other server watches the version, because each write shows that the performer works.
    Version(Option<String>),
}

/// The next step of a server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    Store(Record),
    /// It drains the Node with this name, and stores [`Record::after_drain`].
    Drain(Removal, String),
    /// It has a node that runs without a kubelet make its last copy, and stores [`Record::after_drain`].
    LastCopy(Removal),
    /// It uncordons the Nodes with these names, and then stores the record.
    Release(Vec<String>, Record),
    /// It deletes the Node with this name, unless that has changed.
    Delete(String),
    /// It does the work of k3s's finalizers for the Node with this name, which has left etcd.
    Finalize(String),
    /// It expels this identity.
    Expel(NodeId),
}

/// What a removal waits for.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Wait {
    /// The pods have to move.
    Pods,
    /// The node has to answer again. If it stays silent for a long time, the removal goes on without a drain.
    Return,
    /// Another server has to leave etcd first.
    Turn,
    /// Further servers have to be up.
    Quorum(Shortfall),
    /// k3s has to complete the deletion.
    Finalizer,
    /// The node is a member of etcd, and has no Node.
    Registration,
    /// The members have to learn of the expulsion.
    Key,
}

/// Why a server has recorded nothing.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Refusal {
    /// The server would be removed itself. Another one may accept.
    Leaving,
    /// The server does not know the identity. Another one may.
    Unknown,
    /// The servers that stay would have no quorum.
    Quorum(Shortfall),
    /// There is no removal to cancel.
    NotRecorded,
    /// The Node may have been deleted.
    TooLate,
}

const QUORUM_ADVICE: &str = "start the servers that are down, or first remove those that are gone for good";

impl Display for Wait {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Wait::Pods => "its pods to move",
            Wait::Return => "it to be up and Ready; within a few minutes the removal goes on without a drain",
            Wait::Turn => "another server to leave etcd; 'node-agent status' on a server shows that removal",
            Wait::Quorum(shortfall) => return write!(f, "more servers, because {shortfall}; {QUORUM_ADVICE}"),
            Wait::Finalizer => "the deletion of its Node",
            Wait::Registration => {
                "its Node, without which k3s cannot take it out of etcd; restart k3s on it, or if it is gone for good, \
                 run 'node-agent etcd save' on a server and restore that snapshot"
            }
            Wait::Key => "the other nodes to take the new key; 'node-agent keys list' shows who lacks it",
        })
    }
}

impl Display for Refusal {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Refusal::Leaving => "Kubernetes needs a server that stays; first start or add another one",
            Refusal::Unknown => "the server does not know that node yet; try again",
            Refusal::Quorum(shortfall) => return write!(f, "without it {shortfall}; {QUORUM_ADVICE}"),
            Refusal::NotRecorded => "it is not being removed",
            Refusal::TooLate => {
                "its deletion from Kubernetes has begun or is done; the host can return only as a new node"
            }
        })
    }
}

/// The identity that has registered `node`.
fn owner_of(census: &Census, node: &Registration) -> Option<NodeId> {
    // A node that was off while the mesh got another subnet still has its earlier address.
    let is_outdated = !node.is_ready && !node.addresses.iter().any(|at| census.subnet.contains((*at).into()));
    let owner = if is_outdated { census.only_named(&node.name) } else { census.owner(&node.name, &node.addresses) };
    Some(owner?.id.clone())
}

impl View {
    /// `nodes` and `etcd` must have been read after `record`. `etcd` is empty with another datastore.
    pub fn new(mut census: Census, record: Record, nodes: Vec<Registration>, etcd: Vec<EtcdMember>) -> View {
        // The cluster forgets an ephemeral node that shuts down during its removal. Such a node is added back as
        // expelled, so that its removal can finish.
        for Removal { id, name, .. } in record.open().filter(|removal| removal.stage != Stage::Cancelled) {
            if census.host(id).is_none() {
                census.hosts.push(Host { id: id.clone(), name: name.clone(), presence: Presence::Expelled });
            }
        }

        let nodes = nodes.into_iter().filter_map(|node| Some((owner_of(&census, &node)?, node))).collect();
        View { census, record, nodes, etcd }
    }

    /// The Nodes of the identity `id`.
    pub fn nodes_of<'a>(&'a self, id: &'a NodeId) -> impl Iterator<Item = &'a Registration> {
        self.nodes.iter().filter(move |(owner, _)| owner == id).map(|(_, node)| node)
    }

    /// Whether `id` is no member any more, and has no Node.
    pub fn is_gone(&self, id: &NodeId) -> bool {
        !self.census.is_member(id) && self.nodes_of(id).next().is_none()
    }

    fn etcd_member(&self, id: &NodeId) -> Option<&EtcdMember> {
        let mut addresses: Vec<Ipv4Addr> = self.nodes_of(id).flat_map(|node| node.addresses.clone()).collect();
        if addresses.is_empty() {
            addresses.extend(self.census.address(id));
        }
        self.etcd.iter().find(|member| addresses.contains(&member.address))
    }

    /// Whether `id` is part of the present quorum. The removal of any other node cannot break that quorum.
    fn is_in_quorum(&self, id: &NodeId) -> bool {
        self.etcd_member(id).is_some_and(|member| member.is_up && member.votes)
    }

    /// Whether a server of the present quorum is about to leave etcd, which needs the maintenance lease.
    pub fn needs_lease(&self) -> bool {
        self.record.open().any(|removal| removal.stage == Stage::Deleting && self.is_in_quorum(&removal.id))
    }

    fn shortfall_without<'a>(&self, ids: impl IntoIterator<Item = &'a NodeId>) -> Option<Shortfall> {
        let leaving: Vec<_> = ids.into_iter().filter_map(|id| self.etcd_member(id)).collect();
        Shortfall::of(self.etcd.iter().filter(|member| !leaving.contains(member)).copied())
    }

    /// The record with a removal of each of `ids`.
    pub fn admit(&self, ids: &[NodeId]) -> Result<Record, Refusal> {
        let own = &self.census.own;
        if ids.contains(own) || self.record.removes(own) {
            return Err(Refusal::Leaving);
        }

        let removals = self.record.open().cloned().collect();
        let mut record = Record { performer: Some(own.clone()), removals, ..self.record.clone() };
        for id in ids {
            let name = self.census.host(id).ok_or(Refusal::Unknown)?.name.clone();
            if !record.removes(id) {
                let stage = Stage::Draining;
                record =
                    record.with(&Removal { id: id.clone(), name, stage, drain: None, needs_last_copy: false }, stage);
            }
        }

        let leaving = record.removals.iter().map(|removal| &removal.id).filter(|id| record.removes(id));
        // Only the new removal of a server in the present quorum can be refused for a shortfall.
        let is_critical = ids.iter().any(|id| self.is_in_quorum(id) && !self.record.removes(id));
        match self.shortfall_without(leaving) {
            Some(shortfall) if is_critical => Err(Refusal::Quorum(shortfall)),
            _ => Ok(record),
        }
    }

    /// The record in which the removals of `ids` are cancelled.
    pub fn cancel(&self, ids: &[NodeId]) -> Result<Record, Refusal> {
        // The performer is not changed. It may be about to cordon the node, so another server that took over could
        // uncordon the node too early.
        let mut record = self.record.clone();
        for id in ids {
            let removal = record.of(id).ok_or(Refusal::NotRecorded)?;
            if matches!(removal.stage, Stage::Deleting | Stage::Done) {
                return Err(Refusal::TooLate);
            }
            record = record.with(removal, Stage::Cancelled);
        }
        Ok(record)
    }

    /// What this server watches for a stall.
    pub fn activity(&self) -> Activity {
        if self.record.performer.as_ref() == Some(&self.census.own) {
            let state = |removal: &Removal| (removal.id.clone(), (removal.stage, self.owes_last_copy(removal)));
            return Activity::Stages(self.record.open().map(state).collect());
        }
        Activity::Version(self.record.version.clone())
    }

    /// The next step of this server. `is_stalled`: whether [`View::activity`] has not changed for a long time.
    pub fn next(&self, is_stalled: bool) -> Option<Step> {
        // A Node whose owner was expelled is deleted, even without a recorded removal.
        let is_orphan = |(owner, node): &&(NodeId, Registration)| !self.census.is_member(owner) && !node.is_terminating;
        if let Some((_, node)) = self.nodes.iter().find(is_orphan) {
            return Some(Step::Delete(node.name.clone()));
        }

        for (owner, node) in self.deletions() {
            if node.is_overdue
                && self.etcd_member(owner).is_none()
                && node.finalizers.iter().any(|name| is_of_k3s(name))
            {
                return Some(Step::Finalize(node.name.clone()));
            }
        }

        let own = &self.census.own;
        let record = &self.record;
        if record.removes(own) || record.open().next().is_none() {
            return None;
        }
        // A node that has stayed silent for a long time is removed without a drain.
        let is_given_up = |removal: &Removal| is_stalled && self.step(removal) == Err(Wait::Return);
        if let Some(silent) = record.open().find(|removal| is_given_up(removal) && !self.owes_last_copy(removal)) {
            return Some(Step::Store(record.with(silent, Stage::Drained)));
        }

        if record.performer.as_ref() != Some(own) {
            let has_performer = record.performer.as_ref().is_some_and(|id| self.can_perform(id));
            if has_performer && !is_stalled {
                return None;
            }
            return Some(Step::Store(Record { performer: Some(own.clone()), ..record.clone() }));
        }

        let step = |it: &Removal| if is_given_up(it) { Some(Step::LastCopy(it.clone())) } else { self.step(it).ok() };
        // A drain or a last copy may never succeed, so all other steps come first.
        record.open().filter_map(step).min_by_key(|step| matches!(step, Step::Drain(..) | Step::LastCopy(_)))
    }

    /// Whether the node's data moves, and it still runs. Its pods outlive a k3s that has failed.
    fn owes_last_copy(&self, removal: &Removal) -> bool {
        removal.needs_last_copy && self.census.host(&removal.id).is_some_and(Host::is_up)
    }

    /// Whether the server `id` is up, and stays.
    fn can_perform(&self, id: &NodeId) -> bool {
        let is_up = self.census.host(id).is_some_and(Host::is_up);
        is_up && self.etcd_member(id).is_none_or(|member| member.is_up) && !self.record.removes(id)
    }

    /// The terminating Nodes of the identities that leave, or have left.
    pub fn deletions(&self) -> impl Iterator<Item = &(NodeId, Registration)> {
        let leaves = |id: &NodeId| self.record.removes(id) || !self.census.is_member(id);
        self.nodes.iter().filter(move |(owner, node)| node.is_terminating && leaves(owner))
    }

    /// Why the deletion of the Node of `id` is overdue, and the remedy; `None` if the owner need not act.
    pub fn hold(&self, id: &NodeId) -> Option<String> {
        let Registration { name, finalizers, .. } = self.nodes_of(id).find(|node| node.is_overdue)?;
        if self.etcd_member(id).is_some() {
            return Some(format!(
                "k3s has not taken {name} out of etcd; start any server that is down, and otherwise type \
                 'initctl restart k3s --wait' on each remaining server in turn"
            ));
        }

        let foreign = finalizers.iter().find(|finalizer| !is_of_k3s(finalizer))?;
        Some(format!(
            "the finalizer {foreign} holds the Node {name}; if its controller is gone, type on a server: k3s kubectl \
             patch node {name} --type=merge -p '{{\"metadata\":{{\"finalizers\":null}}}}'"
        ))
    }

    /// What `removal` waits for.
    pub fn wait(&self, removal: &Removal) -> Option<Wait> {
        match self.step(removal) {
            Ok(Step::Drain(..)) => Some(Wait::Pods),
            Ok(_) => None,
            Err(Wait::Return) if self.owes_last_copy(removal) => Some(Wait::Pods),
            Err(wait) => Some(wait),
        }
    }

    fn step(&self, removal: &Removal) -> Result<Step, Wait> {
        let id = &removal.id;
        let advance = |stage| Ok(Step::Store(self.record.with(removal, stage)));
        let node = self.nodes_of(id).filter(|node| !node.is_terminating).max_by_key(|node| node.is_ready);
        let has_node = self.nodes_of(id).next().is_some();
        let is_in_etcd = self.etcd_member(id).is_some();
        let is_up = self.census.host(id).is_some_and(Host::is_up);
        // A silent node is waited for if gossip or Kubernetes still shows it as up, or if its drain has begun.
        let may_return = node.is_some_and(|node| is_up || node.is_ready || removal.drain.is_some());

        match (removal.stage, node) {
            (Stage::Cancelled, _) => {
                Ok(Step::Release(self.nodes_of(id).map(|node| node.name.clone()).collect(), self.record.without(id)))
            }
            _ if is_in_etcd && !has_node => Err(Wait::Registration),
            _ if self.is_gone(id) && self.census.is_key_spread => advance(Stage::Done),
            _ if self.is_gone(id) => Err(Wait::Key),
            _ if !self.census.is_member(id) => Err(Wait::Finalizer),
            (Stage::Draining | Stage::Silent, Some(node)) if is_up && node.is_ready => {
                Ok(Step::Drain(removal.clone(), node.name.clone()))
            }
            (Stage::Draining, _) if may_return => advance(Stage::Silent),
            (Stage::Silent, _) if may_return => Err(Wait::Return),
            (Stage::Draining | Stage::Silent | Stage::Drained, _) => {
                let is_ahead =
                    |other: &Removal| other.stage == Stage::Deleting && self.etcd_member(&other.id).is_some();
                if self.is_in_quorum(id) && self.record.open().any(is_ahead) {
                    return Err(Wait::Turn);
                }
                self.check_quorum(id)?;
                advance(Stage::Deleting)
            }
            (_, Some(node)) => {
                self.check_quorum(id)?;
                Ok(Step::Delete(node.name.clone()))
            }
            // The node is expelled only after it has left etcd. With two servers, the leaving one has to vote for its
            // own removal, so its tunnel must stay open.
            (_, None) if is_in_etcd => Err(Wait::Finalizer),
            (_, None) => Ok(Step::Expel(id.clone())),
        }
    }

    fn check_quorum(&self, id: &NodeId) -> Result<(), Wait> {
        match self.shortfall_without([id]) {
            Some(shortfall) if self.is_in_quorum(id) => Err(Wait::Quorum(shortfall)),
            _ => Ok(()),
        }
    }
}
