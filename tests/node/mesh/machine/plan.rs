//! Describes a machine before its first boot.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use super::power::Power;
use super::{Machine, loader, write};
use kit::network::Namespace;

/// A machine that is plugged in, and has not booted yet. [`super::site::Site::plan`] makes one.
pub struct Plan {
    /// Its node.yaml, without `login`.
    pub node_yaml: String,
    /// The section `login`.
    pub login: String,
    /// The image of the version 1.
    pub image: String,
    /// How long it stays off in a reboot.
    pub reboot_time: Duration,
    /// Its network, with the interface `wire`.
    pub namespace: Arc<Namespace>,
    pub(super) name: String,
    pub(super) address: String,
    pub(super) shared: PathBuf,
    pub(super) units: String,
    pub(super) boot_script: String,
    pub(super) is_container: bool,
}

impl Plan {
    /// Adds sections to its node.yaml.
    pub fn settings(mut self, sections: &str) -> Plan {
        self.node_yaml.extend([sections, "\n"]);
        self
    }

    /// Adds to the owner's `units.d`.
    pub fn units(mut self, table: &str) -> Plan {
        self.units.extend([table, "\n"]);
        self
    }

    /// Adds a script that changes the root at every boot, before that of the image does.
    pub fn at_boot(mut self, script: &str) -> Plan {
        self.boot_script.extend([script, "\n"]);
        self
    }

    /// Makes `program`, a path on the machine, its k3s. This removes the shipped units of k3s, because they change
    /// settings of the host's kernel.
    pub fn k3s(self, program: &str) -> Plan {
        let server = self.shared.join("api-server");
        if !server.exists() {
            kit::write_program(server, std::fs::read(kit::api_server()).expect("api-server"));
        }
        self.at_boot(&format!(
            r"ln -s {program} usr/bin/k3s
            sed -i '/^\[unit.k3s-pods\]/,$d; /--free-ports/d' etc/cluster-os/units.toml
            mkdir -p var/lib/rancher/k3s/agent
            shared/api-server kubeconfig kubelet >var/lib/rancher/k3s/agent/kubelet.kubeconfig"
        ))
    }

    /// Adds the API of Kubernetes as a unit. `k3s api METHOD TARGET` answers, as `tests/kit/api-server` describes.
    pub fn api(self) -> Plan {
        self.at_boot(
            r#"printf '%s\n' '[unit.api]' 'exec = ["/shared/api-server", "k3s", "api"]' >>etc/cluster-os/units.toml"#,
        )
    }

    /// Makes it a container: a node without the login, the units and the status document of a machine.
    pub fn container(self) -> Plan {
        Plan { is_container: true, login: String::new(), ..self }
    }

    /// Writes its disk, and begins the first boot.
    pub fn start(self) -> Machine {
        let disk = kit::directory("machine");
        loader::install(&disk.join("esp"), &self.image);
        write(&disk.join("config/node.yaml"), format!("{}{}", self.node_yaml, self.login));
        write(&disk.join("config/units.d/own.toml"), &self.units);

        let machine = Machine {
            name: self.name.clone(),
            address: self.address.clone(),
            namespace: self.namespace.clone(),
            power: Power::connect(self, disk.clone()),
            disk,
        };
        machine.power_on();
        machine
    }
}
