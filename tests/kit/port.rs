//! Reserves free ports of this host for a test until it ends.

use std::collections::BTreeSet;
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
    let used = used_ports();
    for port in PORTS.filter(|port| !used.contains(port)) {
        let name = net::SocketAddr::from_abstract_name(format!("clusteros-test-port-{port}")).expect("a short name");
        let Ok(reservation) = UnixListener::bind_addr(&name) else { continue };
        ours.push(reservation);
        return format!("127.0.0.1:{port}");
    }
    panic!("no free port")
}

/// The local ports of all sockets, from `/proc`. A trial bind is not safe: a child that another test forks would keep a
/// copy of the trial socket until its exec, and the agent could not bind the port.
fn used_ports() -> BTreeSet<u16> {
    let read = |table| std::fs::read_to_string(format!("/proc/thread-self/net/{table}")).unwrap_or_default();
    let tables = ["tcp", "tcp6", "udp", "udp6"].map(read).concat();
    tables.lines().filter_map(local_port).collect()
}

/// The port in a row of such a table. Its second column is `ADDRESS:PORT`, in hexadecimal.
fn local_port(row: &str) -> Option<u16> {
    let (_, port) = row.split_whitespace().nth(1)?.split_once(':')?;
    u16::from_str_radix(port, 16).ok()
}
