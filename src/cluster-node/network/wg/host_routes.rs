//! The addresses and routes of this host that do not belong to the mesh's interface.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::panic::resume_unwind;
use std::thread;

use netlink_packet_route::route::{RouteAddress, RouteAttribute, RouteHeader, RouteMessage, RouteType};
use tokio::runtime::Builder;

use super::link::{AssignedAddress, Links};
use mesh::overlap::HostNetwork;

/// The IPv4 addresses of every interface but `interface`, and the routes of the main table over other interfaces.
/// Tables that are only used by a rule are left out, and so is the kernel's own table of local addresses.
pub fn holdings(interface: &str) -> io::Result<Vec<HostNetwork>> {
    // This runs in a thread of its own: the agent's event loop calls it when the host has no address, and tokio cannot
    // start a runtime inside another one.
    let read = || Builder::new_current_thread().enable_all().build()?.block_on(held(interface));
    thread::scope(|scope| {
        let reader = thread::Builder::new().spawn_scoped(scope, read)?;
        reader.join().unwrap_or_else(|panic| resume_unwind(panic))
    })
}

/// Like [`holdings`], for callers that can await.
pub async fn held(interface: &str) -> io::Result<Vec<HostNetwork>> {
    let links = Links::open()?;
    let names: BTreeMap<u32, String> = links.all().await?.into_iter().map(|link| (link.index, link.name)).collect();
    let name = |index: u32| names.get(&index).cloned().unwrap_or_else(|| format!("link {index}"));

    let mut found = Vec::new();
    for AssignedAddress { index, address, prefix } in links.every_address().await? {
        if let IpAddr::V4(address) = address
            && name(index) != interface
        {
            found.push(HostNetwork::Address(address, prefix, name(index)));
        }
    }

    for route in links.routes().await? {
        if let Some(MainRoute { network, prefix, over }) = parse_main_route(&route) {
            let others: Vec<String> = over.iter().map(|index| name(*index)).filter(|name| name != interface).collect();
            let is_only_over_mesh = !over.is_empty() && others.is_empty();
            if !is_only_over_mesh {
                found.push(HostNetwork::Route(network, prefix, others.into_iter().next()));
            }
        }
    }
    Ok(found)
}

/// Describes the route to the mesh address `peer`, if it is in a table other than the main one, and uses another
/// interface than `interface`.
pub async fn diversion(peer: Ipv4Addr, interface: &str) -> io::Result<Option<String>> {
    let links = Links::open()?;
    let Some(route) = links.route_taken(peer).await? else { return Ok(None) };

    let mut table = u32::from(route.header.table);
    let mut over = None;
    for attribute in &route.attributes {
        match attribute {
            RouteAttribute::Table(number) => table = *number,
            RouteAttribute::Oif(index) => over = Some(*index),
            _ => {}
        }
    }
    if route.header.kind != RouteType::Unicast || table == u32::from(RouteHeader::RT_TABLE_MAIN) {
        return Ok(None);
    }

    let link = links.all().await?.into_iter().find(|link| Some(link.index) == over && link.name != interface);
    Ok(link.map(|link| format!("a rule for table {table} routes the mesh over {}", link.name)))
}

/// A route in the main table.
#[derive(Debug, PartialEq, Eq)]
struct MainRoute {
    network: Ipv4Addr,
    prefix: u8,
    /// The indices of its interfaces. A blackhole, unreachable or prohibit route has none.
    over: Vec<u32>,
}

/// Parses a route; `None` if it is local, for broadcasts, or in another table.
fn parse_main_route(route: &RouteMessage) -> Option<MainRoute> {
    let mut table = u32::from(route.header.table);
    let mut network = Ipv4Addr::UNSPECIFIED;
    let mut over = Vec::new();
    for attribute in &route.attributes {
        match attribute {
            RouteAttribute::Table(number) => table = *number,
            RouteAttribute::Destination(RouteAddress::Inet(address)) => network = *address,
            RouteAttribute::Oif(index) => over.push(*index),
            RouteAttribute::MultiPath(hops) => over.extend(hops.iter().map(|hop| hop.interface_index)),
            _ => {}
        }
    }

    let is_relevant_kind = matches!(
        route.header.kind,
        RouteType::Unicast | RouteType::BlackHole | RouteType::Unreachable | RouteType::Prohibit
    );
    if !is_relevant_kind || table != u32::from(RouteHeader::RT_TABLE_MAIN) {
        return None;
    }
    Some(MainRoute { network, prefix: route.header.destination_prefix_length, over })
}

#[cfg(test)]
mod tests {
    use super::{Builder, MainRoute, holdings, parse_main_route};
    use netlink_packet_route::AddressFamily;
    use netlink_packet_route::route::{RouteAddress, RouteAttribute, RouteMessage, RouteType};

    fn route(table: u8, kind: RouteType, attributes: Vec<RouteAttribute>) -> RouteMessage {
        let mut route = RouteMessage::default();
        route.header.address_family = AddressFamily::Inet;
        route.header.destination_prefix_length = 24;
        route.header.table = table;
        route.header.kind = kind;
        route.attributes = attributes;
        route
    }

    #[test]
    fn the_holdings_can_be_read_inside_a_runtime() {
        let runtime = Builder::new_current_thread().build().unwrap();

        let read = runtime.block_on(async { holdings("wg0") });

        assert!(read.is_ok(), "{read:?}");
    }

    #[test]
    fn local_and_broadcast_routes_and_other_tables_are_left_out() {
        let network = "10.42.7.0".parse().unwrap();
        let to = || RouteAttribute::Destination(RouteAddress::Inet(network));
        let over = RouteAttribute::Oif(3);

        // 254 is the main table, and 255 the local one. 252 stands for a table whose number is in an attribute.
        let main = route(254, RouteType::Unicast, vec![to(), over.clone()]);
        assert_eq!(parse_main_route(&main), Some(MainRoute { network, prefix: 24, over: vec![3] }));
        assert_eq!(
            parse_main_route(&route(254, RouteType::BlackHole, vec![to()])),
            Some(MainRoute { network, prefix: 24, over: vec![] })
        );

        let large = vec![RouteAttribute::Table(1000), to(), over.clone()];
        for other in [
            route(255, RouteType::Local, vec![to(), over.clone()]),
            route(254, RouteType::Broadcast, vec![to(), over.clone()]),
            route(52, RouteType::Unicast, vec![to(), over]),
            route(252, RouteType::Unicast, large),
        ] {
            assert_eq!(parse_main_route(&other), None, "{other:?}");
        }
    }
}
