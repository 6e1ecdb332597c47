//! Asks the servers for their CAs, by which [`k3s_policy::split`] tells two Kubernetes clusters apart.

use std::collections::BTreeMap;
use std::fs;
use std::net::Ipv4Addr;
use std::path::Path;
use std::time::{Duration, Instant};

use crate::installation::{enabled_role, has_data, living_servers};
use crate::kubernetes::https::{Connection, Credentials};
use base::text::printable;
use config::Config;
use findings::Finding;
use k3s_policy::Role;
use k3s_policy::api::{self, Request};
use k3s_policy::configuration::API_PORT;
use k3s_policy::facts::DATA_DIR;
use k3s_policy::split::{self, Authority};
use network::report::Document;
use node::Paths;
use node::files::json::JsonFile;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
const FINDING: JsonFile<Option<Finding>> =
    JsonFile::volatile(|paths| paths.resolve(Path::new("/run/cluster-os/k3s-split.json")));

/// Asks `server` for its CA. That needs no credentials, and WireGuard authenticates the server.
pub(crate) fn request(server: Ipv4Addr) -> Result<Vec<u8>, api::Error> {
    let connection = Connection::new((server, API_PORT).into(), None, Credentials::None)?;
    connection.send(&Request::get("/cacerts"), Instant::now() + REQUEST_TIMEOUT)
}

fn ask(server: Ipv4Addr) -> Option<Authority> {
    Authority::parse(&String::from_utf8_lossy(&request(server).ok()?))
}

fn own_authority(paths: &Paths) -> Option<Authority> {
    let file = if has_data(paths) { "server/tls/server-ca.crt" } else { "agent/server-ca.crt" };
    Authority::parse(&fs::read_to_string(paths.resolve(Path::new(DATA_DIR)).join(file)).ok()?)
}

/// The servers among `living` that belong to another Kubernetes cluster, which this node must not join. Only a server
/// whose k3s `is_up` is asked.
pub(crate) fn foreign_servers(paths: &Paths, living: &[Ipv4Addr], is_up: impl Fn(Ipv4Addr) -> bool) -> Vec<Ipv4Addr> {
    let own = own_authority(paths);
    let has_own_cluster = has_data(paths) && own.is_some();
    if living.len() < 2 && !has_own_cluster {
        return Vec::new();
    }

    let answers: Vec<_> =
        living.iter().map(|&server| (server, if is_up(server) { ask(server) } else { None })).collect();
    split::foreign_servers(own.as_ref(), has_own_cluster, &answers)
}

/// The last answer of each other living server.
#[derive(Default)]
pub(crate) struct SplitWatch(BTreeMap<Ipv4Addr, Authority>);

impl SplitWatch {
    /// Compares this server with the others, and publishes the finding. A server of the same cluster is asked once.
    pub(crate) fn update(&mut self, paths: &Paths) {
        let finding = self.compare(paths);
        if FINDING.intact(paths).flatten() != finding {
            // After a failure, the next call writes it again.
            drop(FINDING.write(paths, &finding));
        }
    }

    fn compare(&mut self, paths: &Paths) -> Option<Finding> {
        let own = own_authority(paths)?;
        let living = living_servers(paths)?;
        self.0.retain(|server, _| living.contains(server));
        for server in living {
            let is_in_own_cluster = self.0.get(&server).is_some_and(|known| known.is_same(&own));
            if !is_in_own_cluster && let Some(answer) = ask(server) {
                self.0.insert(server, answer);
            }
        }

        let report = Document::read(paths).ok()??;
        report.peers.iter().find_map(|peer| {
            let theirs = self.0.get(&peer.address?)?;
            split::finding((&report.own.name, &own), (&printable(&peer.name), theirs))
        })
    }
}

/// The finding of a server that has seen a server of another Kubernetes cluster.
pub fn split_findings(paths: &Paths, config: Option<&Config>) -> Vec<Finding> {
    if config.and_then(enabled_role) != Some(Role::Server) {
        return Vec::new();
    }
    Vec::from_iter(FINDING.intact(paths).flatten())
}
