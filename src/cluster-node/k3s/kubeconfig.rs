//! `node-agent kubeconfig`: prints the admin kubeconfig for another computer.

use std::net::IpAddr;
use std::path::Path;

use log::warn;

use crate::kubernetes::{ADMIN_KUBECONFIG, read_kubeconfig};
use crate::{lan_address, settings, virtual_ip};
use k3s_policy::configuration::API_PORT;
use k3s_policy::kubeconfig::Kubeconfig;
use mesh::firewall::Kubernetes;
use network::firewall;
use node::{Failure, Node, Paths, print_text};

/// Prints the kubeconfig for the virtual IP, or else for this server's LAN address. With `mesh`, or while Kubernetes is
/// shut, it is for the server's mesh address.
pub fn kubeconfig(paths: &Paths, mesh: bool) -> Result<(), Failure> {
    let failed = |cause: String| Failure::failed(format!("unable to print a kubeconfig: {cause}"));
    let (config, _) = crate::installation::server(paths, "print a kubeconfig")?;
    let node = Node::with_config(paths, &config)?;
    if !paths.resolve(Path::new(ADMIN_KUBECONFIG)).exists() {
        return Err(failed(format!("k3s has not written {ADMIN_KUBECONFIG} yet; see 'initctl status k3s'")));
    }

    let firewall = firewall::Status::present(paths).filter(|status| !mesh && status.closes_tcp(API_PORT));
    let is_shut = firewall.as_ref().is_some_and(|status| status.kubernetes == Kubernetes::Shut);
    let mesh = mesh || is_shut;

    let virtual_address = if mesh { None } else { config.roles.virtual_ip() };
    let outer_address = match virtual_address {
        Some(address) => Some(IpAddr::V4(address)),
        None => lan_address::present(&config, node.subnet),
    };
    let address = if mesh {
        IpAddr::V4(node.address)
    } else {
        outer_address.ok_or_else(|| failed("this host has no address outside of the mesh; add --mesh".to_owned()))?
    };

    let local = read_kubeconfig(paths, ADMIN_KUBECONFIG).map_err(|cause| failed(cause.to_string()))?;
    let text = Kubeconfig { server: (address, API_PORT).into(), ..local }.text();

    if is_shut {
        warn!(
            "Kubernetes is shut after an expulsion, so this file has the mesh address {address}; use it on a computer in \
             the mesh, or run kubectl on this node through SSH"
        );
    } else if let Some(status) = firewall {
        let remedy = match status.allow {
            Some(_) => format!("add {API_PORT} to firewall.allow in node.yaml"),
            None => "set NODE_OPEN_API=true".to_owned(),
        };
        let nodes = if virtual_address.is_some() { " on every node" } else { "" };
        warn!(
            "the firewall closes port {API_PORT} at {address}; {remedy}{nodes}, or use --mesh for a computer in the mesh"
        );
    }
    if virtual_address.is_some() && !virtual_ip::report::read(paths).is_some_and(|status| status.has_holder()) {
        warn!("this node knows of no holder of the virtual IP {address}; see 'node-agent status'");
    }

    let is_certified = match virtual_address {
        Some(address) => settings::lists(paths, address),
        None => mesh || lan_address::started_with(paths) == Some(Some(address)),
    };
    if !is_certified {
        warn!("k3s was not started with {address}, so its certificate may lack it; run 'initctl restart k3s'");
    }

    node::restrict_stdout();
    print_text(&text)
}
