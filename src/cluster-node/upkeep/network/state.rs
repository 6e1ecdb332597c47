//! What the machine has learnt of its networks, and what it has configured.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::advertisement::Advertised;
use super::kernel_state::KernelState;
use super::lease::Lease;
use super::plan::Plan;
use findings::{Finding, Kind, Severity, key_of, message_key};

/// The content of `/run/cluster-os/network.json`. Links are identified by name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default)]
pub struct NetworkState {
    /// What `node.yaml` means for the interfaces of this machine.
    pub plan: Plan,
    /// The last lease of each interface.
    pub leases: BTreeMap<String, Lease>,
    /// The interfaces with carrier on which no DHCP server answers.
    pub silent: BTreeSet<String>,
    /// The name servers and search domains of router advertisements.
    pub advertised: Advertised,
    /// What may have been set in the kernel, and must be removed when it is no longer wanted.
    pub owned: KernelState,
    /// The MTU that each interface had before it was changed.
    pub original_mtus: BTreeMap<String, u32>,
    /// What the kernel refused at the last attempt.
    pub failures: Vec<Finding>,
}

impl NetworkState {
    /// Replaces the plan, and forgets what was learned on links that it no longer uses.
    pub fn set_plan(&mut self, plan: Plan) {
        self.leases.retain(|name, _| plan.link(name).is_some_and(|link| link.uses_dhcp()));
        self.silent.retain(|name| plan.link(name).is_some_and(|link| link.uses_dhcp() && link.has_carrier));
        self.advertised.retain_links(|name| plan.link(name).is_some());
        self.plan = plan;
    }

    /// Stores a lease, unless the interface has a static address.
    pub fn bind(&mut self, link: &str, lease: Lease) {
        self.silent.remove(link);
        if self.plan.link(link).is_none_or(|link| link.uses_dhcp()) {
            self.leases.insert(link.to_owned(), lease);
        }
    }

    /// Handles the end of a lease. The address and the routes stay until the interface gets others, so that nodes
    /// behind one switch reach each other while their router is off.
    pub fn expire(&mut self, link: &str) {
        if let Some(lease) = self.leases.get_mut(link) {
            lease.dns.clear();
            lease.search.clear();
        }
    }

    /// Everything that the owner should know.
    pub fn problems(&self) -> Vec<Finding> {
        let warning = |key, message| Finding::from_message(Severity::Warning, Kind::Network, key, message);

        // The stored plan has only the texts of these messages, so their keys are derived from the texts.
        let missing = self.plan.missing.iter().map(|text| message_key::finding(Severity::Warning, Kind::Network, text));
        let mut problems: Vec<Finding> = self.failures.iter().cloned().chain(missing).collect();

        for link in &self.silent {
            let remedy = match self.leases.get(link) {
                Some(lease) => format!("it keeps the address {}", lease.address),
                None => "check the router, or set network.address in node.yaml".to_owned(),
            };
            let key = key_of(format!("no-DHCP-server-answers-on {link}"));
            problems.push(warning(key, format!("no DHCP server answers on {link}; {remedy}")));
        }

        for (link, lease) in &self.leases {
            let Some(route) = lease.routes.iter().find(|route| self.plan.is_protected(route.to)) else { continue };
            let (address, prefix) = route.to;
            let key =
                key_of(format!("the-DHCP-server-on {link} offers-a-route-to {address}/{prefix} which-is-ignored"));
            let message = format!(
                "the DHCP server on {link} offers a route to {address}/{prefix}, which is ignored: it would divert the \
                 cluster's traffic; correct the server"
            );
            problems.push(warning(key, message));
        }

        problems
    }
}
