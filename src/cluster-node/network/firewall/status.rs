//! The state of the firewall. The process that loads the tables writes it to `/run/cluster-os/firewall.json`, because
//! only root can ask the kernel.

use netlink_packet_netfilter::NetfilterProtoFamily as Family;
use serde::{Deserialize, Serialize};

use super::nftables::Nftables;
use mesh::firewall::Kubernetes;
use mesh::firewall::ports::{Ports, Protocol, open_ports, unfiltered};
use node::Paths;
use node::files;
use node::files::json::JsonFile;

const FILE: JsonFile<Status> = JsonFile::<Status>::volatile(Paths::firewall_json)
    .written_by(|status| Ok(serde_json::to_string_pretty(status)? + "\n"));

#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct Status {
    /// Whether the mesh is closed to the external interfaces.
    pub mesh: Mesh,
    /// The list `firewall.allow`, with the ports that are open in addition; `None` if node.yaml has none.
    pub allow: Option<Vec<Ports>>,
    /// Whether the ports that `allow` does not list are closed.
    pub ports_closed: bool,
    #[serde(default)]
    pub kubernetes: Kubernetes,
    /// The ports of Kubernetes that are closed.
    #[serde(default)]
    pub closed: Vec<u16>,
    /// The interfaces of `firewall.trust`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub trust: Vec<String>,
    /// Why the kernel does not have all rules, with advice.
    pub cause: Option<String>,
    /// The mistakes in `firewall:`.
    pub mistakes: Vec<String>,
    /// The number of rules that were loaded into the table of the family `inet`.
    pub rules: usize,
}

/// Whether the mesh is closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Mesh {
    /// The rules are loaded.
    Closed,
    /// The kernel does not have the rules.
    Open,
    /// The node has no WireGuard interface.
    Absent,
    /// node.yaml switches the firewall off.
    Off,
}

impl Status {
    /// The status that was written last; `None` if the tables were not loaded, or were removed.
    pub fn recorded(paths: &Paths) -> Option<Status> {
        FILE.intact(paths)
    }

    /// The recorded status, checked against the kernel if this process may read the tables.
    pub fn present(paths: &Paths) -> Option<Status> {
        let status = Status::recorded(paths)?;
        let count = || Nftables::open()?.rule_count(Family::Inet);
        if status.rules > 0 && count().is_ok_and(|count| count < status.rules) {
            let cause = "another program has deleted rules; run 'initctl restart node-agent'".to_owned();
            return Some(status.without_rules(cause));
        }
        Some(status)
    }

    /// This status, if the kernel lacks the rules for this cause.
    pub(super) fn without_rules(self, cause: String) -> Status {
        let mesh = if self.mesh == Mesh::Absent { Mesh::Absent } else { Mesh::Open };
        Status { mesh, ports_closed: false, closed: Vec::new(), cause: Some(cause), ..self }
    }

    /// Writes the status and logs it, if it has changed.
    pub(super) fn record(&self, paths: &Paths) {
        if Status::recorded(paths).as_ref() == Some(self) {
            files::touch(&paths.firewall_json());
            return;
        }

        if self.cause.is_some() {
            log::warn!("unable to load the firewall: {}", self.text());
        }
        for mistake in &self.mistakes {
            log::warn!("unable to use all of {}: {mistake}", paths.node_yaml().display());
        }

        let path = paths.firewall_json();
        if let Err(error) = FILE.write(paths, self) {
            log::warn!("unable to write {}: {error}; 'node-agent status' does not show the firewall", path.display());
        }
    }

    /// The line for `node-agent status`.
    pub fn text(&self) -> String {
        let mesh = match self.mesh {
            Mesh::Off => "off in node.yaml: the mesh is open to the neighbours of this host",
            Mesh::Open => "the mesh is OPEN to the neighbours of this host",
            Mesh::Absent => "there is no mesh",
            Mesh::Closed => "the mesh is closed",
        };
        let is_shut = self.kubernetes == Kubernetes::Shut && !self.closed.is_empty();
        let closed = self.closed.iter().map(u16::to_string).collect::<Vec<_>>().join(", ");
        let ports = match (self.mesh, &self.allow) {
            (Mesh::Off | Mesh::Open, None) => String::new(),
            (_, Some(allow)) if self.ports_closed => {
                let is_open = |ports: &&Ports| !self.closed.iter().any(|port| ports.range == (*port..=*port));
                format!("; {}", open_ports(&Vec::from_iter(allow.iter().filter(is_open).cloned())))
            }
            (Mesh::Closed, Some(_)) => ", but every port is OPEN".to_owned(),
            (Mesh::Absent, Some(_)) => ", and every port is OPEN".to_owned(),
            (Mesh::Off | Mesh::Open, Some(_)) => ", and so is every port".to_owned(),
            (_, None) if is_shut || closed.is_empty() => "; other ports are not filtered".to_owned(),
            (_, None) => format!("; closed ports: {closed}; other ports are not filtered"),
        };

        let mut state = format!("{mesh}{ports}{}", unfiltered(&self.trust));
        if is_shut {
            state += &format!("; Kubernetes is shut after an expulsion, which closes {closed}");
        }
        match &self.cause {
            Some(cause) => format!("{state}: {cause}"),
            None => state,
        }
    }

    /// Whether this TCP port is closed on the outer interfaces.
    pub fn closes_tcp(&self, port: u16) -> bool {
        let is_listed = self.allow.iter().flatten().any(|ports| ports.includes(port, Protocol::Tcp));
        self.closed.contains(&port) || (self.ports_closed && !is_listed)
    }

    /// Whether the health check fails. A default must not make a working node unhealthy, so the check fails only if the
    /// operator has asked for closed ports.
    pub fn is_unhealthy(&self) -> bool {
        self.allow.is_some() && !self.ports_closed
    }
}

#[cfg(test)]
mod tests {
    use super::{Kubernetes, Mesh, Status};
    use mesh::firewall::ports::Ports;

    #[test]
    fn the_status_is_unhealthy_only_if_a_configured_port_list_is_not_applied() {
        let status = |mesh, allow: bool, ports_closed| {
            let allow = allow.then(|| vec![Ports::SSH]);
            let (kubernetes, closed, trust) = (Kubernetes::AsConfigured, Vec::new(), Vec::new());
            Status { mesh, allow, ports_closed, kubernetes, closed, trust, cause: None, mistakes: Vec::new(), rules: 0 }
        };

        // The arguments of `status`: the mesh, whether node.yaml has a list of ports, and whether the others are
        // closed.
        for (status, unhealthy, text) in [
            (status(Mesh::Closed, false, false), false, "the mesh is closed; other ports are not filtered"),
            (status(Mesh::Closed, true, true), false, "the mesh is closed; open ports: 22/tcp, gossip, WireGuard"),
            (status(Mesh::Closed, true, false), true, "the mesh is closed, but every port is OPEN"),
            (status(Mesh::Absent, false, false), false, "there is no mesh; other ports are not filtered"),
            (status(Mesh::Absent, true, false), true, "there is no mesh, and every port is OPEN"),
            (status(Mesh::Open, false, false), false, "the mesh is OPEN to the neighbours of this host"),
            (
                status(Mesh::Open, true, false),
                true,
                "the mesh is OPEN to the neighbours of this host, and so is every port",
            ),
        ] {
            assert_eq!((status.is_unhealthy(), status.text().as_str()), (unhealthy, text));
        }
    }
}
