//! Chooses the address of this host at which other nodes reach it.

use std::net::{IpAddr, SocketAddr};

use crate::underlay;
use cluster::Member;
use cluster::reconciler::socket;
use config::Config;
use mesh::{Subnet, address_change, other_addresses};

/// The routes to this many members decide whether another address is better. Each lookup opens a socket.
const MAX_COMPARED_ROUTES: usize = 32;

/// The address at which other nodes can reach this node: configured, bound by gossip, or detected. `None` if no
/// interface has one yet.
pub fn reachable(config: &Config, subnet: Subnet) -> Option<IpAddr> {
    if let Some(advertised) = config.discovery.advertised_address()
        && !subnet.contains(advertised)
    {
        return Some(advertised);
    }

    let bind = config.discovery.bind_addr;
    if !bind.is_unspecified() && !bind.is_loopback() && !subnet.contains(bind) {
        // Gossip listens on this address only.
        return Some(bind);
    }
    underlay::announced(&peers(config), &config.networking.interface, subnet)
}

/// Like [`reachable`], for a running node whose host may have moved to another network. `None` while no route leads to
/// another node.
pub fn routed(config: &Config, subnet: Subnet, members: &[Member]) -> Option<IpAddr> {
    let others = members
        .iter()
        .map(|member| SocketAddr::new(member.addr.to_canonical(), member.port))
        .filter(|at| can_send_to(config, at.ip()));
    let searches = config.discovery.lan == Some(true);
    underlay::routed(&peers(config), others, searches, &config.networking.interface, subnet)
}

/// An address that suits the `members` better than the one that gossip shows for this node. `own` is this node's name,
/// and `lans` are the host's addresses on LANs.
///
/// The shown address may be worse because a static address on a second interface often exists before the DHCP lease on
/// the first.
pub fn better(config: &Config, subnet: Subnet, own: &str, members: &[Member], lans: &[IpAddr]) -> Option<IpAddr> {
    let shown = members.iter().find(|member| member.name == own)?.addr.to_canonical();
    let others = members.iter().filter(|member| member.name != own).take(MAX_COMPARED_ROUTES);
    let source_towards = |host: IpAddr| underlay::source((host.to_canonical(), config.discovery.bind_port).into());
    let sources = others.clone().filter_map(|member| source_towards(member.addr));

    // A node that starts before its uplink is up announces the address of its container bridge. Replaces that address,
    // unless a route to a member uses it.
    if underlay::is_inner_address(shown) && sources.clone().all(|source| source != shown) {
        let found = underlay::announced(&peers(config), &config.networking.interface, subnet);
        return found.filter(|address| !underlay::is_inner_address(*address));
    }

    let preferred = match underlay::preferred(&peers(config), &config.networking.interface, subnet) {
        Some(preferred) => preferred,
        None => {
            let candidate = sources.clone().find(|source| lans.contains(source) && !subnet.contains(*source))?;
            // There is no default route and no route to a join target. The node then keeps its address if any address
            // of any member is reached from it. Otherwise two nodes that share two networks would switch between them
            // for ever.
            for member in others {
                let mut hosts = vec![member.addr];
                hosts.extend(other_addresses::read(&member.tags, subnet));
                if hosts.into_iter().any(|host| source_towards(host) == Some(shown)) {
                    return None;
                }
            }
            candidate
        }
    };
    address_change::is_better(preferred, shown, lans, sources).then_some(preferred)
}

/// The configured join targets that are IP addresses to which gossip can send.
pub fn peers(config: &Config) -> Vec<SocketAddr> {
    let port = config.discovery.bind_port;
    let targets = config.discovery.bootstrap_peers.iter().filter_map(|target| socket(target, port));
    let mut targets: Vec<_> = targets.filter(|at| can_send_to(config, at.ip())).collect();
    // Puts IPv4 first if gossip is bound to IPv4: nodes of older versions reach only an IPv4 address, unless they are
    // bound to IPv6.
    if config.discovery.bind_addr.is_ipv4() {
        targets.sort_by_key(SocketAddr::is_ipv6);
    }
    targets
}

/// Whether gossip can send to `address`. It cannot send to IPv6 if it is bound to one IPv4 address.
fn can_send_to(config: &Config, address: IpAddr) -> bool {
    let bind = config.discovery.bind_addr;
    address.is_ipv4() || bind.is_ipv6() || bind.is_unspecified()
}

/// Whether the configuration sets the address to announce, or the one on which gossip listens.
pub fn has_fixed_address(config: &Config, subnet: Subnet) -> bool {
    let is_announced = config.discovery.advertised_address().is_some_and(|address| !subnet.contains(address));
    is_announced || !config.discovery.bind_addr.is_unspecified()
}
