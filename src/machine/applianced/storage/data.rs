//! Reads, copies and deletes the files of a mounted data partition.

use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::time::Duration;

use nix::mount::{MsFlags, umount};
use nix::sys::statvfs::statvfs;

use super::progress::{Display, Progress};
use super::tools::{mount_ext4, succeed};
use crate::drivers::entries;
use crate::new_identity::BACKUP_PREFIX;
use appliance::facts::{Facts, Marker};

/// The directory of the node's state, below the top of the partition.
const STATE: &str = "lib/cluster-os";
/// The file that says that an install has put the node on this disk.
pub const INSTALLED: &str = "lib/cluster-os/installed";
/// Where the target of an install is mounted during the copy.
const TARGET: &str = "/run/target";
/// A node must not run without these files: it would use an old key, or admit an expelled node.
const VITAL_FILES: [&str; 4] = ["keyring", "expelled", "membership.json", "thefts.json"];
/// The directories with the keys of the node and of k3s, and whether their subdirectories have some, too.
const SECRET_DIRECTORIES: [(&str, bool); 4] = [
    (STATE, true),
    ("lib/rancher/k3s/server", true),
    ("lib/rancher/k3s/agent", false),
    ("lib/rancher/k3s/node", false),
];

fn is_named(path: &Path, name: &str) -> bool {
    path.file_name().is_some_and(|file_name| file_name == name)
}

/// Reads the markers at the top of `data`, and whether anything else is there.
pub fn read_markers(data: &Path, facts: &mut Facts) {
    facts.markers = Marker::ALL.into_iter().filter_map(|marker| read_marker(data, marker)).collect();
    let is_state = |path: &Path| {
        !is_named(path, "lost+found") && !Marker::ALL.iter().any(|marker| is_named(path, marker.file_name()))
    };
    facts.has_state = entries(data).any(|path| is_state(&path));
}

/// The marker with its text, if it exists. A marker that cannot be read still exists, and names no disk.
fn read_marker(data: &Path, marker: Marker) -> Option<(Marker, String)> {
    let path = data.join(marker.file_name());
    if !path.exists() {
        return None;
    }
    Some((marker, fs::read_to_string(path).unwrap_or_default()))
}

/// Creates the directories and links of the image's `/var` that `data` lacks. On a full disk the node runs without them.
pub fn add_skeleton(image: &Path, data: &Path) {
    for path in entries(image) {
        let copy = data.join(path.file_name().unwrap_or_default());
        if let Ok(target) = fs::read_link(&path) {
            // A link or directory that exists already makes the call fail, and stays as it is.
            drop(symlink(target, copy));
        } else if path.is_dir() {
            drop(fs::create_dir(&copy));
            add_skeleton(&path, &copy);
        }
    }
}

/// Copies the node's files from `data` to `var`, which is in memory. If a vital one cannot be read, the copy of the
/// identity is removed, so that the machine does not act as the node.
pub fn copy_node(data: &Path, var: &Path) {
    let from = data.join(STATE);
    let to = var.join(STATE);
    let listed: io::Result<Vec<_>> = fs::read_dir(&from).and_then(Iterator::collect);
    let mut is_complete = listed.is_ok();

    // A download would fill the memory, and so would the data of k3s that `new-identity` has set aside.
    let is_large = |name: &str| name == "upgrade.part" || name.starts_with(BACKUP_PREFIX);
    let needed = listed.into_iter().flatten().filter(|entry| !is_large(&entry.file_name().to_string_lossy()));
    for path in needed.map(|entry| entry.path()) {
        let copy = to.join(path.file_name().unwrap_or_default());
        if copy_tree(&path, &copy).is_err() {
            // This only frees the memory of a partial copy.
            drop(fs::remove_file(&copy).or_else(|_| fs::remove_dir_all(&copy)));
            if VITAL_FILES.iter().any(|name| is_named(&path, name)) {
                is_complete = false;
            }
        }
    }

    if !is_complete {
        node::files::remove_or_warn(&to.join("identity.json"), "the node may run with an old key");
    }
}

/// Copies regular files and directories with their modes.
fn copy_tree(from: &Path, to: &Path) -> io::Result<()> {
    let metadata = fs::symlink_metadata(from)?;
    if metadata.is_file() {
        fs::copy(from, to)?;
    } else if metadata.is_dir() {
        fs::create_dir_all(to)?;
        fs::set_permissions(to, metadata.permissions())?;
        entries(from).try_for_each(|path| copy_tree(&path, &to.join(path.file_name().unwrap_or_default())))?;
    }
    Ok(())
}

/// The bytes in use on the file system of `directory`.
pub fn used_bytes(directory: &Path) -> u64 {
    statvfs(directory).map_or(0, |stats| stats.blocks().saturating_sub(stats.blocks_free()) * stats.fragment_size())
}

/// Copies `data` to the empty file system on `device`.
pub fn copy_to(data: &Path, device: &Path, display: Display) -> io::Result<()> {
    let target = Path::new(TARGET);
    mount_ext4(device, target, MsFlags::empty(), "errors=remount-ro")?;
    let copied = copy_files(data, target, display);

    let unmounted = umount(target);
    copied.and(unmounted.map_err(io::Error::from))
}

/// Copies `data` without its markers to the directory `target`, marks the copy as installed, and syncs it.
fn copy_files(data: &Path, target: &Path, display: Display) -> io::Result<()> {
    // A failed write is reported only to a descriptor that was open at the time.
    let top = File::open(target)?;
    with_progress(display, data, target, || {
        // This is GNU cp, which keeps the extended attributes of pods' files.
        let mut cp = Command::new("/usr/bin/cp");
        succeed(cp.arg("-a").arg(data.join(".")).arg(target).stdin(Stdio::null()).output()?)
    })?;

    let markers = Marker::ALL.map(|marker| target.join(marker.file_name()));
    markers.iter().filter(|path| path.exists()).try_for_each(fs::remove_file)?;
    fs::create_dir_all(target.join(STATE))?;
    // `boots.json` marks this boot as running, and the shutdown clears that mark only in the original. The copy would
    // report a crash.
    node::files::ignore_missing(fs::remove_file(target.join(STATE).join("boots.json")))?;
    File::create(target.join(INSTALLED))?;
    Ok(nix::unistd::syncfs(top)?)
}

/// Runs `copy`, and meanwhile shows how much of `from` has arrived in `to`.
fn with_progress(display: Display, from: &Path, to: &Path, copy: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
    let (running, ended) = channel::<()>();
    let mut progress = Progress::new(display, used_bytes(from));
    let empty = used_bytes(to);
    std::thread::scope(|scope| {
        // If the thread cannot start, the copy only shows no progress.
        drop(std::thread::Builder::new().spawn_scoped(scope, move || {
            while ended.recv_timeout(Duration::from_secs(5)) == Err(RecvTimeoutError::Timeout) {
                progress.show(used_bytes(to).saturating_sub(empty));
            }
        }));
        let copied = copy();
        // Closing the channel ends the thread.
        drop(running);
        copied
    })
}

/// Overwrites the files that have secrets with zeros. ext4 writes them in place, and its journal has no file contents.
pub fn overwrite_secrets(data: &Path) -> io::Result<()> {
    SECRET_DIRECTORIES.iter().try_for_each(|(directory, is_recursive)| overwrite(&data.join(directory), *is_recursive))
}

fn overwrite(directory: &Path, is_recursive: bool) -> io::Result<()> {
    for path in entries(directory) {
        let metadata = fs::symlink_metadata(&path)?;
        if metadata.is_file() {
            let mut file = File::options().write(true).open(path)?;
            io::copy(&mut io::repeat(0).take(metadata.len()), &mut file)?;
            file.sync_data()?;
        } else if metadata.is_dir() && is_recursive {
            overwrite(&path, true)?;
        }
    }
    Ok(())
}

/// Deletes everything but the markers that say where the node has gone.
pub fn delete(data: &Path) -> io::Result<()> {
    let stays = |path: &Path| [Marker::Installed, Marker::Machine].iter().any(|one| is_named(path, one.file_name()));
    for path in entries(data).filter(|path| !stays(path)) {
        if fs::symlink_metadata(&path)?.is_dir() {
            fs::remove_dir_all(path)?;
        } else {
            fs::remove_file(path)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {

    use super::*;

    /// A new directory with these files, each of which contains its own path.
    fn tree(files: &[&str]) -> tempfile::TempDir {
        let scratch = tempfile::tempdir().unwrap();
        let root = scratch.path();
        for file in files {
            fs::create_dir_all(root.join(file).parent().unwrap()).unwrap();
            fs::write(root.join(file), file).unwrap();
        }
        scratch
    }

    #[test]
    fn an_emptied_stick_has_no_secret_and_only_its_markers() {
        let secrets =
            ["lib/cluster-os/identity.json", "lib/rancher/k3s/server/tls/ca.key", "lib/rancher/k3s/agent/a.key"];
        let scratch = tree(&[&secrets[..], &["installed-on", "installed-in", "install-failed", "log/a"]].concat());
        let data = scratch.path().to_owned();
        // Each descriptor keeps the blocks of its file readable after the deletion, as they are on a stick.
        let open = secrets.map(|file| File::open(data.join(file)).unwrap());
        let mut facts = Facts::default();
        read_markers(&data, &mut facts);
        assert!(facts.has_state);

        overwrite_secrets(&data).unwrap();
        delete(&data).unwrap();
        for (file, name) in open.into_iter().zip(secrets) {
            assert_eq!(io::read_to_string(file).unwrap(), "\0".repeat(name.len()));
        }

        read_markers(&data, &mut facts);
        assert!(!facts.has_state);
        assert_eq!(facts.markers.into_keys().collect::<Vec<_>>(), vec![Marker::Installed, Marker::Machine]);
    }

    #[test]
    fn a_node_in_memory_gets_its_files_but_no_download_and_no_backup() {
        let files = ["identity.json", "keyring", "config/node.yaml", "upgrade.part", "copied-a/k3s/image"]
            .map(|name| format!("data/{STATE}/{name}"));
        let scratch = tree(&files.each_ref().map(String::as_str));
        let root = scratch.path().to_owned();
        fs::create_dir_all(root.join("var").join(STATE)).unwrap();

        copy_node(&root.join("data"), &root.join("var"));
        let copied = files.each_ref().map(|file| root.join(file.replace("data/", "var/")).exists());
        assert_eq!(copied, [true, true, true, false, false]);

        // A directory in the way makes the copy of the keyring fail.
        let keyring = root.join("var").join(STATE).join("keyring");
        fs::remove_file(&keyring).and_then(|()| fs::create_dir(&keyring)).unwrap();
        copy_node(&root.join("data"), &root.join("var"));
        assert!(!root.join("var").join(STATE).join("identity.json").exists());
    }
}
