//! Which processes inherit the secrets that a cluster node gets by variables. Error pages and crash reports print a
//! process's environment.

use super::{Table, Unit};

/// A process that has this variable can join the cluster as any node.
const AUTH_KEY: &str = "CLUSTER_AUTH_KEY";
pub const VARIABLES: [&str; 3] = [AUTH_KEY, "NODE_ALERT_URL", "NODE_ALERT_HEARTBEAT"];

/// Whether this word of a command names a program that reads the [`VARIABLES`].
pub fn is_node_program(program: &str) -> bool {
    let name = program.rsplit('/').next().unwrap_or(program);
    name == "node-agent" || name == "applianced"
}

fn runs_node_program(argv: &[String]) -> bool {
    argv.first().is_some_and(|program| is_node_program(program))
}

impl Table {
    /// Whether this is the table of a cluster node.
    pub fn is_of_node(&self) -> bool {
        self.units.iter().any(|unit| runs_node_program(&unit.exec))
    }
}

/// The variables that the process of `unit` with the arguments `argv` inherits only by `pass-env`. `is_on_node` is
/// [`Table::is_of_node`].
pub fn withheld(unit: &Unit, argv: &[String], is_on_node: bool) -> &'static [&'static str] {
    // These units need the secrets also if the owner has put a wrapper in front of node-agent.
    let needs_them = ["identity", "node-agent", "k3s"].contains(&unit.name.as_str());
    let is_owners = is_on_node && !runs_node_program(argv) && !needs_them;
    if is_owners {
        &VARIABLES
    } else if unit.attributes.is_root() {
        &[]
    } else {
        &[AUTH_KEY]
    }
}
