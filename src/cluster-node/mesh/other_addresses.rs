//! The tag with the addresses that a host has besides the advertised one: those of further interfaces, floating ones,
//! and those of the other IP version.
//!
//! The tag is not signed, so it can be shortened or left out when the other tags need the space, and older nodes ignore
//! it. A peer uses such an address only after the node has answered a WireGuard handshake there.

use std::net::IpAddr;

use crate::Subnet;
use crate::record::{Tags, fits};

/// The name of the tag. Its value is a list of addresses, separated by commas.
pub const TAG: &str = "alt";

const MAX_ADDRESSES: usize = 8;

/// Adds as many of `addresses` to `tags` as fit. The first of each IP version has precedence over the others.
pub fn add(tags: &mut Tags, addresses: &[IpAddr]) {
    let mut ordered = addresses.to_vec();
    // `false` sorts first, and the sort is stable: the first address of each IP version moves to the front.
    ordered.sort_by_key(|address| {
        let first_of_version = addresses.iter().find(|first| first.is_ipv4() == address.is_ipv4());
        first_of_version != Some(address)
    });
    let mut list: Option<String> = None;
    for address in ordered.iter().take(MAX_ADDRESSES) {
        let longer = match &list {
            Some(list) => format!("{list},{address}"),
            None => address.to_string(),
        };
        if fits(tags, TAG, &longer) {
            list = Some(longer);
        }
    }
    if let Some(list) = list {
        tags.insert(TAG.to_owned(), list);
    }
}

/// The addresses in `tags` that can be endpoints for the mesh with this `subnet`.
pub fn read(tags: &Tags, subnet: Subnet) -> Vec<IpAddr> {
    let listed = tags.get(TAG).into_iter().flat_map(|list| list.split(',')).take(MAX_ADDRESSES);
    let parsed = listed.filter_map(|text| Some(text.parse::<IpAddr>().ok()?.to_canonical()));
    parsed.filter(|address| reachable(address) && !subnet.contains(*address)).collect()
}

/// Whether the address can be reached from other hosts: not loopback, link-local, multicast or unspecified.
pub fn reachable(address: &IpAddr) -> bool {
    let is_link_local = match address {
        IpAddr::V4(v4) => v4.is_link_local(),
        IpAddr::V6(v6) => v6.is_unicast_link_local(),
    };
    !is_link_local && !address.is_unspecified() && !address.is_loopback() && !address.is_multicast()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_ip_versions_are_announced_as_far_as_there_is_space() {
        let addresses = ["10.1.0.1", "10.2.0.1", "2001:db8::1"].map(|text| text.parse().unwrap());
        // Each row has the bytes that another tag uses, and the list that still fits.
        for (used, list) in
            [(0, Some("10.1.0.1,2001:db8::1,10.2.0.1")), (475, Some("10.1.0.1,2001:db8::1")), (495, None)]
        {
            let mut tags = Tags::from([("x".to_owned(), "x".repeat(used))]);
            add(&mut tags, &addresses);
            assert_eq!(tags.get(TAG).map(String::as_str), list);
        }
    }

    #[test]
    fn unusable_addresses_are_skipped() {
        let tags = Tags::from([(TAG.to_owned(), "x,,127.0.0.1,fe80::1,::ffff:10.42.0.1,10.1.0.1".to_owned())]);
        assert_eq!(read(&tags, Subnet::DEFAULT), [IpAddr::from([10, 1, 0, 1])]);
    }
}
