//! Distinguishes a firewall on the path to a peer from a program that does not answer there.

use std::io::ErrorKind;
use std::net::Ipv4Addr;
use std::time::Duration;

use tokio::net::TcpStream;
use tokio::time::{Instant, timeout};

use super::path_mtu;

/// The timeout of a TCP connection is this time, plus twice the time that the ping took.
const MIN_TIMEOUT: Duration = Duration::from_millis(150);

/// What the kernel of a peer answers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Passage {
    /// Pings and TCP.
    Open,
    /// Pings, but no TCP. That is the default of ufw and of firewalld.
    OnlyPings,
    /// No ping.
    Silent,
}

/// Tests the path from the mesh address `own` to `peer`.
pub async fn test(own: Ipv4Addr, peer: Ipv4Addr) -> Passage {
    let began = Instant::now();
    if !path_mtu::answers(own, peer).await {
        return Passage::Silent;
    }

    let limit = MIN_TIMEOUT + 2 * began.elapsed();
    // One packet may be lost. A kernel answers with a reset if no program listens.
    for _ in 0..2 {
        let answer = timeout(limit, TcpStream::connect((peer, cluster::summary::PORT))).await;
        match answer {
            Ok(Ok(_)) => return Passage::Open,
            Ok(Err(error)) if error.kind() == ErrorKind::ConnectionRefused => return Passage::Open,
            Ok(Err(_)) | Err(_) => {}
        }
    }
    Passage::OnlyPings
}
