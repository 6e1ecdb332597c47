//! The interface in the network of the virtual IP, and a socket for its ARP frames.

use std::io;
use std::net::Ipv4Addr;
use std::os::fd::AsRawFd;

use nix::ifaddrs::{InterfaceAddress, getifaddrs};
use nix::sys::socket::{LinkAddr, bind};
use socket2::{SockRef, Socket, Type};
use tokio::net::UdpSocket;

use k3s_policy::virtual_ip::frame::Mac;
use node::underlay::{VIRTUAL_IP_LABEL, is_lan};

/// An interface that can have the virtual IP.
pub(super) struct Lan {
    pub name: String,
    pub index: u32,
    pub mac: Mac,
    /// The MAC addresses of all interfaces of the host.
    pub own_macs: Vec<Mac>,
    link: LinkAddr,
}

impl Lan {
    /// Finds the first interface with carrier whose network contains `address`. Fails if `address` is not free to use.
    pub fn find(address: Ipv4Addr) -> io::Result<Option<Lan>> {
        let all: Vec<_> = getifaddrs()?.filter(|entry| entry.interface_name != VIRTUAL_IP_LABEL).collect();
        let mut networks = all.iter().filter_map(|entry| {
            Some((entry, entry.address?.as_sockaddr_in()?.ip(), entry.netmask?.as_sockaddr_in()?.ip()))
        });

        if let Some((entry, ..)) = networks.clone().find(|(_, own, _)| *own == address) {
            return Err(unusable("this host's own address on", entry));
        }
        let found = networks.find(|(entry, own, mask)| is_lan(entry) && *own & *mask == address & *mask);
        let Some((entry, own, mask)) = found else { return Ok(None) };
        if [own & mask, own | !mask].contains(&address) {
            return Err(unusable("the network or broadcast address of", entry));
        }

        // An address may have a label such as `eth0:1`.
        let name = entry.interface_name.split(':').next().unwrap_or_default();
        let link_of = |entry: &InterfaceAddress| entry.address?.as_link_addr().copied();
        let own_macs = all.iter().filter_map(|entry| link_of(entry)?.addr()).collect();
        let Some(link) = all.iter().filter(|entry| entry.interface_name == name).find_map(link_of) else {
            return Ok(None);
        };
        let (Ok(index), Some(mac)) = (u32::try_from(link.ifindex()), link.addr()) else { return Ok(None) };
        Ok(Some(Lan { name: name.to_owned(), index, mac, own_macs, link }))
    }
}

/// The error for a virtual IP that already has a meaning on the interface of `entry`.
fn unusable(cause: &str, entry: &InterfaceAddress) -> io::Error {
    io::Error::other(format!("it is {cause} {}; set virtual_ip to a free address", entry.interface_name))
}

/// A socket for the ARP frames of one interface. No firewall of the families `inet` and `arp` sees them.
pub(super) struct ArpSocket(UdpSocket);

impl ArpSocket {
    pub fn open(lan: &Lan) -> io::Result<ArpSocket> {
        let protocol = i32::from((libc::ETH_P_ARP as u16).to_be());
        let socket = Socket::new(libc::AF_PACKET.into(), Type::from(libc::SOCK_RAW), Some(protocol.into()))?;
        socket.set_nonblocking(true)?;
        // `lan.link` has the protocol 0, so the socket keeps its own protocol.
        bind(socket.as_raw_fd(), &lan.link)?;
        // tokio has no type for a packet socket, and this one only calls `recv` on it.
        UdpSocket::from_std(socket.into()).map(ArpSocket)
    }

    /// Sends a frame. A failure counts as a lost frame, which the election tolerates.
    pub fn send(&self, frame: &[u8]) {
        drop(SockRef::from(&self.0).send(frame));
    }

    /// Waits for a frame, and returns its length. Cancel-safe.
    pub async fn receive(&self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.recv(buffer).await
    }
}
