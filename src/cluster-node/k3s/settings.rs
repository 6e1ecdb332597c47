//! Writes the token and the config.yaml of k3s.

use std::io;
use std::net::Ipv4Addr;
use std::path::Path;

use log::info;

use crate::plan::Plan;
use crate::token::required_token;
use crate::{lan_address, options};
use k3s_policy::configuration::{self, CONFIG_PATH, HEADER, Inputs};
use k3s_policy::facts::Facts;
use k3s_policy::memory::{self, Memory};
use k3s_policy::role::Start;
use node::failure::{is_temporary, unwritable};
use node::files::{self, Location};
use node::state::k3s_ranges;
use node::{Failure, Paths};

/// Under /run, so that node-agent writes the token to no disk.
pub(crate) const TOKEN_PATH: &str = "/run/cluster-os/k3s-token";

/// Writes the token and config.yaml. Returns the mesh address in it.
pub(super) fn configure(paths: &Paths, plan: &Plan, facts: &Facts, begin: &Start) -> Result<Ipv4Addr, Failure> {
    let Some(address) = plan.address() else {
        return Err(Failure::configuration(
            "unable to start k3s: this node has no address; run 'node-agent init' first",
        ));
    };

    // The token is read only now, because the operator may have changed it during the wait for a server.
    let token = required_token(paths, &plan.config)?;
    let path = paths.resolve(Path::new(TOKEN_PATH));
    files::replace(&path, token.as_str(), true, Location::Run).map_err(|error| unwritable(&path, &error))?;

    let lan = lan_address::present(&plan.config, plan.config.networking.subnet);
    let mut arguments = facts.arguments.clone();
    arguments.extend(memory_arguments(paths, plan).into_iter().map(|argument| ("kubelet-arg", argument)));
    let text = configuration::text(&Inputs {
        role: plan.role,
        start: begin,
        name: &plan.name,
        address,
        lan,
        virtual_ip: plan.config.roles.virtual_ip(),
        server_extra: &plan.config.k3s.server,
        interface: &plan.config.networking.interface,
        ranges: plan.ranges,
        token_file: TOKEN_PATH,
        arguments: &arguments,
        extra: plan.extra(),
    });

    write_configuration(paths, &text)?;
    k3s_ranges::store(paths, plan.ranges);
    lan_address::store(paths, lan);
    Ok(address)
}

/// The arguments by which kubelet keeps memory from the pods.
fn memory_arguments(paths: &Paths, plan: &Plan) -> Vec<String> {
    let (Some(host), Some(own)) = (node::memory::of_host(), node::memory::own()) else { return Vec::new() };
    let memory = Memory { host_bytes: host.total_bytes, own_bytes: own.total_bytes, is_machine: paths.is_machine() };

    let options = options::read(paths, plan.extra());
    memory::kubelet_arguments(plan.role, memory, &options, &options::kubelet_configurations(paths, &options))
}

/// Whether the config.yaml with which k3s was last started has `address` in a list, such as `tls-san`.
pub(super) fn lists(paths: &Paths, address: Ipv4Addr) -> bool {
    let text = files::read(&paths.resolve(Path::new(CONFIG_PATH))).ok().flatten();
    text.is_some_and(|text| text.contains(&format!("- \"{address}\"\n")))
}

/// The failure for an error in reading or writing config.yaml.
fn write_failure(path: &Path, error: &io::Error) -> Failure {
    let text = format!("unable to write {}: {error}", path.display());
    if is_temporary(error) {
        return Failure::internal(format!("{text}; trying again"));
    }
    Failure::configuration(format!("{text}; make /etc/rancher writable"))
}

/// Writes config.yaml if it has changed. Fails if the existing file was not written by this program.
fn write_configuration(paths: &Paths, text: &str) -> Result<(), Failure> {
    let path = paths.resolve(Path::new(CONFIG_PATH));
    let failed = |error: io::Error| write_failure(&path, &error);

    let present = files::read(&path).map_err(failed)?;
    let may_replace = present.as_ref().is_none_or(|old| old.starts_with(HEADER) || old.trim().is_empty());
    if !may_replace {
        return Err(Failure::configuration(format!(
            "unable to write {}: node-agent did not write it; copy its settings to k3s.server or k3s.agent in \
             node.yaml, and remove the file",
            path.display()
        )));
    }
    if present.is_some_and(|old| *old == text) && files::restrict_permissions(&path).is_ok() {
        return Ok(());
    }

    files::replace(&path, text, true, Location::Configuration).map_err(failed)?;
    info!("wrote {}", path.display());
    Ok(())
}
