//! The tables that the kernel should have, and how much of them it accepts.

use std::io;

use netlink_packet_netfilter::NetfilterProtoFamily as Family;

use super::nftables::{Nftables, cause, is_transient};
use super::status::{Mesh, Status};
use config::firewall::Firewall;
use config::{NodeYaml, Part};
use mesh::firewall::rule::Chain;
use mesh::firewall::{self, Host, Policy};
use node::Paths;
use node::state::config_file;

/// `firewall:` of node.yaml, with the texts of its mistakes for the status.
#[derive(Clone, Default, PartialEq, Eq)]
pub(crate) struct Section {
    firewall: Firewall,
    mistakes: Vec<String>,
    /// Whether the file has a syntax error, as it may in the middle of an edit.
    pub(crate) is_partial: bool,
}

/// The tables that the kernel should have.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Plan {
    section: Section,
    /// `None` if the firewall is off.
    tables: Option<Tables>,
}

impl Plan {
    pub(crate) fn new(section: &Section, host: &Host) -> Plan {
        let tables = section.firewall.policy.as_ref().map(|policy| Tables {
            inet: firewall::chains(policy, host),
            mesh_only: firewall::chains(&Policy { allow: None, ..policy.clone() }, host),
            arp: firewall::arp_chain(policy, host),
        });
        Plan { section: section.clone(), tables }
    }

    /// Loads as much of the plan as the kernel supports.
    pub(crate) fn apply(&self, nftables: &Nftables) -> Outcome {
        let Some(Tables { inet, mesh_only, arp }) = &self.tables else {
            // A failure is ignored: a kernel that refuses the deletion has none of our tables.
            drop(delete(nftables));
            return Outcome { status: self.status(Mesh::Off), retry: false };
        };

        let (loaded, port_list_error) = match nftables.replace(Family::Inet, inet) {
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
        status.ports_closed = status.allow.is_some() && port_list_error.is_none();
        let arp_cause = |error| format!("ARP for the mesh address is answered: {}", cause(error, "the family arp"));
        status.cause = match port_list_error {
            Some(error) => Some(cause(&error, "nft_ct")),
            None => arp_error.as_ref().map(arp_cause),
        };
        Outcome { status, retry: arp_error.as_ref().is_some_and(is_transient) }
    }

    /// The outcome if nothing could be loaded.
    pub(crate) fn refused(&self, error: &io::Error) -> Outcome {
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

#[derive(Clone, PartialEq, Eq)]
struct Tables {
    inet: Vec<Chain>,
    /// The chains of `inet` without the list of ports, for a kernel that has no conntrack.
    mesh_only: Vec<Chain>,
    arp: Chain,
}

/// The result of loading a plan.
pub(crate) struct Outcome {
    pub(crate) status: Status,
    /// Whether the kernel lacked a resource, so that another attempt may succeed.
    pub(crate) retry: bool,
}

/// The section as it is in node.yaml now; `None` if the file cannot be used.
pub(crate) fn configured(paths: &Paths) -> Option<Section> {
    let file = config_file::read_or_warn(paths)?;
    let (file, _) = config_file::or_warn(config_file::effective(paths, file))?;
    section(&file)
}

/// The section of `file`; `None` if the file is empty.
pub(crate) fn section(file: &NodeYaml) -> Option<Section> {
    if file.is_empty {
        return None;
    }

    let mistakes = file.mistakes_in(Part::Firewall).iter().map(ToString::to_string).collect();
    Some(Section { firewall: file.firewall.clone(), mistakes, is_partial: file.is_partial })
}

/// Deletes the tables of both families, even if the first deletion fails.
pub(crate) fn delete(nftables: &Nftables) -> io::Result<()> {
    let inet = nftables.delete(Family::Inet);
    let arp = nftables.delete(Family::ARP);
    inet.and(arp)
}
