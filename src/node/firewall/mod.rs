//! Loads the rules of [`mesh::firewall`] into nftables, keeps them there, and removes them.
//!
//! `node-agent wg0` loads the tables before it creates the interface, and `node-agent wg0 --down` deletes them after
//! the interface. In between they belong to no process, so a crash or a restart of the agent opens nothing.

mod expression;
mod guests;
mod nftables;
mod status;
mod watcher;

use std::io;

use netlink_packet_netfilter::NetfilterProtoFamily as Family;

pub use guests::GuestTable;
pub use status::open_ports;
pub use status::{Mesh, Status};
pub use watcher::Watcher;

use crate::state::config_file;
use crate::{Node, Paths, wg};
use base::logging::reason;
use cluster::k3s::ranges::Ranges;
use config::firewall::Firewall;
use config::{Config, Part};
use mesh::Subnet;
use mesh::firewall::rule::Chain;
use mesh::firewall::{self, Host, Policy};
use nftables::Nftables;

/// Loads the tables for `node-agent wg0`. If the kernel refuses, the mesh works without them, and the status says so.
pub fn load(paths: &Paths, node: &Node) {
    let host =
        Host { host_networks: wg::holdings(&node.config.networking.interface).unwrap_or_default(), ..host(node) };
    let plan = Plan::new(&configured(paths).unwrap_or_default(), &host);
    let outcome = match Nftables::open().and_then(|nftables| nftables.probe().map(|()| nftables)) {
        Ok(nftables) => plan.apply(&nftables),
        // Without CAP_NET_ADMIN the interface cannot be created either, and that error names the remedy.
        Err(error) if error.raw_os_error() == Some(libc::EPERM) => return,
        Err(error) => plan.refused(&error),
    };
    outcome.status.record(paths);
}

/// Deletes the tables and the status.
pub fn remove(paths: &Paths) {
    guests::delete();
    if let Err(error) = Nftables::open().and_then(|nftables| delete(&nftables))
        && Status::recorded(paths).is_some_and(|status| status.mesh == Mesh::Closed)
    {
        log::warn!("unable to remove the firewall: {}; its rules stay in force", reason(&error));
        return;
    }
    drop(std::fs::remove_file(paths.firewall_json()));
}

fn delete(nftables: &Nftables) -> io::Result<()> {
    nftables.delete(Family::Inet).and(nftables.delete(Family::ARP))
}

/// `firewall:` of node.yaml, with the texts of its mistakes for the status.
#[derive(Clone, Default, PartialEq, Eq)]
struct Section {
    firewall: Firewall,
    mistakes: Vec<String>,
    /// Whether the file has a syntax error, as it may in the middle of an edit.
    is_partial: bool,
}

/// The section as it is in node.yaml now; `None` if the file cannot be used.
fn configured(paths: &Paths) -> Option<Section> {
    let mut file = config_file::read(paths).ok()??;
    // A variable may override a key that has a mistake.
    file.apply_environment(|variable| std::env::var(variable).ok()).ok()?;
    let mistakes = file.mistakes_in(Part::Firewall).iter().map(ToString::to_string).collect();
    let is_usable = !file.is_empty && file.mistakes_in(Part::Node).is_empty();
    is_usable.then_some(Section { firewall: file.firewall, mistakes, is_partial: file.is_partial })
}

/// The facts about this node, without the addresses and routes of its host.
fn host(node: &Node) -> Host {
    let Config { networking, discovery, roles, .. } = &node.config;
    Host {
        interface: networking.interface.clone(),
        address: node.address,
        mesh: node.subnet,
        ranges: ranges(&node.config, node.subnet),
        k3s: roles.k3s == Some(true),
        wireguard_port: networking.listen_port,
        gossip_port: discovery.bind_port,
        host_networks: Vec::new(),
    }
}

/// The networks of pods and services. Only servers take them as options, so `k3s.server` is used on every node.
fn ranges(config: &Config, mesh: Subnet) -> Vec<Subnet> {
    let configured = |key: &str| config.k3s.server.get(key)?.as_str();
    let ranges = Ranges::choose(mesh, configured("cluster-cidr"), configured("service-cidr"))
        .or_else(|_| Ranges::choose(mesh, None, None));
    ranges.iter().flat_map(Ranges::both).filter_map(|range| range.to_string().parse().ok()).collect()
}

/// The network of Kubernetes's Services.
pub fn service_network(config: &Config, mesh: Subnet) -> Option<Subnet> {
    ranges(config, mesh).pop()
}

/// The networks whose traffic must stay in the tunnels: the mesh, and those of pods and services if k3s is enabled.
pub fn cluster_networks(paths: &Paths) -> Vec<(std::net::IpAddr, u8)> {
    let config = crate::state::config_file::configuration(paths).map(|(config, _)| config).unwrap_or_default();
    let mesh = config.networking.subnet;
    let ranges = if config.roles.k3s == Some(true) { ranges(&config, mesh) } else { Vec::new() };
    [mesh].into_iter().chain(ranges).map(|subnet| (subnet.network().into(), subnet.length())).collect()
}

/// The tables that the kernel should have.
#[derive(Clone, PartialEq, Eq)]
struct Plan {
    section: Section,
    /// `None` if the firewall is off.
    tables: Option<Tables>,
}

#[derive(Clone, PartialEq, Eq)]
struct Tables {
    inet: Vec<Chain>,
    /// The same without the list of ports, for a kernel that has no conntrack.
    mesh_only: Vec<Chain>,
    arp: Chain,
}

/// The result of loading a plan.
struct Outcome {
    status: Status,
    /// Whether the kernel lacked a resource, so that another attempt may succeed.
    retry: bool,
}

impl Plan {
    fn new(section: &Section, host: &Host) -> Plan {
        let tables = section.firewall.policy.as_ref().map(|policy| Tables {
            inet: firewall::chains(policy, host),
            mesh_only: firewall::chains(&Policy { allow: None, ..policy.clone() }, host),
            arp: firewall::arp_chain(policy, host),
        });
        Plan { section: section.clone(), tables }
    }

    /// Loads as much of the plan as the kernel supports.
    fn apply(&self, nftables: &Nftables) -> Outcome {
        let Some(Tables { inet, mesh_only, arp }) = &self.tables else {
            // A kernel that refuses this has none of our tables.
            drop(delete(nftables));
            return Outcome { status: self.status(Mesh::Off), retry: false };
        };
        let (loaded, error) = match nftables.replace(Family::Inet, inet) {
            Ok(()) => (inet, None),
            // Do not fall back after a transient error such as ENOMEM: that would replace a loaded port list by a table
            // without one.
            Err(error) if !is_transient(&error) && nftables.replace(Family::Inet, mesh_only).is_ok() => {
                (mesh_only, Some(error))
            }
            Err(error) => return self.refused(&error),
        };
        let arp_error = nftables.replace(Family::ARP, std::slice::from_ref(arp)).err();
        let mut status = self.status(Mesh::Closed);
        status.rules = loaded.iter().map(|chain| chain.rules.len()).sum();
        status.ports_closed = status.allow.is_some() && error.is_none();
        let arp_cause = |error| format!("ARP for the mesh address is answered: {}", cause(error, "the family arp"));
        status.cause = error.map(|error| cause(&error, "nft_ct")).or_else(|| arp_error.as_ref().map(arp_cause));
        Outcome { status, retry: arp_error.as_ref().is_some_and(is_transient) }
    }

    /// The outcome if nothing could be loaded.
    fn refused(&self, error: &io::Error) -> Outcome {
        if self.tables.is_none() {
            return Outcome { status: self.status(Mesh::Off), retry: false };
        }
        let cause = Some(cause(error, "nf_tables or nft_fib_inet"));
        Outcome { status: Status { cause, ..self.status(Mesh::Open) }, retry: is_transient(error) }
    }

    fn status(&self, mesh: Mesh) -> Status {
        let Section { firewall: Firewall { policy }, mistakes, .. } = self.section.clone();
        let allow = policy.and_then(|policy| policy.allow);
        Status { mesh, allow, ports_closed: false, cause: None, mistakes, rules: 0 }
    }
}

fn is_transient(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(libc::ENOMEM | libc::ENOBUFS | libc::EAGAIN | libc::EMFILE | libc::ENFILE))
}

/// Explains an error of the kernel. `feature` is what the kernel lacks if it does not know the request.
fn cause(error: &io::Error, feature: &str) -> String {
    match error.raw_os_error() {
        Some(libc::EPROTONOSUPPORT | libc::EAFNOSUPPORT | libc::EOPNOTSUPP | libc::ENOENT | libc::EINVAL) => {
            format!("this kernel lacks {feature}; load the module on the host, then restart node-agent")
        }
        _ => format!("nftables refuses the table {}: {}", nftables::TABLE, reason(error)),
    }
}
