//! `node-agent info`: prints the identity of this node.

use std::net::{Ipv4Addr, Ipv6Addr};

use serde::Serialize;

use mesh::ula;
use node::{Failure, Host, Node, print_json, print_text};

/// This node's identity, as printed by `--json`.
#[derive(Serialize)]
struct Info<'a> {
    version: u32,
    name: &'a str,
    node_id: String,
    wireguard_key: String,
    address: Ipv4Addr,
    subnet: String,
    ula: Option<Ipv6Addr>,
    cluster_keys: Vec<String>,
    program: &'static str,
    record: &'static str,
}

/// Prints this node's identity, as JSON if `json`. Prints no secrets.
pub fn info(host: &Host, json: bool) -> Result<(), Failure> {
    let node = Node::with_config(&host.paths, host.config()?)?;
    if json {
        return print_json(&Info {
            version: 1,
            name: &node.name,
            node_id: node.identity.node_id().to_string(),
            wireguard_key: node.identity.wireguard_key().to_string(),
            address: node.address,
            subnet: node.subnet.to_string(),
            ula: node.ula(),
            cluster_keys: node.keyring.fingerprints().iter().map(ToString::to_string).collect(),
            program: env!("CARGO_PKG_VERSION"),
            record: mesh::record::VERSION,
        });
    }

    let ipv6 = match node.ula() {
        Some(own) => format!("{own} in {}/{}", ula::network(node.subnet), ula::PREFIX_LENGTH),
        None => "none: networking.ipv6 is false".to_owned(),
    };
    print_text(&format!(
        "node          {}\nnode id       {}\nwireguard key {}\nmesh address  {} in {}\nmesh IPv6     {}\ncluster keys  {}\nversions      node-agent {}, member record {}\n",
        node.name,
        node.identity.node_id(),
        node.identity.wireguard_key(),
        node.address,
        node.subnet,
        ipv6,
        node.keyring,
        env!("CARGO_PKG_VERSION"),
        mesh::record::VERSION,
    ))
}
