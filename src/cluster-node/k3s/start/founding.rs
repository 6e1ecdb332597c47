//! Reads the [`Surroundings`] of a node that is about to create a Kubernetes cluster. They show whether it must first
//! wait for an existing cluster.

use std::net::TcpStream;
use std::time::{Duration, Instant};

use log::info;

use crate::installation::has_data;
use crate::plan::Plan;
use base::text::printable;
use cluster::membership::Standing;
use config::Config;
use config::auth_key::AuthKey;
use k3s_policy::founding::{OVERRIDE, Surroundings};
use network::probe::peer_clocks;
use network::report::{Document, missing};
use node::supervisor::{self, ActiveState};
use node::{Paths, notify};

const KUBELET_PORT: u16 = 10250;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// The wait for an existing cluster.
pub(super) struct Founding {
    began: Instant,
    connected_since: Option<Instant>,
    has_kubelet: bool,
    has_join_key: bool,
    logged: String,
}

impl Founding {
    /// `None` if there is no need to wait: k3s has run on this disk, the owner has turned the wait off, or no cluster
    /// could find the node. No cluster finds a node without a running agent, or with neither a network nor a join key.
    pub fn new(paths: &Paths, Plan { config, ignored, .. }: &Plan) -> Option<Founding> {
        let is_fresh = !has_data(paths) && !paths.k3s_address().exists();
        let has_join_key = matches!(config.cluster.auth_key, Some(AuthKey::Join { .. }));

        if !is_fresh || ignored.contains(OVERRIDE) {
            return None;
        }
        let can_be_found = (has_join_key || has_network(config)) && has_agent(paths);
        if !can_be_found {
            return None;
        }

        Some(Founding {
            began: Instant::now(),
            connected_since: None,
            has_kubelet: false,
            has_join_key,
            logged: String::new(),
        })
    }

    /// Whether the node has to wait. Reports why.
    pub fn must_wait(&mut self, document: Option<&Document>) -> bool {
        let mut seen =
            Surroundings { waited: self.began.elapsed(), has_join_key: self.has_join_key, ..Surroundings::default() };
        if let Some(document) = document {
            let others = document.missing.iter().filter(|member| member.name != document.own.name);
            seen.missing = others.map(|member| printable(&member.name)).collect();
            seen.has_predecessor = document.findings.iter().any(missing::is_predecessor);
            seen.is_superseded = matches!(document.membership.standing, Standing::Superseded { .. });
            // A seed with this node's own name does not count: all nodes may have the same list of seeds, with only the
            // first node's name.
            let is_own = |seed: &String| seed.split([':', '.']).next() == Some(document.own.name.as_str());
            seen.has_seeds = document.asking.iter().any(|seed| !is_own(seed));

            for (_, peer) in peer_clocks::reachable(document) {
                seen.connected = self.connected_since.get_or_insert_with(Instant::now).elapsed();
                if !self.has_kubelet && !seen.missing.is_empty() {
                    self.has_kubelet =
                        TcpStream::connect_timeout(&(peer, KUBELET_PORT).into(), CONNECT_TIMEOUT).is_ok();
                }
            }
        }
        seen.has_kubelet = self.has_kubelet;

        let Some(obstacle) = seen.obstacle() else { return false };
        if obstacle != self.logged {
            info!("waiting: {obstacle}");
            notify::status(&format!("waiting: {obstacle}"));
            self.logged = obstacle;
        }
        true
    }
}

fn has_agent(paths: &Paths) -> bool {
    paths.peers_json().exists()
        || matches!(supervisor::state("node-agent"), Some(ActiveState::Active | ActiveState::Activating))
}

fn has_network(config: &Config) -> bool {
    let all = nix::ifaddrs::getifaddrs().into_iter().flatten();
    let outer = all.filter(|entry| !["lo", &config.networking.interface].contains(&entry.interface_name.as_str()));
    outer.filter_map(|entry| entry.address).any(|it| it.as_sockaddr_in().is_some() || it.as_sockaddr_in6().is_some())
}
