//! Stores the networks of pods and services with which k3s has run, so that a new mesh subnet does not move them.

use std::path::Path;

use log::warn;

use crate::Paths;
use crate::files::{self, Location};
use base::logging::reason;
use config::Config;
use k3s_policy::address_change::ETCD_WAL_DIR;
use k3s_policy::configuration::CONFIG_PATH;
use k3s_policy::ranges::Ranges;
use k3s_policy::rename::KUBELET_CERTIFICATE;

/// The file is in the data directory of k3s, so that both are kept or removed together.
const FILE: &str = "/var/lib/rancher/k3s/clusteros-ranges";

/// The networks of the cluster; `None` if this node has not been in one. An older version has left only config.yaml.
pub fn stored(paths: &Paths) -> Option<Ranges> {
    let has_joined = [KUBELET_CERTIFICATE, ETCD_WAL_DIR].iter().any(|file| paths.resolve(Path::new(file)).exists());
    if has_joined { read(paths, FILE).or_else(|| read(paths, CONFIG_PATH)) } else { None }
}

fn read(paths: &Paths, file: &str) -> Option<Ranges> {
    Ranges::from_lines(&files::read(&paths.resolve(Path::new(file))).ok()??)
}

/// Adds the stored networks to `config`. The firewall, invitations and k3s itself all read them from `config`.
pub fn recall(paths: &Paths, config: &mut Config) {
    if let Some(ranges) = stored(paths)
        && config.roles.k3s != Some(false)
    {
        ranges.keep(config.networking.subnet, &mut config.k3s.server);
    }
}

/// Stores the networks. A failure is only logged, because k3s has to start on a full disk, too.
pub fn store(paths: &Paths, ranges: Ranges) {
    if read(paths, FILE) != Some(ranges)
        && let Err(error) = files::replace(&paths.resolve(Path::new(FILE)), &ranges.lines(), false, Location::State)
    {
        warn!("unable to write {FILE}: {}; restart k3s before you change the subnet of the mesh", reason(&error));
    }
}
