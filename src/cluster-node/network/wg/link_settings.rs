//! The settings of this node's interface, from its configuration and its identity.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use zeroize::Zeroizing;

use super::Link;
use mesh::peers::WgKey;
use node::state::host_address;
use node::{Node, underlay};

/// The MTU of the mesh interface, unless the underlay's is small. With WireGuard's overhead a packet fits into 1500
/// bytes, also over IPv6.
const DEFAULT_MTU: u32 = 1420;

/// Bytes that WireGuard adds to a packet, over IPv6.
const OVERHEAD_BYTES: u32 = 80;

/// The largest MTU in user space. Peers with older programs have buffers of 4096 bytes, 32 of them for WireGuard, and
/// lose larger packets.
pub(super) const MAX_USERSPACE_MTU: u32 = 4064;

/// Every IPv4 host must accept packets of this size (RFC 791).
const MIN_MTU: u32 = 576;

/// The settings of this node's interface.
#[derive(Clone)]
pub struct Settings {
    pub interface: String,
    /// The private key; it is clamped before it is used.
    pub private_key: Zeroizing<[u8; 32]>,
    /// The UDP port; 0 lets the kernel choose.
    pub port: u16,
    /// The address of this node in the mesh.
    pub address: Ipv4Addr,
    /// The prefix length of the mesh.
    pub prefix: u8,
    /// The IPv6 address of this node in the mesh; `None` if it gets none.
    pub ula: Option<Ipv6Addr>,
    /// The MTU in bytes; `None` to derive it from the underlay interface.
    pub mtu: Option<u32>,
    /// The interface that carries the tunnels; `None` if there is none yet.
    pub underlay: Option<String>,
    /// The id of this node, which marks the interface as ours.
    pub node_id: String,
}

impl Settings {
    /// The settings of this node. Without an MTU in the configuration, it follows from the underlay interface.
    pub fn of(node: &Node) -> Settings {
        let networking = &node.config.networking;
        Settings {
            interface: networking.interface.clone(),
            private_key: node.identity.wireguard_secret(),
            port: networking.listen_port,
            address: node.address,
            prefix: node.subnet.length(),
            ula: node.ula(),
            mtu: networking.mtu,
            underlay: underlay_link(node),
            node_id: node.identity.node_id().to_string(),
        }
    }

    /// The private key, clamped as the kernel stores it. The kernel would treat an unclamped key as a new one each
    /// time, and drop all sessions.
    pub(super) fn clamped(&self) -> Zeroizing<[u8; 32]> {
        let mut key = self.private_key.clone();
        key[0] &= 0b1111_1000;
        key[31] &= 0b0111_1111;
        key[31] |= 0b0100_0000;
        key
    }

    pub(super) fn public_key(&self) -> WgKey {
        let secret = x25519_dalek::StaticSecret::from(*self.clamped());
        WgKey(x25519_dalek::PublicKey::from(&secret).to_bytes())
    }

    /// The alias that marks the interface as this node's.
    pub(super) fn mark(&self) -> String {
        format!("clusteros:{}", self.node_id)
    }

    /// The alias that `--down` sets before it deletes the interface. At this alias the process that serves the
    /// interface in user space exits. The alias also tells `node-agent start` that the interface is not to be
    /// recreated.
    pub fn removal_mark(&self) -> String {
        format!("clusteros:{} down", self.node_id)
    }

    /// Whether the interface has our mark.
    pub(super) fn marked(&self, link: &Link) -> bool {
        link.alias == Some(self.mark()) || link.alias == Some(self.removal_mark())
    }
}

/// The MTU of the mesh's interface, from that of the underlay interface.
pub(super) fn mtu(below: Option<u32>) -> u32 {
    below.map_or(DEFAULT_MTU, |below| below.saturating_sub(OVERHEAD_BYTES).clamp(MIN_MTU, DEFAULT_MTU))
}

/// The interface that carries the tunnels: the one with the address that this node announces. If this host does not
/// have that address, it is the interface with the source address of the host's routes. `None` if there is none yet.
fn underlay_link(node: &Node) -> Option<String> {
    let addresses = underlay::addresses();
    let interface_with =
        |own: IpAddr| addresses.iter().find(|(_, address)| *address == own).map(|(name, _)| name.clone());

    if let Some(announced) = host_address::reachable(&node.config, node.subnet)
        && let Some(name) = interface_with(announced)
    {
        return Some(name);
    }
    let route_source = underlay::announced(&[], &node.config.networking.interface, node.subnet)?;
    interface_with(route_source)
}

#[cfg(test)]
mod tests {
    use super::mtu;

    #[test]
    fn the_mtu_is_that_of_the_underlay_minus_the_overhead_within_limits() {
        // Each case has the MTU of the underlay, and that of the mesh's interface.
        let cases = [(None, 1420), (Some(1500), 1420), (Some(1460), 1380), (Some(1450), 1370), (Some(1280), 1200)];
        for (below, inside) in cases {
            assert_eq!(mtu(below), inside, "{below:?}");
        }
        assert_eq!(mtu(Some(9000)), 1420, "all nodes should agree");
        assert_eq!(mtu(Some(68)), 576);
    }
}
