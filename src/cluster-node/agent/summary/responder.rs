//! Answers the requests of `node-agent nodes` on other nodes. Nodes at rest send and collect nothing for this.
//! The datagrams of alerts arrive on the same port, and are passed on.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use tokio::net::UdpSocket;
use tokio::sync::mpsc;
use tokio::time::Instant;

use super::own::{self, Stage};
use cluster::alerts::message;
use cluster::summary::{self, MAX_DATAGRAM_BYTES, Nonce, PORT, Summary};
use mesh::Subnet;
use network::probe::udp_server::UdpServer;
use node::Paths;
use node::state::keyring;

/// A summary of this age is sent without collecting another one.
const FRESH_AGE: Duration = Duration::from_millis(500);
/// Up to this age, a summary is sent in place of one whose collection takes long.
const MAX_AGE: Duration = Duration::from_secs(15);
/// The maximum number of requests that wait for a collection. A request that does not fit is repeated by its sender.
const MAX_WAITING: usize = 64;

/// A datagram, with the mesh address that it is from.
pub(crate) type Datagram = (Ipv4Addr, Vec<u8>);

/// Starts `server` on the mesh address, to answer the requests.
pub(crate) async fn serve(
    server: &mut UdpServer,
    paths: &Paths,
    address: Ipv4Addr,
    subnet: Subnet,
    alerts: &mpsc::Sender<Datagram>,
) {
    let effect = "'node-agent nodes' gets no answer from here";
    server
        .listen((address, PORT), effect, |socket| respond(paths.clone(), socket, address, subnet, alerts.clone()))
        .await;
}

async fn respond(paths: Paths, socket: UdpSocket, own: Ipv4Addr, subnet: Subnet, alerts: mpsc::Sender<Datagram>) {
    let (sender, mut stages) = mpsc::unbounded_channel::<Stage>();
    let mut buffer = vec![0; MAX_DATAGRAM_BYTES];
    // The last finished collection, and the last stage of the running one.
    let mut finished: Option<(Instant, Summary)> = None;
    let mut running: Option<Summary> = None;
    let mut waiting: BTreeMap<SocketAddr, Nonce> = BTreeMap::new();

    loop {
        // The requesters to answer now: the sender of a new request, or all that wait when a collection has finished.
        let receivers = tokio::select! {
            received = socket.recv_from(&mut buffer) => {
                let Ok((length, from)) = received else { return };
                if !subnet.contains(from.ip()) {
                    continue;
                }
                let Some(datagram) = buffer.get(..length) else { continue };
                if let SocketAddr::V4(from) = from && datagram.starts_with(&message::PREFIX) {
                    drop(alerts.try_send((*from.ip(), datagram.to_vec())));
                    continue;
                }
                let Some(nonce) = authenticate(&paths, from, own, datagram) else { continue };

                if running.is_none() && finished.as_ref().is_none_or(|(at, _)| at.elapsed() > FRESH_AGE) {
                    running = Some(Summary::default());
                    own::collect(&paths, &sender);
                }
                if running.is_some() && waiting.len() < MAX_WAITING {
                    waiting.insert(from, nonce);
                }
                BTreeMap::from([(from, nonce)])
            }
            Some(Stage { is_final, summary }) = stages.recv() => if is_final {
                finished = Some((Instant::now(), summary));
                running = None;
                std::mem::take(&mut waiting)
            } else {
                // A stage that is not final is sent only when the requester repeats its request.
                running = Some(summary);
                continue;
            },
        };

        // The best answer is a running collection that has its verdict, then a recent finished one, then any stage.
        let summary = match (&running, &finished) {
            (Some(stage), _) if stage.healthy.is_some() => stage,
            (_, Some((at, summary))) if at.elapsed() < MAX_AGE => summary,
            (Some(stage), _) => stage,
            (None, _) => continue,
        };
        let is_final = running.is_none();
        for (to, nonce) in receivers {
            drop(socket.try_send_to(&summary::reply(nonce, is_final, summary), to));
        }
    }
}

/// The nonce of a request that was made with a present key of the cluster.
fn authenticate(paths: &Paths, from: SocketAddr, own: Ipv4Addr, request: &[u8]) -> Option<Nonce> {
    let SocketAddr::V4(from) = from else { return None };
    summary::parse_request(&keyring::in_use(paths).ok()??, from, own, request)
}
