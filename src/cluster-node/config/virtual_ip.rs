//! `virtual_ip:`, and its stored form.
//!
//! 0.1.0b and 0.1.0c refuse an unknown top-level key, and accept any key below `roles.capabilities`. A node can be
//! rolled back at any time, so `node-agent init` moves the setting there, and a machine does so on its partition.

use std::net::{IpAddr, Ipv4Addr};

use serde_json::Value;
use zeroize::Zeroizing;

use crate::network::Settings;
use crate::reader::{Field, Fields};
use crate::{Invalid, capabilities, comments, tree};

/// The name of the key, at the top level and below `roles.capabilities`.
pub(crate) const KEY: &str = "virtual_ip";
/// The top-level keys that are stored below `roles.capabilities`.
pub const MOVED_KEYS: &[&str] = &[KEY, "alerts", "upgrade", "backup", "time_zone", "k3s_version"];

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

/// The file with each of the [`MOVED_KEYS`] moved below `roles.capabilities`; `None` if it has no such key, or a syntax
/// error. A section keeps the stored keys that it does not have itself, and the comments stay.
pub fn stored_form(content: &[u8]) -> Option<Zeroizing<Vec<u8>>> {
    let moved = tree::edit(content, |sections| {
        for key in MOVED_KEYS {
            let Some(mut value) = sections.remove(*key).filter(|value| !value.is_null()) else { continue };
            let map_or_empty = |value: Option<&Value>| value.and_then(Value::as_object).cloned().unwrap_or_default();
            let mut roles = map_or_empty(sections.get("roles"));
            let mut capabilities = map_or_empty(roles.get("capabilities"));
            if let Value::Object(section) = value {
                let mut merged = map_or_empty(capabilities.get(*key));
                merged.extend(section.into_iter().filter(|(_, setting)| !setting.is_null()));
                value = Value::Object(merged);
            }
            capabilities.insert((*key).to_owned(), value);
            roles.insert("capabilities".to_owned(), capabilities.into());
            sections.insert("roles".to_owned(), roles.into());
        }
    });

    let moved = Zeroizing::new(moved.ok()?);
    if moved.as_slice() == content {
        return None;
    }
    Some(comments::keep(content, &moved))
}

#[cfg(test)]
mod tests {
    use super::stored_form;
    use crate::{NodeYaml, joined, tree};

    #[test]
    fn the_stored_form_means_the_same_and_keeps_the_other_sections() {
        let rest = "# my name\ndiscovery:\n  node_name: 007 # Bond\n";
        for start in [
            "virtual_ip: 192.168.1.50\n",
            "virtual_ip: '192.168.1.50'\r\nroles:\r\n",
            "roles: {k3s: true, capabilities: {ephemeral: true, virtual_ip: 192.168.1.9}}\nvirtual_ip: 192.168.1.50\n",
            "roles: {capabilities: {virtual_ip: 192.168.1.50}}\nvirtual_ip:\n",
        ] {
            let written = format!("{start}{rest}");
            let stored = stored_form(written.as_bytes()).expect("a change");
            let before = NodeYaml::parse(written.as_bytes());
            let after = NodeYaml::parse(&stored);

            assert!(before.config == after.config, "{start}");
            assert_eq!(after.mistakes, [], "{start}");
            assert_eq!(after.warnings, [], "{start}");
            assert_eq!(after.config.roles.virtual_ip(), Some([192, 168, 1, 50].into()));
            assert!(String::from_utf8_lossy(&stored).contains(rest), "{start}");
            assert_eq!(tree::parse(&stored).expect("YAML").get("virtual_ip"), None);
            assert!(stored_form(&stored).is_none());
        }
    }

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
