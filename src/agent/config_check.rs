//! `node-agent config`: validates a node.yaml, and prints single values of it.

use super::paths::Paths;
use super::{Failure, config_file, firewall, print_text};
use crate::config::{NodeYaml, value};
use crate::mesh::firewall::Policy;

/// What `node-agent config` prints of node.yaml.
pub enum Query {
    /// The result of the validation, and the logins and ports that the file allows.
    Summary,
    /// The name of the node.
    Name,
    /// Whether k3s runs on this node.
    K3s,
    /// The SSH keys that may log in.
    SshKeys,
    /// The hash of the password for a login.
    PasswordHash,
}

/// Prints the requested value of node.yaml, if that value is valid. Then fails with every error in the file.
pub fn check(paths: &Paths, query: Query) -> Result<(), Failure> {
    let path = paths.node_yaml();
    let found = config_file::read(paths)?;
    let is_missing = found.is_none();
    let file = found.unwrap_or_default();
    let lines: Vec<String> = match query {
        Query::Summary => Vec::new(),
        Query::Name => {
            let variable = std::env::var("NODE_NAME").ok().and_then(|name| value::name(name.trim()).ok());
            variable.or_else(|| file.config.discovery.node_name.clone()).into_iter().collect()
        }
        Query::K3s => vec![(file.config.roles.k3s == Some(true)).to_string()],
        Query::SshKeys => file.login.keys.clone(),
        Query::PasswordHash => file.login.password_hash.iter().map(|hash| hash.to_string()).collect(),
    };
    lines.iter().try_for_each(|line| print_text(&format!("{line}\n")))?;
    if !file.mistakes.is_empty() {
        return Err(config_file::unusable(paths, &file.mistakes));
    }
    match query {
        Query::Summary if is_missing => {
            print_text(&format!("{}: no such file; the environment and the defaults apply\n", path.display()))
        }
        Query::Summary => print_text(&summary(&path.display().to_string(), &file)),
        _ => Ok(()),
    }
}

/// The text for a file without mistakes: the logins and the ports that it allows.
pub fn summary(name: &str, file: &NodeYaml) -> String {
    let firewall = match &file.firewall.policy {
        None => "firewall: off, so the mesh is open to the neighbours of this host\n".to_owned(),
        Some(Policy { allow: Some(allow), .. }) => format!("firewall: {}\n", firewall::open_ports(allow)),
        Some(Policy { allow: None, .. }) => String::new(),
    };
    format!("{name}: no mistakes\n{}{firewall}", file.login.described())
}
