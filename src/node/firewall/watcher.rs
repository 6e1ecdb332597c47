//! The task of `node-agent start` that restores the nftables tables while the interface exists. It wakes on nftables
//! events and on changes of the host's IPv4 addresses, and has no timer while idle.

use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::time::Duration;

use log::{info, warn};
use netlink_sys::protocols::{NETLINK_NETFILTER, NETLINK_ROUTE};
use netlink_sys::{AsyncSocket, AsyncSocketExt, TokioSocket};
use tokio::task::{JoinHandle, spawn_blocking};
use tokio::time::sleep;

use super::nftables::{self, DATAGRAM_BYTES, Message, Nftables};
use super::{Plan, Section, configured, host, is_transient};
use crate::wg::{self, Presence, Settings};
use crate::{Node, Paths};
use base::logging::reason;
use mesh::firewall::Host;

/// Delay after a load. It limits the cost of a program that deletes the tables repeatedly.
const RELOAD_DELAY: Duration = Duration::from_millis(100);
/// Delay after a transient failure.
const RETRY_DELAY: Duration = Duration::from_secs(2);

/// The running task. It ends when this value is dropped, and the tables stay.
pub struct Watcher(JoinHandle<()>);

impl Watcher {
    /// Starts the task. Must be called inside a tokio runtime.
    pub fn spawn(paths: &Paths, node: &Node) -> Watcher {
        let section = configured(paths).unwrap_or_default();
        let task = Task { paths: paths.clone(), link: Settings::of(node), host: host(node), section };
        Watcher(tokio::spawn(task.run()))
    }
}

impl Drop for Watcher {
    fn drop(&mut self) {
        self.0.abort();
    }
}

struct Task {
    paths: Paths,
    link: Settings,
    host: Host,
    section: Section,
}

impl Task {
    async fn run(mut self) {
        loop {
            let Err(error) = self.maintain().await;
            if !is_transient(&error) {
                if let Err(error) = Nftables::open().and_then(|nftables| nftables.probe()) {
                    // Without nftables there is no table to restore.
                    return Plan::new(&self.section, &self.host).refused(&error).status.record(&self.paths);
                }
                warn!("unable to watch the firewall: {}; trying again", reason(&error));
            }
            sleep(RETRY_DELAY).await;
        }
    }

    /// Loads the tables, and again whenever they are outdated. Returns only if a socket fails.
    async fn maintain(&mut self) -> io::Result<std::convert::Infallible> {
        let nftables = Arc::new(Nftables::open()?);
        // The subscriptions precede the first load, so no change is missed.
        let tables = Events::subscribe(NETLINK_NETFILTER, libc::NFNLGRP_NFTABLES.cast_unsigned())?;
        let addresses = Events::subscribe(NETLINK_ROUTE, libc::RTNLGRP_IPV4_IFADDR)?;
        let mut loaded = None;
        loop {
            if wg::presence(&self.link).await? == Presence::Ours {
                self.host.host_networks = wg::held(&self.link.interface).await?;
                let plan = Plan::new(&self.section, &self.host);
                if loaded.as_ref() != Some(&plan) {
                    let Some(plan) = self.load(plan, &nftables).await? else { continue };
                    loaded = Some(plan);
                }
            }
            tokio::select! {
                changed = tables.next(|event| event.sender != nftables.port && event.is_about(nftables::TABLE)) => {
                    if changed? == Wake::Event && loaded.is_some() {
                        info!("another process has changed the firewall; it is restored while {} exists", self.link.interface);
                    }
                    // `node-agent wg0` may have loaded a newer section, which the old one must not replace.
                    let newer = configured(&self.paths).filter(|section| !section.is_partial);
                    self.section = newer.unwrap_or_else(|| self.section.clone());
                    loaded = None;
                }
                changed = addresses.next(|_| true) => drop(changed?),
            }
        }
    }

    /// Loads the plan and records the status. Returns the plan, unless it has to be loaded again.
    async fn load(&self, plan: Plan, nftables: &Arc<Nftables>) -> io::Result<Option<Plan>> {
        let socket = Arc::clone(nftables);
        // A commit may wait for the kernel to load modules, which must not delay the peers.
        let (outcome, plan) = spawn_blocking(move || (plan.apply(&socket), plan)).await?;
        outcome.status.record(&self.paths);
        // `node-agent wg0 --down` may have deleted the tables just before this load.
        if wg::presence(&self.link).await? == Presence::Absent {
            super::remove(&self.paths);
            return Ok(None);
        }
        sleep(if outcome.retry { RETRY_DELAY } else { RELOAD_DELAY }).await;
        Ok((!outcome.retry).then_some(plan))
    }
}

/// Why a wait for events has ended.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Wake {
    Event,
    /// The socket has overflowed, so an event may be lost.
    Overflow,
}

/// A subscription to a netlink multicast group.
pub(super) struct Events(TokioSocket);

impl Events {
    pub(super) fn subscribe(protocol: isize, group: u32) -> io::Result<Events> {
        let mut socket = TokioSocket::new(protocol)?;
        socket.socket_mut().bind_auto()?;
        socket.socket_ref().add_membership(group)?;
        Ok(Events(socket))
    }

    /// Waits for an event that `counts`, and discards those that have arrived with it. Cancel-safe.
    pub(super) async fn next(&self, counts: impl Fn(&Message<'_>) -> bool) -> io::Result<Wake> {
        let mut datagram = Vec::with_capacity(DATAGRAM_BYTES);
        let mut wake = None;
        loop {
            datagram.clear();
            let received = match wake {
                None => self.0.recv(&mut datagram).await,
                Some(_) => self.0.socket_ref().recv(&mut datagram, 0).map(drop),
            };
            match (received, wake) {
                (Ok(()), _) if nftables::messages(&datagram).any(|event| counts(&event)) => wake = Some(Wake::Event),
                (Ok(()), _) => {}
                (Err(error), Some(wake)) if error.kind() == ErrorKind::WouldBlock => return Ok(wake),
                (Err(error), _) if error.raw_os_error() == Some(libc::ENOBUFS) => wake = wake.or(Some(Wake::Overflow)),
                (Err(error), _) => return Err(error),
            }
        }
    }
}
