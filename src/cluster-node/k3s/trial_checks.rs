//! The checks around a restart of k3s. Pods outlive k3s, so only a new one shows that its runtime works.

use std::collections::BTreeSet;
use std::path::Path;
use std::thread::sleep;
use std::time::{Duration, Instant};

use log::warn;

use k3s_policy::probe::RESTART_MANIFEST_FILE;
use node::Paths;
use upkeep::checks::{Check, Results};

/// How long a pod gets to start before a change. kubelet reads its manifests every 20 s.
pub(crate) const PROBE_TIMEOUT: Duration = Duration::from_secs(90);
pub(crate) const PROBE_INTERVAL: Duration = Duration::from_secs(3);

/// Runs all checks that trials compare, or only these. It blocks.
pub type RunChecks = fn(&Paths, Option<&BTreeSet<Check>>) -> Results;

/// Runs all checks, and [`Check::NewPod`] if the node is Ready.
pub fn before_restart(paths: &Paths, run: RunChecks) -> Results {
    let mut results = run(paths, None);
    if results.0.get(&Check::Kubernetes) != Some(&Ok(())) {
        return results;
    }

    let deadline = Instant::now() + PROBE_TIMEOUT;
    loop {
        // Drops the last result. If the node has filled up since, the check gives no new result, and the old failure
        // must not stay.
        results.0.remove(&Check::NewPod);
        let probed = run(paths, Some(&BTreeSet::from([Check::NewPod])));
        results.0.extend(probed.0);
        match results.0.get(&Check::NewPod) {
            Some(Err(_)) if Instant::now() < deadline => sleep(PROBE_INTERVAL),
            Some(Err(_)) => {
                warn!("no test pod has started on this node, so none has to after the restart of k3s");
                break;
            }
            Some(Ok(())) | None => break,
        }
    }

    end(paths);
    results
}

/// Removes the pod of [`Check::NewPod`].
pub fn end(paths: &Paths) {
    remove_manifest(paths, RESTART_MANIFEST_FILE);
}

/// Removes the manifest of a static pod, if it exists. kubelet then stops the pod.
pub(crate) fn remove_manifest(paths: &Paths, manifest: &str) {
    let path = paths.resolve(Path::new(manifest));
    if path.exists()
        && let Err(error) = std::fs::remove_file(&path)
    {
        warn!("unable to remove {}: {error}; the test pod keeps running", path.display());
    }
}
