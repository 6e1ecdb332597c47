//! Adapts the commands in a piece of advice to the supervisor of the node.
//!
//! Messages are written with the commands of `initctl`. A message whose remedy needs all of node.yaml to be applied
//! again contains [`RESTART`].

/// The phrase with which a message asks for a restart of the whole node. [`Supervisor::advice`] replaces it by a
/// command.
pub const RESTART: &str = "then restart this node";

/// The units of a node without k3s, in the order of their start, each with its service in Debian's package.
const SERVICES: [(&str, &str); 4] = [
    ("identity", "clusteros-identity"),
    ("wg0", "clusteros-wg0"),
    ("gossip", "clusteros-gossip"),
    ("node-agent", NODE_SERVICE),
];
/// The service whose restart applies all of node.yaml.
pub const NODE_SERVICE: &str = "clusteros-node";

/// What runs the programs of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Supervisor {
    /// `clusteros-init`, on a machine or in a container.
    Init,
    /// systemd, with the services of Debian's package.
    Systemd,
}

impl Supervisor {
    /// The command that restarts the node, and so applies all of node.yaml.
    pub fn restart_command(self) -> String {
        match self {
            Supervisor::Init => format!("initctl restart {}", SERVICES.map(|(unit, _)| unit).join(" ")),
            Supervisor::Systemd => format!("systemctl restart {NODE_SERVICE}"),
        }
    }

    /// Rewords `text`, so that its commands can be typed on this host. A second call changes nothing.
    pub fn advice(self, text: &str) -> String {
        let restart = format!("then run '{}'", self.restart_command());
        let mut text = text.replace(RESTART, &restart);
        if self == Supervisor::Init {
            return text;
        }

        for (unit, service) in SERVICES {
            text = text.replace(&format!("look at the unit {unit}"), &format!("see 'initctl logs {unit}'"));
            text = text.replace(&format!("initctl logs {unit}"), &format!("journalctl -u {service}"));
            // systemctl always waits.
            text = text.replace(&format!("'initctl stop {unit} --wait'"), &format!("'initctl stop {unit}'"));
            for verb in ["start", "stop", "restart", "status"] {
                text = text.replace(&format!("'initctl {verb} {unit}'"), &format!("'systemctl {verb} {service}'"));
            }
        }
        text.replace("'initctl status'", &format!("'systemctl status {NODE_SERVICE}'"))
            .replace("and start the node again", &format!("and run '{}'", self.restart_command()))
    }
}

/// The service of Debian's package that stands for `unit`.
pub fn service(unit: &str) -> Option<&'static str> {
    SERVICES.into_iter().find(|(name, _)| *name == unit).map(|(_, service)| service)
}

#[cfg(test)]
mod tests {
    use super::Supervisor;

    #[test]
    fn advice_names_the_commands_of_the_supervisor() {
        for (written, under_systemd) in [
            ("give it the key, then restart this node", "give it the key, then run 'systemctl restart clusteros-node'"),
            ("run 'initctl restart node-agent'", "run 'systemctl restart clusteros-node'"),
            ("run 'initctl stop node-agent --wait'", "run 'systemctl stop clusteros-node'"),
            ("look at the unit wg0", "see 'journalctl -u clusteros-wg0'"),
            ("'initctl status' says why", "'systemctl status clusteros-node' says why"),
            ("correct it and start the node again", "correct it and run 'systemctl restart clusteros-node'"),
            // Only a node with our init has this unit.
            ("see 'initctl logs k3s' on a server", "see 'initctl logs k3s' on a server"),
        ] {
            assert_eq!(Supervisor::Systemd.advice(written), under_systemd);
            assert_eq!(Supervisor::Systemd.advice(under_systemd), under_systemd);
        }

        let advice = Supervisor::Init.advice("look at the unit wg0, then restart this node");
        assert_eq!(advice, "look at the unit wg0, then run 'initctl restart identity wg0 gossip node-agent'");
    }
}
