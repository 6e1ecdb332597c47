//! The rules that keep Services and hostPorts off the node's own ports.
//!
//! kube-proxy and the CNI plugin `portmap` redirect a port by DNAT. kube-proxy also rejects new connections to a
//! Service that has no pod. Both need conntrack, so neither affects a packet that is not tracked.
//!
//! A stateful firewall such as ufw drops untracked packets, and the owner of a host can start one at any time. So only
//! a machine (a node that boots from the disk image) stops tracking its ports. Other hosts apply a DNAT of their own
//! first, which changes nothing and prevents any later DNAT. On those hosts [`super::unblocking`] deals with
//! kube-proxy's rejection.

use super::ports::Protocol;
use super::rule::{Chain, ChainName, Match, Network, Rule, Verdict};
use super::{Host, SSH_PORT, rule};

/// The chains that exempt a machine's ports from conntrack, in both directions. Only the host's own addresses count, so
/// a Service with another address may use every port. The ports include that of SSH.
pub fn untracked(host: &Host) -> [Chain; 2] {
    // With IPVS the addresses of Services are local, too. Their packets are accepted first, so that they stay tracked.
    let mut inbound = accept_ranges(host, Match::Destination);
    let mut outbound = accept_ranges(host, Match::Source);
    for (protocol, port) in cluster_ports(host).into_iter().chain([(Protocol::Tcp, SSH_PORT)]) {
        inbound.push(rule([Match::Protocol(protocol), Match::Port(port..=port), Match::ToHost], Verdict::Untrack));
        outbound.push(rule([Match::Protocol(protocol), Match::SourcePort(port)], Verdict::Untrack));
    }
    [Chain { name: ChainName::Prerouting, rules: inbound }, Chain { name: ChainName::Output, rules: outbound }]
}

/// The chain for connections to the ports of a node that is not a machine. These connections stay tracked.
pub fn inbound(host: &Host) -> Chain {
    unredirected(host, ChainName::PreroutingNat, &[Match::ToHost])
}

/// The chain for this host's connections to the ports of other nodes, whose addresses are also those of LoadBalancer
/// Services. These connections stay tracked, because a firewall admits their replies only by conntrack.
pub fn outbound(host: &Host) -> Chain {
    unredirected(host, ChainName::OutputNat, &[])
}

/// The rules that accept packets whose source or destination, as `side` selects, is in one of the host's ranges.
fn accept_ranges(host: &Host, side: fn(Network) -> Match) -> Vec<Rule> {
    host.ranges.iter().map(|range| rule([side((*range).into())], Verdict::Accept)).collect()
}

/// A NAT chain that maps each port of the cluster to itself, so that no later DNAT redirects it. The networks of pods
/// and services are left out. `conditions` are added to the rule of each port.
fn unredirected(host: &Host, name: ChainName, conditions: &[Match]) -> Chain {
    let accepted_ranges = accept_ranges(host, Match::Destination);
    let identity_dnats = cluster_ports(host).map(|(protocol, port)| Rule {
        matches: [&[Match::Protocol(protocol), Match::Port(port..=port)], conditions].concat(),
        verdict: Verdict::DnatToPort(port),
    });
    Chain { name, rules: accepted_ranges.into_iter().chain(identity_dnats).collect() }
}

pub(super) fn cluster_ports(host: &Host) -> [(Protocol, u16); 3] {
    [(Protocol::Udp, host.wireguard_port), (Protocol::Udp, host.gossip_port), (Protocol::Tcp, host.gossip_port)]
}
