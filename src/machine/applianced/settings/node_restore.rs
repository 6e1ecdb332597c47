//! Copies the partition `config` for a backup. At the boot of a machine that replaces another, restores the settings of
//! that predecessor.

use std::path::Path;
use std::{fs, io};

use super::k3s_files::list;
use super::partition::{Partition, explain};
use super::rollback;
use appliance::data::k3s_files::destination;
use findings::{Finding, Kind, Severity};
use node::machine::appliance_status;
use node::machine::config_state::Lock;
use node::state::node_restore;
use node::{Failure, Paths, files};
use upkeep::settings::store::Write;

/// The name under which the partition keeps the file that a restore replaces.
const REPLACED: &str = "before-restore.yaml";

/// Copies all files of the partition into `directory`.
pub fn save(paths: &Paths, directory: &Path) -> Result<(), Failure> {
    copy_all(paths, directory)
        .map_err(|error| Failure::internal(format!("unable to copy the partition config: {}", explain(&error))))
}

fn copy_all(paths: &Paths, directory: &Path) -> io::Result<()> {
    let disks = appliance_status::read(paths).and_then(|status| status.disks).ok_or(io::ErrorKind::NotFound)?;
    let lock = Lock::take(paths)?;
    let partition = Partition::open(&lock, &disks.config)?;
    let mut names = Vec::new();
    list(&partition, "", &mut names)?;
    names.iter().try_for_each(|name| copy(&partition.path(name), &directory.join(name)))
}

/// Stores the node.yaml of a restore on the partition `device`, with the predecessor's files for k3s. The predecessor's
/// units are left out, because one of them may be an unattended install, which erases a disk.
pub fn adopt(paths: &Paths, lock: &Lock, device: &Path) -> Option<Finding> {
    let adopted = node_restore::adopt(paths, |content| {
        let partition = Partition::open_writable(lock, device)?;
        if let Some(old) = partition.node_yaml().content.ok().filter(|old| **old != content) {
            partition.perform(&[Write::Remove(REPLACED), Write::Create(REPLACED, old.to_vec())])?;
        }
        copy_k3s_files(&node_restore::saved(paths, "config"), "", &partition)?;
        partition.sync()?;
        partition.store(content)?;
        rollback::keep_as_last_good(paths, content);
        Ok(())
    });

    let Err(error) = adopted else { return None };
    let key = "unable-to-store-the-restored-settings-on-the-partition-config";
    let text = format!("unable to store the restored settings on the partition config: {}", explain(&error));
    Some(Finding::from_message(Severity::Warning, Kind::Config, key, text))
}

/// Copies the files for k3s to the partition. A file that the partition has already stays, unless it is empty, as a
/// power cut may leave it.
fn copy_k3s_files(saved: &Path, prefix: &str, partition: &Partition) -> io::Result<()> {
    for entry in files::entries(saved.join(prefix)) {
        let name = format!("{prefix}{}", entry.file_name().to_string_lossy());
        let kind = entry.file_type()?;
        let to = partition.path(&name);
        if kind.is_dir() {
            copy_k3s_files(saved, &format!("{name}/"), partition)?;
        } else if kind.is_file() && matches!(destination(&name), Ok(Some(_))) && !has_content(&to) {
            copy(&entry.path(), &to)?;
        }
    }
    Ok(())
}

fn has_content(path: &Path) -> bool {
    path.metadata().is_ok_and(|file| file.len() > 0)
}

/// `fs::copy` would also set the mode, which FAT refuses.
fn copy(from: &Path, to: &Path) -> io::Result<()> {
    if let Some(parent) = to.parent() {
        fs::create_dir_all(parent)?;
    }
    io::copy(&mut fs::File::open(from)?, &mut fs::File::create(to)?).map(drop)
}
