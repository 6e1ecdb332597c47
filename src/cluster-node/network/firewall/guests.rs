//! Keeps the rules for guests in a table of their own, which exists even with `firewall: false`.

use std::io;
use std::sync::Arc;

use libc::NETLINK_NETFILTER;
use log::warn;
use netlink_packet_netfilter::NetfilterProtoFamily as Family;
use tokio::task::spawn_blocking;

use super::events::Events;
use super::nftables::Nftables;
use crate::wg::{Settings, forwarding};
use base::logging::reason;
use mesh::firewall::guests::GuestFilter;

/// The name of the table, in the family `inet`.
const TABLE: &str = "clusteros-guests";

/// The table as `node-agent start` maintains it. It outlives the agent, as the tunnels do.
#[derive(Default)]
pub struct GuestTable {
    /// The sockets are opened for the first guest.
    sockets: Option<(Arc<Nftables>, Events)>,
    /// The rules that the kernel is known to have.
    loaded: Option<GuestFilter>,
    has_warned: bool,
}

impl GuestTable {
    /// Gives the kernel these rules for the interface, and turns on its forwarding. Without a guest the table is
    /// deleted. The error has the cause and the remedy.
    pub async fn load(&mut self, link: &Settings, filter: GuestFilter) -> base::Result<()> {
        let interface = &link.interface;
        // Forwarding is turned on at every call: a recreated interface has lost that setting, although the table has
        // stayed.
        if !filter.guests.is_empty()
            && let Err(error) = forwarding::enable(link).await
            && !self.has_warned
        {
            self.has_warned = true;
            warn!(
                "unable to forward for guests: {}; set the sysctl net.ipv4.conf.{interface}.forwarding to 1",
                reason(&error)
            );
        }

        if self.loaded.as_ref() == Some(&filter) {
            return Ok(());
        }

        self.loaded = None;
        if filter.guests.is_empty() {
            self.sockets = None;
            delete();
        } else {
            let replaced = self.replace(interface, &filter).await;
            replaced.map_err(|error| super::nftables::cause(&error, "nf_tables, nft_chain_nat or nft_masq"))?;
        }
        self.loaded = Some(filter);
        Ok(())
    }

    async fn replace(&mut self, interface: &str, filter: &GuestFilter) -> io::Result<()> {
        let (nftables, _) = match &mut self.sockets {
            Some(sockets) => sockets,
            None => {
                let events = Events::subscribe(NETLINK_NETFILTER, libc::NFNLGRP_NFTABLES.cast_unsigned())?;
                self.sockets.insert((Arc::new(Nftables::open_for(TABLE)?), events))
            }
        };
        let nftables = Arc::clone(nftables);
        let chains = filter.chains(interface);
        // A commit may wait for the kernel to load modules, which must not delay the other tasks.
        spawn_blocking(move || nftables.replace(Family::Inet, &chains)).await?
    }

    /// Waits until another process may have changed the table. The next load then replaces it. Cancel-safe.
    pub async fn changed(&mut self) {
        let Some((nftables, events)) = &self.sockets else { return std::future::pending().await };
        if events.next(|event| event.sender != nftables.port && event.is_about(TABLE)).await.is_err() {
            self.sockets = None;
        }
        self.loaded = None;
    }
}

/// Deletes the table. A failure is ignored, because a kernel that refuses the deletion has no such table.
pub(super) fn delete() {
    drop(Nftables::open_for(TABLE).and_then(|nftables| nftables.delete(Family::Inet)));
}
