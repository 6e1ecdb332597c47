//! The part of a reset that concerns the partition `config`.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Write as _};
use std::path::Path;

use zeroize::Zeroizing;

use super::partition::{Partition, explain};
use appliance::reset::{WAS_INSTALLED, leaves_cluster, stays};
use node::Paths;
use node::files::{self, Location};
use node::machine::config_state::{Lock, failure};
use upkeep::settings::store::Write;

/// The file that takes all free space for a moment.
const FILLER: &str = "zeros.tmp";
/// The filler grows and shrinks by this much between two syncs. FAT has no journal, so a power cut may leak that space.
const STEP_BYTES: usize = 1 << 20;

/// The applied node.yaml. Fails if a reset could not store a new node.yaml on `device`.
pub fn current(paths: &Paths, device: &Path) -> base::Result<Zeroizing<Vec<u8>>> {
    let lock = Lock::take(paths).map_err(failure)?;
    let state = lock.load().map_err(failure)?;
    if state.deadline().is_some() {
        base::bail!("a change of node.yaml is on trial; confirm it, or wait for its rollback");
    }
    Partition::open_writable(&lock, device).map_err(|error| format!("the partition config: {}", explain(&error)))?;
    Ok(state.mirrored().unwrap_or_else(|| state.confirmed().to_vec()).into())
}

/// Erases the files of the old cluster, and stores `node_yaml`. The boot repeats all of it after a power cut.
pub fn reset(device: &Path, node_yaml: &str, was_installed: bool, is_erased: bool) -> io::Result<()> {
    let lock = Lock::take(&Paths::new("/".into()))?;
    let partition = Partition::open_writable(&lock, device)?;
    if leaves_cluster(node_yaml) {
        remove_filler(&partition)?;
        let entries: Vec<_> = fs::read_dir(partition.path(""))?.collect::<io::Result<_>>()?;
        for entry in entries.iter().filter(|entry| !stays(&entry.file_name().to_string_lossy(), is_erased)) {
            if entry.file_type()?.is_dir() {
                fs::remove_dir_all(entry.path())?;
            } else {
                fs::remove_file(entry.path())?;
            }
        }
        partition.sync()?;

        // The filler is removed even after an error.
        let filled = fill_with_zeros(&partition);
        let removed = remove_filler(&partition);
        filled.and(removed)?;
    }

    if was_installed {
        partition.perform(&[Write::Remove(WAS_INSTALLED), Write::Create(WAS_INSTALLED, Vec::new())])?;
    }
    partition.store(node_yaml.as_bytes())
}

/// Overwrites the free space, which may still contain every earlier node.yaml.
fn fill_with_zeros(partition: &Partition) -> io::Result<()> {
    let mut filler = File::create(partition.path(FILLER))?;
    let zeros = vec![0; STEP_BYTES];
    loop {
        let written = filler.write_all(&zeros);
        partition.sync()?;
        match written {
            Err(error) if error.kind() == ErrorKind::StorageFull => break,
            written => written?,
        }
    }
    // The kernel has refused a whole page, but a few clusters may still be free. Single sectors fill them.
    while filler.write_all(&[0; 512]).is_ok() {}
    partition.sync()
}

fn remove_filler(partition: &Partition) -> io::Result<()> {
    if let Ok(filler) = File::options().write(true).open(partition.path(FILLER)) {
        // A file that a power cut has damaged may refuse to shrink, and can still be removed.
        for length in (0..filler.metadata()?.len()).rev().step_by(STEP_BYTES) {
            if filler.set_len(length).is_err() || partition.sync().is_err() {
                break;
            }
        }
    }
    partition.perform(&[Write::Remove(FILLER)])
}

/// Moves the record of an install from `device` back to its place on the new data partition.
pub fn restore_install_record(paths: &Paths, device: &Path, place: &Path) -> io::Result<()> {
    let lock = Lock::take(paths)?;
    if place.exists() {
        return Ok(());
    }
    let was_installed = Partition::open(&lock, device).is_ok_and(|partition| partition.path(WAS_INSTALLED).exists());
    if !was_installed {
        return Ok(());
    }
    files::replace(place, "", false, Location::State)?;
    Partition::open_writable(&lock, device)?.perform(&[Write::Remove(WAS_INSTALLED)])
}
