//! Probes the endpoints of silent peers. A device has only one endpoint for each peer, so a handshake initiation is
//! sent to all endpoints at once, from other sockets. Only a host with the peer's key can answer, and the device gets
//! the endpoint that answered.

use std::collections::BTreeMap;
use std::future::pending;
use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use tokio::net::UdpSocket;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout_at};
use zeroize::Zeroizing;

use super::Mode;
use mesh::handshake::{Handshake, KERNEL_TAI64_OFFSET, RESPONSE_BYTES, USERSPACE_TAI64_OFFSET};
use mesh::{Psk, WgKey};
use node::clock;

/// Maximum number of peers that are probed at a time. The device tries the endpoints of the others in turn.
const MAX_PROBED_PEERS: usize = 64;

/// Time limit for answers. WireGuard itself begins another handshake after the same time.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);

/// A peer accepts 50 handshakes a second from one key. So the device's own handshake must begin this long after the one
/// that was answered.
const HANDSHAKE_GAP: Duration = Duration::from_millis(50);

/// The pending handshakes, by the sender index that the response must contain.
type PendingHandshakes = BTreeMap<[u8; 4], (WgKey, Handshake)>;

/// A silent peer.
pub struct ProbeTarget {
    /// Its public key.
    pub key: WgKey,
    /// The preshared key, which is mixed into the handshake.
    pub psk: Psk,
    /// Its possible endpoints.
    pub endpoints: Vec<SocketAddr>,
}

/// Probes silent peers, and returns the endpoints that answer.
pub struct EndpointProber {
    found: mpsc::Sender<(WgKey, SocketAddr)>,
    answers: mpsc::Receiver<(WgKey, SocketAddr)>,
}

impl Default for EndpointProber {
    fn default() -> EndpointProber {
        let (found, answers) = mpsc::channel(MAX_PROBED_PEERS);
        EndpointProber { found, answers }
    }
}

impl EndpointProber {
    /// Starts to probe these peers. `own` is this node's private key, and `mode` the mode of its device. Must be called
    /// inside a tokio runtime.
    pub fn probe(&self, own: &Zeroizing<[u8; 32]>, mode: Mode, mut targets: Vec<ProbeTarget>) {
        targets.truncate(MAX_PROBED_PEERS);
        if !targets.is_empty() {
            drop(tokio::spawn(probe(own.clone(), mode, targets, self.found.clone())));
        }
    }

    /// Waits for the next answer: the key of the peer, and the endpoint. Cancel-safe.
    pub async fn answer(&mut self) -> (WgKey, SocketAddr) {
        match self.answers.recv().await {
            Some(answer) => answer,
            None => pending().await,
        }
    }
}

/// Sends a handshake initiation to every endpoint, and passes each endpoint that answers to `found`.
async fn probe(
    own: Zeroizing<[u8; 32]>,
    mode: Mode,
    targets: Vec<ProbeTarget>,
    found: mpsc::Sender<(WgKey, SocketAddr)>,
) {
    let until = Instant::now() + PROBE_TIMEOUT;
    // A host that lacks IPv4 or IPv6 cannot reach endpoints of that family.
    let v4 = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).await.ok();
    let v6 = UdpSocket::bind((Ipv6Addr::UNSPECIFIED, 0)).await.ok();
    if let Some(socket) = &v6 {
        sys::socket::address::prefer_stable_source(socket);
    }

    let tai64_offset = if mode == Mode::Kernel { KERNEL_TAI64_OFFSET } else { USERSPACE_TAI64_OFFSET };
    let mut handshakes = PendingHandshakes::new();
    for ProbeTarget { key, psk, endpoints } in targets {
        let mut ephemeral = Zeroizing::new([0; 32]);
        let mut sender_index = [0; 4];
        if getrandom::fill(&mut *ephemeral).is_err() || getrandom::fill(&mut sender_index).is_err() {
            return;
        }

        let (initiation, handshake) =
            Handshake::begin(&own, &key, &psk, &ephemeral, sender_index, tai64_offset + clock::unix_time().secs());
        for endpoint in endpoints {
            let socket = if endpoint.is_ipv4() { &v4 } else { &v6 };
            if let Some(socket) = socket {
                // An endpoint to which nothing can be sent does not answer.
                drop(socket.send_to(&initiation, endpoint).await);
            }
        }
        handshakes.insert(sender_index, (key, handshake));
    }

    while !handshakes.is_empty() {
        let received = async {
            tokio::select! {
                received = receive(v4.as_ref()) => received,
                received = receive(v6.as_ref()) => received,
            }
        };
        let Ok(received) = timeout_at(until, received).await else { return };
        // An error here is an ICMP error for an earlier packet.
        let Ok((bytes, from)) = received else { continue };

        if let Some(key) = answered(&mut handshakes, &bytes) {
            let found = found.clone();
            drop(tokio::spawn(async move {
                sleep(HANDSHAKE_GAP).await;
                let _ = found.send((key, from)).await;
            }));
        }
    }
}

/// Receives one packet; without a socket it waits for ever.
async fn receive(socket: Option<&UdpSocket>) -> io::Result<(Vec<u8>, SocketAddr)> {
    let Some(socket) = socket else { return pending().await };
    let mut bytes = vec![0; RESPONSE_BYTES + 1];
    let (length, from) = socket.recv_from(&mut bytes).await?;
    bytes.truncate(length);
    Ok((bytes, from))
}

/// The peer that sent this answer; `None` if it is not valid. The handshake is then removed, so a repeated answer is
/// ignored.
fn answered(handshakes: &mut PendingHandshakes, bytes: &[u8]) -> Option<WgKey> {
    // Bytes 8 to 11 of a response repeat the sender index of the initiation.
    let sender_index: [u8; 4] = bytes.get(8..12)?.try_into().ok()?;
    let (_, handshake) = handshakes.get(&sender_index)?;
    if !handshake.is_answered_by(bytes) {
        return None;
    }
    handshakes.remove(&sender_index).map(|(key, _)| key)
}
