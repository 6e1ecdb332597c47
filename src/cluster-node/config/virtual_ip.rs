//! `virtual_ip:`, in both of its [forms](crate::forms).

use std::net::{IpAddr, Ipv4Addr};

use crate::network::Settings;
use crate::reader::{Field, Fields};
use crate::{Invalid, capabilities};

/// The name of the key, at the top level and below `roles.capabilities`.
pub(crate) const KEY: &str = "virtual_ip";

pub(crate) fn parse(text: &str) -> Result<Ipv4Addr, Invalid> {
    let cause = match text.parse() {
        // The first octet excludes 0.0.0.0/8, loopback, multicast and the reserved range.
        Ok(IpAddr::V4(address)) if matches!(address.octets(), [1..=126 | 128..=223, ..]) => return Ok(address),
        Ok(IpAddr::V4(_)) => "not an address that a host of a LAN can have",
        Ok(IpAddr::V6(_)) => "IPv6 is not supported",
        Err(_) if text.contains('/') => "the address takes no prefix length",
        Err(_) => "not an IPv4 address",
    };
    Err(Invalid::new(cause, "write a free address of the nodes' LAN, such as 192.168.1.50"))
}

/// The stored form, below the section `roles`.
pub(crate) fn stored<'a>(roles: &Field<'a>) -> Field<'a> {
    capabilities::setting(roles, KEY, |field| field.scalar().is_some_and(|text| parse(text).is_ok()))
}

/// The field that sets the address.
pub(crate) fn field<'a>(sections: &Fields<'a>) -> Field<'a> {
    capabilities::written(sections, KEY, stored)
}

/// The mistake of an address that the section `network` shows to be taken.
pub(crate) fn network_conflict(address: Ipv4Addr, network: &Settings) -> Option<Invalid> {
    let own_addresses = || network.links.iter().flat_map(|link| &link.addresses);
    let cause = if own_addresses().any(|(own, _)| *own == address) {
        "this node's own address"
    } else if network.links.iter().any(|link| link.gateways.contains(&address.into())) {
        "the gateway"
    } else if own_addresses().any(|(own, prefix)| is_boundary(address, *own, *prefix)) {
        "the network or broadcast address of the LAN"
    } else {
        return None;
    };
    Some(Invalid::new(format!("{address} is {cause}"), "write a free address of the nodes' LAN"))
}

/// Whether `address` is the network address or the broadcast address of `own/prefix`.
fn is_boundary(address: Ipv4Addr, own: IpAddr, prefix: u8) -> bool {
    match own {
        IpAddr::V4(own) if prefix < 31 => {
            let host_mask = u32::MAX >> prefix;
            let network = own.to_bits() & !host_mask;
            let broadcast = own.to_bits() | host_mask;
            [network, broadcast].contains(&address.to_bits())
        }
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use crate::{NodeYaml, joined};

    #[test]
    fn an_unusable_address_is_a_mistake() {
        let cases = [
            ("192.168.1.50/24", "no prefix length"),
            ("fd00::5", "IPv6"),
            ("api.example", "not an IPv4 address"),
            ("127.0.0.1", "host of a LAN"),
            ("224.0.0.1", "host of a LAN"),
            ("[192.168.1.50]", "not a text"),
            ("10.42.0.5", "in the mesh"),
            ("192.168.1.5\nnetwork: {address: 192.168.1.5/24}", "own address"),
            ("192.168.1.1\nnetwork: {address: 192.168.1.5/24, gateway: 192.168.1.1}", "the gateway"),
            ("192.168.1.255\nnetwork: {address: 192.168.1.5/24}", "broadcast"),
            ("192.168.1.5\ndiscovery: {advertise: 192.168.1.5}", "own address"),
            ("192.168.1.5\nnetworking: {endpoints: ['192.168.1.5:51820']}", "own address"),
        ];

        for (text, cause) in cases {
            let said = joined(&NodeYaml::parse(format!("virtual_ip: {text}\n").as_bytes()).mistakes);
            assert!(said.starts_with("line 1: virtual_ip: "), "{text}: {said}");
            assert!(said.contains(cause), "{text}: {said}");
        }
    }
}
