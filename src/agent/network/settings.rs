//! `network:` of node.yaml: the addresses of the machine itself. `networking:` is the mesh.
//!
//! The section is parsed separately, so that an error elsewhere in the file does not cost the machine its address.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};

use serde::{Deserialize, Deserializer};
use serde_saphyr::Spanned;

use crate::agent::config::read;
use crate::agent::yaml::list;
use crate::mesh::peers::network;

/// The settings of one link.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LinkSettings {
    /// The link that the settings apply to.
    pub of: Selector,
    /// Its addresses with their prefix lengths; the link uses DHCP if there are none.
    pub addresses: Vec<(IpAddr, u8)>,
    /// The default routes, at most one for each family.
    pub gateways: Vec<IpAddr>,
    /// The VLAN to which the addresses belong.
    pub vlan: Option<u16>,
}

impl LinkSettings {
    /// Whether a network of the link's own addresses contains the gateway. A link-local address is on every link.
    pub fn reaches(&self, gateway: IpAddr) -> bool {
        let reached = |(own, prefix): &(IpAddr, u8)| {
            own.is_ipv4() == gateway.is_ipv4() && network(*own, *prefix) == network(gateway, *prefix)
        };
        matches!(gateway, IpAddr::V6(v6) if v6.is_unicast_link_local()) || self.addresses.iter().any(reached)
    }

    /// Whether the link may have an on-link gateway outside its subnets, as many hosting providers require. That needs
    /// an IPv4 /32, or any IPv6 address.
    fn allows_onlink_gateway(&self, gateway: IpAddr) -> bool {
        self.addresses
            .iter()
            .any(|(own, prefix)| own.is_ipv4() == gateway.is_ipv4() && (own.is_ipv6() || *prefix == 32))
    }
}

/// Selects a link.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Selector {
    /// The NIC that has carrier.
    #[default]
    WithCarrier,
    /// By its name.
    Name(String),
    /// By its MAC address.
    Mac([u8; 6]),
}

/// The parsed section `network:`.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Settings {
    /// The links with settings.
    pub links: Vec<LinkSettings>,
    /// The name servers. They override those from DHCP.
    pub dns: Vec<IpAddr>,
    /// The time servers. They override those from DHCP.
    pub ntp: Vec<String>,
}

/// The only section of node.yaml that is parsed here.
#[derive(Default, Deserialize)]
#[serde(default)]
struct NetworkOnly {
    network: Option<NetworkKeys>,
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
struct NetworkKeys {
    address: Option<Spanned<StringList>>,
    gateway: Option<Spanned<StringList>>,
    dns: Option<Spanned<StringList>>,
    vlan: Option<Spanned<u32>>,
    ntp: Option<Spanned<StringList>>,
    links: Option<BTreeMap<String, Option<LinkKeys>>>,
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
struct LinkKeys {
    address: Option<Spanned<StringList>>,
    gateway: Option<Spanned<StringList>>,
    dns: Option<Spanned<StringList>>,
    vlan: Option<Spanned<u32>>,
}

/// A list of strings, or a single string.
struct StringList(Vec<String>);

impl<'de> Deserialize<'de> for StringList {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<StringList, D::Error> {
        list(from).map(StringList)
    }
}

impl Settings {
    /// Parses the section from the text of node.yaml. Fails with every error and its line number.
    pub fn read(text: &str) -> Result<Settings, Vec<String>> {
        if text.trim().is_empty() {
            return Ok(Settings::default());
        }
        let Some(keys) = read::<NetworkOnly>(text).map_err(|cause| vec![cause])?.network else {
            return Ok(Settings::default());
        };
        let (mut settings, mut mistakes) = (Settings::default(), Vec::new());
        let NetworkKeys { address, gateway, dns, vlan, ntp, links } = keys;
        let with_carrier = LinkKeys { address, gateway, dns, vlan };
        for (name, keys) in links.unwrap_or_default() {
            match selector(&name) {
                Ok(of) => settings.add(of, keys.unwrap_or_default(), &mut mistakes),
                Err(cause) => {
                    let line = text.lines().position(|line| line.contains(&name)).map_or(1, |before| before + 1);
                    mistakes.push(format!("line {line}: links: {cause}"));
                }
            }
        }
        settings.add(Selector::WithCarrier, with_carrier, &mut mistakes);
        for (server, line) in texts(ntp.as_ref()) {
            match is_host(server) {
                true => settings.ntp.push(server.to_owned()),
                false => mistakes.push(format!("line {line}: ntp: {server:?} is neither a name nor an IP address")),
            }
        }
        if mistakes.is_empty() { Ok(settings) } else { Err(mistakes) }
    }

    /// Validates the keys of a link, and adds its settings.
    fn add(&mut self, of: Selector, keys: LinkKeys, mistakes: &mut Vec<String>) {
        let mut setting = LinkSettings { of, ..LinkSettings::default() };
        let mut wrong = |line: u64, key: &str, cause: String| mistakes.push(format!("line {line}: {key}: {cause}"));
        for (text, line) in texts(keys.address.as_ref()) {
            match address(text) {
                Ok(found) => setting.addresses.extend(found),
                Err(cause) => wrong(line, "address", cause),
            }
        }
        for (text, line) in texts(keys.gateway.as_ref()) {
            match gateway(text, &setting) {
                Ok(found) => setting.gateways.push(found),
                // The address was invalid, and is already reported.
                Err(_) if setting.addresses.is_empty() && keys.address.is_some() => {}
                Err(cause) => wrong(line, "gateway", cause),
            }
        }
        for (text, line) in texts(keys.dns.as_ref()) {
            match text.parse() {
                Ok(server) if self.dns.contains(&server) => {}
                Ok(server) => self.dns.push(server),
                Err(_) => wrong(line, "dns", format!("{text:?} is not an IP address")),
            }
        }
        if let Some(vlan) = keys.vlan {
            match u16::try_from(vlan.value) {
                Ok(id @ 1..=4094) => setting.vlan = Some(id),
                _ => wrong(vlan.referenced.line(), "vlan", format!("{} is not between 1 and 4094", vlan.value)),
            }
        }
        // A named link without an address uses DHCP, so it is listed too: that keeps it from getting the static address
        // of the NIC with carrier.
        if setting.of != Selector::WithCarrier || !setting.addresses.is_empty() || setting.vlan.is_some() {
            self.links.push(setting);
        }
    }
}

/// The strings of a key, each with its line number.
fn texts(key: Option<&Spanned<StringList>>) -> impl Iterator<Item = (&str, u64)> {
    key.into_iter().flat_map(|key| key.value.0.iter().map(|text| (text.as_str(), key.referenced.line())))
}

/// Whether `text` can be the name or the address of a host.
fn is_host(text: &str) -> bool {
    let fits = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '.' | '_');
    text.parse::<IpAddr>().is_ok() || !text.is_empty() && text.chars().all(fits)
}

/// Parses the name or the MAC address of a link.
fn selector(text: &str) -> Result<Selector, String> {
    if !text.contains(':') {
        return Ok(Selector::Name(text.to_owned()));
    }
    let parts: Vec<u8> = text.split(':').filter_map(|part| u8::from_str_radix(part, 16).ok()).collect();
    match <[u8; 6]>::try_from(parts) {
        Ok(mac) if text.len() == 17 => Ok(Selector::Mac(mac)),
        _ => Err(format!("{text:?} is neither the name of a link (eth0) nor its MAC address (52:54:00:12:34:56)")),
    }
}

/// Parses `ADDRESS/PREFIX`; `None` for the word `dhcp`.
fn address(text: &str) -> Result<Option<(IpAddr, u8)>, String> {
    if text.eq_ignore_ascii_case("dhcp") {
        return Ok(None);
    }
    let Some((address, prefix)) = text.split_once('/') else {
        return Err(match text.parse::<IpAddr>() {
            Ok(_) => format!(
                "{text} has no prefix: write {text}/24 if the netmask is 255.255.255.0, or /32 if it is 255.255.255.255"
            ),
            Err(_) => format!("{text:?} is not an address with a prefix, such as 192.168.1.10/24"),
        });
    };
    let no = || format!("{text:?} is not an address with a prefix, such as 192.168.1.10/24");
    let address: IpAddr = address.parse().map_err(|_| no())?;
    let max_prefix = if address.is_ipv4() { 32 } else { 128 };
    let length = prefix.parse().ok().or_else(|| netmask(prefix).filter(|_| address.is_ipv4()));
    let prefix = length.filter(|length| (1..=max_prefix).contains(length)).ok_or_else(no)?;
    if address.is_unspecified() || address.is_loopback() || address.is_multicast() {
        return Err(format!("{address} cannot be the address of a link"));
    }
    if let (IpAddr::V4(own), 1..=30) = (address, prefix) {
        let host = own.to_bits() & (u32::MAX >> prefix);
        if host == 0 || host == u32::MAX >> prefix {
            return Err(format!("{address} stands for the whole network {text}, and cannot be the address of a link"));
        }
    }
    Ok(Some((address, prefix)))
}

/// The prefix length of a netmask such as 255.255.255.0.
fn netmask(text: &str) -> Option<u8> {
    let bits = text.parse::<Ipv4Addr>().ok()?.to_bits();
    (bits.leading_ones() + bits.trailing_zeros() == 32).then(|| u8::try_from(bits.leading_ones()).ok())?
}

/// Parses a gateway of a link that has these addresses.
fn gateway(text: &str, of: &LinkSettings) -> Result<IpAddr, String> {
    let gateway: IpAddr = text.parse().map_err(|_| format!("{text:?} is not an IP address"))?;
    if of.addresses.is_empty() {
        return Err("it needs an address beside it; DHCP brings its own gateway".to_owned());
    }
    if of.addresses.iter().any(|(own, _)| *own == gateway) {
        return Err(format!("{gateway} is the address of this machine"));
    }
    if of.gateways.iter().any(|other| other.is_ipv4() == gateway.is_ipv4()) {
        return Err(format!("{gateway} is a second one"));
    }
    if !of.reaches(gateway) && !of.allows_onlink_gateway(gateway) {
        let (own, prefix) = of.addresses[0];
        return Err(format!("{gateway} is not in the network of {own}/{prefix}"));
    }
    Ok(gateway)
}

#[cfg(test)]
mod tests {
    use super::{LinkSettings, Selector, Settings};

    fn outcome(text: &str) -> String {
        Settings::read(text).map_or_else(|mistakes| mistakes.join("\n"), |settings| format!("{settings:?}"))
    }

    fn setting(of: Selector, address: &str, prefix: u8, gateway: &[&str], vlan: Option<u16>) -> LinkSettings {
        let gateways = gateway.iter().map(|text| text.parse().expect("a gateway")).collect();
        LinkSettings { of, addresses: vec![(address.parse().expect("an address"), prefix)], gateways, vlan }
    }

    #[test]
    fn a_single_interface_needs_no_name() {
        let read = Settings::read(
            "cluster:\n  auth_key: x\nnetwork:\n  address: 192.168.1.10/24\n  gateway: 192.168.1.1\n  dns: [1.1.1.1, 9.9.9.9]\n  ntp: pool.example.org\n",
        );
        let read = read.expect("settings");
        assert_eq!(read.links, [setting(Selector::WithCarrier, "192.168.1.10", 24, &["192.168.1.1"], None)]);
        assert_eq!(read.dns.iter().map(ToString::to_string).collect::<Vec<_>>(), ["1.1.1.1", "9.9.9.9"]);
        assert_eq!(read.ntp, ["pool.example.org"]);
    }

    #[test]
    fn the_examples_of_the_docs_are_good() {
        let page = include_str!("../../docs/guide/machines.md");
        let examples = page.split("```yaml\n").skip(1).filter_map(|rest| rest.split("```").next());
        let links: Vec<_> = examples.map(|text| Settings::read(text).expect("settings").links.len()).collect();
        assert_eq!(links, [1, 2, 1, 0]);
    }

    #[test]
    fn links_are_named_or_known_by_their_hardware_address() {
        let read = Settings::read(
            "network:\n  links:\n    eth0: {address: 10.0.0.7/8, vlan: 20}\n    52:54:00:99:00:0A:\n      address:\n        - fd00::7/64\n      \
             gateway: fe80::1\n    eth2: {address: dhcp}\n    eth3:\n",
        );
        let mac = Selector::Mac([0x52, 0x54, 0, 0x99, 0, 0x0a]);
        let expected = [
            setting(mac, "fd00::7", 64, &["fe80::1"], None),
            setting(Selector::Name("eth0".to_owned()), "10.0.0.7", 8, &[], Some(20)),
            LinkSettings { of: Selector::Name("eth2".to_owned()), ..LinkSettings::default() },
            LinkSettings { of: Selector::Name("eth3".to_owned()), ..LinkSettings::default() },
        ];
        assert_eq!(read.expect("settings").links, expected);
    }

    #[test]
    fn a_mistake_elsewhere_leaves_the_address() {
        for text in
            ["discovery: {bind_prot: 1}\nnetwork: {address: 10.0.0.7/8}", "network: {address: 10.0.0.7/8}\nroles: 7"]
        {
            assert_eq!(Settings::read(text).expect("settings").links.len(), 1, "{text}");
        }
        for text in ["", "# nothing\n", "network:\n", "network:\n  address:\n  links:\n", "discovery: {lan: true}\n"] {
            assert_eq!(Settings::read(text), Ok(Settings::default()), "{text}");
        }
    }

    #[test]
    fn the_gateway_of_a_rented_server_may_be_in_another_network() {
        for (address, gateway, prefix) in [
            ("203.0.113.7/32", "172.31.1.1", 32),
            ("203.0.113.7/255.255.255.255", "203.0.113.1", 32),
            ("2001:db8:1:46e::1/64", "2001:db8:1:4ff:ff:ff:ff:ff", 64),
        ] {
            let read = Settings::read(&format!("network:\n  address: {address}\n  gateway: {gateway}\n"));
            let (address, _) = address.split_once('/').expect("a prefix");
            let links = read.expect("settings").links;
            assert_eq!(links, [setting(Selector::WithCarrier, address, prefix, &[gateway], None)]);
            assert!(!links[0].reaches(links[0].gateways[0]));
        }
        assert_eq!(super::netmask("255.255.240.0"), Some(20));
        assert_eq!(super::netmask("255.0.255.0"), None);
    }

    #[test]
    fn each_mistake_has_its_line() {
        for (text, expected) in [
            (
                "address: 192.168.1.10",
                "line 2: address: 192.168.1.10 has no prefix: write 192.168.1.10/24 if the netmask is 255.255.255.0, or /32 if it is \
                 255.255.255.255",
            ),
            (
                "address: 192.168.1/24",
                "line 2: address: \"192.168.1/24\" is not an address with a prefix, such as 192.168.1.10/24",
            ),
            (
                "address: 192.168.1.10/33",
                "line 2: address: \"192.168.1.10/33\" is not an address with a prefix, such as 192.168.1.10/24",
            ),
            (
                "address: 192.168.1.0/24",
                "line 2: address: 192.168.1.0 stands for the whole network 192.168.1.0/24, and cannot be the address of a link",
            ),
            ("address: 127.0.0.1/8", "line 2: address: 127.0.0.1 cannot be the address of a link"),
            (
                "address: 10.0.0.7/24\n  gateway: 10.0.1.1",
                "line 3: gateway: 10.0.1.1 is not in the network of 10.0.0.7/24",
            ),
            ("address: 10.0.0.7/24\n  gateway: 10.0.0.7", "line 3: gateway: 10.0.0.7 is the address of this machine"),
            ("address: 10.0.0.7/24\n  gateway: [10.0.0.1, 10.0.0.2]", "line 3: gateway: 10.0.0.2 is a second one"),
            ("gateway: 10.0.0.1", "line 2: gateway: it needs an address beside it; DHCP brings its own gateway"),
            (
                "dns: router\n  vlan: 5000",
                "line 2: dns: \"router\" is not an IP address\nline 3: vlan: 5000 is not between 1 and 4094",
            ),
            (
                "links: {\"52:54\": {vlan: 1}}",
                "line 2: links: \"52:54\" is neither the name of a link (eth0) nor its MAC address (52:54:00:12:34:56)",
            ),
            (
                "adress: 10.0.0.7/24",
                "line 2, column 3: unknown field `adress`, expected one of address, gateway, dns, vlan, ntp, links",
            ),
        ] {
            assert_eq!(outcome(&format!("network:\n  {text}\n")), expected);
        }
    }
}
