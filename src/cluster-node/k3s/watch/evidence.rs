//! Observes what an upgrade needs to know of Kubernetes. [`upkeep::upgrade::pod_evidence`] judges it.

use std::fs;
use std::io;
use std::net::Ipv4Addr;
use std::path::Path;
use std::thread::sleep;
use std::time::Instant;

use log::{info, warn};

use crate::installation::{enabled_role, living_servers};
use crate::k3s_binary;
use crate::kubernetes::{Api, deadline};
use crate::trial_checks::{PROBE_INTERVAL, PROBE_TIMEOUT, remove_manifest};
use base::bail;
use config::Config;
use k3s_policy::drain::objects::{Node, Pod};
use k3s_policy::drain::requests;
use k3s_policy::{Role, probe};
use node::state::config_file;
use node::supervisor::{self, ActiveState};
use node::{Host, Paths};
use units::logs::line::stamp;
use upkeep::upgrade::pod_evidence::{Expectation, Observation, PodState, Pods, SETTLED_TIME};

/// Observes Kubernetes on this node, and runs the *probe*: a static pod that shows whether new pods can start.
///
/// Dropping the observer removes the probe of an image's trial. The probe of a k3s restart stays.
pub struct Observer {
    paths: Paths,
    id: u64,
    image: Option<String>,
    manifest: &'static str,
}

/// Removes the probe of an image's trial, even if a power cut has left it behind.
pub fn remove_probe(paths: &Paths) {
    remove_manifest(paths, probe::MANIFEST_FILE);
}

/// Whether a probe has started under the k3s with this `pid`. The first call creates the probe, and
/// [`crate::trial_checks::end`] removes it.
///
/// `None` if k3s is off, if containerd has no sandbox image, or if no further pod fits on the node.
pub fn has_new_pod(paths: &Paths, pid: Option<i32>) -> Option<base::Result<bool>> {
    let boot = fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default();
    let observer = Observer {
        paths: paths.clone(),
        id: base::text::hash(format!("{boot} {pid:?}").into_bytes()),
        image: Some(sandbox_image(paths)?),
        manifest: probe::RESTART_MANIFEST_FILE,
    };

    let observation = observer.observe()?;
    match observation.pods() {
        Ok(pods) if pods.is_full => None,
        Ok(pods) => Some(Ok(pods.has_probe)),
        Err(cause) => Some(Err(cause.clone())),
    }
}

impl Observer {
    /// An observer whose probe has this container image. Without one it runs no probe.
    pub fn new(paths: &Paths, image: Option<String>) -> Observer {
        let mut bytes = [0; 32];
        let id = match node::random(&mut bytes) {
            Ok(()) => base::text::hash(bytes),
            Err(_) => node::clock::unix_time().secs(),
        };
        Observer { paths: paths.clone(), id, image, manifest: probe::MANIFEST_FILE }
    }

    /// Kubernetes on this node; `None` if node.yaml turns k3s off.
    pub fn observe(&self) -> Option<Observation> {
        let config = match valid_config(&self.paths) {
            Ok(config) => config,
            Err(cause) => return Some(Observation::Rejected(cause)),
        };

        let role = enabled_role(&config)?;
        let other_servers = living_servers(&self.paths).unwrap_or_default().len();
        let servers = if role == Role::Server { other_servers + 1 } else { other_servers };
        Some(Observation::Enabled { servers, pods: self.pods(&config) })
    }

    fn pods(&self, config: &Config) -> base::Result<Pods> {
        if !supervisor::is_active("k3s") {
            bail!("k3s was not up");
        }

        let api = Api::of_kubelet(&self.paths, config)?.ok_or("kubelet had no credentials")?;
        let nodes = api.list::<Node>(&requests::node(&api.node), deadline())?;
        if !probe::is_ready(&nodes) {
            bail!("kubelet did not report it");
        }
        let pods = api.list::<Pod>(&requests::pods_of(&api.node), deadline())?;

        let is_full = probe::is_full(self.id, &nodes, &pods);
        if is_full {
            remove_manifest(&self.paths, self.manifest);
        } else {
            self.start_probe();
        }
        Ok(Pods { has_probe: probe::runs(self.id, &pods), is_full, others: states(&pods) })
    }

    fn start_probe(&self) {
        let Some(image) = &self.image else { return };
        let manifest = probe::manifest(self.id, image);
        let path = self.paths.resolve(Path::new(self.manifest));
        if fs::read_to_string(&path).is_ok_and(|present| present == manifest) {
            return;
        }

        if let Err(error) = write_manifest(&path, &manifest) {
            warn!("unable to write {}: {error}; no pod tests this node", path.display());
        }
    }
}

/// Loads node.yaml. An invalid k3s role is an error here, and does not count as "k3s is off".
fn valid_config(paths: &Paths) -> base::Result<Config> {
    let config = config_file::load(paths)?;
    config.k3s_role()?;
    Ok(config)
}

/// Writes the file in place, because kubelet would take a temporary file for a second pod.
fn write_manifest(path: &Path, manifest: &str) -> io::Result<()> {
    if let Some(directory) = path.parent() {
        fs::create_dir_all(directory)?;
    }
    fs::write(path, manifest)
}

impl Drop for Observer {
    fn drop(&mut self) {
        if self.manifest == probe::MANIFEST_FILE {
            remove_probe(&self.paths);
        }
    }
}

/// The addresses of this node's ready pods.
pub fn pod_addresses(paths: &Paths, config: &Config) -> base::Result<Vec<Ipv4Addr>> {
    Ok(probe::addresses(&own_pods(paths, config)?))
}

/// The pods of this node that should serve.
pub fn workload_pods(paths: &Paths, config: &Config) -> base::Result<Vec<PodState>> {
    Ok(states(&own_pods(paths, config)?))
}

fn own_pods(paths: &Paths, config: &Config) -> base::Result<Vec<Pod>> {
    let api = Api::of_kubelet(paths, config)?.ok_or("kubelet has no credentials")?;
    Ok(api.list::<Pod>(&requests::pods_of(&api.node), deadline())?)
}

fn states(pods: &[Pod]) -> Vec<PodState> {
    probe::workloads(pods, &stamp((node::clock::unix_time() - SETTLED_TIME).millis()))
}

fn sandbox_image(paths: &Paths) -> Option<String> {
    probe::sandbox_image(&fs::read_to_string(paths.resolve(Path::new(probe::CONTAINERD_FILE))).ok()?)
}

/// What should work in Kubernetes, judging by the configuration alone; `None` if k3s is off, or has never run.
pub fn implied(paths: &Paths) -> Option<Expectation> {
    let demand = k3s_binary::demand(paths);
    if !demand.is_in_use {
        return None;
    }
    let role = Host::new(paths).config_or_warn().and_then(enabled_role);

    // A server whose k3s is part of the image may have got another k3s. "unknown" matches no fingerprint, so it counts
    // as changed.
    let may_have_changed = role != Some(Role::Agent) && !demand.has_own_program;
    let server_program = may_have_changed.then(|| "unknown".to_owned());
    Some(Expectation { server_program, probe_image: sandbox_image(paths), ..Expectation::default() })
}

/// What works in Kubernetes before an upgrade, and the observer, whose probe still runs; `None` if k3s is off or broken.
pub fn expectation(paths: &Paths) -> Option<(Expectation, Observer)> {
    let config = config_file::or_warn(config_file::load(paths))?;
    let role = enabled_role(&config)?;
    // Without kubelet's credentials, k3s has never run here.
    Api::of_kubelet(paths, &config).ok()??;
    if !matches!(supervisor::state("k3s"), Some(ActiveState::Active | ActiveState::Activating)) {
        return None;
    }

    let observer = Observer::new(paths, sandbox_image(paths));
    let began = Instant::now();
    let server_program = (role == Role::Server).then(|| k3s_binary::fingerprint(paths));
    // The last expectation that an observation has yielded. The loop waits until the probe has started.
    let mut best = None;

    loop {
        let observation = observer.observe()?;
        let is_full = observation.pods().is_ok_and(|pods| pods.is_full);
        if let Some(latest) = Expectation::of(&observation, observer.image.clone(), server_program.clone()) {
            best = Some(latest);
        }

        // An expectation has the probe's image only once the probe runs. Without an image, no probe is awaited.
        let has_probe = best.as_ref().is_some_and(|it| it.probe_image == observer.image);
        if has_probe || is_full || began.elapsed() >= PROBE_TIMEOUT {
            log_gaps(best.as_ref(), is_full);
            return best.map(|best| (best, observer));
        }
        sleep(PROBE_INTERVAL);
    }
}

/// Logs what the trial boot will not be able to test.
fn log_gaps(expectation: Option<&Expectation>, is_full: bool) {
    match expectation {
        None => warn!("this node is not Ready in Kubernetes, so the trial boot will not test Kubernetes"),
        Some(_) if is_full => info!("no further pod fits on this node, so the trial boot will start none"),
        Some(Expectation { probe_image: None, .. }) => {
            warn!("no test pod has started on this node, so the trial boot will not expect one to start")
        }
        Some(_) => {}
    }
}
