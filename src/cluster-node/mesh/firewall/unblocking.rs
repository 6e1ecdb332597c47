//! The rules that get the node's own traffic past kube-proxy's filters.
//!
//! kube-proxy rejects new connections to a Service that has no pod, and drops those that `loadBalancerSourceRanges`
//! excludes. Packets that conntrack ignores pass both filters. But a stateful firewall may drop untracked packets, so
//! only the ports that kube-proxy blocks at present are exempted from conntrack.

use super::Host;
use super::ports::Protocol;
use super::reserved::cluster_ports;
use super::rule::Match::{Destination, Handshake, Port, Source, SourcePort, ToHost};
use super::rule::{Chain, ChainName, Match, Network, Rule, Verdict};
use crate::address::parse_cidr;

/// A rule of kube-proxy that blocks new connections to a port.
struct Block {
    /// `None` for a NodePort.
    address: Option<Network>,
    protocol: Protocol,
    port: u16,
    /// Whether the rule also blocks the connections that this host opens.
    is_outbound: bool,
}

impl Block {
    /// Parses a line of `iptables-save`; `None` if it is no such rule.
    fn parse(line: &str) -> Option<Block> {
        let value = |option: &str| line.split(' ').skip_while(|word| *word != option).nth(1);
        let is_outbound = match value("-A")? {
            "KUBE-EXTERNAL-SERVICES" => false,
            "KUBE-PROXY-FIREWALL" => true,
            _ => return None,
        };
        let address = match value("-d") {
            Some(text) if text.contains('/') => {
                let (address, length) = parse_cidr(text)?;
                Some(Network { address, length })
            }
            _ => None,
        };
        let protocol = [Protocol::Tcp, Protocol::Udp].into_iter().find(|it| value("-p") == Some(it.word()))?;
        Some(Block { address, protocol, port: value("--dport")?.parse().ok()?, is_outbound })
    }

    /// A rule for this block. `side` selects whether the blocked address is the source or the destination.
    fn untrack(&self, side: fn(Network) -> Match, more: &[Match]) -> Rule {
        let matches = [self.address.map(side).as_slice(), &[Match::Protocol(self.protocol)], more].concat();
        Rule { matches, verdict: Verdict::Untrack }
    }
}

/// The chains that exempt the blocked ports of `host` from conntrack; `None` if no port is blocked. `saved` is the
/// output of `iptables-save` and `ip6tables-save`.
pub fn chains(host: &Host, saved: &str) -> Option<[Chain; 2]> {
    let mut inbound = Vec::new();
    let mut outbound = Vec::new();
    let blocks =
        saved.lines().filter_map(Block::parse).filter(|it| cluster_ports(host).contains(&(it.protocol, it.port)));

    for block in blocks {
        let Block { protocol, port, is_outbound, .. } = block;
        if is_outbound {
            outbound.push(block.untrack(Destination, &[Port(port..=port)]));
            inbound.push(block.untrack(Source, &[SourcePort(port), ToHost]));
        }

        if is_outbound || protocol == Protocol::Tcp {
            inbound.push(block.untrack(Destination, &[Port(port..=port), ToHost]));
            outbound.push(block.untrack(Source, &[SourcePort(port)]));
        } else if port == host.wireguard_port {
            // Only inbound UDP is blocked. All datagrams but WireGuard's handshake stay tracked, because a firewall may
            // admit them only as replies. kube-proxy blocks only new connections. So WireGuard's datagrams pass once
            // this node has answered the handshake, and gossip's once it has pinged the member that has joined by TCP.
            inbound.push(block.untrack(Destination, &[Port(port..=port), Handshake, ToHost]));
        }
    }

    if inbound.is_empty() {
        return None;
    }
    Some([Chain { name: ChainName::Prerouting, rules: inbound }, Chain { name: ChainName::Output, rules: outbound }])
}
