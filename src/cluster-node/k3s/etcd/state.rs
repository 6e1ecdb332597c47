//! Reads and writes the state of restores on this node.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use serde::Serialize;

use crate::address_change::has_etcd;
use crate::installation::enabled_role;
use config::Config;
use k3s_policy::Role;
use k3s_policy::restore::{ClusterId, Epoch, History, Intent, Mark, Server, View};
use network::report::{Document, Peer};
use node::failure::unwritable;
use node::files::{self, Location};
use node::state::stored::K3S_ETCD;
use node::{Failure, Paths, lock};

const CA_CERTIFICATE: &str = "/var/lib/rancher/k3s/server/tls/server-ca.crt";

/// Reads this node's state of restores. The other servers come from `document`, the agent's report.
pub(super) fn view(paths: &Paths, document: Option<&Document>) -> Result<View, Failure> {
    let path = paths.k3s_restore();
    let intent = read_intent(&path).map_err(|error| {
        Failure::internal(format!("unable to read {}: {error}; remove it, and restore etcd again", path.display()))
    })?;

    let history = K3S_ETCD.intact(paths);
    let servers = document.iter().flat_map(|document| &document.peers).filter_map(living_server).collect();
    Ok(View { history: history.unwrap_or_default(), intent, cluster: cluster(paths), servers })
}

fn read_intent(path: &Path) -> io::Result<Option<Intent>> {
    let Some(text) = files::read(path)? else { return Ok(None) };
    Ok(Some(serde_json::from_str(&text)?))
}

/// `None` unless `peer` is a verified server that is alive.
fn living_server(peer: &Peer) -> Option<Server> {
    if !peer.verified || peer.status != "alive" {
        return None;
    }

    let mark = peer.etcd.as_deref().and_then(Mark::parse);
    let is_server = mark.is_some() || peer.k3s.as_deref() == Some(Role::Server.word());
    if !is_server {
        return None;
    }
    Some(Server { name: peer.name.clone(), address: peer.address?, mark })
}

/// Like [`view`], with the last report.
pub(super) fn present_view(paths: &Paths) -> Result<View, Failure> {
    view(paths, Document::read(paths).ok().flatten().as_ref())
}

/// The last completed restore that this server knows of.
pub(crate) fn last_restore(paths: &Paths) -> Option<Epoch> {
    let view = present_view(paths).ok()?;
    let mut marks: Vec<Mark> = view.servers.iter().filter_map(|server| server.mark).collect();
    marks.extend(view.announcement());
    marks.extend(view.history.current);

    let completed = marks.iter().filter(|mark| mark.after.is_some());
    completed.map(|mark| mark.epoch).max()
}

/// The cluster of this server's etcd.
pub(super) fn cluster(paths: &Paths) -> Option<ClusterId> {
    if !has_etcd(paths) {
        return None;
    }
    let certificate = fs::read(paths.resolve(Path::new(CA_CERTIFICATE))).ok()?;
    Some(ClusterId::of(&certificate))
}

pub(super) fn store(path: &Path, value: &impl Serialize) -> Result<(), Failure> {
    let text = serde_json::to_string_pretty(value).unwrap_or_default() + "\n";
    files::replace(path, &text, true, Location::State).map_err(|error| unwritable(path, &error))
}

pub(super) fn store_history(paths: &Paths, history: &History) -> Result<(), Failure> {
    K3S_ETCD.write(paths, history).map_err(|error| unwritable(&paths.k3s_etcd(), &error))
}

pub(super) fn open_lock(path: &Path) -> Result<File, Failure> {
    lock::open_with_content(path).map_err(|error| unwritable(path, &error))
}

/// Whether the unit k3s is in [`super::converge()`]. It then notices each change by itself, and needs no restart.
pub(super) fn is_converging(paths: &Paths) -> bool {
    lock::is_held(&paths.k3s_etcd_lock())
}

/// Whether a node with this configuration and role is a member of the embedded etcd.
pub(super) fn runs_etcd(config: &Config, role: Role) -> bool {
    let server = &config.k3s.server;
    role == Role::Server
        && !server.contains_key("datastore-endpoint")
        && server.get("disable-etcd").is_none_or(|value| value == false)
}

/// The configuration and the path of k3s on this server. `verb` is the command's action, for the error on a node that
/// runs no etcd.
pub(super) fn server(paths: &Paths, verb: &str) -> Result<(Config, PathBuf), Failure> {
    let (config, binary) = crate::installation::server(paths, verb)?;
    if !runs_etcd(&config, Role::Server) {
        let text = format!("unable to {verb}: k3s.server in node.yaml turns etcd off here; use the datastore's tools");
        return Err(Failure::failed(text));
    }
    Ok((config, binary))
}

/// The value of this server's gossip tag for restores.
pub fn gossip_tag(paths: &Paths, config: &Config) -> Option<String> {
    if !runs_etcd(config, enabled_role(config)?) {
        return None;
    }
    view(paths, None).ok()?.announcement().map(|mark| mark.tag())
}

/// Whether this server is about to get a new etcd, which then knows it by its present address.
pub(crate) fn is_replaced(paths: &Paths) -> bool {
    present_view(paths).is_ok_and(|view| view.interruption().is_some() || view.history.awaited.is_some())
}
