//! The last steps of a start of k3s: writes its token and config.yaml, and executes it.

use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;

use log::info;

use super::server_choice;
use crate::installation::has_data;
use crate::plan::Plan;
use crate::settings::configure;
use crate::subprocess::prepare_environment;
use crate::{address_change, etcd, readiness, registration, removal, transition};
use k3s_policy::facts::Facts;
use k3s_policy::role::{Role, Start};
use node::start_failure;
use node::{Failure, Node, Paths, notify};

/// Writes the configuration of k3s and executes k3s. Returns only after an error.
pub(super) fn start(paths: &Paths, plan: &Plan, binary: &Path, facts: &Facts) -> Result<(), Failure> {
    let begin = match etcd::converge(paths, plan, binary, facts)? {
        Some(begin) => begin,
        None => {
            let begin = server_choice::choose_start(paths, plan, has_data(paths))?;
            // During the wait, gossip may have shown a server that announces a restore.
            etcd::converge(paths, plan, binary, facts)?.unwrap_or(begin)
        }
    };

    let change = transition::check(paths, plan)?;
    removal::check_rejoin(paths, plan, &begin)?;
    let has_data = has_data(paths);
    if let Start::Join(server) = begin
        && plan.role == Role::Server
        && !has_data
    {
        server_choice::wait_for(server);
    }

    let address = configure(paths, plan, facts, &begin)?;
    address_change::store(paths, address);
    // From here on `node-agent start` restarts k3s if the address changes. It did not do so while this process waited
    // for a server, so the configuration and the address are loaded once more.
    let present_address = Node::load(paths)?.address;
    if present_address != address {
        return Err(Failure::internal(format!(
            "unable to start k3s with {address}: this node is at {present_address}; trying again"
        )));
    }

    transition::begin(paths, &change)?;
    readiness::forget(paths);
    start_failure::Step::K3s.record(paths, None);

    let role = plan.role.word();
    let is_fresh_disk = !has_data && !facts.password.exists && !facts.password.in_data;
    if matches!(begin, Start::Join(_)) && is_fresh_disk {
        info!(
            "this disk has no data of the cluster: if a node {name} was in the cluster before, k3s is refused ({}) until that node is removed: 'node-agent status' names the command",
            refusal(plan.role),
            name = plan.name
        );
    }
    if !facts.password.exists {
        // k3s would make a password itself, but sends it before it is on the disk. If this write fails, k3s makes one
        // after all.
        drop(registration::write_password(paths));
    }

    let how = match begin {
        Start::Join(server) => format!("joins {server}"),
        Start::ClusterInit | Start::Wait if has_data => "goes on with its cluster".to_owned(),
        Start::ClusterInit | Start::Wait => "begins the cluster".to_owned(),
    };
    info!(
        "K3S: condition: enabled, every need met or overridden; {role} {} {how}; binary {}; address {address} on {}; pid {}",
        plan.name,
        binary.display(),
        plan.config.networking.interface,
        std::process::id()
    );
    // k3s sends no status of its own, so this one stays while it is up.
    notify::status(&format!("k3s {role} at {address}"));

    let mut command = Command::new(binary);
    command.arg(role).envs(plan.proxy_variables(paths));
    prepare_environment(&mut command);
    let error = command.exec();
    Err(Failure::internal(format!("unable to run {}: {error}; put a k3s for this machine there", binary.display())))
}

/// What k3s logs when the cluster still knows a node with its name. etcd refuses a new member for the same reason.
fn refusal(role: Role) -> &'static str {
    match role {
        Role::Server => "'duplicate node name found' or 'joining etcd cluster: etcdserver: unhealthy cluster'",
        Role::Agent => "'Node password rejected'",
    }
}
