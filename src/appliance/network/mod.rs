//! The underlay network of a machine: from `node.yaml`, DHCP leases and router advertisements to the wanted addresses,
//! routes, name servers and time servers.
//!
//! `node-agent network`, the unit `dhcp` and udhcpc's hook each change their part of [`NetworkState`], and then make
//! the kernel match the whole. The state records what they have set, so they never remove what another program owns.

pub mod advertisement;
pub mod assignment;
pub mod lease;
pub mod plan;
mod servers;
pub mod wanted;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use super::status::{Problem, Subsystem};
use crate::mesh::peers::network;
use advertisement::Advertised;
use lease::Lease;
use plan::Plan;
use wanted::KernelState;

/// An address and a prefix length.
pub type Prefix = (IpAddr, u8);

/// A route that `node.yaml` or a lease asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct NextHop {
    /// The destination network.
    pub to: Prefix,
    /// The gateway; `None` if the destination is on the link.
    pub via: Option<IpAddr>,
}

/// The content of `/run/cluster-os/network.json`. Links are identified by name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default)]
pub struct NetworkState {
    /// What `node.yaml` means for the interfaces of this machine.
    pub plan: Plan,
    /// The last lease of each link.
    pub leases: BTreeMap<String, Lease>,
    /// The links with carrier on which no DHCP server answers.
    pub silent: BTreeSet<String>,
    /// The name servers and search domains of router advertisements.
    pub advertised: Advertised,
    /// What may have been set in the kernel, and must be removed when it is no longer wanted.
    pub owned: KernelState,
    /// The MTU that each link had before it was changed.
    pub original_mtus: BTreeMap<String, u32>,
    /// What the kernel refused at the last attempt.
    pub failures: Vec<Problem>,
}

impl NetworkState {
    /// Replaces the plan, and forgets what was learned on links that it no longer uses.
    pub fn set_plan(&mut self, plan: Plan) {
        self.leases.retain(|name, _| plan.link(name).is_some_and(|link| link.uses_dhcp()));
        self.silent.retain(|name| plan.link(name).is_some_and(|link| link.uses_dhcp() && link.has_carrier));
        self.advertised.retain_links(|name| plan.link(name).is_some());
        self.plan = plan;
    }

    /// Stores a lease, unless the link has a static address.
    pub fn bind(&mut self, link: &str, lease: Lease) {
        self.silent.remove(link);
        if self.plan.link(link).is_none_or(|link| link.uses_dhcp()) {
            self.leases.insert(link.to_owned(), lease);
        }
    }

    /// Handles the end of a lease. The address and the routes stay until the link gets others, so that nodes behind
    /// one switch reach each other while their router is off.
    pub fn expire(&mut self, link: &str) {
        if let Some(lease) = self.leases.get_mut(link) {
            lease.dns.clear();
            lease.search.clear();
        }
    }

    /// Everything that the owner should know.
    pub fn problems(&self) -> Vec<Problem> {
        let silent = self.silent.iter().map(|link| match self.leases.get(link) {
            Some(lease) => format!("no DHCP server answers on {link}; it keeps the address {}", lease.address),
            None => format!("no DHCP server answers on {link}; check the router, or set network.address in node.yaml"),
        });
        let diverting = self.leases.iter().filter_map(|(link, lease)| {
            let (address, prefix) = lease.routes.iter().find(|route| self.plan.is_protected(route.to))?.to;
            Some(format!(
                "the DHCP server on {link} offers a route to {address}/{prefix}, which is ignored: it would divert the \
                 cluster's traffic; correct the server"
            ))
        });
        let warnings = self.plan.missing.iter().cloned().chain(silent).chain(diverting);
        self.failures.iter().cloned().chain(warnings.map(|text| Problem::warning(Subsystem::Network, text))).collect()
    }
}

/// Whether the network `outer` contains the whole network `inner`.
fn contains(outer: Prefix, inner: Prefix) -> bool {
    outer.1 <= inner.1 && network(outer.0, outer.1).is_some_and(|outer| Some(outer) == network(inner.0, outer.1))
}

/// Whether `text` is a domain name. Only such a text from the network may be written into `resolv.conf`.
fn is_domain(text: &str) -> bool {
    let fits = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_');
    let is_label = |label: &str| (1..=63).contains(&label.len()) && label.bytes().all(fits);
    text.len() <= 253 && text.split('.').all(is_label)
}

/// Whether another host can have this address.
fn is_unicast(address: IpAddr) -> bool {
    let is_broadcast = matches!(address, IpAddr::V4(v4) if v4.is_broadcast());
    !(address.is_unspecified() || address.is_loopback() || address.is_multicast() || is_broadcast)
}

#[cfg(test)]
mod tests;
