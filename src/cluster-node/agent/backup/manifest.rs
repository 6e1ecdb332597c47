//! Writes the settings that a backup saves, and the [`Manifest`] with the further facts that a restore of the node
//! needs.

use std::net::SocketAddr;
use std::path::Path;
use std::process::{Command, Stdio};
use std::{fs, io};

use zeroize::Zeroizing;

use config::auth_key::AuthKey;
use config::backup::Backup;
use config::encoding::decode_lossy;
use config::{Config, tree};
use k3s_policy::token::Token;
use mesh::thefts::{Credentials, Digest};
use network::report::Document;
use node::Paths;
use node::files::{self, Location};
use node::machine::config_state;
use node::state::stored::K3S_SETUP;
use node::state::{backup, config_store, host_address, keyring, seeds, thefts};
use upkeep::backup::node_restore::{MANIFEST, Manifest};

/// The path of k3s's list of registries, and its name in the backup.
const REGISTRIES: (&str, &str) = ("/etc/rancher/k3s/registries.yaml", "registries.yaml");
/// The settings that hold a key of the cluster.
const KEYS: [&str; 2] = ["cluster.auth_key", "discovery.encrypt_key"];

pub(super) fn gossip_key(paths: &Paths) -> Option<Zeroizing<Vec<u8>>> {
    let keyring = keyring::in_use(paths).ok()??;
    let primary = keyring.keys().next()?;
    Some(Zeroizing::new(primary.to_vec()))
}

/// Writes the settings and the manifest into `directory`. `sources` becomes [`Manifest::sources`].
pub(super) fn stage_settings(
    paths: &Paths,
    config: &Config,
    backup: &Backup,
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
    stage_host_paths(paths, directory)?;
    copy_if_present(&thefts::FILE.path(paths), &directory.join(thefts::NAME))?;

    // The key is read first: a node stores a theft before it stores the key that follows it.
    let mut manifest = manifest(paths, config, sources);
    let thefts = thefts::with_password(paths, &backup.password);
    if !thefts.is_empty() {
        manifest.auth_key = None;
        manifest.withholds_key = true;
        let is_known = |token: &Token| {
            let own = Credentials { tokens: [Digest::of(token.as_str())].into(), ..Credentials::default() };
            thefts.iter().all(|theft| theft.has_token(&own))
        };
        manifest.token = token(paths, config).filter(is_known).map(|token| token.as_str().to_owned());
        // The run saves this directory even after an error.
        withhold_keys(directory).inspect_err(|_| drop(fs::remove_dir_all(directory).and(fs::create_dir(directory))))?;
    }
    write(MANIFEST, &Zeroizing::new(serde_json::to_vec(&manifest)?))
}

/// Fails if the token or the CAs of k3s have changed since a theft, and the password of the backups has not. A snapshot
/// of etcd has the CAs, and is saved with the token.
pub(super) fn require_no_new_credentials(paths: &Paths, config: &Config, backup: &Backup) -> base::Result<()> {
    let tokens = token(paths, config).iter().map(|token| Digest::of(token.as_str())).collect();
    let own = Credentials { tokens, ..thefts::credentials(paths) };
    let thefts = thefts::with_password(paths, &backup.password);
    match thefts.iter().find(|theft| !theft.has_token(&own) || !theft.has_authority(&own)) {
        Some(theft) => Err(format!(
            "it has new credentials of k3s, and the expelled node {} may know backup.password; change that",
            theft.name()
        )
        .into()),
        None => Ok(()),
    }
}

/// Removes the keys of the cluster from the staged settings: a node that has joined since the theft has the new one
/// there. Of the partition `config`, a restore needs none of the copies of node.yaml.
fn withhold_keys(directory: &Path) -> io::Result<()> {
    for entry in files::entries(directory.join("config")) {
        if entry.file_type()?.is_file() && holds_key(&Zeroizing::new(fs::read(entry.path())?)) {
            fs::remove_file(entry.path())?;
        }
    }

    let path = directory.join("node.yaml");
    let Some(content) = files::read_bytes(&path)? else { return Ok(()) };
    let edited = tree::edit(&content, |file| KEYS.iter().for_each(|key| tree::remove(file, key)));
    let edited =
        edited.map_err(|cause| io::Error::other(format!("unable to take the key out of node.yaml: {cause}")))?;
    files::replace_bytes(&path, &edited, true, Location::State)
}

/// Whether a file names one of the [`KEYS`]. It need not be valid YAML.
fn holds_key(content: &[u8]) -> bool {
    let (text, _) = decode_lossy(content);
    KEYS.iter().filter_map(|key| key.rsplit('.').next()).any(|name| text.contains(name))
}

/// Like [`stage_settings`], for a copy on another node, which gets no key of the cluster and no login. An invitation and
/// cluster.yaml give those to a successor. k3s's own secrets come only `with_etcd`, which has them anyway.
pub(super) fn stage_for_copy(
    paths: &Paths,
    config: &Config,
    directory: &Path,
    sources: Option<Vec<String>>,
    with_etcd: bool,
) -> io::Result<()> {
    let write =
        |name: &str, content: &[u8]| files::replace_bytes(&directory.join(name), content, true, Location::State);

    let node_yaml = match paths.is_machine() {
        true => Zeroizing::new(config_state::peek(paths)?.confirmed().to_vec()),
        false => config_store::read(paths)?.unwrap_or_default(),
    };
    write("node.yaml", without_secrets(&node_yaml).map_err(|cause| io::Error::other(cause.to_string()))?.as_bytes())?;

    if with_etcd {
        for (from, name) in k3s::REGISTRATION_FILES.into_iter().chain([REGISTRIES]) {
            copy_if_present(&paths.resolve(Path::new(from)), &directory.join(name))?;
        }
    }
    stage_host_paths(paths, directory)?;
    copy_if_present(&thefts::FILE.path(paths), &directory.join(thefts::NAME))?;
    write(MANIFEST, &serde_json::to_vec(&Manifest { auth_key: None, ..manifest(paths, config, sources) })?)
}

/// The further settings that would give a holder rights of its source.
const LOGINS: [&str; 10] = [
    "login.password_hash",
    "backup.to",
    "backup.password",
    "backup.env",
    "alerts",
    "k3s.agent.token",
    "k3s.server.token",
    "k3s.server.agent-token",
    "k3s.server.etcd-s3-access-key",
    "k3s.server.etcd-s3-secret-key",
];

/// The comments go too, because one may have a former key.
fn without_secrets(node_yaml: &[u8]) -> base::Result<String> {
    let edited = tree::edit(node_yaml, |file| {
        KEYS.iter().chain(&LOGINS).for_each(|key| tree::remove(file, key));
        LOGINS.iter().for_each(|key| tree::remove(file, &format!("roles.capabilities.{key}")));
    })?;
    let text = decode_lossy(&edited).0;
    Ok(text.split_inclusive('\n').filter(|line| !line.trim_start().starts_with('#')).collect())
}

fn stage_host_paths(paths: &Paths, directory: &Path) -> io::Result<()> {
    let all = Vec::from_iter(backup::host_paths(paths).iter().map(|path| backup::unrooted(paths, path)));
    if all.is_empty() {
        return Ok(());
    }
    files::replace_bytes(&directory.join(backup::HOST_PATHS_NAME), &serde_json::to_vec(&all)?, true, Location::State)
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

fn token(paths: &Paths, config: &Config) -> Option<Token> {
    match k3s::token(paths, config) {
        Ok(Some(configured)) => Some(configured),
        _ => k3s::server_token(paths),
    }
}

fn manifest(paths: &Paths, config: &Config, sources: Option<Vec<String>>) -> Manifest {
    let token = token(paths, config);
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
        ..Manifest::default()
    }
}
