//! Finds the uid of the peer of a local TCP connection, from /proc/net/tcp.

use std::io;
use std::net::{SocketAddr, SocketAddrV4};

use nix::unistd::geteuid;

/// Returns the uid of the peer of the connection from `ours` to `theirs`, if that user must not get the password: while
/// gossip is down, any user can listen on its port. Returns `None` for root and for our own uid. The check is skipped
/// for IPv6, and if `/proc` has no TCP tables. Fails if the tables lack the connection.
pub fn foreign_user(ours: SocketAddr, theirs: SocketAddr) -> io::Result<Option<u32>> {
    let (SocketAddr::V4(ours), SocketAddr::V4(theirs)) = (ours, theirs) else { return Ok(None) };
    let tables = ["/proc/thread-self/net/tcp", "/proc/thread-self/net/tcp6"]
        .map(|path| std::fs::read_to_string(path).unwrap_or_default());
    if tables.iter().all(String::is_empty) {
        return Ok(None);
    }
    let owner = tables.iter().find_map(|table| owner(table, theirs, ours));
    let owner = owner.ok_or_else(|| io::Error::other("the kernel does not report the peer's uid"))?;
    Ok(Some(owner).filter(|user| *user != 0 && *user != geteuid().as_raw()))
}

/// The user of the socket with the addresses `local` and `remote`, from `table` in the kernel's format.
fn owner(table: &str, local: SocketAddrV4, remote: SocketAddrV4) -> Option<u32> {
    let written = |at: SocketAddrV4| format!("{:08X}:{:04X}", u32::from_ne_bytes(at.ip().octets()), at.port());
    // An IPv6 socket with an IPv4 connection has the address in its last four bytes, after ::ffff.
    let mapped = format!("{:024X}", u32::from_ne_bytes([0, 0, 0xff, 0xff]));
    let is = |found: &str, at| found.strip_prefix(&mapped).unwrap_or(found) == written(at);
    let mut lines = table.lines().map(|line| line.split_whitespace().collect::<Vec<_>>());
    let line = lines.find(|fields| matches!(fields[..], [_, from, to, ..] if is(from, local) && is(to, remote)))?;
    line.get(7)?.parse().ok()
}

#[cfg(test)]
mod tests {
    use std::net::{SocketAddr, TcpListener, TcpStream};

    use nix::unistd::geteuid;

    use super::{foreign_user, owner};

    #[test]
    fn the_kernel_tells_whose_a_socket_is() {
        // A socket that listens on IPv6 also accepts IPv4, and is in the other table.
        for (listens, table) in [("127.0.0.1:0", "tcp"), ("[::]:0", "tcp6")] {
            let listener = TcpListener::bind(listens).unwrap();
            let ours = TcpStream::connect(("127.0.0.1", listener.local_addr().unwrap().port())).unwrap();
            let _theirs = listener.accept().unwrap();
            let (SocketAddr::V4(from), SocketAddr::V4(to)) = (ours.local_addr().unwrap(), ours.peer_addr().unwrap())
            else {
                panic!("an address of IPv4");
            };
            let table = std::fs::read_to_string(format!("/proc/thread-self/net/{table}")).unwrap();
            assert_eq!(owner(&table, to, from), Some(geteuid().as_raw()), "{listens}");
            assert_eq!(foreign_user(from.into(), to.into()).unwrap(), None);
            assert!(foreign_user(from.into(), "127.0.0.1:1".parse().unwrap()).is_err(), "it is in neither table");
        }
        let whose = |line: &str| owner(line, "127.0.0.1:7373".parse().unwrap(), "127.0.0.1:40000".parse().unwrap());
        let line = "   1: 0100007F:1CCD 0100007F:9C40 01 00000000:00000000 00:00000000 00000000  1000        0 12345 1";
        assert_eq!((whose(line), whose("nonsense")), (Some(1000), None));
    }
}
