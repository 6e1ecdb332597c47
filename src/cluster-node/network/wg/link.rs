//! The interfaces, addresses and routes of this network namespace, over rtnetlink.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use futures_util::TryStreamExt;
use netlink_packet_route::AddressFamily;
use netlink_packet_route::address::{AddressAttribute, AddressMessage};
use netlink_packet_route::link::{
    AfSpecInet, AfSpecUnspec, InetDevConfRequest, InfoKind, LinkAttribute, LinkFlags, LinkInfo, LinkLayerType,
    LinkMessage,
};
use netlink_packet_route::route::{
    RouteAddress, RouteAttribute, RouteFlags, RouteHeader, RouteMessage, RouteProtocol, RouteScope,
};
use netlink_sys::{AsyncSocket, TokioSocket};
use rtnetlink::{AddressMessageBuilder, LinkMessageBuilder, LinkUnspec, LinkVlan, LinkWireguard, RouteMessageBuilder};
use tokio::task::AbortHandle;

use super::dump;
use mesh::peers::network;
use node::underlay::VIRTUAL_IP_LABEL;

/// The metric of the routes that the kernel makes with IPv6 addresses (IP6_RT_PRIO_ADDRCONF).
const KERNEL_METRIC: u32 = 256;

/// Whether the message is about the virtual IP.
pub(super) fn is_virtual_ip(address: &AddressMessage) -> bool {
    address.attributes.iter().any(|it| matches!(it, AddressAttribute::Label(label) if label == VIRTUAL_IP_LABEL))
}

/// A connection to rtnetlink. A task in the tokio runtime reads its answers.
pub struct Links {
    pub(super) handle: rtnetlink::Handle,
    task: AbortHandle,
}

/// An address of an interface.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AssignedAddress {
    /// The index of the interface.
    pub index: u32,
    pub address: IpAddr,
    pub prefix: u8,
}

impl AssignedAddress {
    fn parse(message: &AddressMessage) -> Option<AssignedAddress> {
        Some(AssignedAddress {
            index: message.header.index,
            address: local(message)?,
            prefix: message.header.prefix_len,
        })
    }
}

/// An interface, as the kernel describes it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Link {
    pub index: u32,
    pub name: String,
    /// Its kind (`wireguard`, `tun`, `veth`); `None` for hardware and for `lo`.
    pub kind: Option<String>,
    /// Its alias, which contains our mark.
    pub alias: Option<String>,
    /// Whether it is administratively up.
    pub up: bool,
    /// Its MTU in bytes.
    pub mtu: Option<u32>,
    /// Whether it is an Ethernet interface.
    pub ethernet: bool,
    /// Its MAC address.
    pub mac: Option<[u8; 6]>,
    /// Whether it is up and has carrier (IFF_LOWER_UP).
    pub carrier: bool,
}

impl Drop for Links {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Links {
    /// Opens a connection. The error is that of the socket.
    pub fn open() -> io::Result<Links> {
        // `rtnetlink::new_connection` would hide the errno.
        let socket = TokioSocket::new(libc::NETLINK_ROUTE)?;
        // Without this option an error contains the whole request.
        socket.socket_ref().set_cap_ack(true)?;
        let (connection, handle, _) = rtnetlink::from_socket(socket);
        Ok(Links { handle, task: tokio::spawn(connection).abort_handle() })
    }

    /// Returns the interface `name`; `None` if there is no such interface.
    pub async fn find(&self, name: &str) -> io::Result<Option<Link>> {
        match self.handle.link().dump().match_name(name).execute().try_next().await {
            Ok(found) => Ok(found.as_ref().map(parse_link)),
            Err(error) => match cause(error) {
                error if error.raw_os_error() == Some(libc::ENODEV) => Ok(None),
                error => Err(error),
            },
        }
    }

    pub async fn all(&self) -> io::Result<Vec<Link>> {
        Ok(dump::links()?.iter().map(parse_link).collect())
    }

    /// Creates a WireGuard interface of the kernel. EEXIST if an interface of any kind has the name, EOPNOTSUPP if the
    /// kernel has no WireGuard, EPERM without CAP_NET_ADMIN.
    pub async fn add_wireguard(&self, name: &str) -> io::Result<()> {
        self.handle.link().add(LinkWireguard::new(name).build()).execute().await.map_err(cause)
    }

    /// Sets the alias that marks an interface as ours. The kernel ignores an alias in the request that creates the
    /// interface, so this is a separate one.
    pub async fn set_alias(&self, index: u32, alias: &str) -> io::Result<()> {
        self.change(LinkUnspec::new_with_ifindex(index).alias(alias)).await
    }

    /// Sets the MTU of an interface in bytes.
    pub async fn set_mtu(&self, index: u32, mtu: u32) -> io::Result<()> {
        self.change(LinkUnspec::new_with_ifindex(index).mtu(mtu)).await
    }

    /// Sets an interface up. EADDRINUSE if it is a WireGuard interface whose port is taken.
    pub async fn set_up(&self, index: u32) -> io::Result<()> {
        self.change(LinkUnspec::new_with_ifindex(index).up()).await
    }

    pub async fn set_down(&self, index: u32) -> io::Result<()> {
        self.change(LinkUnspec::new_with_ifindex(index).down()).await
    }

    /// Makes the kernel forward the IPv4 packets that arrive on an interface.
    pub async fn set_forwarding(&self, index: u32) -> io::Result<()> {
        let settings = vec![InetDevConfRequest::Forwarding(1)];
        let ipv4 = AfSpecUnspec::Inet(vec![AfSpecInet::DevConfRequest(settings)]);
        let request = LinkUnspec::new_with_ifindex(index).append_attribute(LinkAttribute::AfSpecUnspec(vec![ipv4]));
        self.handle.link().set(request.build()).execute().await.map_err(cause)
    }

    async fn change(&self, request: LinkMessageBuilder<LinkUnspec>) -> io::Result<()> {
        self.handle.link().change(request.build()).execute().await.map_err(cause)
    }

    /// Deletes an interface. It is not an error if the interface is gone already.
    pub async fn delete(&self, index: u32) -> io::Result<()> {
        match self.handle.link().del_ifindex(index).execute().await.map_err(cause) {
            Err(error) if error.raw_os_error() == Some(libc::ENODEV) => Ok(()),
            done => done,
        }
    }

    /// Creates the interface `name` for the packets of a VLAN on the interface `index`.
    pub async fn add_vlan(&self, name: &str, index: u32, vlan: u16) -> io::Result<()> {
        self.handle.link().add(LinkVlan::new(name, index, vlan).build()).execute().await.map_err(cause)
    }

    /// Adds an address to an interface. The other addresses stay.
    pub async fn add_address(&self, index: u32, address: IpAddr, prefix: u8) -> io::Result<()> {
        self.handle.address().replace_ip(index, address, prefix).execute().await.map_err(cause)
    }

    /// Makes `address` the only IPv4 address of an interface. Returns `false`, without a change, if it is that already.
    pub async fn set_address(&self, index: u32, address: Ipv4Addr, prefix: u8) -> io::Result<bool> {
        self.set_only(index, AddressFamily::Inet, IpAddr::V4(address), prefix).await
    }

    /// Makes `address` the only IPv6 address of an interface besides its link-local one. Returns `false`, without a
    /// change, if it is that already.
    pub async fn set_ula(&self, index: u32, address: Ipv6Addr, prefix: u8) -> io::Result<bool> {
        self.set_only(index, AddressFamily::Inet6, IpAddr::V6(address), prefix).await
    }

    /// Removes the other addresses of this family from the interface, and adds `address`.
    async fn set_only(&self, index: u32, family: AddressFamily, address: IpAddr, prefix: u8) -> io::Result<bool> {
        let mut present = false;
        let mut changed = false;
        for old in addresses_of(index)?.into_iter().filter(|old| old.header.family == family) {
            match local(&old) {
                Some(own) if own == address && old.header.prefix_len == prefix => present = true,
                Some(IpAddr::V6(own)) if own.is_unicast_link_local() => {}
                _ => {
                    changed = true;
                    self.handle.address().del(old).execute().await.map_err(cause)?;
                }
            }
        }

        if present && !changed {
            return Ok(false);
        }

        // Adds `address` even if it was present: when the first address of a network is removed, the kernel also
        // removes the later ones of that network.
        self.handle.address().replace_ip(index, address, prefix).execute().await.map_err(cause)?;
        Ok(true)
    }

    /// Removes `address` from an interface. It is not an error if the interface does not have it.
    pub async fn remove_address(&self, index: u32, address: IpAddr) -> io::Result<()> {
        for old in addresses_of(index)?.into_iter().filter(|old| local(old) == Some(address)) {
            self.handle.address().del(old).execute().await.map_err(cause)?;
        }
        Ok(())
    }

    /// Like [`Links::remove_address`], but the same address with another prefix length stays.
    pub async fn remove_prefix(&self, index: u32, address: IpAddr, prefix: u8) -> io::Result<()> {
        let is_match = |old: &AddressMessage| local(old) == Some(address) && old.header.prefix_len == prefix;
        match addresses_of(index)?.into_iter().find(is_match) {
            Some(old) => self.handle.address().del(old).execute().await.map_err(cause),
            None => Ok(()),
        }
    }

    /// Adds or renews the virtual IP, which the kernel removes after `seconds`. As a /32 it brings no route, so it is not
    /// the source address of the host's own connections.
    pub async fn assign_virtual_ip(&self, index: u32, address: Ipv4Addr, seconds: u32) -> io::Result<()> {
        let request = AddressMessageBuilder::<Ipv4Addr>::new()
            .ifindex(index)
            .address(address, 32)
            .label(VIRTUAL_IP_LABEL)
            .lifetimes(seconds, seconds);
        self.handle.address().replace(request.build()).execute().await.map_err(cause)
    }

    /// Removes the virtual IP from an interface. It is not an error if the address has lapsed.
    pub async fn remove_virtual_ip(&self, index: u32) -> io::Result<()> {
        for old in addresses_of(index)?.into_iter().filter(is_virtual_ip) {
            match self.handle.address().del(old).execute().await.map_err(cause) {
                Err(error) if error.kind() == io::ErrorKind::AddrNotAvailable => {}
                result => result?,
            }
        }
        Ok(())
    }

    /// Whether the interface `index` has `address`.
    pub async fn has(&self, index: u32, address: IpAddr) -> io::Result<bool> {
        Ok(addresses_of(index)?.iter().any(|one| local(one) == Some(address)))
    }

    /// All addresses of all interfaces.
    pub async fn every_address(&self) -> io::Result<Vec<AssignedAddress>> {
        Ok(dump::addresses()?.iter().filter_map(AssignedAddress::parse).collect())
    }

    /// All IPv4 routes of all tables.
    pub async fn routes(&self) -> io::Result<Vec<RouteMessage>> {
        dump::routes(AddressFamily::Inet)
    }

    /// The route that a packet to `address` takes, by all rules and tables.
    pub async fn route_taken(&self, address: Ipv4Addr) -> io::Result<Option<RouteMessage>> {
        let mut request = RouteMessageBuilder::<Ipv4Addr>::new().destination_prefix(address, 32).build();
        // Without this flag the answer always names the main table.
        request.header.flags = RouteFlags::LookupTable;
        self.handle.route().lookup(request).map_err(cause)?.execute().try_next().await.map_err(cause)
    }

    /// Finds the route in the main table that leads over the interface to the network of `source`. `source` is the
    /// interface's own address.
    pub async fn route(&self, index: u32, source: IpAddr, prefix: u8) -> io::Result<Option<RouteMessage>> {
        let Some((network, prefix)) = network(source, prefix) else { return Ok(None) };
        let all = dump::routes(network.into())?;
        Ok(all.into_iter().find(|route| is_route_to(route, index, network, prefix)))
    }

    pub async fn remove_route(&self, route: RouteMessage) -> io::Result<()> {
        self.handle.route().del(route).execute().await.map_err(cause)
    }

    /// Adds the route to the network of `source`, the own address of an interface that is up. The kernel creates this
    /// route with the address, but it may have been deleted since. Returns `false` if it exists.
    pub async fn restore_route(&self, index: u32, source: IpAddr, prefix: u8) -> io::Result<bool> {
        if self.route(index, source, prefix).await?.is_some() {
            return Ok(false);
        }

        let Some((network, prefix)) = network(source, prefix) else { return Ok(false) };
        let route = match (network, source) {
            (IpAddr::V4(network), IpAddr::V4(source)) => RouteMessageBuilder::<Ipv4Addr>::new_static()
                .destination_prefix(network, prefix)
                .pref_source(source)
                .scope(RouteScope::Link)
                .protocol(RouteProtocol::Kernel)
                .output_interface(index)
                .build(),
            (IpAddr::V6(network), _) => RouteMessageBuilder::<Ipv6Addr>::new_static()
                .destination_prefix(network, prefix)
                .protocol(RouteProtocol::Kernel)
                .priority(KERNEL_METRIC)
                .output_interface(index)
                .build(),
            _ => return Ok(false),
        };

        match self.handle.route().add(route).execute().await.map_err(cause) {
            Err(error) if error.raw_os_error() == Some(libc::EEXIST) => Ok(false),
            done => done.map(|()| true),
        }
    }

    /// Sets the route over the interface to the network `to`, through the gateway `via` if there is one. It replaces
    /// the route to that network with the same `metric`. `onlink`: the gateway is in no network of the interface's
    /// addresses.
    pub async fn set_route(
        &self,
        index: u32,
        to: (IpAddr, u8),
        via: Option<IpAddr>,
        metric: u32,
        onlink: bool,
    ) -> io::Result<()> {
        let mut route = static_route(index, to, via, metric);
        route.header.flags.set(RouteFlags::OnLink, onlink);
        self.handle.route().replace(route).execute().await.map_err(cause)
    }

    /// Deletes a route of [`Links::set_route`]. It is not an error if the route is gone already.
    pub async fn unset_route(&self, index: u32, to: (IpAddr, u8), via: Option<IpAddr>, metric: u32) -> io::Result<()> {
        match self.remove_route(static_route(index, to, via, metric)).await {
            Err(error) if error.raw_os_error() == Some(libc::ESRCH) => Ok(()),
            done => done,
        }
    }
}

fn addresses_of(index: u32) -> io::Result<Vec<AddressMessage>> {
    let mut all = dump::addresses()?;
    all.retain(|address| address.header.index == index);
    Ok(all)
}

/// A route in the main table.
pub(super) fn static_route(
    index: u32,
    (network, prefix): (IpAddr, u8),
    via: Option<IpAddr>,
    metric: u32,
) -> RouteMessage {
    let route = RouteMessageBuilder::<IpAddr>::new_static()
        .priority(metric)
        .output_interface(index)
        .destination_prefix(network, prefix);
    match via {
        Some(gateway) => route.gateway(gateway).build(),
        None => route.scope(RouteScope::Link).build(),
    }
}

/// Whether this is the route in the main table over the interface to the network.
fn is_route_to(route: &RouteMessage, index: u32, network: IpAddr, prefix: u8) -> bool {
    let has = |wanted: &RouteAttribute| route.attributes.contains(wanted);
    let to = match network {
        IpAddr::V4(v4) => RouteAddress::Inet(v4),
        IpAddr::V6(v6) => RouteAddress::Inet6(v6),
    };
    route.header.table == RouteHeader::RT_TABLE_MAIN
        && route.header.destination_prefix_length == prefix
        && has(&RouteAttribute::Destination(to))
        && has(&RouteAttribute::Oif(index))
}

/// The local address. On a point-to-point link `Address` is the peer's, and `Local` is ours. Otherwise IPv6 has only
/// `Address`.
fn local(address: &AddressMessage) -> Option<IpAddr> {
    let own = address.attributes.iter().find_map(|attribute| match attribute {
        AddressAttribute::Local(ip) => Some(*ip),
        _ => None,
    });
    own.or_else(|| {
        address.attributes.iter().find_map(|attribute| match attribute {
            AddressAttribute::Address(ip) => Some(*ip),
            _ => None,
        })
    })
}

/// The fields of an interface message that are used here.
pub(super) fn parse_link(message: &LinkMessage) -> Link {
    let mut link = Link {
        index: message.header.index,
        name: String::new(),
        kind: None,
        alias: None,
        up: message.header.flags.contains(LinkFlags::Up),
        mtu: None,
        ethernet: message.header.link_layer_type == LinkLayerType::Ether,
        mac: None,
        carrier: message.header.flags.contains(LinkFlags::LowerUp),
    };

    for attribute in &message.attributes {
        match attribute {
            LinkAttribute::IfName(name) => link.name.clone_from(name),
            LinkAttribute::IfAlias(alias) => link.alias = Some(alias.clone()),
            LinkAttribute::Mtu(mtu) => link.mtu = Some(*mtu),
            LinkAttribute::Address(mac) => link.mac = mac.as_slice().try_into().ok(),
            LinkAttribute::LinkInfo(infos) => {
                link.kind = infos.iter().find_map(|info| match info {
                    LinkInfo::Kind(InfoKind::Other(kind)) => Some(kind.clone()),
                    LinkInfo::Kind(kind) => Some(kind.to_string()),
                    _ => None,
                });
            }
            _ => {}
        }
    }
    link
}

/// The kernel's error, without the request that caused it.
pub(super) fn cause(error: rtnetlink::Error) -> io::Error {
    match error {
        rtnetlink::Error::NetlinkError(message) => message.to_io(),
        rtnetlink::Error::RequestFailed => io::Error::other("the netlink connection was closed"),
        rtnetlink::Error::UnexpectedMessage(_) => io::Error::other("the kernel answered with an unexpected message"),
        other => io::Error::other(other.to_string()),
    }
}
