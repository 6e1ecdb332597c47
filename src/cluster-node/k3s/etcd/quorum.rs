//! Finds out whether etcd can spare this server.

use std::net::Ipv4Addr;

use super::api::{listens, probe_members};
use crate::installation::enabled_role;
use cluster::Status;
use config::Config;
use k3s_policy::Role;
use k3s_policy::removal::quorum::{EtcdMember, is_needed};
use network::report::{Document, Peer};
use node::supervisor;
use node::{Host, Paths};
use upkeep::lease::Quorum;

/// What a stop of this node's k3s means for etcd's quorum. The members in `down` do not count as up. If etcd does not
/// report its members, they are derived from gossip.
pub fn without_own(paths: &Paths, config: &Config, down: &[String]) -> Quorum {
    let has_etcd = enabled_role(config) == Some(Role::Server) && !config.k3s.server.contains_key("datastore-endpoint");
    let report = match Document::read(paths) {
        Ok(Some(report)) if has_etcd => report,
        _ => return Quorum::default(),
    };
    let own = report.own.address;
    if !supervisor::is_active("k3s") && !listens(own) {
        return Quorum::default();
    }

    let probed = probe_members(paths, config, own).filter(|it| !it.is_empty());
    let missing = report.missing.iter().map(|it| it.node_id.as_str());
    let mut members = probed.unwrap_or_else(|| presumed_members(own, &report.peers, missing));
    let is_needed_now = is_needed(&members, own);

    for member in &mut members {
        if report.peers.iter().any(|it| it.address == Some(member.address) && down.contains(&it.name)) {
            member.is_up = false;
        }
    }
    let servers = members.iter().filter(|member| member.votes).count();
    Quorum { servers, is_needed: is_needed_now || is_needed(&members, own) }
}

/// Whether etcd would lose its quorum without this node.
pub fn needs_own(paths: &Paths, config: &Config) -> bool {
    without_own(paths, config, &[]).is_needed
}

/// The number of servers that gossip knows, with this node.
pub fn count_servers(paths: &Paths) -> usize {
    let peers = Document::read(paths).ok().flatten().map(|report| report.peers).unwrap_or_default();
    let is_server = Host::new(paths).config_or_warn().and_then(enabled_role) == Some(Role::Server);
    let others = peers.iter().filter(|it| it.verified && it.k3s.as_deref() == Some(Role::Server.word())).count();
    if is_server { others + 1 } else { others }
}

/// The members of etcd according to gossip. A `missing` node that gossip has forgotten may be a server, so it counts as
/// a member that is down.
pub(crate) fn presumed_members<'a>(
    own: Ipv4Addr,
    peers: &[Peer],
    missing: impl Iterator<Item = &'a str>,
) -> Vec<EtcdMember> {
    let voter = |address: Ipv4Addr, is_up: bool| EtcdMember { address, is_up, votes: true };
    let verified = || peers.iter().filter(|peer| peer.verified);

    let mut members = Vec::new();
    for peer in verified().filter(|peer| peer.k3s.as_deref() == Some(Role::Server.word())) {
        let is_up = peer.connected && peer.status == Status::Alive.word();
        members.push(voter(peer.address.unwrap_or(Ipv4Addr::UNSPECIFIED), is_up));
    }
    for id in missing {
        let is_forgotten = verified().all(|peer| peer.node_id.as_deref() != Some(id));
        if is_forgotten {
            members.push(voter(Ipv4Addr::UNSPECIFIED, false));
        }
    }
    members.push(voter(own, true));
    members
}

#[cfg(test)]
mod tests {
    use super::{Ipv4Addr, Peer, presumed_members};
    use k3s_policy::removal::quorum::Need;

    #[test]
    fn without_etcd_a_forgotten_member_counts_as_a_server_that_is_down() {
        let own = Ipv4Addr::new(10, 42, 0, 1);
        let peer = |id: &str, role: &str, status: &str| Peer {
            node_id: Some(id.to_owned()),
            k3s: Some(role.to_owned()),
            status: status.to_owned(),
            verified: true,
            connected: true,
            ..Peer::default()
        };
        let is_needed = |peers: &[Peer], missing: &[&str]| {
            Need::of(&presumed_members(own, peers, missing.iter().copied()), own, false).is_some()
        };

        let mut peers = [peer("a", "server", "alive"), peer("b", "server", "alive"), peer("c", "agent", "failed")];
        assert!(!is_needed(&peers, &["c"]));
        assert!(!is_needed(&[], &[]));
        assert!(is_needed(&peers, &["c", "d"]));
        assert!(is_needed(&[], &["a", "b"]));

        peers[1] = peer("b", "server", "failed");
        assert!(is_needed(&peers, &["b", "c"]));
    }
}
