//! The images and boot entries on the EFI system partition (ESP), which is mounted only while it is used.
//!
//! systemd-boot boots what its entries name. So an entry is written after its image and deleted before it, and each
//! step is synced before the next. The machine then stays bootable after a power failure at any moment.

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
use crate::logging::reason;
use crate::upgrade::boot_entry::{self, BootEntry};
use crate::upgrade::{Manifest, Version};

/// The directory of the boot entries.
const ENTRY_DIRECTORY: &str = "loader/entries";
/// The directory of the images.
const IMAGE_DIRECTORY: &str = "EFI/clusteros";

/// The mounted ESP. It is unmounted when this value is dropped.
pub(super) struct Esp {
    mount_point: PathBuf,
    /// The lock that gives one process at a time access to the ESP.
    lock: Option<File>,
}

impl Esp {
    /// Mounts the ESP that `/init` has found; `None` if this machine is not a disk appliance.
    pub fn open(paths: &Paths, writable: bool) -> Result<Option<Esp>, Failure> {
        let Ok(device) = fs::read_to_string(paths.esp()) else { return Ok(None) };
        let (device, mount_point) = (device.trim(), paths.resolve(Path::new("/run/cluster-os/esp")));
        let mounted = (|| {
            let lock = File::create(mount_point.with_extension("lock"))?;
            lock.lock()?;
            fs::create_dir_all(&mount_point)?;
            // Remove a mount that a killed process left behind.
            umount2(&mount_point, MntFlags::empty()).unwrap_or_default();
            let options = format!("{},noexec,nodev,nosuid,noatime,umask=077", if writable { "rw" } else { "ro" });
            let mount =
                Command::new("mount").args(["-t", "vfat", "-o", &options, device]).arg(&mount_point).output()?;
            if mount.status.success() {
                return Ok(lock);
            }
            let output = String::from_utf8_lossy(&mount.stderr);
            Err(io::Error::other(output.trim().lines().last().unwrap_or("mount failed").to_owned()))
        })();
        let lock = mounted.map_err(|error: io::Error| Failure {
            code: 1,
            text: format!("unable to mount the ESP {device}: {}; nothing was changed", reason(&error)),
        })?;
        Ok(Some(Esp { mount_point, lock: Some(lock) }))
    }

    /// Returns the boot entries with their paths. An entry that does not name its image was truncated by a power
    /// failure, and is skipped, as systemd-boot does. Such a file may have its full length but no content.
    fn files(&self) -> io::Result<Vec<(PathBuf, BootEntry)>> {
        let mut found = Vec::new();
        for file in fs::read_dir(self.mount_point.join(ENTRY_DIRECTORY))? {
            let file = file?;
            if let Some(entry) = BootEntry::parse(&file.file_name().to_string_lossy())
                && entry.is_complete(&fs::read(file.path())?)
            {
                found.push((file.path(), entry));
            }
        }
        Ok(found)
    }

    /// Returns the boot entries.
    pub fn entries(&self) -> io::Result<Vec<BootEntry>> {
        Ok(self.files()?.into_iter().map(|(_, entry)| entry).collect())
    }

    /// Deletes the leftovers of an interrupted upgrade, and all images except the running one and the last good one.
    pub fn clean(&self, running: &Version) -> io::Result<()> {
        let entries = self.entries()?;
        let stays = |version: &Version| boot_entry::is_retained(&entries, running, version);
        for (path, entry) in self.files()? {
            if !stays(&entry.version) {
                fs::remove_file(path)?;
            }
        }
        self.sync()?;
        for file in fs::read_dir(self.mount_point.join(IMAGE_DIRECTORY))? {
            let file = file?;
            let name = file.file_name().to_string_lossy().into_owned();
            let version = name.strip_suffix(".efi").and_then(|version| version.parse().ok());
            if name.ends_with(".new") || version.is_some_and(|version| !stays(&version)) {
                fs::remove_file(file.path())?;
            }
        }
        self.sync()
    }

    /// Copies the image after the header in `file` to the ESP, verifies the checksum of the copy, and adds a boot entry
    /// for a trial boot.
    pub fn install(&self, file: &File, head: &Manifest) -> io::Result<()> {
        let path = self.mount_point.join(IMAGE_DIRECTORY).join(boot_entry::image_file_name(&head.version));
        let temp_path = path.with_extension("new");
        let copied = (|| {
            let mut copy = File::create(&temp_path)?;
            read_verified_image(file, head, |part| copy.write_all(part))?;
            copy.sync_all()?;
            // Drop the page cache, so that the verification reads from the disk.
            posix_fadvise(&copy, 0, 0, PosixFadviseAdvice::POSIX_FADV_DONTNEED)?;
            drop(copy);
            read_verified_image(&File::open(&temp_path)?, &Manifest { length: 0, ..head.clone() }, |_| Ok(()))?;
            fs::rename(&temp_path, &path)?;
            self.sync()
        })();
        if copied.is_err() {
            // Reports the first error, not one of the removal.
            drop(fs::remove_file(&temp_path));
        }
        copied?;
        self.write(&BootEntry { version: head.version.clone(), tries_left: Some(boot_entry::BOOT_ATTEMPTS) })
    }

    /// Marks `version` good: replaces its boot entry by one without a boot counter.
    pub fn mark_good(&self, version: &Version) -> io::Result<()> {
        self.write(&BootEntry { version: version.clone(), tries_left: None })?;
        for (path, entry) in self.files()? {
            if entry.version == *version && entry.tries_left.is_some() {
                fs::remove_file(path)?;
            }
        }
        self.sync()
    }

    /// Writes and syncs a boot entry.
    fn write(&self, entry: &BootEntry) -> io::Result<()> {
        let mut file = File::create(self.mount_point.join(ENTRY_DIRECTORY).join(entry.name()))?;
        file.write_all(entry.text().as_bytes())?;
        file.sync_all()?;
        self.sync()
    }

    /// Syncs the file system of the ESP.
    fn sync(&self) -> io::Result<()> {
        Ok(syncfs(File::open(&self.mount_point)?)?)
    }
}

impl Drop for Esp {
    fn drop(&mut self) {
        if self.lock.is_none() {
            return;
        }
        if let Err(error) = umount2(&self.mount_point, MntFlags::empty()) {
            warn!("unable to unmount {}: {error}; it stays mounted", self.mount_point.display());
        }
    }
}

/// Reads the image after the header in `file`, and passes its chunks to `take`. Fails with `InvalidData` unless its
/// size and checksum match the header.
pub(super) fn read_verified_image(
    file: &File,
    head: &Manifest,
    mut take: impl FnMut(&[u8]) -> io::Result<()>,
) -> io::Result<()> {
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

/// Reads up to `max_bytes` bytes from the start of `file`.
pub(super) fn read_prefix(file: &File, max_bytes: usize) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    file.take(max_bytes as u64).read_to_end(&mut bytes)?;
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use std::fs::{self, File};
    use std::path::PathBuf;

    use super::{ENTRY_DIRECTORY, Esp, IMAGE_DIRECTORY, read_prefix, read_verified_image};
    use crate::upgrade::boot_entry::{BootEntry, is_on_trial};
    use crate::upgrade::manifest::tests::{public, upgrade};
    use crate::upgrade::{Manifest, TrustedKeys, Version};

    /// A directory that stands in for the ESP, with these files.
    fn disk(name: &str, files: &[&str]) -> Esp {
        let mount_point = std::env::temp_dir().join(format!("clusteros-init-upgrade-{}-{name}", std::process::id()));
        drop(fs::remove_dir_all(&mount_point));
        for part in [ENTRY_DIRECTORY, IMAGE_DIRECTORY] {
            fs::create_dir_all(mount_point.join(part)).unwrap();
        }
        let disk = Esp { mount_point, lock: None };
        for file in files {
            let entry = BootEntry::parse(file.strip_prefix(ENTRY_DIRECTORY).unwrap_or(file).trim_start_matches('/'));
            fs::write(disk.mount_point.join(file), entry.map_or("content".to_owned(), |entry| entry.text())).unwrap();
        }
        disk
    }

    /// The files of both directories.
    fn files(disk: &Esp) -> Vec<String> {
        let names =
            |part: &str| fs::read_dir(disk.mount_point.join(part)).unwrap().map(|file| file.unwrap().file_name());
        let mut all: Vec<_> = [ENTRY_DIRECTORY, IMAGE_DIRECTORY].iter().flat_map(|part| names(part)).collect();
        all.sort();
        all.into_iter().map(|name| name.into_string().unwrap()).collect()
    }

    fn file(disk: &Esp, bytes: &[u8]) -> (File, PathBuf) {
        let path = disk.mount_point.join("upgrade");
        fs::write(&path, bytes).unwrap();
        (File::open(&path).unwrap(), path)
    }

    #[test]
    fn an_upgrade_replaces_the_oldest_system() {
        let all = ["1.conf", "2.conf", "3+0-3.conf"].map(|name| format!("{ENTRY_DIRECTORY}/clusteros-{name}"));
        let mut all: Vec<&str> = all.iter().map(String::as_str).collect();
        let other = format!("{ENTRY_DIRECTORY}/debian.conf");
        let systems = ["1.efi", "2.efi", "3.efi", "4.new", "5.efi"].map(|name| format!("{IMAGE_DIRECTORY}/{name}"));
        all.push(&other);
        all.extend(systems.iter().map(String::as_str));
        let disk = disk("clean", &all);
        let running: Version = "2".parse().unwrap();
        disk.clean(&running).unwrap();
        assert_eq!(files(&disk), ["2.efi", "clusteros-2.conf", "debian.conf"]);

        let bytes = upgrade(1, "p", "4", &[7; 3_000_000]);
        let (upgrade, _) = file(&disk, &bytes);
        let head =
            Manifest::parse(&read_prefix(&upgrade, 1024).unwrap(), "p", &TrustedKeys::parse(&public(1)).unwrap())
                .unwrap();
        disk.install(&upgrade, &head).unwrap();
        assert_eq!(files(&disk), ["2.efi", "4.efi", "clusteros-2.conf", "clusteros-4+3.conf", "debian.conf"]);
        assert_eq!(fs::read(disk.mount_point.join(IMAGE_DIRECTORY).join("4.efi")).unwrap(), [7; 3_000_000]);
        disk.mark_good(&head.version).unwrap();
        assert_eq!(files(&disk), ["2.efi", "4.efi", "clusteros-2.conf", "clusteros-4.conf", "debian.conf"]);
        fs::remove_dir_all(&disk.mount_point).unwrap();
    }

    #[test]
    fn an_entry_that_a_loss_of_power_cut_off_does_not_count() {
        let disk = disk(
            "cut",
            &[&format!("{ENTRY_DIRECTORY}/clusteros-1.conf"), &format!("{ENTRY_DIRECTORY}/clusteros-2+2-1.conf")],
        );
        for content in [&[][..], &[0; 90]] {
            fs::write(disk.mount_point.join(ENTRY_DIRECTORY).join("clusteros-2.conf"), content).unwrap();
            assert!(is_on_trial(&disk.entries().unwrap(), &"2".parse().unwrap()), "{} bytes", content.len());
        }
        disk.mark_good(&"2".parse().unwrap()).unwrap();
        assert_eq!(files(&disk), ["clusteros-1.conf", "clusteros-2.conf"]);
        assert!(!is_on_trial(&disk.entries().unwrap(), &"2".parse().unwrap()));
        fs::remove_dir_all(&disk.mount_point).unwrap();
    }

    #[test]
    fn a_changed_system_is_not_installed() {
        let disk = disk("changed", &[]);
        let bytes = upgrade(1, "p", "4", b"system");
        let (good, path) = file(&disk, &bytes);
        let head =
            Manifest::parse(&read_prefix(&good, 1024).unwrap(), "p", &TrustedKeys::parse(&public(1)).unwrap()).unwrap();
        assert!(read_verified_image(&good, &head, |_| Ok(())).is_ok());
        for change in
            [&bytes[..bytes.len() - 1], &[&bytes[..bytes.len() - 1], b"!"].concat(), &[&bytes, &b"!"[..]].concat()]
        {
            fs::write(&path, change).unwrap();
            let changed = File::open(&path).unwrap();
            assert!(
                read_verified_image(&changed, &head, |_| Ok(())).is_err() && disk.install(&changed, &head).is_err()
            );
        }
        assert!(files(&disk).is_empty());
        fs::remove_dir_all(&disk.mount_point).unwrap();
    }
}
