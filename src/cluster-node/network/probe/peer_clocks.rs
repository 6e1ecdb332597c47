//! Sends peers the time of this node, and asks them for theirs. The datagrams travel through the tunnels, which
//! authenticate the peer. The agent only answers, so nodes at rest send nothing for this.

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Duration;

use tokio::net::UdpSocket;
use tokio::time::{Instant, timeout_at};

use super::udp_server::UdpServer;
use crate::report::Document;
use base::{Time, UnixTime};
use cluster::clocks::{self, Comparison, DATAGRAM_BYTES, Nonce, PORT, Reading};
use mesh::Subnet;
use node::{Paths, clock};

/// The number of peers that are asked. All nodes choose the same ones, the first by name.
const MAX_PEERS: usize = 32;

/// Makes `server` answer the requests of peers on the mesh address.
pub async fn serve(server: &mut UdpServer, paths: &Paths, address: Ipv4Addr, subnet: Subnet) {
    let effect = "peers cannot compare their clocks with this one";
    server.listen((address, PORT), effect, |socket| respond(paths.clone(), socket, subnet)).await;
}

async fn respond(paths: Paths, socket: UdpSocket, subnet: Subnet) {
    let mut buffer = [0; DATAGRAM_BYTES + 1];
    while let Ok((length, from)) = socket.recv_from(&mut buffer).await {
        if subnet.contains(from.ip())
            && let Some(request) = buffer.get(..length)
            && let Some(reply) = clocks::reply(request, clock::reading(&paths))
        {
            // A reply that is not sent counts as lost.
            drop(socket.try_send_to(&reply, from));
        }
    }
}

/// The names and mesh addresses of the verified peers with a tunnel, up to `MAX_PEERS`.
pub fn reachable(document: &Document) -> Vec<(String, Ipv4Addr)> {
    let connected = document.peers.iter().filter(|peer| peer.verified && peer.connected);
    connected.filter_map(|peer| Some((peer.name.clone(), peer.address?))).take(MAX_PEERS).collect()
}

/// Asks the peers for their time. Those that do not answer within `limit` are left out.
pub async fn compare(paths: &Paths, document: Option<&Document>, limit: Duration) -> Comparison {
    let answers = match document {
        Some(document) => ask(document.own.address, reachable(document), limit).await.unwrap_or_default(),
        None => Vec::new(),
    };

    let own = clock::reading(paths);
    let now = clock::clocks().boot();
    let mut peers: Vec<_> = answers.into_iter().map(|answer| extrapolate(answer, now)).collect();
    peers.sort_by(|one, other| one.0.cmp(&other.0));
    Comparison { own, peers }
}

/// The name of the peer, and what its clock shows at `now`.
fn extrapolate(Answer { name, reading, read_at }: Answer, now: Time) -> (String, Reading) {
    let present = UnixTime::from_millis(reading.unix_ms) + now.since(read_at);
    (name, Reading { unix_ms: present.millis(), ..reading })
}

/// The clock of a peer, at a time since this node's boot.
struct Answer {
    name: String,
    reading: Reading,
    read_at: Time,
}

async fn ask(own: Ipv4Addr, peers: Vec<(String, Ipv4Addr)>, limit: Duration) -> io::Result<Vec<Answer>> {
    let socket = UdpSocket::bind((own, 0)).await?;
    let deadline = Instant::now() + limit;
    let sent_at = clock::clocks().boot();

    let mut pending = Vec::new();
    for (name, address) in peers {
        let mut nonce = Nonce::default();
        let to = SocketAddr::new(IpAddr::V4(address), PORT);
        getrandom::fill(&mut nonce).map_err(|error| io::Error::other(error.to_string()))?;
        if let Ok(Ok(_)) = timeout_at(deadline, socket.send_to(&clocks::request(nonce), to)).await {
            pending.push((name, to, nonce));
        }
    }

    let mut answers = Vec::new();
    // One byte more, so that a datagram that is too long is not cut to a valid length.
    let mut buffer = [0; DATAGRAM_BYTES + 1];
    while !pending.is_empty() && Instant::now() < deadline {
        let Ok(Ok((length, from))) = timeout_at(deadline, socket.recv_from(&mut buffer)).await else { break };
        let Some((nonce, reading)) = buffer.get(..length).and_then(clocks::parse_reply) else { continue };
        let request_index = pending.iter().position(|(_, to, sent_nonce)| *to == from && *sent_nonce == nonce);
        // An answer that is read late, because this process was not scheduled, says little about the present.
        if let Some(index) = request_index
            && Instant::now() <= deadline
        {
            // The peer is assumed to have read its clock halfway between the request and the reply.
            let read_at = Time::from_millis(sent_at.millis().midpoint(clock::clocks().boot().millis()));
            let (name, ..) = pending.swap_remove(index);
            answers.push(Answer { name, reading, read_at });
        }
    }
    Ok(answers)
}
