//! Snapshots and restores of etcd. [`cluster::k3s::restore`] makes the decisions; this file reads and writes the
//! state that they need.

mod api;
mod command;
mod converge;
mod data;
pub mod save;

pub use command::restore;
pub(super) use converge::converge;
pub use save::save;

use std::fs::{self, File, TryLockError};
use std::io;
use std::path::{Path, PathBuf};

use log::{info, warn};
use serde::Serialize;

use crate::{has_etcd, role_of};
use cluster::k3s::Role;
use cluster::k3s::restore::{ClusterId, Epoch, History, Intent, Mark, Server, View};
use config::Config;
use node::failure::unwritable;
use node::files::{self, Location};
use node::report::Document;
use node::state::config_file;
use node::{Failure, Paths, supervisor};

const CA_CERTIFICATE: &str = "/var/lib/rancher/k3s/server/tls/server-ca.crt";

/// Reads what this node knows. `document` has the other servers.
fn view(paths: &Paths, document: Option<&Document>) -> Result<View, Failure> {
    let path = paths.k3s_restore();
    let intent: io::Result<Option<Intent>> =
        files::read(&path).and_then(|text| Ok(text.map(|text| serde_json::from_str(&text)).transpose()?));
    let intent = intent.map_err(|error| {
        Failure::internal(format!("unable to read {}: {error}; remove it, and restore etcd again", path.display()))
    })?;
    // Without its history a server only asks once more whether it is a member.
    let history = files::read(&paths.k3s_etcd()).ok().flatten().and_then(|text| serde_json::from_str(&text).ok());
    let peers = document.iter().flat_map(|document| &document.peers);
    let servers = peers.filter(|peer| peer.verified && peer.status == "alive").filter_map(|peer| {
        let mark = peer.etcd.as_deref().and_then(Mark::parse);
        let is_server = mark.is_some() || peer.k3s.as_deref() == Some(Role::Server.word());
        Some(Server { name: peer.name.clone(), address: peer.address.filter(|_| is_server)?, mark })
    });
    Ok(View { history: history.unwrap_or_default(), intent, cluster: cluster(paths), servers: servers.collect() })
}

/// Like [`view`], with the last report.
fn present_view(paths: &Paths) -> Result<View, Failure> {
    view(paths, Document::read(paths).ok().flatten().as_ref())
}

/// The cluster of this server's etcd.
fn cluster(paths: &Paths) -> Option<ClusterId> {
    let certificate = has_etcd(paths).then(|| fs::read(paths.resolve(Path::new(CA_CERTIFICATE))))?;
    certificate.ok().map(|bytes| ClusterId::of(&bytes))
}

fn store(path: &Path, value: &impl Serialize) -> Result<(), Failure> {
    let text = serde_json::to_string_pretty(value).unwrap_or_default() + "\n";
    files::replace(path, &text, true, Location::State).map_err(|error| unwritable(path, &error))
}

/// Opens a lock file.
fn open_lock(path: &Path) -> Result<File, Failure> {
    let open = || File::options().read(true).write(true).create(true).truncate(false).open(path);
    files::create_parent(path, Location::Run).and_then(|()| open()).map_err(|error| unwritable(path, &error))
}

/// Whether the unit k3s is in [`converge`], where it sees each change by itself.
fn is_converging(paths: &Paths) -> bool {
    File::open(paths.k3s_etcd_lock()).is_ok_and(|file| matches!(file.try_lock_shared(), Err(TryLockError::WouldBlock)))
}

/// Whether a node with this configuration and role is a member of the embedded etcd.
fn runs_etcd(config: &Config, role: Role) -> bool {
    let server = &config.k3s.server;
    role == Role::Server
        && !server.contains_key("datastore-endpoint")
        && server.get("disable-etcd").is_none_or(|value| value == false)
}

/// The configuration and the k3s of this server, for a command that is to `verb`.
fn server(paths: &Paths, verb: &str) -> Result<(Config, PathBuf), Failure> {
    let (config, binary) = crate::server(paths, verb)?;
    if !runs_etcd(&config, Role::Server) {
        let text = format!("unable to {verb}: k3s.server in node.yaml turns etcd off here; use the datastore's tools");
        return Err(Failure { code: 1, text });
    }
    Ok((config, binary))
}

/// The value of this server's gossip tag for restores.
pub fn gossip_tag(paths: &Paths, config: &Config) -> Option<String> {
    role_of(config).ok().flatten().filter(|role| config.roles.k3s == Some(true) && runs_etcd(config, *role))?;
    view(paths, None).ok()?.announcement().map(|mark| mark.tag())
}

/// Whether this server is about to get a new etcd, which then knows it by its present address.
pub(super) fn is_replaced(paths: &Paths) -> bool {
    present_view(paths).is_ok_and(|view| view.interruption().is_some() || view.history.awaited.is_some())
}

/// Restarts k3s when a restore needs that. `node-agent start` calls it with each report.
#[derive(Default)]
pub struct Follower {
    /// The restore for which k3s was restarted.
    interrupted: Option<Epoch>,
}

impl Follower {
    /// Acts on the servers in `document`, and returns the warning for the status.
    pub fn follow(&mut self, paths: &Paths, document: &Document) -> Option<String> {
        // Nearly every cluster was never restored, and then no further file is read.
        let is_concerned = paths.k3s_restore().exists() || paths.k3s_etcd().exists();
        if !is_concerned && document.peers.iter().all(|peer| peer.etcd.is_none()) {
            self.interrupted = None;
            return None;
        }
        let (config, _) = config_file::configuration(paths).ok()?;
        let role = role_of(&config).ok().flatten().filter(|_| config.roles.k3s == Some(true))?;
        let view = view(paths, Some(document)).ok()?;
        if !runs_etcd(&config, role) {
            // If the history cannot be stored, each report would otherwise restart k3s again.
            let mark = view.completed().filter(|mark| self.interrupted != Some(mark.epoch))?;
            if restart("etcd was restored") {
                self.interrupted = Some(mark.epoch);
                if let Err(failure) = store(&paths.k3s_etcd(), &History { current: Some(mark), ..view.history }) {
                    warn!("{}", failure.text);
                }
            }
            return None;
        }
        let due = view.interruption();
        if due.is_none() || due != self.interrupted && !is_converging(paths) && restart("etcd is being restored") {
            self.interrupted = due;
        }
        view.warning()
    }
}

/// Restarts k3s if it runs. Returns whether PID 1 has accepted that.
fn restart(why: &str) -> bool {
    match supervisor::try_restart("k3s") {
        Ok(()) => info!("{why}: k3s starts again if it runs"),
        Err(cause) => {
            warn!("unable to restart k3s, although {why}: {cause}; restart it by hand");
            return false;
        }
    }
    true
}
