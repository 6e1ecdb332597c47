//! Lets `roles.k3s: true` start k3s in a container. There the units of k3s depend on an environment variable, because
//! PID 1 does not read node.yaml. Released versions ignored the key without the variable, so a node that cannot run k3s
//! only gets a warning.

use std::path::Path;

use crate::container_problem::publish;
use crate::installation::{enabled_role, program};
use crate::k3s_binary;
use crate::plan::Plan;
use base::bail;
use base::logging::reason;
use config::Config;
use findings::{Finding, Kind, Severity};
use k3s_policy::Role;
use node::files::{self, Location};
use node::{Host, Paths, supervisor};
use units::control::status::SWITCH_DIR;

/// The variable in the `when` of the units.
const VARIABLE: &str = "NODE_K3S_ENABLED";

/// Makes PID 1 start the units of k3s, if node.yaml enables k3s and the variable is not set.
pub fn enable(host: &Host, config: &Config) {
    let paths = &host.paths;
    let has_variable = std::env::var_os(VARIABLE).is_some_and(|value| !value.is_empty());
    let Some(role) = enabled_role(config) else { return publish(paths, None) };
    if has_variable || host.is_machine() || !supervisor::is_inactive("k3s") {
        return;
    }

    if let Err(cause) = switch_on(paths, config, role) {
        let message = format!("roles.k3s has no effect: {cause}");
        let problem = Finding::from_message(Severity::Warning, Kind::K3s, "roles.k3s-has-no-effect", message);
        publish(paths, Some(problem));
    } else {
        publish(paths, None);
    }
}

/// Fails with the cause and the remedy if k3s cannot run here.
fn check(paths: &Paths, config: &Config, role: Role) -> base::Result<()> {
    let binary = program();
    let can_fetch = || k3s_binary::has_list(paths) && supervisor::is_inactive("k3s-binary");
    if binary.is_none() && !can_fetch() {
        bail!("there is no k3s in PATH; use the image cluster-os-node:k3s, or remove the key");
    }

    let plan = Plan::new(paths, config.clone(), role, binary.as_deref(), true)?;
    match plan.lasting_obstacle(paths) {
        Some(obstacle) => Err(obstacle.into()),
        None => Ok(()),
    }
}

fn switch_on(paths: &Paths, config: &Config, role: Role) -> base::Result<()> {
    check(paths, config, role)?;

    let switch = paths.resolve(Path::new(SWITCH_DIR)).join(VARIABLE);
    if let Err(error) = files::replace(&switch, "", false, Location::Run) {
        bail!("{}: {}; set {VARIABLE}=true", switch.display(), reason(&error));
    }
    if let Err(cause) = supervisor::reload_table() {
        bail!("the unit table is not reloaded: {cause}; set {VARIABLE}=true");
    }
    Ok(())
}
