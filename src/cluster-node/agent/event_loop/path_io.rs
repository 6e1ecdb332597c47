//! Performs the actions of the pathfinder, which finds paths between nodes behind NAT: sends and receives its
//! datagrams, and turns on the kernel's forwarding.

use std::future::pending;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Duration;

use log::{info, warn};
use tokio::net::UdpSocket;
use tokio::sync::mpsc::Sender;
use tokio::time::sleep;

use crate::membership;
use base::Time;
use base::logging::reason;
use cluster::pathfinder::{MAX_MESSAGE_BYTES, Message, PORT};
use cluster::reconciler::Event;
use network::wg::{Settings, forwarding};
use node::{Paths, clock};

/// The socket for the messages, and the state of forwarding.
#[derive(Default)]
pub(super) struct PathIo {
    socket: Option<UdpSocket>,
    /// Whether this node was asked to forward.
    forwards: bool,
    /// The warnings that were logged.
    warnings: Vec<String>,
}

impl PathIo {
    /// Binds the socket, and restores the forwarding of a recreated interface. The interface must have its address.
    pub(super) async fn check(&mut self, paths: &Paths, settings: &Settings) {
        if self.socket.is_none() {
            match UdpSocket::bind((settings.address, PORT)).await {
                Ok(socket) => self.socket = Some(socket),
                Err(error) if error.kind() == io::ErrorKind::AddrNotAvailable => {}
                Err(error) => self.warn_once(format!(
                    "unable to bind {}:{PORT}: {}; this node has only direct tunnels until that port is free",
                    settings.address,
                    reason(&error)
                )),
            }
        }
        if self.forwards {
            self.enable_forwarding(paths, settings).await;
        }
    }

    /// Makes the kernel forward between peers from now on.
    pub(super) async fn forward(&mut self, paths: &Paths, settings: &Settings) {
        if !self.forwards {
            self.forwards = true;
            info!("this node forwards packets between peers that have no direct tunnel");
            self.enable_forwarding(paths, settings).await;
        }
    }

    /// Sends a message. The pathfinder repeats what is lost.
    pub(super) async fn send(&self, to: Ipv4Addr, message: &Message) {
        if let Some(socket) = &self.socket {
            // A full buffer must not block the loop.
            drop(tokio::time::timeout(Duration::from_millis(10), socket.send_to(&message.encode(), (to, PORT))).await);
        }
    }

    /// Waits for a message, or until `deadline`. Cancel-safe.
    pub(super) async fn next_event(&self, deadline: Option<Time>) -> Event {
        let timer = async {
            let Some(deadline) = deadline else { return pending().await };
            sleep(deadline.since(clock::clocks().boot())).await;
        };
        tokio::select! {
            // The socket is polled first, so that an answer which has arrived does not count as lost.
            biased;
            event = self.receive() => event,
            () = timer => Event::PathTimer,
        }
    }

    async fn receive(&self) -> Event {
        let Some(socket) = &self.socket else { return pending().await };
        let mut buffer = [0; MAX_MESSAGE_BYTES];
        loop {
            // Only datagrams from the pathfinder's port count. The peer's agent has bound that port, so no other
            // process on that node can send from it.
            if let Ok((length, SocketAddr::V4(from))) = socket.recv_from(&mut buffer).await
                && from.port() == PORT
                && let Some(message) = buffer.get(..length).and_then(Message::decode)
            {
                return Event::PathMessage(*from.ip(), message);
            }
        }
    }

    async fn enable_forwarding(&mut self, paths: &Paths, settings: &Settings) {
        let interface = &settings.interface;
        if let Err(error) = forwarding::enable(settings).await {
            self.warn_once(format!(
                "unable to forward between peers: {}; set the sysctl net.ipv4.conf.{interface}.forwarding to 1",
                reason(&error)
            ));
        }
        if let Err(error) = forwarding::enable_ipv6(settings, &paths.ipv6_forwarding_mark()).await {
            self.warn_once(format!(
                "unable to forward IPv6 between peers: {}; set the sysctl net.ipv6.conf.all.forwarding to 1 if they \
                 need it",
                reason(&error)
            ));
        }
    }

    fn warn_once(&mut self, text: String) {
        if !self.warnings.contains(&text) {
            warn!("{text}");
            self.warnings.push(text);
        }
    }
}

/// Looks up the join targets, and sends their addresses to `out`. `port` is that of a target without one.
pub(super) async fn resolve(targets: Vec<String>, port: u16, out: Sender<Event>) {
    let mut addresses: Vec<IpAddr> = Vec::new();
    for target in targets {
        addresses.extend(membership::resolve(&target, port).await.iter().map(|found| found.ip().to_canonical()));
    }
    drop(out.send(Event::JoinAddresses(addresses)).await);
}
