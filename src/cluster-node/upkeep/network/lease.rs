//! Parses a DHCP lease from the variables that udhcpc gives its hook. Any host on the LAN can send a lease, so each
//! value is validated, and an invalid one is left out.

use std::net::{IpAddr, Ipv4Addr};

use serde::{Deserialize, Serialize};

use super::address::{NextHop, is_domain, is_unicast};
use super::plan::default_route;
use mesh::address::parse_cidr;
use mesh::peers::network;

/// udhcpc's names of the options that it does not request by default: 42, 26, 119, 121 and 249.
pub const REQUESTED_OPTIONS: [&str; 5] = ["ntpsrv", "mtu", "search", "staticroutes", "msstaticroutes"];

/// The prefix length if the server sends no netmask.
const DEFAULT_PREFIX: u8 = 24;
/// A smaller MTU disables IPv6 on the interface, and some routers offer 576 by mistake.
const MIN_MTU: u16 = 1280;

#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct Lease {
    /// The leased address.
    pub address: Ipv4Addr,
    pub prefix: u8,
    pub server: Option<Ipv4Addr>,
    /// The routes, including the default route.
    pub routes: Vec<NextHop>,
    pub mtu: Option<u32>,
    pub dns: Vec<IpAddr>,
    pub search: Vec<String>,
    pub ntp: Vec<IpAddr>,
}

impl Lease {
    /// Parses the variables; `None` if they have no usable address.
    pub fn parse(variable: impl Fn(&str) -> Option<String>) -> Option<Lease> {
        let text = |name: &str| variable(name).unwrap_or_default();
        let hosts = |name: &str| -> Vec<IpAddr> { text(name).split(' ').filter_map(host).map(IpAddr::V4).collect() };
        let address = host(&text("ip"))?;

        let mut routes = classless_routes(&text("staticroutes"), address);
        if routes.is_empty() {
            routes = classless_routes(&text("msstaticroutes"), address);
        }
        // By RFC 3442, a client with classless routes ignores the option Router. Many servers leave the default route
        // out of the classless routes, so the router is still used in that case, as NetworkManager does.
        let has_default_route = routes.iter().any(|NextHop { to: (_, prefix), .. }| *prefix == 0);
        if !has_default_route && let Some(router) = hosts("router").first().copied() {
            let via = if router == address { None } else { Some(router) };
            routes.push(NextHop { via, ..default_route(router) });
        }

        let domains = format!("{} {}", text("search"), text("domain"));
        let domains = domains.split(' ').map(|name| name.trim_suffix('.'));
        let prefix = match text("mask").parse::<u8>() {
            Ok(prefix @ 1..=32) => prefix,
            _ => DEFAULT_PREFIX,
        };
        let mtu = match text("mtu").parse::<u16>() {
            Ok(mtu) if mtu >= MIN_MTU => Some(u32::from(mtu)),
            _ => None,
        };

        Some(Lease {
            address,
            prefix,
            server: host(&text("serverid")),
            routes,
            mtu,
            dns: hosts("dns"),
            // udhcpc replaces a malformed domain by "bad".
            search: domains.filter(|name| is_domain(name) && *name != "bad").map(str::to_owned).collect(),
            ntp: hosts("ntpsrv"),
        })
    }
}

/// Parses the address of a host.
fn host(text: &str) -> Option<Ipv4Addr> {
    text.parse().ok().filter(|address| is_unicast(IpAddr::V4(*address)))
}

/// Parses `NETWORK/PREFIX ROUTER ...`. The router 0.0.0.0, or the leased address `own`, means that the network is on
/// the interface.
fn classless_routes(text: &str, own: Ipv4Addr) -> Vec<NextHop> {
    let words: Vec<&str> = text.split(' ').collect();
    words.as_chunks::<2>().0.iter().filter_map(|[to, via]| classless_route(to, via, own)).collect()
}

fn classless_route(to: &str, via: &str, own: Ipv4Addr) -> Option<NextHop> {
    let (address, prefix) = parse_cidr(to).filter(|(address, _)| address.is_ipv4())?;
    let to = network(address, prefix)?;
    if via == "0.0.0.0" {
        return Some(NextHop { to, via: None });
    }
    let router = host(via)?;
    Some(NextHop { to, via: if router == own { None } else { Some(IpAddr::V4(router)) } })
}
