//! Finds the uid of the peer of a local TCP connection.

use std::io;
use std::net::SocketAddr;

use nix::unistd::geteuid;

use crate::sockets::{self, Socket};
use mesh::firewall::ports::Protocol;

/// Checks who is at the other end of the connection from `ours` to `theirs`, since any user can listen on gossip's port
/// while gossip is down. Returns the peer's uid if that user must not get the password, and `None` for root and for our
/// own uid. The check is skipped for IPv6, and if `/proc` has no TCP tables. Fails if the tables lack the connection.
pub fn foreign_user(ours: SocketAddr, theirs: SocketAddr) -> io::Result<Option<u32>> {
    let all = sockets::all(Protocol::Tcp);
    if ours.is_ipv6() || theirs.is_ipv6() || all.is_empty() {
        return Ok(None);
    }

    let uid = owner(&all, theirs, ours).ok_or_else(|| io::Error::other("the kernel does not report the peer's uid"))?;
    let is_trusted = uid == 0 || uid == geteuid().as_raw();
    Ok(if is_trusted { None } else { Some(uid) })
}

/// The user of the socket with the addresses `local` and `remote`.
fn owner(all: &[Socket], local: SocketAddr, remote: SocketAddr) -> Option<u32> {
    // An IPv6 socket with an IPv4 connection has the address after ::ffff.
    let canonical = |at: SocketAddr| SocketAddr::new(at.ip().to_canonical(), at.port());
    let socket = all.iter().find(|it| canonical(it.local) == local && canonical(it.remote) == remote)?;
    Some(socket.uid)
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use nix::unistd::geteuid;

    use super::{Protocol, foreign_user, owner, sockets};

    #[test]
    fn the_uid_of_the_peer_is_found_for_ipv4_and_ipv6_listeners() {
        // A socket that listens on IPv6 also accepts IPv4, and is in the other table.
        for listens in ["127.0.0.1:0", "[::]:0"] {
            let listener = TcpListener::bind(listens).unwrap();
            let ours = TcpStream::connect(("127.0.0.1", listener.local_addr().unwrap().port())).unwrap();
            let _theirs = listener.accept().unwrap();
            let from = ours.local_addr().unwrap();
            let to = ours.peer_addr().unwrap();

            assert_eq!(owner(&sockets::all(Protocol::Tcp), to, from), Some(geteuid().as_raw()), "{listens}");
            assert_eq!(foreign_user(from, to).unwrap(), None);
            assert!(foreign_user(from, "127.0.0.1:1".parse().unwrap()).is_err(), "it is in neither table");
        }
    }
}
