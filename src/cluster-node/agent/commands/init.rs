//! `node-agent init`: creates the files that a node needs before gossip and WireGuard start, from the environment and
//! the existing files. Running it again with the same environment changes nothing.

use std::io::{self, ErrorKind};
use std::path::Path;
use std::thread::sleep;
use std::time::{Duration, Instant};

use log::{info, warn};
use zeroize::Zeroizing;

use crate::own_record::write_serf_json;
use cluster::membership::Configured;
use config::environment::{self, Change, misspelt};
use config::{Config, Platform, inherited};
use mesh::Identity;
use node::failure::unwritable;
use node::files::{self, restrict_secret_file};
use node::machine::{appliance_status, disk_facts};
use node::state::host_address::reachable;
use node::state::{advertised_name, config_file, config_store, keyring, local_node, node_restore, serf_config};
use node::{Failure, Host, Node, Paths, random};

/// Timeout for the host's first IP address. DHCP takes a few seconds, and so does an interface that has just come up.
const ADDRESS_TIMEOUT: Duration = Duration::from_secs(10);

/// Creates identity.json, node.yaml, address.json, the keyring and serf.json, where they are missing or outdated.
pub fn init(host: &Host) -> Result<(), Failure> {
    let paths = &host.paths;
    // A machine that has not found its disk also lacks node.yaml. The disk is reported, because advice about that file
    // would mislead.
    if let Some(status) = appliance_status::read(paths)
        && status.disks.is_none()
        && let Some(cause) = status.in_memory
    {
        return Err(Failure::configuration(format!("unable to start the node: {cause}")));
    }

    if host.platform() == Platform::Container {
        config_store::bring_back(paths);
        if let Err(error) = node_restore::adopt(paths, |content| config_store::write_restored(paths, content)) {
            warn!("unable to write the restored settings to {}: {error}", paths.node_yaml().display());
        }
        drop_invited_ports(paths);
        config_store::keep(paths);
    }

    let (file, changes) = config_file::effective(paths, config_file::read(paths)?.unwrap_or_default())?;
    file.ignored_keys().iter().for_each(|text| warn!("{text}"));
    let mut config = file.config;
    for (name, meant) in misspelt(std::env::vars_os().filter_map(|(name, _)| name.into_string().ok())) {
        warn!("{name} has no effect; is NODE_{meant} meant?");
    }
    serf_config::gossip_key(&config)
        .map_err(|cause| Failure::configuration(format!("unable to make the configuration of gossip: {cause}")))?;

    let identity = identity(paths, &paths.resolve(&config.identity.path))?;
    let has_new_cluster = keyring::ensure(paths, &config, local_node::keyring_source(paths))? == Some(Configured::New);
    // This node gives up its claim to its mesh address, because a member of the new cluster may have that address and
    // must keep it. A node with etcd keeps the claim, because etcd cannot change its address.
    if has_new_cluster
        && !k3s::has_etcd(paths)
        && let Err(error) = local_node::unsettle(paths)
    {
        let path = paths.address_json();
        warn!("unable to write {}: {error}; this node keeps its address even if a member has it", path.display());
    }

    advertised_name::resolve(paths, &mut config);
    let mut node = Node::new(paths, config, identity)?;
    node.follow_configured();
    store_configuration(paths, &node.config, &changes, file.is_partial);
    // A failure, for example on a full disk, is only logged: the identity is already stored.
    node.queue_store(paths);
    files::writer::flush();

    await_address(&node);
    write_serf_json(paths, &node, &node.config)?;
    info!("node {}: id {}, mesh address {}", node.name, node.identity.node_id(), node.address);
    if k3s::is_missing(&node.config) {
        info!("K3S: skipped: there is no k3s in PATH");
    }
    k3s::container::enable(host, &node.config);
    Ok(())
}

/// Removes an invitation's list of ports from node.yaml. The firewall ignores that list anyway, so it may stay in a file
/// that cannot be written.
fn drop_invited_ports(paths: &Paths) {
    let path = paths.node_yaml();
    let content = config_store::read(paths).ok().flatten();
    let Some(content) = content.and_then(|old| inherited::without_invited_ports(&old)).map(Zeroizing::new) else {
        return;
    };
    if config_store::write(paths, &content).is_ok() {
        info!("{}: firewall.allow of the invitation is removed, because it is meant for machines", path.display());
    }
}

/// Reads the identity from the file at `path`. Creates a new one if there is no file, unless the disk appears to have
/// lost it.
fn identity(paths: &Paths, path: &Path) -> Result<Identity, Failure> {
    if let Some(identity) = local_node::identity(path)? {
        restrict_secret_file(path, "this node's private key");
        return Ok(identity);
    }
    if let Some(why) = disk_facts::lost_identity(paths) {
        return Err(Failure::configuration(format!(
            "unable to find {}, and no new one is made: {why}",
            path.display()
        )));
    }

    let mut seed = Zeroizing::new([0; 32]);
    random(&mut seed)?;
    let identity = Identity::from_seed(&seed);
    match files::create(path, &identity.text()) {
        Ok(()) => info!("made {}: this node's id is {} from now on", path.display(), identity.node_id()),
        Err(error) if error.kind() == ErrorKind::AlreadyExists => {
            return Err(Failure::internal(format!(
                "unable to write {}: it appeared just now; trying again",
                path.display()
            )));
        }
        Err(error) => return Err(unwritable(path, &error)),
    }
    Ok(identity)
}

/// Whether node.yaml contained a key before the environment was applied.
fn has_key(config: &Config, changes: &[Change]) -> bool {
    let from_environment = changes.iter().any(|change| change.key == "cluster.auth_key");
    let has_gossip_key = config.discovery.encrypt_key.is_some();
    has_gossip_key || (config.cluster.auth_key.is_some() && !from_environment)
}

/// Writes node.yaml if it does not exist or if the environment has changed it. A failure is only logged: every command
/// also reads the environment.
fn store_configuration(paths: &Paths, config: &Config, changes: &[Change], is_partial: bool) {
    let path = paths.node_yaml();
    let exists = path.exists();
    if exists && has_key(config, changes) {
        restrict_secret_file(config_store::followed(&path).as_deref().unwrap_or(&path), "the cluster's key");
    }
    if exists && changes.is_empty() {
        return;
    }

    if is_partial {
        warn!("{} has a syntax error or an unknown key, and is not updated; run 'node-agent config'", path.display());
        return;
    }

    match write_node_yaml(paths, config, changes) {
        Ok(()) if exists => {
            for Change { variable, key } in changes {
                info!("{}: {key} is now what {variable} says", path.display());
            }
        }
        Ok(()) => info!("made {} from the environment", path.display()),
        // The file is mounted, or a link.
        Err(error) if error.kind() == ErrorKind::ResourceBusy => {}
        Err(cause) => {
            warn!("unable to write {}: {cause}; the environment counts for as long as this node runs", path.display())
        }
    }
}

fn write_node_yaml(paths: &Paths, config: &Config, changes: &[Change]) -> io::Result<()> {
    let old = config_store::read(paths)?;
    let content = environment::written(old.as_deref().map(Vec::as_slice), config, changes);
    config_store::write(paths, &Zeroizing::new(content.map_err(|cause| io::Error::other(cause.to_string()))?))
}

/// Waits until this node has an address to announce. Gives up after [`ADDRESS_TIMEOUT`].
fn await_address(node: &Node) {
    let has_address = || reachable(&node.config, node.subnet).is_some();
    if has_address() {
        return;
    }
    info!("waiting for an address: no interface has one that other nodes can reach");
    let end = Instant::now() + ADDRESS_TIMEOUT;
    while !has_address() && Instant::now() < end {
        sleep(Duration::from_millis(50));
    }
}

#[cfg(test)]
mod tests {
    use super::Config;
    use node::state::host_address::peers;

    #[test]
    fn routes_are_looked_up_only_for_targets_that_gossip_can_send_to() {
        let mut config = Config::default();
        config.discovery.bootstrap_peers =
            ["10.0.0.1", "10.0.0.2:7946", "10.0.0.1:7947", "node1", "[fd00::1]:7946"].map(str::to_owned).to_vec();

        assert_eq!(peers(&config).len(), 4);
        config.discovery.bind_addr = "10.0.0.9".parse().unwrap();
        assert_eq!(peers(&config).len(), 3);
        config.discovery.bind_addr = "::".parse().unwrap();
        assert_eq!(peers(&config).len(), 4);
    }
}
