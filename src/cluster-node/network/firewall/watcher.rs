//! The task of `node-agent start` that restores the nftables tables. It wakes on nftables events, on changes of the
//! host's IPv4 addresses and by [`reload`], and has no timer while idle.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use libc::{NETLINK_NETFILTER, NETLINK_ROUTE};
use log::{info, warn};
use tokio::sync::Notify;
use tokio::task::{JoinHandle, spawn_blocking};
use tokio::time::sleep;

use super::events::{Events, Wake};
use super::host::{host, kubernetes, runs_k3s};
use super::nftables::{self, Nftables, is_transient};
use super::plan::{Plan, configured};
use super::status::{Mesh, Status};
use super::{reserved, tables};
use crate::wg::{self, Presence, Settings};
use base::logging::reason;
use config::{NodeYaml, Part};
use mesh::firewall::Host;
use node::{Node, Paths};

/// Delay after a load. It limits the cost of a program that deletes the tables repeatedly.
const RELOAD_DELAY: Duration = Duration::from_millis(100);
const RETRY_DELAY: Duration = Duration::from_secs(2);

static RELOAD: Notify = Notify::const_new();

/// Makes the task of this process compare the tables with the node's state.
pub fn reload() {
    RELOAD.notify_one();
}

/// The running task. It ends when this value is dropped, and the tables stay.
pub struct Watcher(JoinHandle<()>);

impl Watcher {
    /// Starts the task. Must be called inside a tokio runtime.
    pub fn spawn(paths: &Paths, node: &Node) -> Watcher {
        // If the file is gone or in the middle of an edit, the settings with which the agent has started apply.
        let started = || NodeYaml::parse(node.config.text().unwrap_or_default().as_bytes());
        let file = configured(paths).filter(|file| !file.is_empty).unwrap_or_else(started);
        let task = Task { paths: paths.clone(), link: Settings::of(node), host: host(paths, node), file };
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
    file: NodeYaml,
}

impl Task {
    async fn run(mut self) {
        loop {
            let Err(error) = self.maintain().await;
            if !is_transient(&error) {
                if let Err(error) = Nftables::open().and_then(|nftables| nftables.probe()) {
                    // Without nftables there is no table to restore.
                    let outcome = Plan::new(&self.file, self.paths.platform(), &self.host, true).refused(&error);
                    outcome.status.record(&self.paths);
                    return;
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
            if let Some(host) = self.present_host().await? {
                let plan = Plan::new(&self.file, self.paths.platform(), &host, host.address.is_some());
                if loaded.as_ref() != Some(&plan) {
                    let Some(plan) = self.load(plan, host, &nftables).await? else { continue };
                    loaded = Some(plan);
                }
            }

            tokio::select! {
                changed = tables.next(|event| event.sender != nftables.port && is_about_ours(event)) => {
                    if changed? == Wake::Event && loaded.is_some() {
                        info!("another process has changed the firewall; it is restored");
                    }
                    // `node-agent wg0` may have loaded a newer file, which the old one must not replace.
                    if let Some(newer) = configured(&self.paths).filter(is_whole) {
                        self.file = newer;
                    }
                    loaded = None;
                }
                // The virtual IP is renewed each second, and no rule depends on it.
                changed = addresses.next(|event| !event.mentions(node::underlay::VIRTUAL_IP_LABEL)) => drop(changed?),
                () = RELOAD.notified() => {}
            }
        }
    }

    /// The facts for the rules; `None` while `node-agent wg0` starts or restarts, and its tables have to stay.
    async fn present_host(&self) -> io::Result<Option<Host>> {
        let address = match wg::presence(&self.link).await? {
            Presence::Ours => self.host.address,
            _ if Status::recorded(&self.paths).is_some_and(|status| status.mesh == Mesh::Absent) => None,
            _ => return Ok(None),
        };
        Ok(Some(Host {
            address,
            k3s: self.host.k3s || runs_k3s(&self.paths, &self.file.config),
            kubernetes: kubernetes(&self.paths),
            host_networks: wg::held(&self.link.interface).await?,
            ..self.host.clone()
        }))
    }

    /// Loads the plan and records the status. Returns the plan if it is loaded; `None` if the caller has to try again.
    async fn load(&self, plan: Plan, host: Host, nftables: &Arc<Nftables>) -> io::Result<Option<Plan>> {
        // `node-agent wg0 --down` deletes the interface first. So either the check below finds no interface, or that
        // command waits for the lock until this load has ended. This task never takes away the rules for the mesh: only
        // that command knows whether they are to stay, as in a restart.
        let paths = self.paths.clone();
        let lock = spawn_blocking(move || tables::lock(&paths)).await?;
        if self.present_host().await?.as_ref() != Some(&host) {
            return Ok(None);
        }

        let socket = Arc::clone(nftables);
        let paths = self.paths.clone();
        // A commit may wait for the kernel to load modules, which must not delay the peers.
        let (outcome, plan) = spawn_blocking(move || {
            let mut outcome = plan.apply(&socket);
            let should_retry_reserved = reserved::load(&paths, &socket, &host);
            outcome.retry |= should_retry_reserved;
            (outcome, plan)
        })
        .await?;

        outcome.status.record(&self.paths);
        drop(lock);

        if outcome.retry {
            sleep(RETRY_DELAY).await;
            return Ok(None);
        }
        sleep(RELOAD_DELAY).await;
        Ok(Some(plan))
    }
}

/// Whether the agent could start with this file. One that is in the middle of an edit is not applied.
fn is_whole(file: &NodeYaml) -> bool {
    !file.is_empty && !file.is_partial && file.mistakes_in(Part::Node).is_empty()
}

/// Whether an event concerns a table that the task restores.
fn is_about_ours(event: &nftables::Message<'_>) -> bool {
    event.is_about(nftables::TABLE) || event.is_about(reserved::TABLE)
}
