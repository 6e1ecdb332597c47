//! Finds the voting members of etcd and their states. It needs neither the API nor a quorum.

use std::net::Ipv4Addr;

use super::api::{answers, own_voters, serves_members};
use crate::address_change::has_etcd;
use crate::drain::client::in_parallel;
use crate::installation::enabled_role;
use base::text::printable;
use cluster::Status;
use cluster::sightings::Missing;
use config::Config;
use k3s_policy::Role;
use k3s_policy::drain::objects::Node;
use k3s_policy::servers::{LostQuorum, Server, State};
use mesh::Subnet;
use network::report::{Document, Peer};
use node::Paths;

/// A mesh address follows from the id, and from the number of collisions that the node has had.
const ADDRESS_ATTEMPTS: u32 = 4;

/// Why the API does not answer, if the cause is etcd's quorum.
pub(crate) fn lost_quorum(paths: &Paths, config: &Config) -> Option<LostQuorum> {
    let report = Document::read(paths).ok()??;
    let is_server = enabled_role(config) == Some(Role::Server);
    // A server without data is no member yet, and its failure has a cause of its own.
    if is_server && !has_etcd(paths) {
        return None;
    }

    let voters = if is_server && serves_members(paths) {
        own_voters(paths, report.own.address)?
    } else {
        announced_servers(&report, is_server)?
    };
    LostQuorum::of(&probe(voters, config, &report, &[]))
}

/// The servers, for a node whose API has listed these `nodes`.
pub(crate) fn beside_nodes(paths: &Paths, config: &Config, nodes: &[Node]) -> Vec<Server> {
    let Ok(Some(report)) = Document::read(paths) else { return Vec::new() };
    let is_server = enabled_role(config) == Some(Role::Server);
    let listed = if is_server { own_voters(paths, report.own.address) } else { None };

    let voters = listed.unwrap_or_else(|| nodes.iter().filter(|it| it.runs_etcd()).filter_map(Node::address).collect());
    probe(voters, config, &report, nodes)
}

/// The servers that gossip knows; `None` after a restore, which has dropped some of them from etcd.
fn announced_servers(report: &Document, is_server: bool) -> Option<Vec<Ipv4Addr>> {
    let is_other_server = |peer: &&Peer| peer.verified && peer.k3s.as_deref() == Some(Role::Server.word());
    let others = Vec::from_iter(report.peers.iter().filter(is_other_server));
    if others.iter().any(|peer| peer.etcd.is_some()) {
        return None;
    }
    Some(others.iter().filter_map(|peer| peer.address).chain(is_server.then_some(report.own.address)).collect())
}

/// etcd logs each probe as a rejected connection, so a living server whose Node is Ready gets none.
fn probe(voters: Vec<Ipv4Addr>, config: &Config, report: &Document, nodes: &[Node]) -> Vec<Server> {
    let node = |address: Ipv4Addr| nodes.iter().find(|node| node.address() == Some(address));
    let peer = |address: Ipv4Addr| report.peers.iter().find(|peer| peer.verified && peer.address == Some(address));
    let state = |&address: &Ipv4Addr| {
        let is_alive =
            address == report.own.address || peer(address).is_some_and(|it| it.status == Status::Alive.word());
        let is_up = (is_alive && node(address).is_some_and(Node::is_ready)) || answers(address);
        Ok(match (is_up, is_alive) {
            (true, _) => State::Up,
            (false, true) => State::Silent,
            (false, false) => State::Missing,
        })
    };
    let name = |address: Ipv4Addr| match (node(address), peer(address)) {
        (Some(node), _) => node.name().to_owned(),
        (None, Some(peer)) => printable(&peer.name),
        (None, None) if address == report.own.address => report.own.name.clone(),
        (None, None) => forgotten_name(report, config.networking.subnet, address),
    };

    let states = in_parallel(voters, state).into_iter();
    states.filter_map(|(address, state)| Some(Server { name: name(address), state: state.ok()? })).collect()
}

/// The name of a missing member that gossip no longer lists, or else its address.
fn forgotten_name(report: &Document, subnet: Subnet, address: Ipv4Addr) -> String {
    let has_address = |member: &&Missing| {
        (0..ADDRESS_ATTEMPTS).any(|attempt| mesh::address::address(&member.node_id, subnet, attempt) == address)
    };
    report.missing.iter().find(has_address).map_or_else(|| address.to_string(), |member| printable(&member.name))
}
