//! The mesh address of a node. It is computed from the node's id, so no server has to assign it.

use std::collections::BTreeSet;
use std::fmt::{self, Display, Formatter};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::str::FromStr;

use ipnetwork::IpNetwork;
use sha2::{Digest, Sha256};

use crate::identity::NodeId;

/// The IPv4 network of the mesh.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Subnet {
    network: u32,
    length: u8,
}

impl Subnet {
    /// The subnet of ClusterOS: 10.42.0.0/16.
    pub const DEFAULT: Subnet = Subnet { network: u32::from_be_bytes([10, 42, 0, 0]), length: 16 };

    /// The first address.
    pub fn network(self) -> Ipv4Addr {
        Ipv4Addr::from_bits(self.network)
    }

    /// The length of the prefix in bits, 1 to 30.
    pub fn length(self) -> u8 {
        self.length
    }

    /// Whether `address` is inside, also when written as an IPv4-mapped IPv6 address, or in the mesh's IPv6 network.
    pub fn contains(self, address: IpAddr) -> bool {
        match address.to_canonical() {
            IpAddr::V4(address) => (address.to_bits() & self.mask()) == (self.network & self.mask()),
            IpAddr::V6(address) => (address.to_bits() >> 64) == (ula_network(self).to_bits() >> 64),
        }
    }

    /// Whether a node may have `address`: inside, and neither the network's own address nor its broadcast address.
    pub fn is_host_address(self, address: Ipv4Addr) -> bool {
        let host = address.to_bits() & !self.mask();
        self.contains(IpAddr::V4(address)) && host != 0 && host != !self.mask()
    }

    fn mask(self) -> u32 {
        u32::MAX << (32 - u32::from(self.length))
    }
}

impl Display for Subnet {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.network(), self.length)
    }
}

/// Text that is not a subnet for a mesh.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NotASubnet;

impl Display for NotASubnet {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        f.write_str("not an IPv4 network such as 10.42.0.0/16 (with a prefix of 1 to 30 bits, and no host bits set)")
    }
}

impl std::error::Error for NotASubnet {}

impl FromStr for Subnet {
    type Err = NotASubnet;

    fn from_str(text: &str) -> Result<Subnet, NotASubnet> {
        let Some((IpAddr::V4(network), length @ 1..=30)) = parse_cidr(text) else { return Err(NotASubnet) };
        let subnet = Subnet { network: network.to_bits(), length };
        if subnet.network & !subnet.mask() != 0 {
            return Err(NotASubnet);
        }
        Ok(subnet)
    }
}

/// Parses `ADDRESS/LENGTH`, and keeps the host bits. Unlike `ipnetwork`, it refuses a netmask and a bare address.
pub fn parse_cidr(text: &str) -> Option<(IpAddr, u8)> {
    let (_, length) = text.split_once('/')?;
    if length.contains('.') {
        return None;
    }
    let cidr: IpNetwork = text.parse().ok()?;
    Some((cidr.ip(), cidr.prefix()))
}

/// The address of `id` in `subnet`. Attempt 0 is ClusterOS's formula: the first four bytes of the id's SHA-256,
/// big-endian, modulo the number of hosts, plus 1. Attempt n hashes the id followed by `/n`; it is used when the
/// address of attempt n - 1 belongs to another node.
pub fn address(id: &NodeId, subnet: Subnet, attempt: u32) -> Ipv4Addr {
    let mut hash = Sha256::new();
    hash.update(id.as_str());
    if attempt > 0 {
        hash.update(format!("/{attempt}"));
    }
    let digest: [u8; 32] = hash.finalize().into();
    let first = u32::from_be_bytes([digest[0], digest[1], digest[2], digest[3]]);
    // The number of host addresses: all but the network's own address and the broadcast address.
    let hosts = !subnet.mask() - 1;
    Ipv4Addr::from_bits(subnet.network + first % hosts + 1)
}

/// Maximum number of addresses that a node tries after a conflict. If all are taken, the subnet counts as full.
pub const MAX_ATTEMPTS: usize = 1000;

/// The next attempt of `id` whose address is not in `taken`, after the address of `attempt` was lost to another node.
/// `None` if the subnet is full.
pub fn next(id: &NodeId, subnet: Subnet, attempt: u32, taken: &BTreeSet<Ipv4Addr>) -> Option<(u32, Ipv4Addr)> {
    let later = (attempt.saturating_add(1)..).take(MAX_ATTEMPTS);
    later.map(|attempt| (attempt, address(id, subnet, attempt))).find(|(_, address)| !taken.contains(address))
}

/// The label that is hashed before the subnet, for the network part of an IPv6 address.
const NETWORK_LABEL: &str = "clusteros-init mesh ula network 1\0";

/// The mesh's IPv6 network, a /64: `fd`, 40 bits of the SHA-256 of the subnet's text, and 16 zeros. It does not depend
/// on the cluster's key, so a change of the key leaves the network as it is.
pub fn ula_network(subnet: Subnet) -> Ipv6Addr {
    // The upper 40 of the 64 bits are the global id of RFC 4193.
    let global_id = hash64(NETWORK_LABEL, &subnet.to_string()) >> 24;
    let first_48_bits = (0xfd << 40) | global_id;
    Ipv6Addr::from_bits(u128::from(first_48_bits) << (128 - 48))
}

/// The first 64 bits of the SHA-256 of both texts.
pub(super) fn hash64(label: &str, text: &str) -> u64 {
    let mut hash = Sha256::new();
    hash.update(label);
    hash.update(text);
    let digest: [u8; 32] = hash.finalize().into();
    digest.iter().take(8).fold(0, |bits, byte| bits << 8 | u64::from(*byte))
}

#[cfg(test)]
mod tests {
    use super::{Subnet, address, next};
    use crate::identity::Identity;

    #[test]
    fn subnets_are_read_strictly() {
        for text in ["10.42.0.0/16", "10.0.0.0/8", "192.168.7.0/30", "128.0.0.0/1"] {
            assert_eq!(text.parse::<Subnet>().unwrap().to_string(), text);
        }
        for text in ["", "10.42.0.0", "10.42.0.1/16", "10.42.0.0/0", "10.42.0.0/31", "10.42.0.0/33", "fd00::/8", "a/b"]
        {
            assert!(text.parse::<Subnet>().is_err(), "{text}");
        }
    }

    #[test]
    fn a_subnet_knows_its_hosts() {
        let subnet = Subnet::DEFAULT;
        assert!(subnet.contains("10.42.255.255".parse().unwrap()));
        assert!(subnet.contains("::ffff:10.42.0.1".parse().unwrap()));
        assert!(!subnet.contains("10.43.0.1".parse().unwrap()));
        assert!(!subnet.contains("fd00::1".parse().unwrap()));
        assert!(subnet.is_host_address("10.42.0.1".parse().unwrap()));
        for text in ["10.42.0.0", "10.42.255.255", "10.41.0.1"] {
            assert!(!subnet.is_host_address(text.parse().unwrap()), "{text}");
        }
    }

    #[test]
    fn attempts_give_different_host_addresses_of_the_subnet() {
        let small: Subnet = "10.9.8.4/30".parse().unwrap();
        for seed in 0..50 {
            let identity = Identity::from_seed(&[seed; 32]);
            for attempt in 0..20 {
                assert!(small.is_host_address(address(identity.node_id(), small, attempt)));
                assert!(Subnet::DEFAULT.is_host_address(address(identity.node_id(), Subnet::DEFAULT, attempt)));
            }
            let first = address(identity.node_id(), Subnet::DEFAULT, 0);
            assert_ne!(first, address(identity.node_id(), Subnet::DEFAULT, 1));
        }
    }

    #[test]
    fn a_move_goes_to_the_next_address_that_is_free() {
        let identity = Identity::from_seed(&[1; 32]);
        let small: Subnet = "10.9.8.0/29".parse().unwrap();
        let id = identity.node_id();

        let second = (1, address(id, small, 1));
        assert_eq!(next(id, small, 0, &[].into()), Some(second));

        let (attempt, third) = next(id, small, 0, &[second.1].into()).unwrap();
        assert!(attempt > 1, "{attempt}");
        assert_eq!(third, address(id, small, attempt));
        assert_ne!(third, second.1);

        let all = (1..7).map(|host| [10, 9, 8, host].into()).collect();
        assert_eq!(next(id, small, 0, &all), None);
    }
}
