//! Collects what this node knows of the members.

use crate::membership::control;
use base::Context;
use cluster::Status;
use cluster::membership::{Command, NodeProgress, Progress, Reach, Refused, Standing};
use k3s_policy::removal::census::{Census, Host, Presence};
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

    let mut hosts: Vec<Host> = progress.nodes.iter().map(|member| host_of(member, &node, &peers)).collect();
    for (id, name) in &progress.left_out {
        hosts.push(Host { id: id.clone(), name: name.clone(), presence: Presence::Away });
    }
    for expelled in node.expelled.iter() {
        let is_listed = progress.nodes.iter().any(|member| member.node_id == expelled.node_id);
        if !is_listed {
            hosts.push(Host {
                id: expelled.node_id.clone(),
                name: expelled.name.clone(),
                presence: Presence::Expelled,
            });
        }
    }

    Ok(Census {
        own: own.clone(),
        subnet: node.subnet,
        hosts,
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
