//! Reads the kernel's tables of links, addresses and routes. The dumps of `rtnetlink` fail if a table changes meanwhile,
//! and a node's tables may change for minutes, as when kube-proxy adds the addresses of its Services.

use std::io;

use netlink_packet_route::address::AddressMessage;
use netlink_packet_route::link::LinkMessage;
use netlink_packet_route::route::RouteMessage;
use netlink_packet_route::{AddressFamily, RouteNetlinkMessage};
use netlink_sys::{Socket, SocketAddr};
use rtnetlink::packet_core::{NLM_F_DUMP, NLM_F_DUMP_INTR, NLM_F_REQUEST, NetlinkMessage, NetlinkPayload};
use rtnetlink::proto::{BlockingConnection, NetlinkProtoError};

/// Maximum number of reads of a table that changes. The last one is used, although it may lack an entry.
const MAX_ATTEMPTS: usize = 3;

pub(super) fn links() -> io::Result<Vec<LinkMessage>> {
    read(&RouteNetlinkMessage::GetLink(LinkMessage::default()), |entry| match entry {
        RouteNetlinkMessage::NewLink(link) => Some(link),
        _ => None,
    })
}

pub(super) fn addresses() -> io::Result<Vec<AddressMessage>> {
    read(&RouteNetlinkMessage::GetAddress(AddressMessage::default()), |entry| match entry {
        RouteNetlinkMessage::NewAddress(address) => Some(address),
        _ => None,
    })
}

/// The routes of all tables.
pub(super) fn routes(family: AddressFamily) -> io::Result<Vec<RouteMessage>> {
    let mut request = RouteMessage::default();
    request.header.address_family = family;
    read(&RouteNetlinkMessage::GetRoute(request), |entry| match entry {
        RouteNetlinkMessage::NewRoute(route) => Some(route),
        _ => None,
    })
}

/// A read of the socket does not wait: the kernel makes each part of a dump within that call.
fn read<T>(request: &RouteNetlinkMessage, select: fn(RouteNetlinkMessage) -> Option<T>) -> io::Result<Vec<T>> {
    let mut connection = BlockingConnection::<RouteNetlinkMessage>::from_socket(Socket::new(libc::NETLINK_ROUTE)?);
    let mut request = NetlinkMessage::from(request.clone());
    request.header.flags = NLM_F_REQUEST | NLM_F_DUMP;

    let mut entries = Vec::new();
    for _ in 0..MAX_ATTEMPTS {
        entries.clear();
        let mut has_changed = false;
        for answer in connection.request(request.clone(), SocketAddr::new(0, 0)).map_err(cause)? {
            let answer = match answer {
                // Another program's link or route must not hide all the others.
                Err(NetlinkProtoError::MalformedMessage { .. }) => continue,
                answer => answer.map_err(cause)?,
            };
            has_changed |= answer.header.flags & NLM_F_DUMP_INTR != 0;
            match answer.payload {
                NetlinkPayload::InnerMessage(entry) => entries.extend(select(entry)),
                NetlinkPayload::Error(error) => return Err(error.to_io()),
                _ => {}
            }
        }
        if !has_changed {
            break;
        }
    }
    Ok(entries)
}

fn cause(error: NetlinkProtoError) -> io::Error {
    match error {
        NetlinkProtoError::SocketIo(error) => error,
        other => io::Error::other(other),
    }
}
