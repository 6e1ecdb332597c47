//! The last steps of a start of k3s: writes its token and config.yaml, and executes it.

use std::io;
use std::net::Ipv4Addr;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;

use log::info;

use crate::{Plan, address, etcd, has_data, is_temporary, lan_address, readiness, server_choice, token};
use cluster::k3s::configuration::{self, HEADER, Inputs};
use cluster::k3s::environment;
use cluster::k3s::facts::Facts;
use cluster::k3s::role::{Role, Start};
use cluster::k3s::token::Token;
use config::Config;
use node::failure::unwritable;
use node::files::{self, Location};
use node::{Failure, Node, Paths, notify};

const CONFIG_PATH: &str = "/etc/rancher/k3s/config.yaml";
/// Under /run, so that node-agent writes the token to no disk.
const TOKEN_PATH: &str = "/run/cluster-os/k3s-token";

/// Writes the configuration of k3s and executes k3s. Returns only after an error.
pub(super) fn start(paths: &Paths, plan: &Plan, binary: &Path, facts: &Facts) -> Result<(), Failure> {
    let begin = match etcd::converge(paths, plan, binary, facts)? {
        Some(begin) => begin,
        None => {
            let begin = server_choice::choose_start(paths, plan, has_data(paths))?;
            // The server that gossip has shown meanwhile may announce a restore.
            etcd::converge(paths, plan, binary, facts)?.unwrap_or(begin)
        }
    };
    let has_data = has_data(paths);
    if let Start::Join(server) = begin
        && plan.role == Role::Server
        && !has_data
    {
        server_choice::wait_for(binary, server);
    }
    let address = configure(paths, plan, facts, &begin)?;
    address::store(paths, address);
    // From here on `node-agent start` restarts k3s if the address changes. It did not do so while this process waited
    // for a server, so the address is checked once more.
    let now = Node::load(paths)?.address;
    if now != address {
        return Err(Failure::internal(format!(
            "unable to start k3s with {address}: this node is at {now}; trying again"
        )));
    }

    readiness::forget(paths);
    let role = plan.role.word();
    if matches!(begin, Start::Join(_)) && !(has_data || facts.password.exists || facts.password.in_data) {
        info!(
            "this disk has no data of the cluster: if a node {name} was in the cluster before, k3s is refused ({}) until 'k3s kubectl delete node {name}' was run on a server",
            refusal(plan.role),
            name = plan.name
        );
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
    command.arg(role);
    prepare_environment(&mut command);
    let error = command.exec();
    Err(Failure::internal(format!("unable to run {}: {error}; put a k3s for this machine there", binary.display())))
}

/// Writes the token and config.yaml. Returns the mesh address in it.
pub(super) fn configure(paths: &Paths, plan: &Plan, facts: &Facts, begin: &Start) -> Result<Ipv4Addr, Failure> {
    let Some(address) = plan.address() else {
        return Err(Failure::configuration(
            "unable to start k3s: this node has no address; run 'node-agent init' first",
        ));
    };
    // The token is read only now, because the operator may have changed it during the wait for a server.
    let (token, path) = (required_token(paths, &plan.config)?, paths.resolve(Path::new(TOKEN_PATH)));
    files::replace(&path, token.as_str(), true, Location::Run).map_err(|error| unwritable(&path, &error))?;
    let lan = lan_address::present(&plan.config, plan.config.networking.subnet);
    let text = configuration::text(&Inputs {
        role: plan.role,
        start: begin,
        name: &plan.name,
        address,
        lan,
        server_extra: &plan.config.k3s.server,
        interface: &plan.config.networking.interface,
        ranges: plan.ranges,
        token_file: TOKEN_PATH,
        arguments: &facts.arguments,
        extra: plan.extra(),
    });
    write_configuration(paths, &text)?;
    lan_address::store(paths, lan);
    Ok(address)
}

/// What k3s logs when the cluster still knows a node with its name. etcd refuses a new member for the same reason.
fn refusal(role: Role) -> &'static str {
    match role {
        Role::Server => "'duplicate node name found' or 'joining etcd cluster: etcdserver: unhealthy cluster'",
        Role::Agent => "'Node password rejected'",
    }
}

/// Prepares the environment for k3s: sets PATH and HOME, and removes variables that k3s would misinterpret.
pub(super) fn prepare_environment(command: &mut Command) {
    command.env("PATH", environment::path(&std::env::var("PATH").unwrap_or_default()));
    if std::env::var_os("HOME").is_none_or(|home| home.is_empty() || home == "/") {
        command.env("HOME", "/root");
    }
    for (name, _) in std::env::vars_os() {
        if name.to_str().is_some_and(environment::is_withheld) {
            command.env_remove(name);
        }
    }
}

/// The token for k3s. Fails if the configuration has none.
pub(super) fn required_token(paths: &Paths, config: &Config) -> Result<Token, Failure> {
    token(paths, config)?.ok_or_else(|| {
        let cause = match config.cluster.auth_key {
            Some(_) => {
                "the join key has none; take one from 'node-agent invite' on a server, or set k3s.token_file".to_owned()
            }
            None => format!("CLUSTER_AUTH_KEY is not set; {}", config::value::KEY_ADVICE),
        };
        Failure::configuration(format!("unable to make the token of k3s: {cause}"))
    })
}

/// Writes config.yaml if it has changed. Fails if the existing file was not written by this program.
fn write_configuration(paths: &Paths, text: &str) -> Result<(), Failure> {
    let path = paths.resolve(Path::new(CONFIG_PATH));
    let failed = |error: io::Error| {
        let text = format!("unable to write {}: {error}", path.display());
        if is_temporary(&error) {
            return Failure::internal(format!("{text}; trying again"));
        }
        Failure::configuration(format!("{text}; make /etc/rancher writable"))
    };
    let now = files::read(&path).map_err(failed)?;
    if now.as_ref().is_some_and(|now| !now.starts_with(HEADER) && !now.trim().is_empty()) {
        return Err(Failure::configuration(format!(
            "unable to write {}: node-agent did not write it; copy its settings to k3s.server or k3s.agent in \
             node.yaml, and remove the file",
            path.display()
        )));
    }
    if now.is_some_and(|now| *now == text) && files::restrict_permissions(&path).is_ok() {
        return Ok(());
    }
    files::replace(&path, text, true, Location::Configuration).map_err(failed)?;
    info!("wrote {}", path.display());
    Ok(())
}
