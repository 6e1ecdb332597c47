//! The second mesh address of a node: a unique local IPv6 address (RFC 4193). It is derived from the subnet and the
//! node's id, so no server has to assign it, and no two nodes have the same.

use std::net::Ipv6Addr;

pub use crate::address::ula_network as network;
use crate::address::{Subnet, hash64};
use crate::identity::NodeId;

/// The length of the mesh's IPv6 network in bits.
pub const PREFIX_LENGTH: u8 = 64;

/// IPv6 needs interfaces with at least this MTU (RFC 8200).
pub const MIN_MTU: u32 = 1280;

/// The label that is hashed before the node id, for the host part.
const HOST_LABEL: &str = "clusteros-init mesh ula host 1\0";

/// The address of `id` in [`network`]: its last 64 bits are the first 64 bits of the SHA-256 of `HOST_LABEL` followed
/// by the id.
pub fn address(id: &NodeId, subnet: Subnet) -> Ipv6Addr {
    Ipv6Addr::from_bits(network(subnet).to_bits() | u128::from(hash64(HOST_LABEL, id.as_str())))
}

#[cfg(test)]
mod tests {
    use super::{address, network};
    use crate::address::Subnet;
    use crate::identity::Identity;
    use std::collections::BTreeSet;

    #[test]
    fn the_network_follows_from_the_subnet_alone_and_is_unique_local() {
        let other: Subnet = "10.99.0.0/16".parse().unwrap();
        assert_eq!(network(Subnet::DEFAULT).to_string(), "fde2:1b26:8c8::");
        assert_eq!(network(other).to_string(), "fdd2:b9f:ba55::");
        assert!(network(other).is_unique_local());
    }

    #[test]
    fn the_address_follows_from_the_node_id() {
        let id = |seed| Identity::from_seed(&[seed; 32]).node_id().clone();
        assert_eq!(address(&id(0), Subnet::DEFAULT).to_string(), "fde2:1b26:8c8:0:6674:3ac4:5e71:2d66");
        assert_eq!(address(&id(1), Subnet::DEFAULT).to_string(), "fde2:1b26:8c8:0:3b2d:f4f7:15fb:4474");
        let all: BTreeSet<_> = (0..=255).map(|seed| address(&id(seed), Subnet::DEFAULT)).collect();
        assert_eq!(all.len(), 256);
        assert!(all.iter().all(|one| Subnet::DEFAULT.contains((*one).into())));
        assert!(!"10.99.0.0/16".parse::<Subnet>().unwrap().contains(address(&id(0), Subnet::DEFAULT).into()));
    }
}
