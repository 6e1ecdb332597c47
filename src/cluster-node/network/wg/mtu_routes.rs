//! The host routes over the mesh's interface that give single peers a smaller MTU.

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;

use netlink_packet_route::AddressFamily;
use netlink_packet_route::route::{RouteAddress, RouteAttribute, RouteHeader, RouteMessage, RouteMetric};

use super::dump;
use super::link::{Links, cause, static_route};

/// The metric by which an MTU route is recognised.
const METRIC: u32 = 51_820;

impl Links {
    /// The MTU of each MTU route over the interface, by its destination.
    pub async fn mtu_routes(&self, index: u32) -> io::Result<BTreeMap<IpAddr, u32>> {
        let mut found = BTreeMap::new();
        for family in [AddressFamily::Inet, AddressFamily::Inet6] {
            let routes = dump::routes(family)?;
            found.extend(routes.iter().filter_map(|route| parse(route, index)));
        }
        Ok(found)
    }

    /// Makes `wanted` the only MTU routes over the interface.
    pub async fn set_mtu_routes(&self, index: u32, wanted: &BTreeMap<IpAddr, u32>) -> io::Result<()> {
        let host = |to: &IpAddr| (*to, if to.is_ipv4() { 32 } else { 128 });
        let present = self.mtu_routes(index).await?;
        for to in present.keys().filter(|to| !wanted.contains_key(to)) {
            self.unset_route(index, host(to), None, METRIC).await?;
        }
        for (to, mtu) in wanted.iter().filter(|(to, mtu)| present.get(to) != Some(mtu)) {
            let mut route = static_route(index, host(to), None, METRIC);
            route.attributes.push(RouteAttribute::Metrics(vec![RouteMetric::Mtu(*mtu)]));
            self.handle.route().replace(route).execute().await.map_err(cause)?;
        }
        Ok(())
    }
}

/// The destination and the MTU, if `route` is an MTU route over the interface `index`.
fn parse(route: &RouteMessage, index: u32) -> Option<(IpAddr, u32)> {
    let mut to = None;
    let mut mtu = None;
    for attribute in &route.attributes {
        match attribute {
            RouteAttribute::Destination(RouteAddress::Inet(address)) => to = Some(IpAddr::V4(*address)),
            RouteAttribute::Destination(RouteAddress::Inet6(address)) => to = Some(IpAddr::V6(*address)),
            RouteAttribute::Metrics(metrics) => {
                mtu = metrics.iter().find_map(|one| if let RouteMetric::Mtu(mtu) = one { Some(*mtu) } else { None });
            }
            _ => {}
        }
    }

    let marks = [RouteAttribute::Oif(index), RouteAttribute::Priority(METRIC)];
    let is_ours = marks.iter().all(|mark| route.attributes.contains(mark));
    if is_ours && route.header.table == RouteHeader::RT_TABLE_MAIN { to.zip(mtu) } else { None }
}
