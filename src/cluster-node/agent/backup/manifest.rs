//! Writes the settings that a backup saves, and the [`Manifest`] with the further facts that a restore of the node
//! needs.

use std::net::SocketAddr;
use std::path::Path;
use std::process::{Command, Stdio};
use std::{fs, io};

use zeroize::Zeroizing;

use config::Config;
use config::auth_key::AuthKey;
use network::report::Document;
use node::Paths;
use node::files::{self, Location};
use node::machine::config_state;
use node::state::stored::K3S_SETUP;
use node::state::{backup, config_store, host_address, keyring, seeds};
use upkeep::backup::node_restore::{MANIFEST, Manifest};

/// The path of k3s's list of registries, and its name in the backup.
const REGISTRIES: (&str, &str) = ("/etc/rancher/k3s/registries.yaml", "registries.yaml");

pub(super) fn gossip_key(paths: &Paths) -> Option<Zeroizing<Vec<u8>>> {
    let keyring = keyring::read(&paths.keyring()).ok()??;
    let primary = keyring.keys().next()?;
    Some(Zeroizing::new(primary.to_vec()))
}

/// Writes the settings and the manifest into `directory`. `sources` becomes [`Manifest::sources`].
pub(super) fn stage_settings(
    paths: &Paths,
    config: &Config,
    directory: &Path,
    sources: Option<Vec<String>>,
) -> io::Result<()> {
    let write =
        |name: &str, content: &[u8]| files::replace_bytes(&directory.join(name), content, true, Location::State);

    if paths.is_machine() {
        let state = config_state::peek(paths)?;
        write("node.yaml", state.confirmed())?;
        if let Some(layer) = state.shared() {
            write("cluster.yaml", layer.file.as_bytes())?;
        }
        save_partition(&directory.join("config"))?;
    } else if let Some(content) = config_store::read(paths)? {
        write("node.yaml", &content)?;
    }

    for (from, name) in k3s::REGISTRATION_FILES.into_iter().chain([REGISTRIES]) {
        copy_if_present(&paths.resolve(Path::new(from)), &directory.join(name))?;
    }
    let host_paths = Vec::from_iter(backup::host_paths(paths).iter().map(|path| backup::unrooted(paths, path)));
    if !host_paths.is_empty() {
        write(backup::HOST_PATHS_NAME, &serde_json::to_vec(&host_paths)?)?;
    }
    let json = Zeroizing::new(serde_json::to_vec(&manifest(paths, config, sources))?);
    write(MANIFEST, &json)
}

fn copy_if_present(from: &Path, to: &Path) -> io::Result<()> {
    match fs::read(from) {
        Ok(content) => files::replace_bytes(to, &content, true, Location::State),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error),
    }
}

fn save_partition(directory: &Path) -> io::Result<()> {
    let output =
        Command::new("/usr/bin/applianced").args(["config", "save"]).arg(directory).stdin(Stdio::null()).output()?;
    if !output.status.success() {
        return Err(io::Error::other(String::from_utf8_lossy(&output.stderr).trim().to_owned()));
    }
    Ok(())
}

fn manifest(paths: &Paths, config: &Config, sources: Option<Vec<String>>) -> Manifest {
    let token = match k3s::token(paths, config) {
        Ok(Some(configured)) => Some(configured),
        _ => k3s::server_token(paths),
    };
    let auth_key = gossip_key(paths).map(|key| AuthKey::for_invitation(config.cluster.auth_key.clone(), key, token));
    let address = host_address::reachable(config, config.networking.subnet);

    let report = Document::read(paths).ok().flatten();
    let peers = report.iter().flat_map(|report| &report.peers).filter(|peer| peer.verified);
    let missing = report.iter().flat_map(|report| &report.missing).map(|member| member.node_id.to_string());
    Manifest {
        auth_key: auth_key.map(|key| key.text().to_string()),
        address: address.map(|address| SocketAddr::new(address, config.discovery.bind_port).to_string()),
        seeds: seeds::read(paths),
        members: peers.filter_map(|peer| peer.node_id.clone()).chain(missing).collect(),
        sources,
        k3s: K3S_SETUP.intact(paths).and_then(|setup| setup.version),
    }
}
