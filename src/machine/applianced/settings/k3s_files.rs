//! Mirrors `registries.yaml`, `certs`, `manifests` and `images` of the partition `config` to where k3s reads them.
//! [`appliance::data::k3s_files`] decides.

use std::collections::BTreeSet;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::{fs, io};

use zeroize::Zeroizing;

use super::partition::{Partition, explain};
use crate::data::pod_files::files_below;
use appliance::data::k3s_files::{
    self, IMAGE_DIRECTORY, IMAGE_PREFIX, MANIFEST_DIRECTORY, REGISTRIES, REGISTRY_DIRECTORY,
};
use base::logging::reason;
use base::text::printable;
use findings::{Finding, Kind, Severity, key_of};
use node::Paths;
use node::files::{self, Location};
use node::machine::appliance_status::{self, publish};
use node::machine::config_state::Lock;

/// The directory in which k3s looks for `registries.yaml`.
const K3S_CONFIG_DIRECTORY: &str = "/etc/rancher/k3s";

/// Updates the copies, and shows the problems in the status. If the partition cannot be read, the copies stay.
pub fn update(paths: &Paths) {
    let status = appliance_status::read(paths).unwrap_or_default();
    if !status.runs_k3s {
        return;
    }
    let Some(disks) = status.disks else { return };

    let mut problems = Vec::new();
    let mirrored = Lock::take(paths).and_then(|lock| mirror(&Partition::open(&lock, &disks.config)?, &mut problems));
    if let Err(error) = mirrored {
        let key = "unable-to-read-the-files-for-k3s-on-the-partition-config";
        let text = format!("unable to read the files for k3s on the partition config: {}", explain(&error));
        problems.push(Finding::from_message(Severity::Error, Kind::K3sFiles, key, text));
    }
    publish(paths, &Kind::K3sFiles, problems);
}

fn mirror(partition: &Partition, problems: &mut Vec<Finding>) -> io::Result<()> {
    let mut names = Vec::new();
    let mut wanted = BTreeSet::new();
    list(partition, "", &mut names)?;
    for name in names {
        match k3s_files::destination(&name) {
            Ok(Some(destination)) => {
                if let Err(error) = copy(&partition.path(&name), Path::new(&destination)) {
                    let key = key_of(format!("unable-to-copy {name} of-the-partition-config"));
                    problems.push(failure(&key, &format!("copy {name} of the partition config"), &error));
                }
                wanted.insert(PathBuf::from(destination));
            }
            Ok(None) => {}
            Err(warning) => problems.push(warning),
        }
    }

    let images = files_below(Path::new(IMAGE_DIRECTORY))
        .filter(|(path, _)| path.to_string_lossy().starts_with(&format!("{IMAGE_DIRECTORY}/{IMAGE_PREFIX}")));
    let copies = [REGISTRY_DIRECTORY, MANIFEST_DIRECTORY].into_iter().flat_map(|path| files_below(Path::new(path)));
    for (stale, _) in copies.chain(images).filter(|(path, _)| !wanted.contains(path)) {
        if let Err(error) = fs::remove_file(&stale) {
            let key = key_of(format!("unable-to-remove {}", stale.display()));
            problems.push(failure(&key, &format!("remove {}", stale.display()), &error));
        }
    }

    for name in [REGISTRIES, "certs"] {
        if let Err(error) = link(name) {
            let key = key_of(format!("unable-to-link {K3S_CONFIG_DIRECTORY}/{name}"));
            problems.push(failure(&key, &format!("link {K3S_CONFIG_DIRECTORY}/{name}"), &error));
        }
    }

    let registries = files::read_bytes(&Path::new(REGISTRY_DIRECTORY).join(REGISTRIES)).ok().flatten();
    problems.extend(registries.and_then(|content| k3s_files::registries_mistake(&content)));
    Ok(())
}

fn failure(key: &str, what: &str, error: &io::Error) -> Finding {
    let message = format!("unable to {what}: {}; check /var and that file, and run 'initctl reload'", reason(error));
    Finding::from_message(Severity::Error, Kind::K3sFiles, key, printable(&message))
}

/// Adds the files below a directory of the partition. It fails at any error, because a file that is missing from the
/// list would count as removed.
pub(super) fn list(partition: &Partition, directory: &str, names: &mut Vec<String>) -> io::Result<()> {
    for entry in fs::read_dir(partition.path(directory))? {
        let entry = entry?;
        let name = format!("{directory}{}", entry.file_name().to_string_lossy());
        if entry.file_type()?.is_dir() {
            list(partition, &format!("{name}/"), names)?;
        } else {
            names.push(name);
        }
    }
    Ok(())
}

/// Copies a file for root alone. An equal copy keeps its mtime, by which k3s knows that it has nothing to do.
fn copy(from: &Path, to: &Path) -> io::Result<()> {
    let content = Zeroizing::new(fs::read(from)?);
    if fs::read(to).map(Zeroizing::new).is_ok_and(|old| old == content) {
        return Ok(());
    }
    files::replace_bytes(to, &content, true, Location::State)
}

/// Links a copy into the configuration of k3s while it exists. A file that the owner has put there stays.
fn link(name: &str) -> io::Result<()> {
    let copy = Path::new(REGISTRY_DIRECTORY).join(name);
    let link = Path::new(K3S_CONFIG_DIRECTORY).join(name);
    let has_copy = copy.exists();
    let is_linked = fs::read_link(&link).is_ok_and(|target| target == copy);
    match (has_copy, is_linked) {
        (true, false) => fs::create_dir_all(K3S_CONFIG_DIRECTORY).and_then(|()| symlink(copy, link)),
        (false, true) => fs::remove_file(link),
        _ => Ok(()),
    }
}
