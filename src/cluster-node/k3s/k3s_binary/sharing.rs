//! Passes binaries of k3s between members, by the server and the client that pass upgrade files.
//!
//! The packets of guests and pods arrive with the mesh address of a member, so an address proves nothing. The path of a
//! request is `/CHECKSUM/TAG`, with a MAC by the cluster's key over the checksum and the addresses of both nodes.

use std::fs::File;
use std::io;
use std::net::{IpAddr, Ipv4Addr};

use super::store::Store;
use base::text::{from_hex, to_hex};
use cluster::clocks;
use config::Config;
use config::k3s_binary::Checksum;
use mesh::Keyring;
use node::http::{self, Route, Stream, server};
use node::state::keyring;
use node::{Node, Paths};

/// The TCP port on the mesh address. It has the same number as the agent's first UDP port, and is likewise closed to
/// guests.
const PORT: u16 = clocks::PORT;

fn message(binary: Checksum, client: IpAddr, server: Ipv4Addr) -> Vec<u8> {
    format!("clusteros-init k3s binary 1\0{binary} {client} {server}").into_bytes()
}

fn request_path(keys: &Keyring, binary: Checksum, client: Ipv4Addr, server: Ipv4Addr) -> String {
    format!("/{binary}/{}", to_hex(&keys.tag(&message(binary, client.into(), server))))
}

/// The binary that a member asks for; `None` if the request is not a member's.
fn requested(keys: &Keyring, path: &str, client: IpAddr, server: Ipv4Addr) -> Option<Checksum> {
    let (binary, tag) = path.strip_prefix('/')?.split_once('/')?;
    let binary = Checksum::parse(binary)?;
    let tag = from_hex(tag)?;
    keys.verify_tag(&message(binary, client, server), &tag).then_some(binary)
}

/// Asks a peer for a binary.
pub(super) fn ask(paths: &Paths, config: &Config, peer: Ipv4Addr, binary: Checksum) -> base::Result<Stream> {
    let node = Node::with_config(paths, config)?;
    let path = request_path(&node.keyring, binary, node.address, peer);
    http::open_url(paths, &format!("http://{peer}:{PORT}{path}"), Route::Peer)
}

/// Serves the stored binaries at this node's mesh address, until the program ends.
pub(super) fn serve(paths: &Paths, store: &Store, own: Ipv4Addr, interface: &str) -> io::Result<()> {
    let paths = paths.clone();
    let store = store.clone();
    let find = move |path: &str, client| open_requested(&paths, &store, path, client, own);
    server::listen((own, PORT).into(), interface, find).map(drop)
}

/// Opens the binary that a member asks for. The keys are read for each request, because they may be rotated.
fn open_requested(paths: &Paths, store: &Store, path: &str, client: IpAddr, own: Ipv4Addr) -> Option<File> {
    let keys = keyring::in_use(paths).ok()??;
    let binary = requested(&keys, path, client, own)?;
    File::open(store.path(binary)).ok()
}

#[cfg(test)]
mod tests {
    use super::{Checksum, Ipv4Addr, Keyring, request_path, requested};

    #[test]
    fn only_a_request_with_the_key_of_the_cluster_is_answered() {
        let keys = |bytes: &[u8]| Keyring::new(bytes.chunks(32));
        let binary = Checksum([7; 32]);
        let [client, server, other] = [1, 2, 3].map(|last| Ipv4Addr::new(10, 42, 0, last));
        let path = request_path(&keys(&[1; 32]), binary, client, server);
        let rotating = keys(&[[2; 32], [1; 32]].concat());

        assert_eq!(requested(&rotating, &path, client.into(), server), Some(binary));
        assert_eq!(requested(&keys(&[2; 32]), &path, client.into(), server), None);
        assert_eq!(requested(&rotating, &path, other.into(), server), None);

        // Another checksum, and paths that end before the tag. The checksum has 64 digits, after the first slash.
        for path in [&path.replacen("07", "08", 1), &path[..65], &path[..66], "/../selected/00", "/", ""] {
            assert_eq!(requested(&rotating, path, client.into(), server), None, "{path}");
        }
    }
}
