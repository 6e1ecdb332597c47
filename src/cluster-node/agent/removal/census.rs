//! Collects what this node knows of the members.

use crate::membership::control;
use base::Context;
use cluster::Status;
use cluster::membership::{Command, NodeProgress, Progress, Reach, Refused, Standing};
use k3s_policy::removal::census::{Census, Host, Presence};
use mesh::NodeId;
use network::connection::current;
use network::report::Peer;
use node::{Node, Paths};

/// Asks the running agent. Fails if this node is not a member.
pub(crate) fn read(paths: &Paths) -> base::Result<Census> {
    let reply = control::ask(paths, &Command::Progress).context("node-agent does not answer")?;
    with(paths, &reply.progress)
}

/// Like [`read`], with an answer of the agent.
pub(crate) fn with(paths: &Paths, progress: &Progress) -> base::Result<Census> {
    if progress.status.standing != Standing::Member {
        return Err(base::Error::new(Refused::Outsider(progress.status.standing.clone())));
    }
    if progress.status.damaged {
        return Err(base::Error::new(Refused::Damaged));
    }

    let node = Node::load(paths)?;
    let peers = current::read(paths)?.peers;
    let own = node.identity.node_id();
    let member = |it: &NodeProgress| host_of(it, &node, &peers);

    let expelled = node.expelled.iter().filter(|one| progress.nodes.iter().all(|it| it.node_id != one.node_id));
    let expelled =
        expelled.map(|one| Host { id: one.node_id.clone(), name: one.name.clone(), presence: Presence::Expelled });
    let away = |(id, name): &(NodeId, String)| Host { id: id.clone(), name: name.clone(), presence: Presence::Away };

    Ok(Census {
        own: own.clone(),
        subnet: node.subnet,
        hosts: progress.nodes.iter().map(member).chain(progress.left_out.iter().map(away)).chain(expelled).collect(),
        is_key_spread: progress.nodes.iter().all(|it| it.reach != Reach::Behind),
    })
}

/// A member is up if it is this `node`, or a living one of the `peers`.
fn host_of(NodeProgress { node_id, name, .. }: &NodeProgress, node: &Node, peers: &[Peer]) -> Host {
    let mut living = peers.iter().filter(|peer| peer.verified && peer.status == Status::Alive.word());
    let peer = living.find(|peer| peer.node_id.as_deref() == Some(node_id.as_str()));
    let address =
        if node_id == node.identity.node_id() { Some(node.address) } else { peer.and_then(|peer| peer.address) };
    Host { id: node_id.clone(), name: name.clone(), presence: address.map_or(Presence::Away, Presence::Up) }
}
