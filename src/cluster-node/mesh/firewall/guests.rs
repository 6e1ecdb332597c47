//! The rules that confine guests, and that give their packets this node's address.
//!
//! With this node's address as their source, a guest's packets take this node's own paths, and other nodes need no
//! route to the guest. But those nodes then cannot tell a guest from a member, so everything that is only for members
//! is dropped here.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::ops::RangeInclusive;

use super::ports::Protocol;
use super::rule::{Chain, ChainName, Interface, Match, Verdict};
use super::{VXLAN_PORT, rule};
use crate::Subnet;

/// The UDP ports of flannel's VXLAN, of standard VXLAN and of Geneve. If they were open, a guest could send any packet
/// to the pods inside an encapsulation.
const OVERLAY_PORTS: [u16; 3] = [VXLAN_PORT, 4789, 6081];

/// The facts from which the rules follow.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GuestFilter {
    pub mesh: Subnet,
    /// The address of each guest, with the network of Services if it may reach them.
    pub guests: Vec<(Ipv4Addr, Option<Subnet>)>,
    /// The ports of the members' gossip.
    pub gossip_ports: BTreeSet<u16>,
    /// The ports on which agents talk to each other.
    pub agent_ports: RangeInclusive<u16>,
}

impl GuestFilter {
    /// The chains for the WireGuard interface with this name. A chain comes before those that refer to it.
    pub fn chains(&self, interface: &str) -> Vec<Chain> {
        let drop_ports = |protocol, ports| rule([Match::Protocol(protocol), Match::Port(ports)], Verdict::Drop);
        let mut guest = Vec::new();
        let mut prerouting = Vec::new();
        let mut postrouting = Vec::new();

        for (address, services) in &self.guests {
            let from = Match::From(Interface::Named(interface.to_owned()));
            let source = Match::Source((*address).into());
            if let Some(services) = *services
                && !self.overlaps_mesh(services)
            {
                let destination = Match::Destination(services.into());
                prerouting.push(rule([from.clone(), source.clone(), destination], Verdict::Accept));
            }
            prerouting.push(rule([from, source.clone()], Verdict::Goto(ChainName::Guest)));
            postrouting.push(rule([source], Verdict::Masquerade));
            guest.push(rule([Match::Destination((*address).into())], Verdict::Drop));
        }

        for port in &self.gossip_ports {
            guest.extend([Protocol::Tcp, Protocol::Udp].map(|protocol| drop_ports(protocol, *port..=*port)));
        }
        guest.extend(OVERLAY_PORTS.map(|port| drop_ports(Protocol::Udp, port..=port)));
        guest.extend([Protocol::Tcp, Protocol::Udp].map(|protocol| drop_ports(protocol, self.agent_ports.clone())));

        // Any other protocol may be an encapsulation, too.
        let open_protocols = [Match::Protocol(Protocol::Tcp), Match::Protocol(Protocol::Udp), Match::Icmp];
        guest.extend(
            open_protocols.map(|protocol| rule([Match::Destination(self.mesh.into()), protocol], Verdict::Accept)),
        );
        guest.push(rule([], Verdict::Drop));

        vec![
            Chain { name: ChainName::Guest, rules: guest },
            Chain { name: ChainName::Prerouting, rules: prerouting },
            Chain { name: ChainName::Postrouting, rules: postrouting },
        ]
    }

    fn overlaps_mesh(&self, other: Subnet) -> bool {
        other.contains(self.mesh.network().into()) || self.mesh.contains(other.network().into())
    }
}
