//! What the tables of mounts say about a directory.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use base::mounts::{self, Mount};
use node::files;

const SELF: &str = "/proc/self";

/// The mounts of this process.
pub(super) fn own() -> Vec<Mount> {
    of(Path::new(SELF))
}

pub(super) fn of(process: &Path) -> Vec<Mount> {
    mounts::read(&String::from_utf8_lossy(&fs::read(process.join("mountinfo")).unwrap_or_default()))
}

/// The mounts of the processes that have both another mount namespace and another root directory than this process.
pub(super) fn of_containers() -> impl Iterator<Item = Mount> {
    let processes = files::entries("/proc").map(|entry| entry.path());
    let contained = processes.filter(|it| differs_from_own(it, "ns/mnt") && differs_from_own(it, "root"));
    contained.flat_map(|process| of(&process))
}

/// The mounts of each container of a pod. Other runtimes on this host, such as Docker, give their containers cgroups with other names.
pub(super) fn of_pods() -> Vec<Vec<Mount>> {
    let cgroups = |process: &Path| fs::read_to_string(process.join("cgroup")).unwrap_or_default();
    let own = cgroups(Path::new(SELF));

    let mut namespaces = BTreeSet::new();
    let mut all = Vec::new();
    for process in files::entries("/proc").map(|entry| entry.path()) {
        let its = cgroups(&process);
        let is_foreign = its != own && !its.contains("kubepods") && !its.contains("/k8s.io/");
        if is_foreign || !differs_from_own(&process, "ns/mnt") || !differs_from_own(&process, "root") {
            continue;
        }
        if namespaces.insert(fs::read_link(process.join("ns/mnt")).ok()) {
            all.push(of(&process));
        }
    }
    all
}

/// Every path at which `table` shows the file `inner` of the file system `device`.
pub(super) fn paths_to(table: &[Mount], device: &str, inner: &Path) -> Vec<PathBuf> {
    let through = |mount: &Mount| {
        let path = PathBuf::from_iter(Path::new(&mount.point).join(inner.strip_prefix(&mount.root).ok()?).components());
        let is_on_top = mounts::covering(table, path.to_str()?)?.device == device;
        is_on_top.then_some(path)
    };
    table.iter().filter(|mount| mount.device == device).filter_map(through).collect()
}

/// `path`, and the other paths of that file, which need not exist.
pub(super) fn aliases(table: &[Mount], path: &Path) -> Vec<PathBuf> {
    let existing = nearest(path);
    let mut all = vec![path.to_owned()];
    if let (Some(place), Ok(rest)) = (Place::of(table, existing), path.strip_prefix(existing)) {
        all.extend(paths_to(table, &place.mount.device, &place.inner.join(rest)));
    }
    all
}

/// Whether the link `name` in the `/proc` directory of `process` leads to another inode than this process's link.
pub(super) fn differs_from_own(process: &Path, name: &str) -> bool {
    let inode = |directory: &Path| fs::metadata(directory.join(name)).ok().map(|it| (it.dev(), it.ino()));
    let Some(other) = inode(process) else { return false };
    Some(other) != inode(Path::new(SELF))
}

/// The mount that is on top at `path`.
pub(super) fn at<'a>(table: &'a [Mount], path: &Path) -> Option<&'a Mount> {
    let path = fs::canonicalize(path).ok()?;
    table.iter().rfind(|mount| Path::new(&mount.point) == path)
}

/// Whether `mount` is the read-only tmpfs that a machine mounts in place of a missing disk.
pub(super) fn is_guard(mount: &Mount) -> bool {
    mount.fstype == "tmpfs" && mount.read_only()
}

/// The position of a directory within its file system, which is the same through every bind mount.
pub(super) struct Place<'a> {
    /// The mount through which it was found.
    pub mount: &'a Mount,
    /// The path from the top of the file system.
    pub inner: PathBuf,
}

impl<'a> Place<'a> {
    /// `None` if the directory does not exist.
    pub(super) fn of(table: &'a [Mount], directory: &Path) -> Option<Place<'a>> {
        let directory = fs::canonicalize(directory).ok()?;
        let mount = mounts::covering(table, directory.to_str()?)?;
        Some(Place { mount, inner: Path::new(&mount.root).join(directory.strip_prefix(&mount.point).ok()?) })
    }

    /// Whether `mount` shows this directory, or a part of it.
    pub(super) fn has(&self, mount: &Mount) -> bool {
        mount.device == self.mount.device && Path::new(&mount.root).starts_with(&self.inner)
    }
}

/// `path`, or the nearest directory above it that exists.
pub(super) fn nearest(path: &Path) -> &Path {
    path.ancestors().find(|it| it.exists()).unwrap_or(path)
}

/// The file system on which `path` is, or would be created.
pub(super) fn device(path: &Path) -> Option<u64> {
    fs::metadata(nearest(path)).ok().map(|found| found.dev())
}
