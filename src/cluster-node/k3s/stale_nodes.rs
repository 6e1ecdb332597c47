//! Gathers the members for [`k3s_policy::stale_nodes`].

use cluster::Status;
use cluster::membership::Ledger;
use config::Config;
use k3s_policy::drain::objects;
use k3s_policy::drain::requests::Chore;
use k3s_policy::removal::census::{Census, Host, Presence};
use network::report::Document;
use node::state::membership_file;
use node::{Node, Paths};

/// The requests that give `nodes` the mesh addresses of their members. `own` is the name of this server's Node. No
/// running agent is needed: without the agent's report, only this server's Node is corrected.
pub(crate) fn corrections(
    paths: &Paths,
    config: &Config,
    own: &str,
    nodes: &[objects::Node],
) -> base::Result<Vec<Chore>> {
    let node = Node::with_config(paths, config)?;
    let own_id = node.identity.node_id().clone();
    let (peers, missing) = Document::read(paths)?.map(|report| (report.peers, report.missing)).unwrap_or_default();

    let mut identities = Vec::new();
    for expelled in node.expelled.iter() {
        identities.push((expelled.node_id.as_str(), &expelled.name, Presence::Expelled));
    }
    for peer in peers.iter().filter(|peer| peer.verified) {
        let Some(id) = peer.node_id.as_deref() else { continue };
        let presence = match peer.address {
            Some(address) if peer.status == Status::Alive.word() => Presence::Up(address),
            _ => Presence::Away,
        };
        identities.push((id, &peer.name, presence));
    }
    for member in &missing {
        identities.push((member.node_id.as_str(), &member.name, Presence::Away));
    }
    // Gossip has one member for each name, so only the ledger still knows a predecessor.
    let ledger = membership_file::read(&paths.membership())?.map(|stored| stored.ledger());
    for joined in ledger.iter().flat_map(Ledger::identities) {
        identities.push((joined.node.as_str(), &joined.name, Presence::Away));
    }

    let mut hosts = vec![Host { id: own_id.clone(), name: node.name.clone(), presence: Presence::Up(node.address) }];
    // The first entry of an id wins.
    for (id, name, presence) in identities {
        if let Ok(id) = id.parse()
            && hosts.iter().all(|host| host.id != id)
        {
            hosts.push(Host { id, name: name.clone(), presence });
        }
    }

    let census = Census { own: own_id, subnet: node.subnet, hosts, is_key_spread: true };
    Ok(k3s_policy::stale_nodes::corrections(nodes, &census, own))
}
