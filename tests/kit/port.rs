//! Reserves free ports of this host for a test until it ends.

use std::net::{Ipv4Addr, SocketAddr, TcpListener, UdpSocket};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{self, UnixListener};
use std::sync::Mutex;

/// The ports are below those that the kernel assigns by itself (`ip_local_port_range`, from 32768). Otherwise another
/// test's connection could get one of them before the agent binds it, or while an agent is restarted.
const PORTS: std::ops::Range<u16> = 10_000..32_000;

/// A loopback address whose port is free for TCP and UDP. The port is reserved against other tests by binding an
/// abstract Unix socket named after it. Like ports, such names are per network namespace, and are released when the
/// process exits.
pub fn address() -> String {
    static OURS: Mutex<Vec<UnixListener>> = Mutex::new(Vec::new());
    let mut ours = OURS.lock().expect("no test failed in here");
    for port in PORTS {
        let name = net::SocketAddr::from_abstract_name(format!("clusteros-test-port-{port}")).expect("a short name");
        let Ok(name) = UnixListener::bind_addr(&name) else { continue };
        // The reservation is kept even if another program uses the port, so that it is not tried again.
        ours.push(name);
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        if TcpListener::bind(address).is_ok() && UdpSocket::bind(address).is_ok() {
            return address.to_string();
        }
    }
    panic!("no free port")
}
