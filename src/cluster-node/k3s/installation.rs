//! What this node has of k3s: its program, its data and its role.

use std::path::{Path, PathBuf};

use config::Config;
use k3s_policy::address_change::{ETCD_WAL_DIR, SQLITE_FILE};
use k3s_policy::configuration::ExtraConfig;
use k3s_policy::election::Ballot;
use k3s_policy::ranges::Range;
use k3s_policy::{Role, rename, role};
use mesh::Subnet;
use network::report::Document;
pub(crate) use node::run::k3s_program as program;
use node::state::config_file;
use node::{Failure, Paths, files};

/// The role of this node, if k3s is enabled.
pub fn enabled_role(config: &Config) -> Option<Role> {
    match config.k3s_role() {
        Ok(Some(role)) if config.is_k3s_enabled() => Some(role),
        _ => None,
    }
}

/// Whether this node has the data of a k3s server.
pub(crate) fn has_data(paths: &Paths) -> bool {
    [ETCD_WAL_DIR, SQLITE_FILE].iter().any(|path| paths.resolve(Path::new(path)).exists())
}

/// Whether k3s is enabled on this node, or has run here and is not disabled.
pub(crate) fn is_here(paths: &Paths, config: &Config) -> bool {
    config.is_k3s_enabled() || (config.k3s_role() != Ok(None) && paths.k3s_address().exists())
}

/// Whether the cluster runs k3s: on this node, or on a server that `report` shows.
pub fn is_in_cluster(paths: &Paths, config: &Config, report: Option<&Document>) -> bool {
    is_here(paths, config)
        || report.is_some_and(|report| report.peers.iter().any(|peer| peer.verified && peer.k3s.is_some()))
}

/// The mesh addresses of the other servers that gossip shows as alive; `None` without a report of the agent.
pub(crate) fn living_servers(paths: &Paths) -> Option<Vec<std::net::Ipv4Addr>> {
    let peers = Document::read(paths).ok()??.peers.into_iter();
    let servers = peers.filter(|peer| peer.k3s.as_deref() == Some(Role::Server.word()));
    Some(servers.filter(|peer| peer.status == cluster::Status::Alive.word()).filter_map(|peer| peer.address).collect())
}

/// The id that k3s appends to the node's name; `None` without `with-node-id`. It is empty before k3s has drawn one.
pub(crate) fn name_suffix(paths: &Paths, extra: &ExtraConfig) -> Option<String> {
    let is_enabled = extra.get("with-node-id").is_some_and(|value| *value == true || *value == "true");
    if !is_enabled {
        return None;
    }

    let mut file = paths.resolve(Path::new(rename::NODE_ID_FILE));
    let has_directory = file.parent().is_some_and(Path::exists);
    if !has_directory {
        file = paths.resolve(Path::new(rename::PERSISTENT_NODE_ID_FILE));
    }
    Some(std::fs::read_to_string(file).unwrap_or_default().trim().to_owned())
}

/// Whether k3s is enabled on this node but not installed.
pub fn is_missing(config: &Config) -> bool {
    config.is_k3s_enabled() && program().is_none()
}

/// The configuration and the path of k3s on this server. On another node the error says where to run the command.
/// `verb` is the command's action, for that error.
pub(crate) fn server(paths: &Paths, verb: &str) -> Result<(Config, PathBuf), Failure> {
    let failed = |cause: String| Failure::failed(format!("unable to {verb}: {cause}"));
    if !nix::unistd::geteuid().is_root() {
        return Err(failed("permission denied; run as root".to_owned()));
    }

    let config = config_file::load(paths)?;
    let is_server = config.k3s_role() == Ok(Some(Role::Server)) && is_here(paths, &config);
    if let Some(binary) = program()
        && is_server
    {
        return Ok((config, binary));
    }

    let peers = Document::read(paths).ok().flatten().map(|report| report.peers).unwrap_or_default();
    let servers = peers.iter().filter(|peer| peer.verified && peer.k3s.as_deref() == Some(Role::Server.word()));
    let names: Vec<_> = servers.map(|peer| base::text::printable(&peer.name)).collect();
    let place = if names.is_empty() { "one, though gossip shows none".to_owned() } else { names.join(" or ") };
    Err(failed(format!("this node is not a server of k3s; run this on {place}")))
}

/// The additional keys for config.yaml that node.yaml has for this role.
pub(crate) fn extra(config: &Config, role: Role) -> &ExtraConfig {
    match role {
        Role::Server => &config.k3s.server,
        Role::Agent => &config.k3s.agent,
    }
}

/// The k3s tag of this node in gossip. It says either that other servers can join this node, or how this node votes in
/// the election of the first server. The caller must read `config` again before each call: k3s may be enabled after
/// `node-agent start` has started.
pub fn gossip_tag(paths: &Paths, config: &Config) -> Option<String> {
    let role = enabled_role(config)?;
    program()?;
    if role::is_joinable(role, config.discovery.bootstrap == Some(true), has_data(paths)) {
        return Some(Role::Server.word().to_owned());
    }
    if config.discovery.expect.is_none() || role != Role::Server {
        return None;
    }

    let tag = files::read(&paths.k3s_tag()).ok().flatten()?;
    let tag = tag.trim();
    let is_valid = tag == Role::Server.word() || Ballot::parse(tag).is_some();
    is_valid.then(|| tag.to_owned())
}

/// The error for a range of pods or services in node.yaml that overlaps the mesh; `None` if k3s is disabled. Ranges
/// that are chosen automatically never overlap it.
pub fn overlap(config: &Config, mesh: Subnet) -> Option<String> {
    let role = config.k3s_role().ok().flatten()?;
    let configured_range = |key: &str| Range::parse(extra(config, role).get(key)?.as_str()?).ok();
    ["cluster-cidr", "service-cidr"].into_iter().find_map(|key| {
        let range = configured_range(key).filter(|range| range.overlaps(mesh))?;
        Some(format!("k3s.{}.{key}: {range} overlaps the mesh, {mesh}", role.word()))
    })
}
