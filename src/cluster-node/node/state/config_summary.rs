//! Reads a node.yaml that the owner has named, and describes the logins and ports that it allows.

use std::io::{self, Read};

use zeroize::Zeroizing;

use crate::{Failure, files};
use base::logging::reason;
use config::NodeYaml;
use mesh::firewall::Policy;
use mesh::firewall::ports::{Protocol, open_ports, unfiltered};

/// Reads a node.yaml that the user knows as `name`.
pub fn read_all(name: &str, stream: impl Read) -> Result<Zeroizing<Vec<u8>>, Failure> {
    files::read_limited(stream).map_err(|error| unreadable(name, &error))
}

/// The error for a node.yaml that the user has named, and that cannot be read.
pub fn unreadable(name: &str, error: &io::Error) -> Failure {
    Failure::configuration(format!("unable to read {name}: {}; name a node.yaml that you can read", reason(error)))
}

/// The text for a file without mistakes: the logins and the ports that it allows.
pub fn summary(name: &str, file: &NodeYaml) -> String {
    let firewall = match &file.firewall.policy {
        None => "firewall: off, so the mesh is open to the neighbours of this host\n".to_owned(),
        Some(policy @ Policy { allow: Some(allow), .. }) => {
            format!("firewall: {}{}\n", open_ports(allow), unfiltered(&policy.trusted()))
        }
        Some(Policy { allow: None, .. }) => String::new(),
    };
    let warnings: String = warnings(file).map(|line| line + "\n").collect();
    let verdict = if file.warnings.iter().any(config::warnings::stops_k3s) {
        "the node starts with it, but k3s does not"
    } else {
        "no mistakes"
    };
    format!("{name}: {verdict}\n{}{firewall}{warnings}", file.login.described())
}

/// A line for each setting that is valid, but probably not what the owner intends.
pub fn warnings(file: &NodeYaml) -> impl Iterator<Item = String> {
    let all = file.warnings.iter().map(ToString::to_string).chain(closed_ssh_port(file).map(str::to_owned));
    all.map(|text| format!("warning: {text}"))
}

/// A warning if the file has SSH keys, and its firewall closes the port of SSH.
fn closed_ssh_port(file: &NodeYaml) -> Option<&'static str> {
    let allow = file.firewall.policy.as_ref()?.allow.as_ref()?;
    let is_closed = !file.login.keys.is_empty() && !allow.iter().any(|ports| ports.includes(22, Protocol::Tcp));
    is_closed.then_some("firewall.allow lacks 22, so SSH works only from the mesh and trusted interfaces")
}
