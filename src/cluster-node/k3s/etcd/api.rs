//! Asks the servers about their etcd.

use std::fs;
use std::io::{ErrorKind, Read, Write};
use std::net::{Ipv4Addr, TcpStream};
use std::path::Path;
use std::time::{Duration, Instant};

use zeroize::Zeroizing;

use super::state::present_view;
use crate::address_change::has_etcd;
use crate::kubernetes::https::{Connection, Credentials};
use crate::kubernetes::{ADMIN_KUBECONFIG, read_kubeconfig};
use config::Config;
use k3s_policy::api::Request;
use k3s_policy::configuration::API_PORT;
use k3s_policy::removal::quorum::EtcdMember;
use k3s_policy::restore::Members;
use k3s_policy::token::Token;
use node::Paths;

const ETCD_TLS_DIR: &str = "/var/lib/rancher/k3s/server/tls/etcd";
const ETCD_PEER_PORT: u16 = 2380;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// The timeout of the requests that a health check waits for.
const CHECK_TIMEOUT: Duration = Duration::from_secs(2);

/// Whether etcd on this server accepts connections from its peers.
pub(crate) fn listens(server: Ipv4Addr) -> bool {
    TcpStream::connect_timeout(&(server, ETCD_PEER_PORT).into(), CONNECT_TIMEOUT).is_ok()
}

/// Whether etcd on this server reacts to a request. Unlike [`listens`], this is false for a process that hangs. It
/// needs no credentials, since a refusal counts.
pub(super) fn answers(server: Ipv4Addr) -> bool {
    let Ok(mut stream) = TcpStream::connect_timeout(&(server, ETCD_PEER_PORT).into(), CHECK_TIMEOUT) else {
        return false;
    };
    if stream.set_read_timeout(Some(CHECK_TIMEOUT)).is_err()
        || stream.write_all(b"GET /version HTTP/1.0\r\n\r\n").is_err()
    {
        return false;
    }
    !stream.read(&mut [0]).is_err_and(|error| error.kind() == ErrorKind::WouldBlock)
}

/// Whether this node has an etcd that [`peer_members`] can ask.
pub(super) fn serves_members(paths: &Paths) -> bool {
    has_etcd(paths) && paths.resolve(Path::new(ETCD_TLS_DIR)).exists()
}

/// The addresses of the voting members according to this server, for a health check.
pub(super) fn own_voters(paths: &Paths, own: Ipv4Addr) -> Option<Vec<Ipv4Addr>> {
    let members = peer_members_within(paths, own, CHECK_TIMEOUT)?.addresses()?;
    Some(members.into_iter().filter(|(_, votes)| *votes).map(|(address, _)| address).collect())
}

/// The members of etcd according to `server`, by the request that a joining k3s sends.
pub(super) fn members(server: Ipv4Addr, token: &Token) -> Option<Members> {
    Members::parse(&get(server, API_PORT, "/db/info", None, Credentials::Token(token), REQUEST_TIMEOUT)?)
}

/// The members of etcd according to `server`, by the request that an etcd peer sends. Unlike [`members`], this needs no
/// quorum, and the answer may be out of date.
pub(crate) fn peer_members(paths: &Paths, server: Ipv4Addr) -> Option<Members> {
    peer_members_within(paths, server, REQUEST_TIMEOUT)
}

fn peer_members_within(paths: &Paths, server: Ipv4Addr, timeout: Duration) -> Option<Members> {
    let read = |name: &str| fs::read(paths.resolve(Path::new(ETCD_TLS_DIR)).join(name)).ok().map(Zeroizing::new);
    let chain = read("peer-server-client.crt")?;
    let key = read("peer-server-client.key")?;

    let credentials = Credentials::Certificate { chain: &chain, key: &key };
    Members::parse_peer_answer(&get(server, ETCD_PEER_PORT, "/members", None, credentials, timeout)?)
}

/// The members of etcd, each with whether it is up. The list is empty if k3s manages no etcd.
pub(crate) fn probe_members(paths: &Paths, config: &Config, own: Ipv4Addr) -> Option<Vec<EtcdMember>> {
    // The servers to ask for the list: a server that runs no etcd itself asks the others.
    let servers = if config.k3s.server.get("disable-etcd").is_some_and(|value| value != false) {
        present_view(paths).ok()?.servers.iter().map(|server| server.address).collect()
    } else if serves_members(paths) {
        vec![own]
    } else {
        return Some(Vec::new());
    };

    let members = servers.into_iter().find_map(|server| peer_members(paths, server))?;
    let addresses = members.addresses()?.into_iter();
    Some(addresses.map(|(address, votes)| EtcdMember { address, is_up: listens(address), votes }).collect())
}

/// Whether the API on this server can read from etcd, which needs a quorum.
pub(super) fn has_quorum(paths: &Paths, server: Ipv4Addr) -> bool {
    let Ok(admin) = read_kubeconfig(paths, ADMIN_KUBECONFIG) else { return false };
    let credentials = Credentials::Certificate { chain: &admin.certificate, key: &admin.key };
    get(server, API_PORT, "/api/v1/namespaces/kube-system", Some(&admin.authority), credentials, REQUEST_TIMEOUT)
        .is_some()
}

/// Sends a GET request, and returns the body. Without an `authority` the certificate is not verified, since the
/// server's CA may be new. WireGuard alone then authenticates the server.
fn get(
    server: Ipv4Addr,
    port: u16,
    path: &str,
    authority: Option<&[u8]>,
    credentials: Credentials,
    timeout: Duration,
) -> Option<String> {
    let connection = Connection::new((server, port).into(), authority, credentials).ok()?;
    let body = connection.send(&Request::get(path), Instant::now() + timeout).ok()?;
    String::from_utf8(body).ok()
}
