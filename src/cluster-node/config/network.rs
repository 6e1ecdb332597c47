//! `network:` of node.yaml: the addresses of the machine itself. `networking:` is the mesh.

use std::net::IpAddr;

use ipnetwork::IpNetwork;

use crate::reader::{Field, Fields, Reader};
use crate::{Invalid, value};
use mesh::peers::network;

/// The smallest MTU of an interface with IPv6 (RFC 8200). Below it the kernel removes the interface's IPv6 addresses.
const MIN_IPV6_MTU: u32 = 1280;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LinkSettings {
    /// The interface that the settings apply to.
    pub of: Selector,
    /// Its addresses with their prefix lengths; the interface uses DHCP if there are none.
    pub addresses: Vec<(IpAddr, u8)>,
    /// Whether it has `address: none`, and so does not use DHCP either.
    pub is_unnumbered: bool,
    /// The default routes, at most one for each family.
    pub gateways: Vec<IpAddr>,
    /// The VLAN to which the addresses belong.
    pub vlan: Option<u16>,
    /// The MTU; it overrides that of DHCP.
    pub mtu: Option<u32>,
    /// Routes besides the default ones, for an interface with DHCP too.
    pub routes: Vec<Route>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Route {
    /// The destination network, without host bits, and its prefix length.
    pub to: (IpAddr, u8),
    /// The router, of the same family; `None` if the destination is directly reachable.
    pub via: Option<IpAddr>,
}

impl LinkSettings {
    /// Whether a network of the interface's own addresses contains the gateway. A link-local address is on every
    /// interface.
    pub fn reaches(&self, gateway: IpAddr) -> bool {
        if matches!(gateway, IpAddr::V6(v6) if v6.is_unicast_link_local()) {
            return true;
        }

        let mut of_family = self.addresses.iter().filter(|(own, _)| own.is_ipv4() == gateway.is_ipv4());
        of_family.any(|(own, prefix)| network(*own, *prefix) == network(gateway, *prefix))
    }

    /// Whether the interface may have an on-link gateway outside its subnets, as many hosting providers require. That
    /// needs an IPv4 /32, any IPv6 address, or a route without a router to the gateway.
    fn allows_onlink_gateway(&self, gateway: IpAddr) -> bool {
        let is_routed =
            self.routes.iter().any(|route| route.via.is_none() && network(gateway, route.to.1) == Some(route.to));
        let mut of_family = self.addresses.iter().filter(|(own, _)| own.is_ipv4() == gateway.is_ipv4());
        of_family.any(|(own, prefix)| own.is_ipv6() || *prefix == 32 || is_routed)
    }
}

/// Selects an interface.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Selector {
    /// The NIC that has carrier.
    #[default]
    WithCarrier,
    Name(String),
    Mac([u8; 6]),
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Settings {
    pub links: Vec<LinkSettings>,
    /// The name servers. They override those from DHCP.
    pub dns: Vec<IpAddr>,
    /// The time servers. They override those from DHCP.
    pub ntp: Vec<String>,
}

impl Settings {
    /// Returns the default if the section has a mistake: a part of it could leave the machine without a route.
    pub(super) fn read(reader: &mut Reader, section: &Field) -> Settings {
        let mut settings = Settings::default();
        let before = reader.count();
        let keys = reader.fields(
            section,
            &["address", "gateway", "dns", "vlan", "mtu", "routes", "ntp", "links", "proxy", "no_proxy"],
        );

        let links = keys.get("links");
        let mut names: Vec<&str> = reader.map(&links).iter().map(|entry| entry.key.as_str()).collect();
        names.sort_unstable();
        for name in names {
            let link = links.child(name);
            let keys = reader.fields(&link, &["address", "gateway", "dns", "vlan", "mtu", "routes"]);
            if let Some(of) = reader.check(&Field { line: link.line, ..links.clone() }, selector(name)) {
                settings.add(reader, of, &keys);
            }
        }

        settings.add(reader, Selector::WithCarrier, &keys);
        settings.ntp = reader.list(&keys.get("ntp"), time_server);

        if reader.count() == before { settings } else { Settings::default() }
    }

    /// Validates the keys of an interface, and adds its settings.
    fn add(&mut self, reader: &mut Reader, of: Selector, keys: &Fields) {
        let mut link = LinkSettings { of, ..LinkSettings::default() };
        let before = reader.count();
        link.is_unnumbered = keys.get("address").scalar().is_some_and(|text| text.eq_ignore_ascii_case("none"));
        if !link.is_unnumbered {
            link.addresses = reader.list(&keys.get("address"), address).into_iter().flatten().collect();
        }
        let is_address_valid = reader.count() == before;

        for item in keys.get("routes").items() {
            if let Some(parsed) = route(reader, &item, &link) {
                link.routes.push(parsed);
            }
        }
        // The gateway is skipped if the address is invalid, because it cannot be checked then. It is also skipped
        // beside `address: dhcp`, where it has no effect.
        let is_dhcp_or_none = link.addresses.is_empty() && keys.get("address").node.is_some();
        if is_address_valid && !is_dhcp_or_none {
            // Each gateway is stored at once, because the next one is checked against it.
            reader.list(&keys.get("gateway"), |text| {
                let address = gateway(text, &link)?;
                link.gateways.push(address);
                Ok(())
            });
        }

        for server in reader.list(&keys.get("dns"), value::ip) {
            if !self.dns.contains(&server) {
                self.dns.push(server);
            }
        }

        link.vlan = reader.number(&keys.get("vlan"), |id| value::within(id, 1..=4094));
        link.mtu = reader.number(&keys.get("mtu"), |mtu| link_mtu(mtu, &link));

        // A named interface without an address uses DHCP, and is listed too. Otherwise it could get the static address
        // that is meant for the NIC with carrier.
        if link != LinkSettings::default() {
            self.links.push(link);
        }
    }
}

fn link_mtu(number: u64, link: &LinkSettings) -> Result<u32, Invalid> {
    let mtu: u32 = value::within(number, 576..=65535)?;
    let has_ipv6 = link.addresses.iter().any(|(own, _)| own.is_ipv6());
    if has_ipv6 && mtu < MIN_IPV6_MTU {
        return Err(format!("{mtu} is less than {MIN_IPV6_MTU}, which an IPv6 address needs").into());
    }
    Ok(mtu)
}

fn route(reader: &mut Reader, item: &Field, link: &LinkSettings) -> Option<Route> {
    if item.child("to").node.is_none() {
        reader.report(item, Invalid::new("a route needs `to`", "write routes: [{to: 10.7.0.0/16, via: 10.0.0.1}]"));
        return None;
    }

    let keys = reader.fields(item, &["to", "via"]);
    let to = reader.parsed(&keys.get("to"), |text| match destination(text)? {
        to if link.routes.iter().any(|other| other.to == to) => Err(format!("{text} has a route already").into()),
        to => Ok(to),
    })?;

    let via = reader.parsed(&keys.get("via"), |text| next_hop(text, to.0, link));
    Some(Route { to, via })
}

/// Parses `via` of a route to `destination`.
fn next_hop(text: &str, destination: IpAddr, link: &LinkSettings) -> Result<IpAddr, Invalid> {
    let via = value::ip(text)?;
    if via.is_ipv4() != destination.is_ipv4() {
        return Err(format!("{via} and {destination} are not both IPv4 or both IPv6").into());
    }
    if via.is_unspecified() || via.is_loopback() || via.is_multicast() {
        return Err(Invalid::new(format!("{via} cannot be a router"), "leave `via` out for a network on the link"));
    }

    // The networks of DHCP and of router advertisements are not known here.
    let is_static = link.addresses.iter().any(|(own, _)| own.is_ipv4() == via.is_ipv4());
    if is_static { check_router(via, link) } else { Ok(via) }
}

/// Parses the destination of a route: a network, or the address of one host. An IPv4 prefix may be a netmask.
fn destination(text: &str) -> Result<(IpAddr, u8), Invalid> {
    let Ok(to) = text.parse::<IpNetwork>() else {
        return Err(format!("{text:?} is not a network, such as 10.7.0.0/16").into());
    };

    let (start, prefix) = (to.network(), to.prefix());
    if start != to.ip() {
        return Err(Invalid::new(format!("{text} has host bits set"), format!("write {start}/{prefix}")));
    }
    Ok((start, prefix))
}

fn time_server(text: &str) -> Result<String, Invalid> {
    if !is_host(text) {
        return Err(format!("{text:?} is neither a name nor an IP address").into());
    }
    Ok(text.to_owned())
}

/// Whether `text` can be the name or the address of a host.
fn is_host(text: &str) -> bool {
    let fits = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '.' | '_');
    text.parse::<IpAddr>().is_ok() || (!text.is_empty() && text.chars().all(fits))
}

/// Parses the name or the MAC address of an interface.
fn selector(text: &str) -> Result<Selector, Invalid> {
    if !text.contains(':') {
        return Ok(Selector::Name(text.to_owned()));
    }
    let parts: Vec<u8> = text.split(':').filter_map(|part| u8::from_str_radix(part, 16).ok()).collect();
    match <[u8; 6]>::try_from(parts) {
        Ok(mac) if text.len() == 17 => Ok(Selector::Mac(mac)),
        _ => {
            Err(format!("{text:?} is neither the name of a link (eth0) nor its MAC address (52:54:00:12:34:56)").into())
        }
    }
}

/// Parses `ADDRESS/PREFIX`; `None` for the word `dhcp`. An IPv4 prefix may be a netmask.
fn address(text: &str) -> Result<Option<(IpAddr, u8)>, Invalid> {
    if text.eq_ignore_ascii_case("dhcp") {
        return Ok(None);
    }

    if text.parse::<IpAddr>().is_ok() {
        return Err(Invalid::new(
            format!("{text} has no prefix"),
            format!("write {text}/24 if the netmask is 255.255.255.0, or /32 if it is 255.255.255.255"),
        ));
    }
    let (address, prefix) = match text.parse::<IpNetwork>() {
        Ok(cidr) if cidr.prefix() > 0 => (cidr.ip(), cidr.prefix()),
        _ => return Err(format!("{text:?} is not an address with a prefix, such as 192.168.1.10/24").into()),
    };

    if address.is_unspecified() || address.is_loopback() || address.is_multicast() {
        return Err(format!("{address} cannot be the address of a link").into());
    }
    // The network address and the broadcast address are refused. A /31 and a /32 have neither.
    if let (IpAddr::V4(own), 1..=30) = (address, prefix) {
        let host_mask = u32::MAX >> prefix;
        let host = own.to_bits() & host_mask;
        if host == 0 || host == host_mask {
            return Err(
                format!("{address} stands for the whole network {text}, and cannot be the address of a link").into()
            );
        }
    }

    Ok(Some((address, prefix)))
}

/// Parses a gateway of an interface that has these addresses.
fn gateway(text: &str, link: &LinkSettings) -> Result<IpAddr, Invalid> {
    let gateway = value::ip(text)?;
    if link.addresses.is_empty() {
        return Err(Invalid::new("it needs an address beside it", "DHCP brings its own gateway"));
    }
    if link.gateways.iter().any(|other| other.is_ipv4() == gateway.is_ipv4()) {
        return Err(format!("{gateway} is a second one").into());
    }
    check_router(gateway, link)
}

/// Checks that an interface with static addresses can send to a router.
fn check_router(router: IpAddr, link: &LinkSettings) -> Result<IpAddr, Invalid> {
    if link.addresses.iter().any(|(own, _)| *own == router) {
        return Err(format!("{router} is the address of this machine").into());
    }
    match link.addresses.first() {
        Some((own, prefix)) if !link.reaches(router) && !link.allows_onlink_gateway(router) => {
            Err(format!("{router} is not in the network of {own}/{prefix}").into())
        }
        _ => Ok(router),
    }
}

#[cfg(test)]
mod tests {
    use super::{IpAddr, LinkSettings, Route, Selector, Settings};
    use crate::{NodeYaml, Part};

    fn parse(text: &str) -> Result<Settings, Vec<String>> {
        let file = NodeYaml::parse(text.as_bytes());
        let mistakes: Vec<_> = file.mistakes_in(Part::Network).iter().map(ToString::to_string).collect();
        assert!(mistakes.is_empty() || file.network == Settings::default());
        if mistakes.is_empty() { Ok(file.network) } else { Err(mistakes) }
    }

    fn outcome(text: &str) -> String {
        parse(text).map_or_else(|mistakes| mistakes.join("\n"), |settings| format!("{settings:?}"))
    }

    fn setting(of: Selector, address: &str, prefix: u8, gateway: &[&str], vlan: Option<u16>) -> LinkSettings {
        let gateways = gateway.iter().map(|text| text.parse().expect("a gateway")).collect();
        LinkSettings {
            of,
            addresses: vec![(address.parse().expect("an address"), prefix)],
            gateways,
            vlan,
            ..LinkSettings::default()
        }
    }

    #[test]
    fn a_single_interface_needs_no_name() {
        let read = parse(
            "cluster:\n  auth_key: x\nnetwork:\n  address: 192.168.1.10/24\n  gateway: 192.168.1.1\n  dns: [1.1.1.1, 9.9.9.9]\n  ntp: pool.example.org\n",
        );
        let read = read.expect("settings");
        assert_eq!(read.links, [setting(Selector::WithCarrier, "192.168.1.10", 24, &["192.168.1.1"], None)]);
        assert_eq!(read.dns.iter().map(ToString::to_string).collect::<Vec<_>>(), ["1.1.1.1", "9.9.9.9"]);
        assert_eq!(read.ntp, ["pool.example.org"]);
    }

    #[test]
    fn the_examples_of_the_docs_are_good() {
        let page = include_str!("../../docs/guide/network-and-disks.md");
        let examples = page.split("```yaml\n").skip(1).filter_map(|rest| rest.split("```").next());
        let links: Vec<_> = examples.map(|text| parse(text).expect("settings").links.len()).collect();
        assert!(links.starts_with(&[1, 2]), "{links:?}");
    }

    #[test]
    fn links_are_named_or_known_by_their_hardware_address() {
        let read = parse(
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
            assert_eq!(parse(text).expect("settings").links.len(), 1, "{text}");
        }
        for text in ["", "# nothing\n", "network:\n", "network:\n  address:\n  links:\n", "discovery: {lan: true}\n"] {
            assert_eq!(parse(text), Ok(Settings::default()), "{text}");
        }
    }

    #[test]
    fn the_gateway_of_a_rented_server_may_be_in_another_network() {
        for (address, gateway, prefix) in [
            ("203.0.113.7/32", "172.31.1.1", 32),
            ("203.0.113.7/255.255.255.255", "203.0.113.1", 32),
            ("2001:db8:1:46e::1/64", "2001:db8:1:4ff:ff:ff:ff:ff", 64),
        ] {
            let read = parse(&format!("network:\n  address: {address}\n  gateway: {gateway}\n"));
            let (address, _) = address.split_once('/').expect("a prefix");
            let links = read.expect("settings").links;
            assert_eq!(links, [setting(Selector::WithCarrier, address, prefix, &[gateway], None)]);
            assert!(!links[0].reaches(links[0].gateways[0]));
        }

        assert_eq!(super::destination("10.0.0.0/255.255.240.0").ok(), Some((IpAddr::from([10, 0, 0, 0]), 20)));
        assert_eq!(super::destination("10.0.0.0/255.0.255.0").ok(), None);
    }

    #[test]
    fn a_link_has_an_mtu_and_routes_with_dhcp_too() {
        let text = "network:\n  mtu: 9000\n  routes: [{to: 10.7.0.0/16, via: 10.0.0.1}, {to: 10.8.0.1}]\n  links:\n    \
                    eth1: {address: 'fd00::7/64', routes: {to: '::/0', via: 'fe80::1'}}\n";
        let route = |to: &str, prefix, via: &str| Route { to: (to.parse().unwrap(), prefix), via: via.parse().ok() };
        let links = parse(text).unwrap().links;
        assert_eq!(links[0].mtu, None);
        assert_eq!(&links[0].routes[..], &[route("::", 0, "fe80::1")][..]);
        let routes = vec![route("10.7.0.0", 16, "10.0.0.1"), route("10.8.0.1", 32, "")];
        assert_eq!(links[1], LinkSettings { mtu: Some(9000), routes, ..LinkSettings::default() });

        for (keys, expected) in [
            ("mtu: 100", "mtu: 100 is not between 576 and 65535"),
            ("mtu: 1000, address: 'fd00::7/64'", "mtu: 1000 is less than 1280, which an IPv6 address needs"),
            ("routes: [10.7.0.0/16]", "routes: a route needs `to`; write routes: [{to: 10.7.0.0/16, via: 10.0.0.1}]"),
            ("routes: [{to: 10.7.0.1/16}]", "routes.to: 10.7.0.1/16 has host bits set; write 10.7.0.0/16"),
            ("routes: [{to: 10.7.0.0/33}]", "routes.to: \"10.7.0.0/33\" is not a network, such as 10.7.0.0/16"),
            ("routes: [{to: 10.7.0.1}, {to: 10.7.0.1/32}]", "routes.to: 10.7.0.1/32 has a route already"),
            (
                "routes: [{to: 10.7.0.1, via: 'fe80::1'}]",
                "routes.via: fe80::1 and 10.7.0.1 are not both IPv4 or both IPv6",
            ),
            (
                "address: 10.0.0.7/24, routes: [{to: 10.7.0.1, via: 10.0.1.1}]",
                "routes.via: 10.0.1.1 is not in the network of 10.0.0.7/24",
            ),
        ] {
            assert_eq!(outcome(&format!("network: {{{keys}}}")), format!("line 1: network.{expected}"));
        }
    }

    #[test]
    fn each_mistake_has_its_line() {
        let cases = [
            (
                "address: 192.168.1.10",
                "line 2: network.address: 192.168.1.10 has no prefix; write 192.168.1.10/24 if the netmask is 255.255.255.0, or /32 if it is \
                 255.255.255.255",
            ),
            (
                "address: 192.168.1/24",
                "line 2: network.address: \"192.168.1/24\" is not an address with a prefix, such as 192.168.1.10/24",
            ),
            (
                "address: 192.168.1.10/33",
                "line 2: network.address: \"192.168.1.10/33\" is not an address with a prefix, such as 192.168.1.10/24",
            ),
            (
                "address: 192.168.1.0/24",
                "line 2: network.address: 192.168.1.0 stands for the whole network 192.168.1.0/24, and cannot be the address of a link",
            ),
            ("address: 127.0.0.1/8", "line 2: network.address: 127.0.0.1 cannot be the address of a link"),
            (
                "address: 10.0.0.7/24\n  gateway: 10.0.1.1",
                "line 3: network.gateway: 10.0.1.1 is not in the network of 10.0.0.7/24",
            ),
            (
                "address: 10.0.0.7/24\n  gateway: 10.0.0.7",
                "line 3: network.gateway: 10.0.0.7 is the address of this machine",
            ),
            (
                "address: 10.0.0.7/24\n  gateway: [10.0.0.1, 10.0.0.2]",
                "line 3: network.gateway: 10.0.0.2 is a second one",
            ),
            (
                "gateway: 10.0.0.1",
                "line 2: network.gateway: it needs an address beside it; DHCP brings its own gateway",
            ),
            (
                "dns: router\n  vlan: 5000",
                "line 2: network.dns: \"router\" is not an IP address\nline 3: network.vlan: 5000 is not between 1 and 4094",
            ),
            (
                "links: {\"52:54\": {vlan: 1}}",
                "line 2: network.links: \"52:54\" is neither the name of a link (eth0) nor its MAC address (52:54:00:12:34:56)",
            ),
            (
                "adress: 10.0.0.7/24",
                "line 2: network.adress: unknown key, expected one of address, gateway, dns, vlan, mtu, routes, ntp, links, \
                 proxy, no_proxy; write address if that is meant",
            ),
        ];

        for (text, expected) in cases {
            assert_eq!(outcome(&format!("network:\n  {text}\n")), expected);
        }
    }
}
