//! Checks whether this node can serve the virtual IP, without asking Kubernetes's API.

use std::io;
use std::net::Ipv4Addr;
use std::path::Path;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use k3s_policy::virtual_ip::frame::Fitness;
use network::report::Document;
use node::{Paths, clock, files};

const KUBELET_HEALTH_PORT: u16 = 10248;
/// A shorter timeout would move the address whenever its holder is busy.
const KUBELET_TIMEOUT: Duration = Duration::from_secs(3);
const INTERVAL: Duration = Duration::from_secs(1);

/// Publishes the fitness of this node for ever. A drain is not considered.
pub(super) async fn publish(paths: Paths, sender: watch::Sender<Fitness>) {
    loop {
        let is_kubelet_up = matches!(timeout(KUBELET_TIMEOUT, kubelet_is_healthy()).await, Ok(Ok(true)));
        sender.send_replace(match Document::read(&paths).ok().flatten() {
            Some(report) if report.expelled_by.is_some() || report.left.is_some() => Fitness::Leaving,
            Some(report) if is_isolated(&report) => Fitness::Isolated,
            None => Fitness::Isolated,
            _ if is_kubelet_up && has_service_lb(&paths) => Fitness::Healthy,
            _ if is_kubelet_up => Fitness::NoServiceLb,
            _ => Fitness::K3sDown,
        });
        sleep(INTERVAL).await;
    }
}

/// Whether a pod of ServiceLB is on this node. kubelet keeps a directory `NAMESPACE_NAME_UID` for each pod.
fn has_service_lb(paths: &Paths) -> bool {
    let mut pods = files::entries(paths.resolve(Path::new("/var/log/pods")));
    pods.any(|pod| pod.file_name().to_string_lossy().contains("_svclb-"))
}

/// Whether this node has other members, but no tunnel to any. A stale report counts as isolated, since the agent's loop
/// may hang.
fn is_isolated(report: &Document) -> bool {
    let has_others = report.peers.iter().any(|peer| peer.verified) || !report.missing.is_empty();
    let has_tunnel = report.peers.iter().any(|peer| peer.connected);
    report.news.stale(clock::uptime()).is_some() || (has_others && !has_tunnel)
}

/// kubelet is part of the k3s process, so its answer also shows that a server's API does not hang.
async fn kubelet_is_healthy() -> io::Result<bool> {
    let mut stream = TcpStream::connect((Ipv4Addr::LOCALHOST, KUBELET_HEALTH_PORT)).await?;
    stream.write_all(b"GET /healthz HTTP/1.0\r\n\r\n").await?;
    let mut status = [0; "HTTP/1.0 200".len()];
    stream.read_exact(&mut status).await?;
    Ok(status.ends_with(b" 200"))
}
