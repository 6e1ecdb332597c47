//! Finds the processes that use the sources, from `/proc` alone. So it needs neither Kubernetes nor a container runtime.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use nix::unistd::Pid;

use super::mount_table::{self, Place};
use base::mounts::Mount;
use base::text::number;
use node::files;

/// Part of the path at which kubelet mounts the volumes of all pods. A pod that sees the node's whole tree, as a node
/// exporter does, has these mounts too.
const KUBELET_VOLUMES: &str = "/volumes/kubernetes.io~";

/// The processes whose directories must be of one instant.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum App {
    /// By the inode of a namespace. The containers of a pod share their IPC namespace.
    Pod(u64),
    Process(Pid),
}

/// One process's use of one directory. If directories lie within each other, it is the innermost.
struct Use {
    pid: Pid,
    app: App,
    directory: usize,
    may_write: bool,
}

/// Divides the indices of `directories` into groups, so that no app uses directories of two groups.
pub(super) fn groups(directories: &[&Path]) -> Vec<Vec<usize>> {
    let mut apps = BTreeMap::<App, BTreeSet<usize>>::new();
    for found in uses(directories) {
        apps.entry(found.app).or_default().insert(found.directory);
    }

    let mut groups = Vec::from_iter((0..directories.len()).map(|index| vec![index]));
    for used in apps.values() {
        let is_used = |group: &mut Vec<usize>| group.iter().any(|index| used.contains(index));
        let mut joined = Vec::from_iter(groups.extract_if(.., is_used).flatten());
        joined.sort_unstable();
        groups.push(joined);
    }
    groups.sort();
    groups
}

/// The processes that may write to any of `directories`. PID 1 and this process are never among them.
pub(super) fn writers(directories: &[&Path]) -> BTreeSet<Pid> {
    uses(directories).into_iter().filter(|it| it.may_write).map(|it| it.pid).collect()
}

/// The inodes that `processes` can write through mmap. Such a write may leave all timestamps as they are.
pub(super) fn mapped_inodes(processes: &BTreeSet<Pid>) -> HashSet<u64> {
    let mut inodes = HashSet::new();
    for pid in processes {
        let maps = fs::read(format!("/proc/{pid}/maps")).unwrap_or_default();
        for line in String::from_utf8_lossy(&maps).lines() {
            let mut fields = line.split_whitespace();
            if fields.nth(1).is_some_and(|mode| mode.contains('w') && mode.ends_with('s')) {
                inodes.extend(fields.nth(2).and_then(number::<u64>));
            }
        }
    }
    inodes
}

fn uses(directories: &[&Path]) -> Vec<Use> {
    let table = mount_table::own();
    let places = Vec::from_iter(directories.iter().map(|directory| Place::of(&table, directory)));
    let paths = paths_of(directories, &places, &table);

    let mut mounted_by_namespace = BTreeMap::new();
    let mut all = Vec::new();
    for entry in files::entries("/proc") {
        let Some(pid) = entry.file_name().to_str().and_then(number::<i32>).map(Pid::from_raw) else { continue };
        if pid.as_raw() == 1 || pid == Pid::this() {
            continue;
        }

        let process = entry.path();
        let namespace = foreign_namespace(&process, "ns/mnt");
        let is_contained = namespace.is_some() && mount_table::differs_from_own(&process, "root");
        if let Some(namespace) = namespace {
            let app = App::Pod(foreign_namespace(&process, "ns/ipc").unwrap_or(namespace));
            // The sandbox of a service has copies of the node's own mounts.
            let inherited = if is_contained { &[] } else { table.as_slice() };
            let mounted =
                mounted_by_namespace.entry(namespace).or_insert_with(|| mounted(&process, &places, inherited));
            all.extend(mounted.iter().map(|&(directory, may_write)| Use { pid, app, directory, may_write }));
        }

        if !is_contained {
            for open in open_for_writing(&process) {
                let around = paths.iter().filter(|(_, path)| open.starts_with(path)).max_by_key(|(_, path)| path);
                let app = App::Process(pid);
                all.extend(around.map(|&(directory, _)| Use { pid, app, directory, may_write: true }));
            }
        }
    }
    all
}

/// The inode of a namespace of `process`, unless this process is in it too.
fn foreign_namespace(process: &Path, name: &str) -> Option<u64> {
    let found = fs::metadata(process.join(name)).ok()?;
    mount_table::differs_from_own(process, name).then(|| found.ino())
}

/// The paths at which this node shows each directory or a part of it, with the directory's index.
fn paths_of(directories: &[&Path], places: &[Option<Place>], table: &[Mount]) -> Vec<(usize, PathBuf)> {
    let mut paths = Vec::new();
    for (index, (directory, place)) in directories.iter().zip(places).enumerate() {
        let (Ok(path), Some(place)) = (fs::canonicalize(directory), place) else { continue };
        paths.push((index, path));
        paths.extend(table.iter().filter(|mount| place.has(mount)).map(|mount| (index, PathBuf::from(&mount.point))));
    }
    paths
}

/// The indices of the `places` that `process` has mounted, each with whether the mount is writable.
fn mounted(process: &Path, places: &[Option<Place>], inherited: &[Mount]) -> Vec<(usize, bool)> {
    let mut found = Vec::new();
    for mount in mount_table::of(process) {
        let is_inherited = inherited.iter().any(|it| it.point == mount.point && it.device == mount.device);
        if is_inherited || mount.point.contains(KUBELET_VOLUMES) {
            continue;
        }

        let existing = places.iter().enumerate().filter_map(|(index, place)| Some((index, place.as_ref()?)));
        let around = existing.filter(|(_, place)| place.has(&mount)).max_by_key(|(_, place)| &place.inner);
        found.extend(around.map(|(index, _)| (index, !mount.read_only())));
    }
    found
}

/// The files that `process` has open for writing, and its working directory. The main process of a database may have no
/// file open, and yet starts the processes that write.
fn open_for_writing(process: &Path) -> Vec<PathBuf> {
    // The mode of a link in `fd` is that with which its file was opened.
    let is_writable = |link: &fs::DirEntry| link.metadata().is_ok_and(|it| it.mode() & libc::S_IWUSR != 0);
    let links = files::entries(process.join("fd")).filter(is_writable).map(|link| link.path());
    links.chain([process.join("cwd")]).filter_map(|link| fs::read_link(link).ok()).collect()
}
