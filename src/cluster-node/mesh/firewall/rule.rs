//! The parts of an nftables rule set, as far as the firewall uses them.

use std::net::{IpAddr, Ipv4Addr};
use std::ops::RangeInclusive;

use super::ports::Protocol;
use crate::Subnet;

/// The name of one interface, or the prefix of several.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Interface {
    Named(String),
    /// Every interface whose name begins with this text.
    Prefixed(String),
}

impl std::fmt::Display for Interface {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Interface::Named(name) => f.write_str(name),
            Interface::Prefixed(prefix) => write!(f, "{prefix}*"),
        }
    }
}

impl Interface {
    /// The interface `text`. As in nftables, a final `*` makes it a prefix.
    pub fn pattern(text: &str) -> Interface {
        match text.strip_suffix('*') {
            Some(prefix) => Interface::Prefixed(prefix.to_owned()),
            None => Interface::Named(text.to_owned()),
        }
    }

    /// Whether this name or prefix matches the interface `name`.
    pub fn matches(&self, name: &str) -> bool {
        match self {
            Interface::Named(own) => name == own,
            Interface::Prefixed(prefix) => name.starts_with(prefix),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Network {
    /// An address in it. The host bits are ignored.
    pub address: IpAddr,
    /// The length of its prefix in bits.
    pub length: u8,
}

impl From<Subnet> for Network {
    fn from(subnet: Subnet) -> Network {
        Network { address: subnet.network().into(), length: subnet.length() }
    }
}

impl From<Ipv4Addr> for Network {
    fn from(address: Ipv4Addr) -> Network {
        Network { address: address.into(), length: 32 }
    }
}

/// A condition on a packet. The kernel evaluates a condition on routes for each packet, so a new DHCP lease takes
/// effect without a new rule.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Match {
    /// It arrived on this interface.
    From(Interface),
    /// It leaves by this interface.
    To(Interface),
    /// It has the flag SYN. [`Match::Protocol`] with TCP must precede it.
    Syn,
    /// It begins a handshake of WireGuard. [`Match::Protocol`] with UDP must precede it.
    Handshake,
    /// Its source address is in this network.
    Source(Network),
    /// Its destination address is in this network.
    Destination(Network),
    /// The route to its source address does not use the interface on which it arrived.
    NoReversePath,
    /// Its destination is an IPv4 address of the interface on which it arrived.
    ToInterfaceAddress,
    /// Its destination is the IPv4 broadcast address of the interface on which it arrived.
    ToInterfaceBroadcast,
    /// Its destination is an address of this host, of either family.
    ToHost,
    /// The route to its IPv4 destination uses this interface.
    RoutedTo(Interface),
    /// It has this transport protocol.
    Protocol(Protocol),
    /// It is ICMP for IPv4.
    Icmp,
    /// Its destination port is in this range. [`Match::Protocol`] must precede it.
    Port(RangeInclusive<u16>),
    /// It has this source port. [`Match::Protocol`] must precede it.
    SourcePort(u16),
    /// Its destination port before DNAT is in this range. [`Match::Protocol`] must precede it.
    OriginalPort(RangeInclusive<u16>),
    /// Conntrack has seen a reply in its connection, or it is related to such a connection.
    Established,
    /// Its connection has been redirected by DNAT.
    Dnat,
    /// It is an ARP request for this address.
    ArpRequest(Ipv4Addr),
}

/// What happens to a packet that matches a rule.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// It leaves this chain. The tables of other programs still see it.
    Accept,
    /// It is dropped, whatever other tables say.
    Drop,
    /// It continues in the given chain, and does not return.
    Goto(ChainName),
    /// Its connection gets the source address of the interface by which it leaves. Only for [`ChainName::Postrouting`].
    Masquerade,
    /// It is counted, and continues with the next rule.
    Count,
    /// Conntrack ignores it, and it continues with the next rule.
    Untrack,
    /// Its connection goes to this port of the same address, and no later DNAT applies. Only for
    /// [`ChainName::PreroutingNat`] and [`ChainName::OutputNat`].
    DnatToPort(u16),
}

/// A rule: the verdict applies if all conditions hold.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rule {
    /// The conditions, in the order of their evaluation.
    pub matches: Vec<Match>,
    pub verdict: Verdict,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChainName {
    /// Sees every packet that arrives, before conntrack and DNAT.
    Prerouting,
    /// Sees the first packet of each connection that arrives, before the DNAT of other tables.
    PreroutingNat,
    /// Sees the packets for this host, after DNAT.
    Input,
    /// Sees the packets that this host forwards, after DNAT.
    Forward,
    /// Has no hook. It decides on connections that DNAT has redirected.
    Published,
    /// Has no hook. It decides on the packets of guests.
    Guest,
    /// Sees the first packet of each connection that leaves, and may change its source.
    Postrouting,
    /// Sees every packet that this host sends, before conntrack.
    Output,
    /// Sees the first packet of each connection that this host opens, before the DNAT of other tables.
    OutputNat,
    /// Sees every ARP packet that arrives.
    Arp,
    /// Sees the packets for this host before the filters of all tables.
    BeforeInput,
    /// Sees the packets for this host that the filters have accepted.
    AfterInput,
    /// Sees the forwarded packets before the filters of all tables.
    BeforeForward,
    /// Sees the forwarded packets that the filters have accepted.
    AfterForward,
}

/// A chain. A packet that matches none of its rules is accepted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Chain {
    /// Its name, which decides its hook.
    pub name: ChainName,
    /// Its rules, in order.
    pub rules: Vec<Rule>,
}
