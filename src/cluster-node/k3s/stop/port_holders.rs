//! Takes the node's own ports back from pods. A pod in the host's network can bind such a port while the node's program
//! restarts, and would then keep that program from ever starting again. kubelet restarts the killed container after a
//! delay.

use std::fs;
use std::io::ErrorKind;
use std::net::{SocketAddr, TcpListener, UdpSocket};
use std::path::PathBuf;

use log::warn;

use super::pods::Pods;
use base::text::printable;
use mesh::firewall::ports::Protocol;
use node::{Host, Paths, files, sockets};

/// Frees the ports of gossip, which must not be running.
pub fn free_gossip_ports(host: &Host) {
    let paths = &host.paths;
    if Pods::new(paths).exist()
        && let Some(config) = host.config_or_warn()
    {
        let address = SocketAddr::new(config.discovery.bind_addr, config.discovery.bind_port);
        free_port(paths, Protocol::Tcp, address);
        free_port(paths, Protocol::Udp, address);
    }
}

/// Kills the containers of pods that keep this node from binding `address`. Any other program keeps its port.
pub fn free_port(paths: &Paths, protocol: Protocol, address: SocketAddr) {
    // On a host where this node has never started k3s, the pods are those of another Kubernetes.
    if !paths.k3s_address().exists() {
        return;
    }
    let sockets = socket_links(protocol, address.port());
    if sockets.is_empty() {
        return;
    }
    // The sockets may be bound to other addresses of this host.
    if !address.ip().is_unspecified() && !is_taken(protocol, address) {
        return;
    }

    let holds = |pid: i32| has_socket(pid, &sockets);
    for name in Pods::new(paths).kill_containers(holds) {
        warn!(
            "killed the container of {}: its pod has taken this node's port {}/{}; give the pod another port",
            printable(&name),
            address.port(),
            protocol.word()
        );
    }
}

/// Whether the process has a file descriptor for one of the `sockets`.
fn has_socket(pid: i32, sockets: &[PathBuf]) -> bool {
    let mut descriptors = files::entries(format!("/proc/{pid}/fd"));
    descriptors.any(|entry| fs::read_link(entry.path()).is_ok_and(|target| sockets.contains(&target)))
}

fn is_taken(protocol: Protocol, address: SocketAddr) -> bool {
    let error =
        if protocol == Protocol::Tcp { TcpListener::bind(address).err() } else { UdpSocket::bind(address).err() };
    error.is_some_and(|error| error.kind() == ErrorKind::AddrInUse)
}

/// The sockets that serve the port, as the targets of links in `/proc/PID/fd`.
fn socket_links(protocol: Protocol, port: u16) -> Vec<PathBuf> {
    sockets::serving(protocol, port).iter().map(|socket| format!("socket:[{}]", socket.inode).into()).collect()
}
