//! Translates a rule into the expressions of the kernel's virtual machine. The numbers are those of
//! `linux/netfilter/nf_tables.h`.

use std::net::IpAddr;
use std::ops::RangeInclusive;

use netlink_packet_core::DefaultNla;
use netlink_packet_netfilter::nftables::{
    self, Bitwise, Cmp, DataAttribute, Expressions, Immediate, Meta, MetaKey, Operator, Payload, Register,
    VerdictAttribute,
};

use mesh::firewall::ports::Protocol;
use mesh::firewall::rule::{ChainName, Interface, Match, Network, Rule, Verdict};

/// Every condition loads its value into this register of 16 bytes, and compares it there.
const REGISTER: Register = Register::Reg1;

const NFTA_FIB_DREG: u16 = 1;
const NFTA_FIB_RESULT: u16 = 2;
const NFTA_FIB_FLAGS: u16 = 3;
const NFT_FIB_RESULT_OIF: u32 = 1;
const NFT_FIB_RESULT_OIFNAME: u32 = 2;
const NFT_FIB_RESULT_ADDRTYPE: u32 = 3;
const NFTA_FIB_F_SADDR: u32 = 1;
const NFTA_FIB_F_DADDR: u32 = 2;
const NFTA_FIB_F_IIF: u32 = 8;

const NFTA_CT_DREG: u16 = 1;
const NFTA_CT_KEY: u16 = 2;
const NFTA_CT_DIRECTION: u16 = 3;
const IP_CT_DIR_ORIGINAL: u8 = 0;
const CT_STATE_ESTABLISHED_OR_RELATED: u32 = 2 | 4;
const IPS_DST_NAT: u32 = 32;

const NFTA_NAT_TYPE: u16 = 1;
const NFTA_NAT_FAMILY: u16 = 2;
const NFTA_NAT_REG_PROTO_MIN: u16 = 5;

/// The offsets of the source and the destination address, each as (in the IPv4 header, in the IPv6 header).
const SOURCE_OFFSETS: (u32, u32) = (12, 8);
const DESTINATION_OFFSETS: (u32, u32) = (16, 24);
/// TCP, UDP and SCTP have their destination port at the same offset.
const PORT_OFFSET: u32 = 2;
const TCP_FLAGS_OFFSET: u32 = 13;
const TCP_SYN: u8 = 2;
const UDP_PAYLOAD_OFFSET: u32 = 8;
/// The first bytes of WireGuard's handshake initiation.
const HANDSHAKE_TYPE: [u8; 4] = [1, 0, 0, 0];
/// Offsets in an ARP packet of Ethernet.
const ARP_OPERATION_OFFSET: u32 = 6;
const ARP_TARGET_OFFSET: u32 = 24;

/// The name of the chain in the kernel.
pub const fn chain_name(name: ChainName) -> &'static str {
    match name {
        ChainName::Prerouting => "prerouting",
        ChainName::PreroutingNat => "prerouting_nat",
        ChainName::Input | ChainName::Arp => "input",
        ChainName::Forward => "forward",
        ChainName::Published => "published",
        ChainName::BeforeInput => "before_input",
        ChainName::AfterInput => "after_input",
        ChainName::BeforeForward => "before_forward",
        ChainName::AfterForward => "after_forward",
        ChainName::Output => "output",
        ChainName::OutputNat => "output_nat",
        ChainName::Guest => "guest",
        ChainName::Postrouting => "postrouting",
    }
}

/// The expressions of a rule.
pub fn of(rule: &Rule) -> Vec<Expressions> {
    rule.matches.iter().flat_map(condition).chain(verdict(rule.verdict)).collect()
}

fn condition(condition: &Match) -> Vec<Expressions> {
    match condition {
        Match::From(interface) => vec![meta(MetaKey::Iifname), is_interface(interface)],
        Match::To(interface) => vec![meta(MetaKey::Oifname), is_interface(interface)],
        Match::Syn => {
            vec![payload(libc::NFT_PAYLOAD_TRANSPORT_HEADER, TCP_FLAGS_OFFSET, 1), and(&[TCP_SYN]), equals(&[TCP_SYN])]
        }
        Match::Handshake => {
            vec![payload(libc::NFT_PAYLOAD_TRANSPORT_HEADER, UDP_PAYLOAD_OFFSET, 4), equals(&HANDSHAKE_TYPE)]
        }
        Match::Source(network) => in_network(*network, SOURCE_OFFSETS),
        Match::Destination(network) => in_network(*network, DESTINATION_OFFSETS),
        Match::NoReversePath => vec![fib(NFTA_FIB_F_SADDR | NFTA_FIB_F_IIF, NFT_FIB_RESULT_OIF), equals(&[0; 4])],
        Match::ToInterfaceAddress => has_address_type(libc::RTN_LOCAL),
        Match::ToInterfaceBroadcast => has_address_type(libc::RTN_BROADCAST),
        Match::ToHost => {
            vec![fib(NFTA_FIB_F_DADDR, NFT_FIB_RESULT_ADDRTYPE), equals(&u32::from(libc::RTN_LOCAL).to_ne_bytes())]
        }
        Match::SourcePort(port) => vec![payload(libc::NFT_PAYLOAD_TRANSPORT_HEADER, 0, 2), equals(&port.to_be_bytes())],
        Match::RoutedTo(interface) => if_ipv4([fib(NFTA_FIB_F_DADDR, NFT_FIB_RESULT_OIFNAME), is_interface(interface)]),
        Match::Protocol(protocol) => vec![meta(MetaKey::L4Proto), equals(&[protocol_number(*protocol)])],
        Match::Icmp => vec![meta(MetaKey::L4Proto), equals(&[libc::IPPROTO_ICMP as u8])],
        Match::Port(range) => in_range(payload(libc::NFT_PAYLOAD_TRANSPORT_HEADER, PORT_OFFSET, 2), range),
        Match::OriginalPort(range) => in_range(conntrack(libc::NFT_CT_PROTO_DST, Some(IP_CT_DIR_ORIGINAL)), range),
        Match::Established => has_flag(conntrack(libc::NFT_CT_STATE, None), CT_STATE_ESTABLISHED_OR_RELATED),
        Match::Dnat => has_flag(conntrack(libc::NFT_CT_STATUS, None), IPS_DST_NAT),
        Match::ArpRequest(address) => vec![
            payload(libc::NFT_PAYLOAD_NETWORK_HEADER, ARP_OPERATION_OFFSET, 2),
            equals(&libc::ARPOP_REQUEST.to_be_bytes()),
            payload(libc::NFT_PAYLOAD_NETWORK_HEADER, ARP_TARGET_OFFSET, 4),
            equals(&address.octets()),
        ],
    }
}

/// Tests that the packet is of IPv4, and then the condition `more`.
fn if_ipv4(more: [Expressions; 2]) -> Vec<Expressions> {
    [family(libc::NFPROTO_IPV4), more].concat()
}

/// Tests the type of the IPv4 destination, such as `RTN_LOCAL`, on the interface at which the packet has arrived.
fn has_address_type(kind: u8) -> Vec<Expressions> {
    let load_type = fib(NFTA_FIB_F_DADDR | NFTA_FIB_F_IIF, NFT_FIB_RESULT_ADDRTYPE);
    if_ipv4([load_type, equals(&u32::from(kind).to_ne_bytes())])
}

const fn protocol_number(protocol: Protocol) -> u8 {
    (match protocol {
        Protocol::Tcp => libc::IPPROTO_TCP,
        Protocol::Udp => libc::IPPROTO_UDP,
        Protocol::Sctp => libc::IPPROTO_SCTP,
    }) as u8
}

/// Compares the register with the name of an interface. The kernel pads a name with zeros, so a comparison with the
/// zeros tests the whole name, and one without them tests a prefix.
fn is_interface(interface: &Interface) -> Expressions {
    match interface {
        Interface::Named(name) => {
            let mut padded = name.as_bytes().to_vec();
            padded.resize(libc::IFNAMSIZ, 0);
            equals(&padded)
        }
        Interface::Prefixed(prefix) => equals(prefix.as_bytes()),
    }
}

fn in_network(network: Network, (ipv4_offset, ipv6_offset): (u32, u32)) -> Vec<Expressions> {
    let (protocol, offset, octets) = match network.address {
        IpAddr::V4(address) => (libc::NFPROTO_IPV4, ipv4_offset, address.octets().to_vec()),
        IpAddr::V6(address) => (libc::NFPROTO_IPV6, ipv6_offset, address.octets().to_vec()),
    };
    // The netmask: `length` ones from the left, cut to the size of the address.
    let bits = !u128::MAX.checked_shr(network.length.into()).unwrap_or(0);
    let mask: Vec<u8> = bits.to_be_bytes().into_iter().take(octets.len()).collect();
    let prefix: Vec<u8> = octets.iter().zip(&mask).map(|(octet, mask)| octet & mask).collect();
    let address = payload(libc::NFT_PAYLOAD_NETWORK_HEADER, offset, octets.len() as u32);
    family(protocol).into_iter().chain([address, and(&mask), equals(&prefix)]).collect()
}

/// The kernel compares bytes, so ports in network byte order are compared as numbers.
fn in_range(load: Expressions, range: &RangeInclusive<u16>) -> Vec<Expressions> {
    let first = range.start().to_be_bytes();
    let last = range.end().to_be_bytes();
    if first == last {
        return vec![load, equals(&first)];
    }
    vec![load, compare(Operator::GreatherThanEqual, &first), compare(Operator::LessThanEqual, &last)]
}

/// Tests whether the value that `load` reads has any of the bits of `flags`.
fn has_flag(load: Expressions, flags: u32) -> Vec<Expressions> {
    vec![load, and(&flags.to_ne_bytes()), compare(Operator::NotEqual, &[0; 4])]
}

fn family(protocol: i32) -> [Expressions; 2] {
    [meta(MetaKey::Nfproto), equals(&[protocol as u8])]
}

fn meta(key: MetaKey) -> Expressions {
    Expressions::Meta(vec![Meta::DestinationRegister(REGISTER), Meta::Key(key)])
}

fn payload(base: i32, offset: u32, length: u32) -> Expressions {
    Expressions::Payload(vec![
        Payload::DestinationRegister(REGISTER),
        Payload::Base(base.cast_unsigned()),
        Payload::Offset(offset),
        Payload::Len(length),
    ])
}

fn fib(flags: u32, result: u32) -> Expressions {
    let attributes =
        vec![number(NFTA_FIB_DREG, REGISTER.into()), number(NFTA_FIB_RESULT, result), number(NFTA_FIB_FLAGS, flags)];
    Expressions::Other { expression_type: "fib".to_owned(), attributes }
}

fn conntrack(key: i32, direction: Option<u8>) -> Expressions {
    let mut attributes = vec![number(NFTA_CT_DREG, REGISTER.into()), number(NFTA_CT_KEY, key.cast_unsigned())];
    attributes.extend(direction.map(|direction| DefaultNla::new(NFTA_CT_DIRECTION, vec![direction])));
    Expressions::Other { expression_type: "ct".to_owned(), attributes }
}

/// A netlink attribute with a big-endian number.
fn number(kind: u16, value: u32) -> DefaultNla {
    DefaultNla::new(kind, value.to_be_bytes().into())
}

/// Masks the register with `mask`.
fn and(mask: &[u8]) -> Expressions {
    Expressions::Bitwise(vec![
        Bitwise::SourceRegister(REGISTER),
        Bitwise::DestinationRegister(REGISTER),
        Bitwise::Length(mask.len() as u32),
        Bitwise::Mask(DataAttribute::Value(mask.to_vec())),
        Bitwise::Xor(DataAttribute::Value(vec![0; mask.len()])),
    ])
}

fn equals(value: &[u8]) -> Expressions {
    compare(Operator::Equal, value)
}

fn compare(operator: Operator, value: &[u8]) -> Expressions {
    let data = Cmp::Data(DataAttribute::Value(value.to_vec()));
    Expressions::Cmp(vec![Cmp::SourceRegister(REGISTER), Cmp::Op(operator), data])
}

fn verdict(verdict: Verdict) -> Vec<Expressions> {
    let code = |code: i32| VerdictAttribute::Code(nftables::Verdict::from(code.cast_unsigned()));
    let load =
        |register, data| Expressions::Immediate(vec![Immediate::DestinationRegister(register), Immediate::Data(data)]);
    let set_verdict = |attributes| vec![load(Register::Verdict, DataAttribute::Verdict(attributes))];
    let named = |name: &str, attributes| Expressions::Other { expression_type: name.to_owned(), attributes };

    match verdict {
        Verdict::Accept => set_verdict(vec![code(libc::NF_ACCEPT)]),
        Verdict::Drop => set_verdict(vec![code(libc::NF_DROP)]),
        Verdict::Goto(chain) => {
            set_verdict(vec![code(libc::NFT_GOTO), VerdictAttribute::Chain(chain_name(chain).to_owned())])
        }
        Verdict::Masquerade => vec![named("masq", Vec::new())],
        Verdict::Count => vec![named("counter", Vec::new())],
        Verdict::Untrack => vec![named("notrack", Vec::new())],
        Verdict::DnatToPort(port) => {
            let attributes = vec![
                number(NFTA_NAT_TYPE, libc::NFT_NAT_DNAT.cast_unsigned()),
                number(NFTA_NAT_FAMILY, libc::NFPROTO_INET.cast_unsigned()),
                number(NFTA_NAT_REG_PROTO_MIN, REGISTER.into()),
            ];
            vec![load(REGISTER, DataAttribute::Value(port.to_be_bytes().into())), named("nat", attributes)]
        }
    }
}
