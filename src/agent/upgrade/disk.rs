//! The systems on the disk from which this machine boots: the EFI system partition, mounted only while it is used.
//!
//! The loader starts what its entries name. So an entry is written last and deleted first, and each step is on the disk
//! before the next one begins. Then the machine boots after a loss of power at any moment.

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use log::warn;
use nix::fcntl::{PosixFadviseAdvice, posix_fadvise};
use nix::mount::{MntFlags, umount2};
use nix::unistd::syncfs;
use sha2::{Digest, Sha256};

use super::super::Failure;
use super::super::paths::Paths;
use crate::say::reason;
use crate::upgrade::entry::{self, Entry};
use crate::upgrade::{Head, Version};

/// The folder of the loader's entries.
const ENTRIES: &str = "loader/entries";
/// The folder of the systems.
const SYSTEMS: &str = "EFI/clusteros";

/// The partition, which is unmounted when this is dropped.
pub(super) struct Disk {
    folder: PathBuf,
    /// One process at a time uses the partition.
    lock: Option<File>,
}

impl Disk {
    /// Mounts the partition that `/init` has named; `None` if this machine did not boot from such a disk.
    pub fn open(paths: &Paths, writable: bool) -> Result<Option<Disk>, Failure> {
        let Ok(device) = fs::read_to_string(paths.esp()) else { return Ok(None) };
        let (device, folder) = (device.trim(), paths.resolve(Path::new("/run/cluster-os/esp")));
        let mounted = (|| {
            let lock = File::create(folder.with_extension("lock"))?;
            lock.lock()?;
            fs::create_dir_all(&folder)?;
            // Left behind by a process that was killed.
            umount2(&folder, MntFlags::empty()).unwrap_or_default();
            let options = format!("{},noexec,nodev,nosuid,noatime,umask=077", if writable { "rw" } else { "ro" });
            let mount = Command::new("mount").args(["-t", "vfat", "-o", &options, device]).arg(&folder).output()?;
            if mount.status.success() {
                return Ok(lock);
            }
            let said = String::from_utf8_lossy(&mount.stderr);
            Err(io::Error::other(said.trim().lines().last().unwrap_or("mount failed").to_owned()))
        })();
        let lock = mounted.map_err(|error: io::Error| Failure {
            code: 1,
            text: format!(
                "unable to mount {device}, which has the systems of this machine: {}; nothing was changed",
                reason(&error)
            ),
        })?;
        Ok(Some(Disk { folder, lock: Some(lock) }))
    }

    /// The entries of the loader, with the names of their files. One that does not name its system was cut off by a
    /// loss of power, and the loader ignores it. It may have its length, and no content.
    fn files(&self) -> io::Result<Vec<(PathBuf, Entry)>> {
        let mut found = Vec::new();
        for file in fs::read_dir(self.folder.join(ENTRIES))? {
            let file = file?;
            if let Some(entry) = Entry::read(&file.file_name().to_string_lossy())
                && entry.is_whole(&fs::read(file.path())?)
            {
                found.push((file.path(), entry));
            }
        }
        Ok(found)
    }

    /// The entries of the loader.
    pub fn entries(&self) -> io::Result<Vec<Entry>> {
        Ok(self.files()?.into_iter().map(|(_, entry)| entry).collect())
    }

    /// Deletes what an interrupted upgrade left, and all systems but the running one and the last good one.
    pub fn clean(&self, running: &Version) -> io::Result<()> {
        let entries = self.entries()?;
        let stays = |version: &Version| entry::stays(&entries, running, version);
        for (path, entry) in self.files()? {
            if !stays(&entry.version) {
                fs::remove_file(path)?;
            }
        }
        self.sync()?;
        for file in fs::read_dir(self.folder.join(SYSTEMS))? {
            let file = file?;
            let name = file.file_name().to_string_lossy().into_owned();
            let version = name.strip_suffix(".efi").and_then(|version| version.parse().ok());
            if name.ends_with(".new") || version.is_some_and(|version| !stays(&version)) {
                fs::remove_file(file.path())?;
            }
        }
        self.sync()
    }

    /// Copies the system behind the head in `file` to the disk, compares what the disk has with the checksum, and has
    /// the loader try it at the next start.
    pub fn install(&self, file: &File, head: &Head) -> io::Result<()> {
        let path = self.folder.join(SYSTEMS).join(entry::system(&head.version));
        let draft = path.with_extension("new");
        let copied = (|| {
            let mut copy = File::create(&draft)?;
            system(file, head, |part| copy.write_all(part))?;
            copy.sync_all()?;
            // Without the pages in memory, the disk is read.
            posix_fadvise(&copy, 0, 0, PosixFadviseAdvice::POSIX_FADV_DONTNEED)?;
            drop(copy);
            system(&File::open(&draft)?, &Head { length: 0, ..head.clone() }, |_| Ok(()))?;
            fs::rename(&draft, &path)?;
            self.sync()
        })();
        if copied.is_err() {
            // Reports the first error, not one of the removal.
            drop(fs::remove_file(&draft));
        }
        copied?;
        self.write(&Entry { version: head.version.clone(), left: Some(entry::TRIES) })
    }

    /// Has the loader start `version` from now on, without counting.
    pub fn keep(&self, version: &Version) -> io::Result<()> {
        self.write(&Entry { version: version.clone(), left: None })?;
        for (path, entry) in self.files()? {
            if entry.version == *version && entry.left.is_some() {
                fs::remove_file(path)?;
            }
        }
        self.sync()
    }

    /// Writes an entry of the loader.
    fn write(&self, entry: &Entry) -> io::Result<()> {
        let mut file = File::create(self.folder.join(ENTRIES).join(entry.name()))?;
        file.write_all(entry.text().as_bytes())?;
        file.sync_all()?;
        self.sync()
    }

    /// Waits until all is on the disk.
    fn sync(&self) -> io::Result<()> {
        Ok(syncfs(File::open(&self.folder)?)?)
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        if self.lock.is_none() {
            return;
        }
        if let Err(error) = umount2(&self.folder, MntFlags::empty()) {
            warn!("unable to unmount {}: {error}; it stays mounted", self.folder.display());
        }
    }
}

/// Reads the system behind the head in `file`, and hands its parts to `take`. Fails with `InvalidData` unless size and
/// checksum are those of the head.
pub(super) fn system(file: &File, head: &Head, mut take: impl FnMut(&[u8]) -> io::Result<()>) -> io::Result<()> {
    let mut sum = Sha256::new();
    let mut part = vec![0; 1 << 20];
    let mut at = head.length as u64;
    loop {
        let count = file.read_at(&mut part, at)?;
        let Some(read) = part.get(..count).filter(|read| !read.is_empty()) else { break };
        sum.update(read);
        take(read)?;
        at += count as u64;
    }
    if at - head.length as u64 == head.size && sum.finalize().as_slice() == head.sha256 {
        return Ok(());
    }
    Err(io::Error::new(io::ErrorKind::InvalidData, "its content is not what was signed"))
}

/// Reads up to `most` bytes from the start of `file`.
pub(super) fn start(file: &File, most: usize) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    file.take(most as u64).read_to_end(&mut bytes)?;
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use std::fs::{self, File};
    use std::path::PathBuf;

    use super::{Disk, ENTRIES, SYSTEMS, start, system};
    use crate::upgrade::entry::{Entry, is_on_trial};
    use crate::upgrade::head::tests::{public, upgrade};
    use crate::upgrade::{Head, Trusted, Version};

    /// A folder in the place of the partition, with these files.
    fn disk(name: &str, files: &[&str]) -> Disk {
        let folder = std::env::temp_dir().join(format!("clusteros-init-upgrade-{}-{name}", std::process::id()));
        drop(fs::remove_dir_all(&folder));
        for part in [ENTRIES, SYSTEMS] {
            fs::create_dir_all(folder.join(part)).unwrap();
        }
        let disk = Disk { folder, lock: None };
        for file in files {
            let entry = Entry::read(file.strip_prefix(ENTRIES).unwrap_or(file).trim_start_matches('/'));
            fs::write(disk.folder.join(file), entry.map_or("content".to_owned(), |entry| entry.text())).unwrap();
        }
        disk
    }

    /// The files of both folders.
    fn files(disk: &Disk) -> Vec<String> {
        let names = |part: &str| fs::read_dir(disk.folder.join(part)).unwrap().map(|file| file.unwrap().file_name());
        let mut all: Vec<_> = [ENTRIES, SYSTEMS].iter().flat_map(|part| names(part)).collect();
        all.sort();
        all.into_iter().map(|name| name.into_string().unwrap()).collect()
    }

    fn file(disk: &Disk, bytes: &[u8]) -> (File, PathBuf) {
        let path = disk.folder.join("upgrade");
        fs::write(&path, bytes).unwrap();
        (File::open(&path).unwrap(), path)
    }

    #[test]
    fn an_upgrade_takes_the_place_of_the_oldest_system() {
        let all = ["1.conf", "2.conf", "3+0-3.conf"].map(|name| format!("{ENTRIES}/clusteros-{name}"));
        let mut all: Vec<&str> = all.iter().map(String::as_str).collect();
        let other = format!("{ENTRIES}/debian.conf");
        let systems = ["1.efi", "2.efi", "3.efi", "4.new", "5.efi"].map(|name| format!("{SYSTEMS}/{name}"));
        all.push(&other);
        all.extend(systems.iter().map(String::as_str));
        let disk = disk("clean", &all);
        let running: Version = "2".parse().unwrap();
        disk.clean(&running).unwrap();
        assert_eq!(files(&disk), ["2.efi", "clusteros-2.conf", "debian.conf"]);

        let bytes = upgrade(1, "p", "4", &[7; 3_000_000]);
        let (upgrade, _) = file(&disk, &bytes);
        let head = Head::read(&start(&upgrade, 1024).unwrap(), "p", &Trusted::read(&public(1)).unwrap()).unwrap();
        disk.install(&upgrade, &head).unwrap();
        assert_eq!(files(&disk), ["2.efi", "4.efi", "clusteros-2.conf", "clusteros-4+3.conf", "debian.conf"]);
        assert_eq!(fs::read(disk.folder.join(SYSTEMS).join("4.efi")).unwrap(), [7; 3_000_000]);
        disk.keep(&head.version).unwrap();
        assert_eq!(files(&disk), ["2.efi", "4.efi", "clusteros-2.conf", "clusteros-4.conf", "debian.conf"]);
        fs::remove_dir_all(&disk.folder).unwrap();
    }

    #[test]
    fn an_entry_that_a_loss_of_power_cut_off_does_not_count() {
        let disk = disk("cut", &[&format!("{ENTRIES}/clusteros-1.conf"), &format!("{ENTRIES}/clusteros-2+2-1.conf")]);
        for content in [&[][..], &[0; 90]] {
            fs::write(disk.folder.join(ENTRIES).join("clusteros-2.conf"), content).unwrap();
            assert!(is_on_trial(&disk.entries().unwrap(), &"2".parse().unwrap()), "{} bytes", content.len());
        }
        disk.keep(&"2".parse().unwrap()).unwrap();
        assert_eq!(files(&disk), ["clusteros-1.conf", "clusteros-2.conf"]);
        assert!(!is_on_trial(&disk.entries().unwrap(), &"2".parse().unwrap()));
        fs::remove_dir_all(&disk.folder).unwrap();
    }

    #[test]
    fn a_changed_system_is_not_installed() {
        let disk = disk("changed", &[]);
        let bytes = upgrade(1, "p", "4", b"system");
        let (good, path) = file(&disk, &bytes);
        let head = Head::read(&start(&good, 1024).unwrap(), "p", &Trusted::read(&public(1)).unwrap()).unwrap();
        assert!(system(&good, &head, |_| Ok(())).is_ok());
        for change in
            [&bytes[..bytes.len() - 1], &[&bytes[..bytes.len() - 1], b"!"].concat(), &[&bytes, &b"!"[..]].concat()]
        {
            fs::write(&path, change).unwrap();
            let changed = File::open(&path).unwrap();
            assert!(system(&changed, &head, |_| Ok(())).is_err() && disk.install(&changed, &head).is_err());
        }
        assert!(files(&disk).is_empty());
        fs::remove_dir_all(&disk.folder).unwrap();
    }
}
