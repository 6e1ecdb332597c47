//! Translates `network-config` of version 1 or 2 into the section `network:` of node.yaml.

use serde_json::{Map, Value, json};

use super::network_keys::TOP;
use super::{field, is_on, items, other_keys, text};
use config::Invalid;

/// A part that has no effect, with the cause and the remedy.
pub type Ignored = (String, &'static str);

const UNSUPPORTED: &str = "it is not supported; remove it";
/// The keys of an interface of version 2 that are used, or that change nothing here.
const ETHERNET_KEYS: [&str; 13] = [
    "accept_ra",
    "addresses",
    "dhcp4",
    "dhcp6",
    "dhcp_identifier",
    "gateway4",
    "gateway6",
    "match",
    "mtu",
    "nameservers",
    "optional",
    "routes",
    "set_name",
];

/// The keys of a subnet of version 1 that are used, or that change nothing here.
const SUBNET_KEYS: [&str; 10] =
    ["address", "control", "dns_nameservers", "gateway", "ipv4", "ipv6", "netmask", "prefix", "routes", "type"];

pub struct Translation {
    /// The section `network:`.
    pub section: Value,
    /// The other names by which node.yaml may refer to an interface, each with the interface's name in `section`.
    pub aliases: Vec<(String, String)>,
}

/// An interface of either version.
#[derive(Default)]
struct Link {
    name: String,
    mac: Option<String>,
    has_dhcp4: bool,
    has_dhcp6: bool,
    addresses: Vec<String>,
    gateways: Vec<String>,
    /// Destinations with their routers.
    routes: Vec<(String, Option<String>)>,
    mtu: Option<Value>,
}

#[derive(Default)]
struct Network {
    links: Vec<Link>,
    dns: Vec<String>,
}

/// Returns the section, which the caller validates; `None` if the file configures no interface.
pub fn translate(file: &Value, ignored: &mut Vec<Ignored>) -> Result<Option<Translation>, Invalid> {
    let file = file.get("network").unwrap_or(file);
    let Network { mut links, dns } = match field(file, "version").as_deref() {
        _ if file.is_null() || field(file, "config").is_some_and(|config| config == "disabled") => return Ok(None),
        Some("1") => version_1(file, ignored)?,
        Some("2") => version_2(file, ignored)?,
        _ => return Err(Invalid::new("its version is neither 1 nor 2", "write 'version: 2'")),
    };

    for _loopback in links.extract_if(.., |link| link.name == "lo") {
        ignored.push(("the interface lo".to_owned(), UNSUPPORTED));
    }
    if links.is_empty() {
        return Ok(None);
    }
    if links.iter().all(Link::is_unnumbered) {
        ignored.push(("the lack of DHCP".to_owned(), "no interface would have an IPv4 or a static address; give one"));
        for link in &mut links {
            link.has_dhcp4 = true;
        }
    }

    // The main interface is sorted first. It gets the keys of node.yaml that name no interface.
    links.sort_by_key(|link| (link.gateways.is_empty(), !link.has_dhcp4, link.is_unnumbered()));
    let mut aliases = Vec::new();
    let mut main_selector = None;
    let is_single = links.len() == 1;
    let mut section = Map::new();
    let mut named = Map::new();

    for link in links {
        // Without udev every interface is ethN, so a name such as ens18 selects none.
        let is_kernel_name = link.name.strip_prefix("eth").is_some_and(|number| number.parse::<u16>().is_ok());
        let kernel_name = if is_kernel_name { Some(link.name.clone()) } else { None };
        match link.mac.clone().or(kernel_name) {
            Some(selector) => {
                main_selector.get_or_insert_with(|| selector.to_lowercase());
                // node.yaml may also use the kernel's name. A single interface is always eth0.
                if is_kernel_name || is_single {
                    let name = if is_kernel_name { &link.name } else { "eth0" };
                    if let Some(mac) = &link.mac {
                        aliases.push((name.to_owned(), mac.to_lowercase()));
                    }
                }
                named.insert(selector, link.settings(ignored).into());
            }
            None if is_single => {
                aliases.push(("eth0".to_owned(), TOP.to_owned()));
                section = link.settings(ignored);
            }
            None => {
                let cause = format!("this machine has no interface {:?}, but eth0, eth1 and so on", link.name);
                return Err(Invalid::new(cause, "give its MAC address"));
            }
        }
    }

    if !named.is_empty() {
        section.insert("links".to_owned(), named.into());
    }
    if !dns.is_empty() {
        section.insert("dns".to_owned(), dns.into());
    }
    if let Some(selector) = main_selector {
        aliases.push((TOP.to_owned(), selector));
    }
    Ok(Some(Translation { section: section.into(), aliases }))
}

impl Link {
    fn is_unnumbered(&self) -> bool {
        !self.has_dhcp4 && self.addresses.is_empty()
    }

    /// Declares that a router is on the link. node.yaml needs a route to the router only if the interface has an IPv4
    /// subnet.
    fn add_on_link(&mut self, router: String) {
        let has_subnet = self.addresses.iter().any(|address| !address.contains(':') && !address.ends_with("/32"));
        let is_routed = self.routes.iter().any(|(to, _)| to.trim_end_matches("/32") == router);
        if has_subnet && !router.contains(':') && !is_routed {
            self.routes.insert(0, (router, None));
        }
    }

    fn add_route(&mut self, to: Option<String>, via: Option<String>) -> Result<(), Invalid> {
        let to = to.ok_or_else(|| Invalid::new("a route has no destination", "add one"))?;
        match (to.as_str(), via.filter(|via| via != "0.0.0.0" && via != "::")) {
            ("default" | "0.0.0.0/0" | "0.0.0.0/0.0.0.0" | "::/0", Some(via)) => self.gateways.push(via),
            (_, via) => self.routes.push((to, via)),
        }
        Ok(())
    }

    /// The keys of the interface in node.yaml, where it has either DHCP or static addresses.
    fn settings(mut self, ignored: &mut Vec<Ignored>) -> Map<String, Value> {
        if self.has_dhcp6 {
            ignored.push(("DHCPv6".to_owned(), "only router advertisements are supported; choose SLAAC"));
        }

        let has_ipv4 = self.addresses.iter().any(|address| !address.contains(':'));
        if self.has_dhcp4 && !self.addresses.is_empty() {
            let what = if has_ipv4 { "DHCP" } else { "the IPv6 address" };
            ignored.push((what.to_owned(), "an interface has either DHCP or static addresses; remove one"));
            if !has_ipv4 {
                self.addresses.clear();
                self.gateways.clear();
            }
        }

        self.gateways.dedup();
        let word = if self.has_dhcp4 { "dhcp" } else { "none" };
        let address: Value = if self.addresses.is_empty() { word.into() } else { self.addresses.into() };
        let routes: Vec<Value> = self.routes.iter().map(|(to, via)| json!({"to": to, "via": via})).collect();

        let mut keys = Map::new();
        keys.insert("address".to_owned(), address);
        if !self.gateways.is_empty() {
            keys.insert("gateway".to_owned(), self.gateways.into());
        }
        if !routes.is_empty() {
            keys.insert("routes".to_owned(), routes.into());
        }
        if let Some(mtu) = self.mtu {
            keys.insert("mtu".to_owned(), mtu);
        }
        keys
    }
}

/// The error for a kind of device or subnet that is not supported. Without the device, the addresses would be on the
/// wrong network, so the whole file is ignored.
fn unsupported(kind: &str) -> Invalid {
    Invalid::new(
        format!("{kind:?} is not supported"),
        "configure Ethernet interfaces only, or use `network:` of node.yaml",
    )
}

/// The keys of a map that have no effect.
fn others(map: &Value, known: &[&str]) -> impl Iterator<Item = Ignored> + use<> {
    other_keys(map, known).into_iter().map(|key| (key, UNSUPPORTED))
}

/// The address below `key`, with the netmask or the prefix length beside it.
fn with_prefix(map: &Value, key: &str) -> Option<String> {
    let address = field(map, key)?;
    if address.contains('/') {
        return Some(address);
    }

    let Some(mask) = field(map, "netmask").or_else(|| field(map, "prefix")) else { return Some(address) };
    // An IPv6 netmask becomes its length. Any other text stays as it is.
    let length = mask.parse::<std::net::Ipv6Addr>().map(|mask| mask.to_bits().leading_ones().to_string());
    Some(format!("{address}/{}", length.unwrap_or(mask)))
}

fn version_1(file: &Value, ignored: &mut Vec<Ignored>) -> Result<Network, Invalid> {
    let mut network = Network::default();
    let mut global_dns = Vec::<String>::new();
    for entry in items(file, "config") {
        match field(entry, "type").unwrap_or_default().as_str() {
            "physical" => {}
            "nameserver" => {
                global_dns.extend(items(entry, "address").iter().filter_map(text));
                continue;
            }
            "loopback" => continue,
            other => return Err(unsupported(other)),
        }

        let name = field(entry, "name").unwrap_or_default();
        let mac = field(entry, "mac_address");
        let mut link = Link { name, mac, mtu: items(entry, "mtu").first().cloned(), ..Link::default() };
        ignored.extend(others(entry, &["type", "name", "mac_address", "mtu", "subnets", "accept_ra"]));

        for subnet in items(entry, "subnets") {
            ignored.extend(others(subnet, &SUBNET_KEYS));
            match field(subnet, "type").unwrap_or_default().as_str() {
                "dhcp" | "dhcp4" => link.has_dhcp4 = true,
                "dhcp6" | "ipv6_dhcpv6-stateful" => link.has_dhcp6 = true,
                "ipv6_slaac" | "ipv6_dhcpv6-stateless" | "manual" => {}
                "static" | "static6" => {
                    let missing = || Invalid::new("a static subnet has no address", "add one");
                    link.addresses.push(with_prefix(subnet, "address").ok_or_else(missing)?);
                    link.gateways.extend(field(subnet, "gateway"));
                }
                other => return Err(unsupported(other)),
            }

            network.dns.extend(items(subnet, "dns_nameservers").iter().filter_map(text));
            for route in items(subnet, "routes") {
                let to = with_prefix(route, "network").or_else(|| with_prefix(route, "destination"));
                link.add_route(to, field(route, "gateway"))?;
                ignored.extend(others(route, &["network", "destination", "netmask", "prefix", "gateway"]));
            }
        }
        network.links.push(link);
    }

    // Proxmox always writes name servers, by default those of its host. They must not replace those of DHCP.
    if network.links.iter().any(|link| !link.has_dhcp4 && !link.addresses.is_empty()) {
        network.dns.extend(global_dns);
    }
    Ok(network)
}

fn version_2(file: &Value, ignored: &mut Vec<Ignored>) -> Result<Network, Invalid> {
    if let Some(kind) = other_keys(file, &["version", "renderer", "ethernets"]).first() {
        return Err(unsupported(kind));
    }

    let mut network = Network::default();
    for (id, entry) in file.get("ethernets").and_then(Value::as_object).into_iter().flatten() {
        let mut link = Link {
            name: entry.pointer("/match/name").and_then(text).unwrap_or_else(|| id.clone()),
            mac: entry.pointer("/match/macaddress").and_then(text),
            has_dhcp4: is_on(entry, "dhcp4"),
            has_dhcp6: is_on(entry, "dhcp6"),
            gateways: ["gateway4", "gateway6"].iter().filter_map(|key| field(entry, key)).collect(),
            mtu: items(entry, "mtu").first().cloned(),
            ..Link::default()
        };

        for address in items(entry, "addresses") {
            // An address with options is the key of a map.
            link.addresses.extend(text(address).or_else(|| address.as_object()?.keys().next().cloned()));
        }

        for route in items(entry, "routes") {
            link.add_route(field(route, "to"), field(route, "via"))?;
            ignored.extend(others(route, &["to", "via", "on_link"]));
        }
        let on_link = items(entry, "routes").iter().filter(|route| is_on(route, "on-link"));
        for router in on_link.filter_map(|route| field(route, "via")) {
            link.add_on_link(router);
        }

        if let Some(servers) = entry.get("nameservers") {
            ignored.extend(others(servers, &["addresses"]));
            network.dns.extend(items(servers, "addresses").iter().filter_map(text));
        }

        ignored.extend(others(entry, &ETHERNET_KEYS));
        network.links.push(link);
    }
    Ok(network)
}
