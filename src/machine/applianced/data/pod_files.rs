//! Finds the files that pods have written to memory, as [`appliance::data::pod_files`] decides.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use super::mount_points;
use crate::drivers::entries;
use appliance::data::pod_files;
use findings::Finding;

/// A file that has the mtime of all files of the image.
const FILE_OF_IMAGE: &str = "/usr/bin/busybox";

/// The volumes in memory that pods have had. Those of ended pods stay listed, because a reboot would lose their files,
/// too.
#[derive(Default)]
pub struct Volumes {
    /// The name of a pod, by the path on the host.
    pods: BTreeMap<String, String>,
}

impl Volumes {
    /// Looks for new volumes, and returns a warning for each that has a file.
    pub fn problems(&mut self) -> Vec<Finding> {
        let host = mount_points::table();
        let mut namespaces = BTreeSet::new();
        for process in entries(Path::new("/proc")) {
            let is_pod = fs::read_to_string(process.join("cgroup")).is_ok_and(|cgroups| cgroups.contains("/kubepods"));
            if !is_pod {
                continue;
            }
            let Ok(namespace) = fs::read_link(process.join("ns/mnt")) else { continue };
            let is_new_namespace = namespaces.insert(namespace);
            if !is_new_namespace {
                continue;
            }

            // A container that is still starting is skipped: runc has the host's mounts until it has changed its root.
            let mounts = mount_points::table_of(&process);
            let has_host_root = mounts
                .iter()
                .filter(|mount| mount.point == "/")
                .any(|root| host.iter().any(|host_root| host_root.point == "/" && host_root.device == root.device));
            if has_host_root {
                continue;
            }
            for path in pod_files::volumes_in_memory(&host, &mounts) {
                self.pods.insert(path, name(&process));
            }
        }

        let built = fs::metadata(FILE_OF_IMAGE).and_then(|file| file.modified()).ok();
        let used = self.pods.iter().filter(|(path, _)| has_lost_files(path, built));
        used.map(|(path, pod)| pod_files::warning(pod, path)).collect()
    }
}

/// The host name of a process's pod, which is the pod's name unless its spec sets another.
fn name(process: &Path) -> String {
    let environment = fs::read(process.join("environ")).unwrap_or_default();
    let name = environment.split(|byte| *byte == 0).find_map(|variable| variable.strip_prefix(b"HOSTNAME="));
    let pid = || format!("of pid {}", process.file_name().unwrap_or_default().display());
    name.map_or_else(pid, |name| String::from_utf8_lossy(name).chars().take(63).collect())
}

/// The regular files at or below `path`, on its own file system, without following links. Unreadable ones are left out.
pub fn files_below(path: &Path) -> impl Iterator<Item = (PathBuf, std::fs::Metadata)> + use<> {
    use std::os::unix::fs::MetadataExt;
    let device = path.symlink_metadata().map(|top| top.dev()).ok();
    let mut pending = vec![path.to_owned()];
    std::iter::from_fn(move || {
        loop {
            let path = pending.pop()?;
            match path.symlink_metadata().ok().filter(|found| Some(found.dev()) == device) {
                Some(found) if found.is_file() => return Some((path, found)),
                Some(found) if found.is_dir() => pending.extend(entries(&path)),
                _ => {}
            }
        }
    })
}

/// Whether a reboot would lose a file below `path`. The image's own files have the modification time `built`.
fn has_lost_files(path: &str, built: Option<SystemTime>) -> bool {
    files_below(Path::new(path)).any(|(file, found)| found.modified().ok() != built && pod_files::is_lost(&file))
}
