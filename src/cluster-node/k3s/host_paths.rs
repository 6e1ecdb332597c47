//! Asks Kubernetes which paths of this host its pods may write.

use std::time::{Duration, Instant};

use log::debug;

use crate::kubernetes::Api;
use config::Config;
use k3s_policy::drain::objects::Pod;
use k3s_policy::drain::requests;
use node::Paths;

const TIMEOUT: Duration = Duration::from_secs(5);

/// The writable `hostPath` volumes of this node's pods, also of those that have ended, such as a CronJob's. Empty if
/// the API does not answer.
pub fn host_paths(paths: &Paths, config: &Config) -> Vec<String> {
    let Ok(Some(api)) = Api::of_kubelet(paths, config) else { return Vec::new() };
    match api.list::<Pod>(&requests::pods_of(&api.node), Instant::now() + TIMEOUT) {
        Ok(pods) => pods.iter().flat_map(Pod::writable_host_paths).map(str::to_owned).collect(),
        Err(cause) => {
            debug!("unable to list the pods of this node: {cause}");
            Vec::new()
        }
    }
}
