//! Addresses, routes and domains as a network offers them, and which of them are usable.

use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use mesh::peers::network;

/// An address and a prefix length.
pub type Prefix = (IpAddr, u8);

/// A route that `node.yaml` or a lease asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct NextHop {
    /// The destination network.
    pub to: Prefix,
    /// The gateway; `None` if the destination is directly reachable.
    pub via: Option<IpAddr>,
}

/// Whether the network `outer` contains the whole network `inner`.
pub(crate) fn contains(outer: Prefix, inner: Prefix) -> bool {
    let (outer_address, outer_length) = outer;
    let (inner_address, inner_length) = inner;
    if outer_length > inner_length {
        return false;
    }

    let Some(outer_network) = network(outer_address, outer_length) else { return false };
    network(inner_address, outer_length) == Some(outer_network)
}

/// Whether `text` is a domain name. Only such a text from the network may be written into `resolv.conf`.
pub(crate) fn is_domain(text: &str) -> bool {
    let fits = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_');
    let is_label = |label: &str| (1..=63).contains(&label.len()) && label.bytes().all(fits);
    text.len() <= 253 && text.split('.').all(is_label)
}

/// Whether another host can have this address.
pub(crate) fn is_unicast(address: IpAddr) -> bool {
    let is_broadcast = matches!(address, IpAddr::V4(v4) if v4.is_broadcast());
    !(address.is_unspecified() || address.is_loopback() || address.is_multicast() || is_broadcast)
}
