//! Measures the MTU of the path to each peer, and gives each peer whose path has a smaller MTU than the interface a
//! route with that MTU. The kernel then sends that peer smaller TCP segments, and fragments other packets before they
//! are encrypted.
//!
//! The probes are pings through the tunnel, which the peer's kernel answers whatever version the node runs.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use futures_util::{StreamExt, stream};
use log::{info, warn};
use nix::sys::socket::{AddressFamily, SockFlag, SockProtocol, SockType, socket};
use tokio::net::UdpSocket;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

use crate::report::{Document, Peer};
use crate::wg::Links;
use base::logging::reason;
use cluster::path_mtu::{Outcome, Path, Schedule, Search, Step};
use mesh::ula;
use node::clock;
use sys::socket::fragmentation;

/// The number of peers that are measured at the same time.
const MAX_CONCURRENT: usize = 8;
const PING_TIMEOUT: Duration = Duration::from_secs(2);
/// The wait for the answer to a large ping: once before the small ping is sent, and once after the small one's answer.
const PAUSE: Duration = Duration::from_millis(50);
/// The number of pings that test whether a peer answers at all, and their interval. A command waits for them.
const CHECK_PINGS: usize = 3;
const CHECK_INTERVAL: Duration = Duration::from_millis(200);
const IP_HEADER_BYTES: usize = 20;
const ICMP_HEADER_BYTES: usize = 8;
const ECHO_REQUEST: u8 = 8;

/// The random last bytes of a ping, by which its answer is recognised.
type Token = [u8; 8];
/// The MTUs that are smaller than that of the interface, by the peer's mesh address.
type Limits = BTreeMap<Ipv4Addr, u32>;

/// Keeps the routes up to date until this value is dropped. The routes then stay, as the tunnels do.
pub struct Prober {
    reports: watch::Sender<Option<Document>>,
    limits: watch::Receiver<Limits>,
}

impl Prober {
    /// Starts the task that measures.
    pub fn start() -> Prober {
        let (reports, receiver) = watch::channel(None);
        let (sender, limits) = watch::channel(Limits::new());
        tokio::spawn(run(receiver, sender));
        Prober { reports, limits }
    }

    /// Adds the known limits to the report, and passes it to the task, which measures the peers that are due.
    pub fn follow(&self, document: &mut Document) {
        for peer in &mut document.peers {
            peer.mtu = peer.address.and_then(|address| self.limits.borrow().get(&address).copied());
        }
        self.reports.send_replace(Some(document.clone()));
    }

    /// Waits until the limits differ from those in the last report. Cancel-safe.
    pub async fn changed(&mut self) {
        if self.limits.changed().await.is_err() {
            std::future::pending().await
        }
    }
}

/// What `node-agent status` says about a peer with a smaller MTU.
pub(crate) fn note(peer: &Peer) -> Option<String> {
    let name = &peer.name;
    let mtu = peer.mtu?;
    let ipv6 = if mtu < ula::MIN_MTU { "; IPv6 needs 1280" } else { "" };
    Some(format!("the path to {name} has an MTU of {mtu}, so this node sends smaller packets there{ipv6}"))
}

async fn run(mut reports: watch::Receiver<Option<Document>>, limits: watch::Sender<Limits>) {
    let mut schedule = Schedule::default();
    let mut known = None;
    let mut last_error = None;
    while reports.changed().await.is_ok() {
        let Some(document) = reports.borrow_and_update().clone() else { continue };
        let error = update(&document, &mut schedule, &mut known).await.err().map(|error| reason(&error));
        if let Some(cause) = &error
            && error != last_error
        {
            warn!("unable to adapt to the MTU of the paths: {cause}; if large packets are lost, lower networking.mtu");
        }
        last_error = error;

        let present = known.clone().unwrap_or_default();
        limits.send_if_modified(|last| {
            let has_changed = *last != present;
            *last = present;
            has_changed
        });
    }
}

/// Measures the peers that are due, and makes the routes match the limits. `known` is `None` until the routes of an
/// earlier agent have been read.
async fn update(document: &Document, schedule: &mut Schedule, known: &mut Option<Limits>) -> io::Result<()> {
    let Some(link_mtu) = document.own.mtu else { return Ok(()) };
    let due = schedule.due(&paths(&document.peers, link_mtu), clock::uptime());
    if due.is_empty() && known.as_ref().is_some_and(Limits::is_empty) {
        return Ok(());
    }

    let links = Links::open()?;
    let Some(link) = links.find(&document.own.interface).await? else { return Ok(()) };
    let limits = match known {
        Some(limits) => limits,
        None => known.insert(ipv4_limits(links.mtu_routes(link.index).await?)),
    };
    let had_limits = !limits.is_empty();

    let own = document.own.address;
    let measure_peer = |peer| async move { (peer, measure(own, peer, link_mtu).await) };
    let mut results = stream::iter(due).map(measure_peer).buffer_unordered(MAX_CONCURRENT);
    let mut failure = None;
    while let Some((address, result)) = results.next().await {
        let mtu = match result {
            Ok(Some(mtu)) => mtu,
            Ok(None) => continue,
            Err(error) => {
                failure = Some(error);
                continue;
            }
        };

        let previous = limits.insert(address, mtu).unwrap_or(link_mtu);
        if previous != mtu {
            let peer = document.peers.iter().find(|peer| peer.address == Some(address));
            info!("the path to {} has an MTU of {mtu} now", peer.map_or("a peer", |peer| &peer.name));
        }
    }

    let peers: BTreeSet<Ipv4Addr> = document.peers.iter().filter_map(|peer| peer.address).collect();
    limits.retain(|address, mtu| *mtu < link_mtu && peers.contains(address));
    if had_limits || !limits.is_empty() {
        links.set_mtu_routes(link.index, &routes(document, limits)).await?;
    }
    match failure {
        Some(error) => Err(error),
        None => Ok(()),
    }
}

/// The path to each connected peer, and the bytes sent on it. A forwarded path has the endpoint and the counter of the
/// relay's tunnel. The peer's own endpoint changes with every round of hole punching, and carries nothing.
fn paths(peers: &[Peer], link_mtu: u32) -> BTreeMap<Ipv4Addr, (Path, u64)> {
    peers.iter().filter(|peer| peer.connected).filter_map(|peer| path_to(peer, peers, link_mtu)).collect()
}

/// One entry of [`paths`]; `None` for a peer without an address.
fn path_to(peer: &Peer, peers: &[Peer], link_mtu: u32) -> Option<(Ipv4Addr, (Path, u64))> {
    let relay = peer.via.as_ref().and_then(|name| peers.iter().find(|relay| relay.name == *name));
    let tunnel = relay.unwrap_or(peer);
    Some((peer.address?, (Path { endpoint: tunnel.endpoint, via: peer.via.clone(), link_mtu }, tunnel.tx)))
}

fn ipv4_limits(routes: BTreeMap<IpAddr, u32>) -> Limits {
    let ipv4 = |(to, mtu)| if let IpAddr::V4(to) = to { Some((to, mtu)) } else { None };
    routes.into_iter().filter_map(ipv4).collect()
}

/// The MTU for each address of the peers with a limit.
fn routes(document: &Document, limits: &Limits) -> BTreeMap<IpAddr, u32> {
    let mut routes = BTreeMap::new();
    for peer in &document.peers {
        let Some((address, mtu)) = peer.address.and_then(|address| limits.get_key_value(&address)) else { continue };
        routes.insert((*address).into(), *mtu);
        if document.own.ipv6
            && let Some(to) = peer.ula
        {
            routes.insert(to.into(), ula::MIN_MTU.max(*mtu));
        }
    }
    routes
}

/// Whether `peer` answers one of a few small pings. False also if this process may not send pings.
pub(crate) async fn answers(own: Ipv4Addr, peer: Ipv4Addr) -> bool {
    answers_from(Some(own), peer).await
}

/// Whether one of `targets` answers a ping. With `own`, the ping must leave from that address.
pub async fn any_answers(own: Option<Ipv4Addr>, targets: impl Iterator<Item = Ipv4Addr>) -> bool {
    let pings = stream::iter(targets).map(|target| answers_from(own, target));
    pings.buffer_unordered(MAX_CONCURRENT).any(std::future::ready).await
}

async fn answers_from(own: Option<Ipv4Addr>, peer: Ipv4Addr) -> bool {
    let mut token = Token::default();
    let connected = connect(own, peer).await;
    let has_token = getrandom::fill(&mut token).is_ok();
    let Ok(Some(socket)) = connected else { return false };
    if !has_token {
        return false;
    }

    let request = echo_request(0, token);
    for _ in 0..CHECK_PINGS {
        // A ping that the kernel refuses counts as lost.
        drop(socket.send(&request).await);
        if await_answer(&socket, IP_HEADER_BYTES + request.len(), &[token], CHECK_INTERVAL).await.is_some() {
            return true;
        }
    }
    false
}

/// A socket for pings to `peer`; `None` if they would not leave from `own`.
async fn connect(own: Option<Ipv4Addr>, peer: Ipv4Addr) -> io::Result<Option<UdpSocket>> {
    // A ping socket needs net.ipv4.ping_group_range, and a raw one CAP_NET_RAW. Container engines grant one of them.
    let open =
        |kind| socket(AddressFamily::Inet, kind, SockFlag::SOCK_NONBLOCK | SockFlag::SOCK_CLOEXEC, SockProtocol::Icmp);
    let fd = open(SockType::Datagram).or_else(|_| open(SockType::Raw))?;
    fragmentation::ignore_route_mtu(&fd)?;
    let socket = UdpSocket::from_std(fd.into())?;
    // While the interface is being recreated, another route may lead to the peer's address.
    let is_connected = socket.connect((peer, 0)).await.is_ok();
    let source = socket.local_addr()?.ip();
    let has_right_source = own.is_none_or(|own| source == own);
    if is_connected && has_right_source { Ok(Some(socket)) } else { Ok(None) }
}

/// The MTU of the path to `peer`; `None` if the peer does not answer.
async fn measure(own: Ipv4Addr, peer: Ipv4Addr, link_mtu: u32) -> io::Result<Option<u32>> {
    let Some(socket) = connect(Some(own), peer).await? else { return Ok(None) };
    let mut search = Search::new(link_mtu);
    loop {
        match search.step() {
            Step::Probe(size) => search.record(probe(&socket, size as usize).await?),
            Step::Found(mtu) => return Ok(Some(mtu)),
            Step::Unknown => return Ok(None),
        }
    }
}

/// Sends a ping of `size` bytes. Unless it is answered at once, a small ping follows. An answer to only the small one
/// shows that the peer is there, and that the large one was too large.
async fn probe(socket: &UdpSocket, size: usize) -> io::Result<Outcome> {
    let mut tokens = [Token::default(); 2];
    getrandom::fill(tokens.as_flattened_mut()).map_err(|error| io::Error::other(error.to_string()))?;
    let [large, small] = tokens;

    // A ping that the kernel refuses counts as lost.
    drop(socket.send(&echo_request(size, large)).await);
    // Two pings in a row may leave as one GSO packet, which a virtual link passes whatever its MTU is. So the small
    // ping waits.
    if await_answer(socket, size, &[large], PAUSE).await.is_some() {
        return Ok(Outcome::Passed);
    }

    drop(socket.send(&echo_request(0, small)).await);
    Ok(match await_answer(socket, size, &tokens, PING_TIMEOUT).await {
        // The answer to the large ping may also arrive shortly after that to the small one.
        Some(token) if token == large || await_answer(socket, size, &[large], PAUSE).await.is_some() => Outcome::Passed,
        Some(_) => Outcome::Lost,
        None => Outcome::Silent,
    })
}

/// Waits for an answer of at most `size` bytes to one of the pings with these `tokens`.
async fn await_answer(socket: &UdpSocket, size: usize, tokens: &[Token], limit: Duration) -> Option<Token> {
    let deadline = Instant::now() + limit;
    let mut buffer = vec![0; size];
    loop {
        let Ok(received) = timeout_at(deadline, socket.recv(&mut buffer)).await else { return None };
        // `recv` fails once for each ICMP error that has arrived. That counts as an empty packet, and the wait goes on.
        let length = received.unwrap_or(0);
        let token = buffer.get(..length).and_then(<[u8]>::last_chunk).filter(|token| tokens.contains(token));
        if token.is_some() || Instant::now() > deadline {
            return token.copied();
        }
    }
}

/// An echo request (RFC 792) that ends with `token`, and makes an IP packet of at least `size` bytes.
fn echo_request(size: usize, token: Token) -> Vec<u8> {
    let mut packet = vec![0; size.saturating_sub(IP_HEADER_BYTES + token.len()).max(ICMP_HEADER_BYTES)];
    packet.extend(token);
    packet[0] = ECHO_REQUEST;

    // The Internet checksum (RFC 1071).
    let word = |pair: &[u8]| u32::from(u16::from_be_bytes([pair[0], pair.get(1).copied().unwrap_or(0)]));
    let sum: u32 = packet.chunks(2).map(word).sum();
    let sum = (sum & 0xffff) + (sum >> 16);
    let checksum = !((sum + (sum >> 16)) as u16);
    packet[2..4].copy_from_slice(&checksum.to_be_bytes());
    packet
}

#[cfg(test)]
mod tests {
    use super::{Peer, paths};

    #[test]
    fn a_forwarded_path_changes_only_with_the_endpoint_of_its_relay() {
        let relay = crate::sample_report::document().peers.remove(0);
        let address = [10, 42, 0, 9].into();
        let via = Some(relay.name.clone());
        let mut peers = [Peer { name: "far".to_owned(), address: Some(address), via, ..relay.clone() }, relay];
        let before = paths(&peers, 1420);

        // The forwarded peer gets another endpoint.
        peers[0].endpoint = Some(([203, 0, 113, 2], 4711).into());
        let is_unchanged = paths(&peers, 1420)[&address] == before[&address];
        assert!(is_unchanged);

        // Its relay gets another endpoint.
        peers[1].endpoint = Some(([203, 0, 113, 2], 4711).into());
        let has_changed = paths(&peers, 1420)[&address] != before[&address];
        assert!(has_changed);
    }
}
