//! The tables that the kernel should have, and how much of them it accepts.

use std::io;

use netlink_packet_netfilter::NetfilterProtoFamily as Family;

use super::nftables::{Nftables, cause, is_transient};
use super::status::{Mesh, Status};
use config::{NodeYaml, Part, Platform};
use mesh::firewall::rule::Chain;
use mesh::firewall::{self, Host, KUBERNETES_PORTS, Kubernetes};
use node::Paths;
use node::state::{config_file, k3s_ranges};

/// The tables that the kernel should have.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Plan {
    /// The status once the kernel has all of them.
    status: Status,
    inet: Vec<Chain>,
    /// The chains of `inet` without the list of ports, for a kernel that has no conntrack.
    untracked: Vec<Chain>,
    arp: Option<Chain>,
}

impl Plan {
    /// The plan for `file`. `mesh_works` is whether the agent runs, and has its interface.
    pub(crate) fn new(file: &NodeYaml, platform: Platform, host: &Host, mesh_works: bool) -> Plan {
        let shut = firewall::shut_chains(host);
        let status = Status {
            mesh: Mesh::Off,
            allow: None,
            ports_closed: false,
            kubernetes: if host.is_shut() { Kubernetes::Shut } else { Kubernetes::AsConfigured },
            closed: if host.is_shut() { KUBERNETES_PORTS.into() } else { Vec::new() },
            trust: Vec::new(),
            cause: None,
            mistakes: file.mistakes_in(Part::Firewall).iter().map(ToString::to_string).collect(),
            rules: 0,
        };
        let mut plan = Plan { status, inet: shut.clone(), untracked: shut, arp: None };
        let Some(policy) = file.policy(platform, mesh_works) else { return plan };

        plan.status.mesh = if host.address.is_some() { Mesh::Closed } else { Mesh::Absent };
        plan.status.allow = policy.listed(host);
        plan.status.trust = policy.trusted();
        plan.status.ports_closed = policy.allow.is_some();
        if !host.is_shut() {
            plan.status.closed = policy.closed_kubernetes_ports(host);
        }
        plan.inet.extend(firewall::chains(&policy, host));
        plan.untracked.extend(firewall::untracked_chains(&policy, host));
        plan.arp = firewall::arp_chain(&policy, host);
        plan
    }

    /// Loads as much of the plan as the kernel supports.
    pub(crate) fn apply(&self, nftables: &Nftables) -> Outcome {
        if self.inet.is_empty() {
            // A failure is ignored: a kernel that refuses the deletion has none of our tables.
            drop(delete(nftables));
            return Outcome { status: self.status.clone(), retry: false };
        }

        let (loaded, port_list_error) = match nftables.replace(Family::Inet, &self.inet) {
            Ok(()) => (&self.inet, None),
            // Do not fall back after a transient error such as ENOMEM: that would replace a loaded port list by a table
            // without one.
            Err(error) if !is_transient(&error) && nftables.replace(Family::Inet, &self.untracked).is_ok() => {
                (&self.untracked, Some(error))
            }
            Err(error) => return self.refused(&error),
        };
        let arp_error = match &self.arp {
            Some(chain) => nftables.replace(Family::ARP, std::slice::from_ref(chain)).err(),
            None => nftables.delete(Family::ARP).err().filter(is_transient),
        };

        let mut status = self.status.clone();
        status.rules = loaded.iter().map(|chain| chain.rules.len()).sum();
        status.ports_closed &= port_list_error.is_none();
        let arp_cause = |error| format!("ARP for the mesh address is answered: {}", cause(error, "the family arp"));
        status.cause = match port_list_error {
            Some(error) => Some(cause(&error, "nft_ct")),
            None => arp_error.as_ref().filter(|_| self.arp.is_some()).map(arp_cause),
        };
        Outcome { status, retry: arp_error.as_ref().is_some_and(is_transient) }
    }

    /// The outcome if nothing could be loaded.
    pub(crate) fn refused(&self, error: &io::Error) -> Outcome {
        if self.inet.is_empty() {
            return Outcome { status: self.status.clone(), retry: false };
        }
        let status = self.status.clone().without_rules(cause(error, "nf_tables or nft_fib_inet"));
        Outcome { status, retry: is_transient(error) }
    }
}

/// The result of loading a plan.
pub(crate) struct Outcome {
    pub(crate) status: Status,
    /// Whether the kernel lacked a resource, so that another attempt may succeed.
    pub(crate) retry: bool,
}

/// node.yaml with the valid variables, whatever mistakes either has; `None` if the file cannot be read.
pub(crate) fn configured(paths: &Paths) -> Option<NodeYaml> {
    let mut file = config_file::read(paths).ok()?.unwrap_or_default();
    // The command that needs the whole configuration reports an invalid variable.
    drop(file.apply_environment(|variable| std::env::var(variable).ok()));
    k3s_ranges::recall(paths, &mut file.config);
    Some(file)
}

/// Deletes the tables of both families, even if the first deletion fails.
pub(crate) fn delete(nftables: &Nftables) -> io::Result<()> {
    let inet = nftables.delete(Family::Inet);
    let arp = nftables.delete(Family::ARP);
    inet.and(arp)
}
