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

    let expelled = node.expelled.iter().map(|it| (it.node_id.as_str(), &it.name, Presence::Expelled));
    let peers = peers.iter().filter(|peer| peer.verified).filter_map(|peer| {
        let presence = match peer.address {
            Some(address) if peer.status == Status::Alive.word() => Presence::Up(address),
            _ => Presence::Away,
        };
        Some((peer.node_id.as_deref()?, &peer.name, presence))
    });
    let missing = missing.iter().map(|it| (it.node_id.as_str(), &it.name, Presence::Away));
    // Gossip has one member for each name, so only the ledger still knows a predecessor.
    let ledger = membership_file::read(&paths.membership())?.map(|stored| stored.ledger());
    let joined = ledger.iter().flat_map(Ledger::identities).map(|it| (it.node.as_str(), &it.name, Presence::Away));

    let mut hosts = vec![Host { id: own_id.clone(), name: node.name.clone(), presence: Presence::Up(node.address) }];
    // The first entry of an id wins.
    for (id, name, presence) in expelled.chain(peers).chain(missing).chain(joined) {
        if let Ok(id) = id.parse()
            && hosts.iter().all(|host| host.id != id)
        {
            hosts.push(Host { id, name: name.clone(), presence });
        }
    }

    let census = Census { own: own_id, subnet: node.subnet, hosts, is_key_spread: true };
    Ok(k3s_policy::stale_nodes::corrections(nodes, &census, own))
}
