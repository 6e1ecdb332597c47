//! Finds the paths of this host that pods write, and remembers them for the time in which a pod is stopped.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use log::warn;
use tokio::time::sleep;

use super::mount_table;
use base::logging::reason;
use base::mounts::Mount;
use config::Config;
use node::state::backup::{self, HOST_PATHS};
use node::task::{self, Task};
use node::{Host, Paths};
use upkeep::backup::{host_path, volume};

const INTERVAL: Duration = Duration::from_secs(60);

/// Looks at the running pods for ever.
pub(crate) async fn watch(paths: Paths) {
    task::repeat(paths, Watch).await;
}

struct Watch;

impl Task for Watch {
    async fn wait(&mut self, paths: &Paths) -> Host {
        sleep(INTERVAL).await;
        Host::new(paths)
    }

    fn look(&mut self, host: &Host) {
        note_running(&host.paths);
    }
}

/// Remembers the paths of the running pods.
pub(crate) fn note_running(paths: &Paths) {
    let table = mount_table::own();
    let mut found = Vec::new();
    for container in mount_table::of_pods() {
        let volumes = Vec::from_iter(container.iter().filter(|mount| mount.point != "/"));
        let data_of = |mount: &Mount| if mount.read_only() { None } else { origin(paths, &table, mount) };

        // A pod that inspects the host gets all mounts below its volume, and `readOnly` does not apply to those.
        let is_inspected =
            |mount: &Mount| volumes.iter().any(|outer| has_come_with(&table, mount, outer) && data_of(outer).is_none());
        found.extend(volumes.iter().filter_map(|mount| data_of(mount).filter(|_| !is_inspected(mount))));
    }
    remember(paths, found.into_iter());
}

/// Whether a container has `mount` because it lies below the directory of this host that `outer` shows.
fn has_come_with(table: &[Mount], mount: &Mount, outer: &Mount) -> bool {
    let Ok(inner) = Path::new(&mount.point).strip_prefix(&outer.point) else { return false };
    let on_host = |it: &Mount| mount_table::paths_to(table, &it.device, Path::new(&it.root));
    mount.point != outer.point && on_host(outer).iter().any(|path| on_host(mount).contains(&path.join(inner)))
}

/// Like [`note_running`], and asks Kubernetes for the pods that ran too briefly to be seen.
pub(super) fn learn(paths: &Paths, config: &Config) {
    note_running(paths);

    let named = k3s::host_paths(paths, config).into_iter().filter(|path| !host_path::is_of_system(path.as_ref()));
    remember(paths, named.filter_map(|path| fs::canonicalize(paths.resolve(path.as_ref())).ok()));
}

/// The path on this host of what a pod has mounted; `None` if that belongs to the pod or to the system.
fn origin(paths: &Paths, table: &[Mount], mount: &Mount) -> Option<PathBuf> {
    let root = paths.resolve(Path::new("/"));
    let mut all = mount_table::paths_to(table, &mount.device, Path::new(&mount.root));
    all.retain(|path| path.starts_with(&root) && !host_path::is_of_runtime(path));

    // /opt/cni belongs to the system, although it is also at /var/kept/opt/cni.
    if all.iter().any(|path| host_path::is_of_system(&backup::unrooted(paths, path))) {
        return None;
    }
    all.into_iter().min_by_key(|path| path.components().count())
}

fn remember(paths: &Paths, found: impl Iterator<Item = PathBuf>) {
    let mut new = BTreeSet::new();
    for path in found.filter(|path| path.is_dir() || path.is_file()) {
        // A pod may mount only a part of its claim.
        let claim = path.ancestors().find(|it| volume::claim(&it.to_string_lossy()).is_some());
        let path = backup::unrooted(paths, claim.unwrap_or(&path));
        let is_setting = path.parent() == Some(Path::new("/etc")) && !paths.resolve(&path).is_dir();
        if !is_setting && !host_path::is_of_system(&path) && !path.starts_with(config::disks::LOCAL_PATH_DIRECTORY) {
            new.insert(path.to_string_lossy().into_owned());
        }
    }
    if new.is_subset(&HOST_PATHS.intact(paths).unwrap_or_default()) {
        return;
    }

    let stored = HOST_PATHS.update(paths, |known| {
        // A path whose parent is gone or empty may be on a disk that is not mounted.
        known.retain(|path| {
            let path = paths.resolve(Path::new(path));
            path.exists() || !path.parent().is_some_and(has_entries)
        });
        known.extend(new);
    });
    if let Err(error) = stored {
        warn!("unable to write {}: {}; a new hostPath is not saved", HOST_PATHS.path(paths).display(), reason(&error));
    }
}

fn has_entries(directory: &Path) -> bool {
    node::files::entries(directory).next().is_some()
}
