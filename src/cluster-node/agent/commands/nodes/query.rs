//! Collects the summary of this node, and asks each peer for its own.

use std::collections::BTreeMap;
use std::io;
use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4};
use std::time::Duration;

use tokio::net::UdpSocket;
use tokio::sync::mpsc;
use tokio::time::{Instant, MissedTickBehavior, interval, timeout_at};

use crate::summary::own::{self, Stage};
use cluster::summary::{self, MAX_DATAGRAM_BYTES, Nonce, PORT};
use mesh::Keyring;
use network::report::Document;
use node::Paths;

const ANSWER_TIMEOUT: Duration = Duration::from_millis(1500);
/// The timeout for a node that has answered, and whose health check has no verdict yet. A slow PC needs seconds for it.
const VERDICT_TIMEOUT: Duration = Duration::from_secs(8);
/// The interval at which a request is repeated until its final reply arrives.
const REPEAT_INTERVAL: Duration = Duration::from_millis(250);

/// The last stage of its summary that each node has sent in time, by mesh address. This node's summary is collected
/// directly, without its agent.
pub(super) async fn ask(paths: &Paths, document: &Document, keyring: &Keyring) -> BTreeMap<Ipv4Addr, Stage> {
    let own = document.own.address;
    let peers = document.peers.iter().filter_map(|peer| peer.address).collect();
    let (own_stage, answers) = tokio::join!(collect_own(paths), ask_peers(own, peers, keyring));

    // Without the interface there is no socket, and the summary of this node says so.
    let mut answers = answers.unwrap_or_default();
    answers.extend(own_stage.map(|stage| (own, stage)));
    answers
}

/// How long to wait for a node, counted from the first request. `last` is the last stage that it has sent.
fn timeout_after(last: Option<&Stage>) -> Duration {
    match last {
        Some(stage) if stage.is_final => Duration::ZERO,
        Some(stage) if stage.summary.healthy.is_none() => VERDICT_TIMEOUT,
        _ => ANSWER_TIMEOUT,
    }
}

async fn collect_own(paths: &Paths) -> Option<Stage> {
    let started = Instant::now();
    let (sender, mut stages) = mpsc::unbounded_channel();
    own::collect(paths, &sender);

    let mut last = None;
    while let Ok(Some(stage)) = timeout_at(started + timeout_after(last.as_ref()), stages.recv()).await {
        last = Some(stage);
    }
    last
}

/// Repeats the requests until each of the `pending` peers has sent its final reply, or has timed out.
async fn ask_peers(
    own: Ipv4Addr,
    mut pending: Vec<Ipv4Addr>,
    keyring: &Keyring,
) -> io::Result<BTreeMap<Ipv4Addr, Stage>> {
    let socket = UdpSocket::bind((own, 0)).await?;
    let from = SocketAddrV4::new(own, socket.local_addr()?.port());
    let mut nonce = Nonce::default();
    getrandom::fill(&mut nonce).map_err(|error| io::Error::other(error.to_string()))?;

    let started = Instant::now();
    let mut answers = BTreeMap::new();
    let mut buffer = vec![0; MAX_DATAGRAM_BYTES];
    let mut repeat = interval(REPEAT_INTERVAL);
    repeat.set_missed_tick_behavior(MissedTickBehavior::Delay);

    while !pending.is_empty() {
        tokio::select! {
            _ = repeat.tick() => for peer in &pending {
                // The kernel refuses a packet for a peer without an endpoint.
                drop(socket.send_to(&summary::request(keyring, from, *peer, nonce), (*peer, PORT)).await);
            },
            Ok((length, SocketAddr::V4(sender))) = socket.recv_from(&mut buffer) => {
                if sender.port() == PORT
                    && pending.contains(sender.ip())
                    && let Some(datagram) = buffer.get(..length)
                    && let Some((is_final, summary)) = summary::parse_reply(nonce, datagram)
                {
                    answers.insert(*sender.ip(), Stage { is_final, summary });
                }
            }
        }
        pending.retain(|peer| started.elapsed() < timeout_after(answers.get(peer)));
    }
    Ok(answers)
}
