//! Mounts the EFI system partition (ESP) while it is used, reads its files, and performs the plans of
//! [`upkeep::upgrade::esp`].

use std::fs::{self, File, OpenOptions};
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};

use log::warn;
use nix::fcntl::{PosixFadviseAdvice, posix_fadvise};
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::unistd::syncfs;

use super::payload::Payload;
use crate::firmware;
use base::logging::reason;
use node::{Paths, lock};
use upkeep::upgrade::boot_loader::BootLoader;
use upkeep::upgrade::esp::{ENTRY_DIRECTORY, EspAction, EspFacts, IMAGE_DIRECTORY};
use upkeep::upgrade::{Version, grub_menu, kernel_arguments, uki};

/// After a power cut, a leftover file may point to free clusters. Without `errors=continue`, its removal would make the
/// ESP read-only.
const MOUNT_OPTIONS: &str = "umask=077,errors=continue";

/// How much of a UKI (unified kernel image) is read to get its stub and its command line.
const UKI_START_BYTES: u64 = 1 << 20;

/// A function that plans a change for the running image.
pub(super) type Plan = fn(&EspFacts, &Version) -> Vec<EspAction>;

/// The command line of the running kernel.
pub(super) fn command_line(paths: &Paths) -> String {
    fs::read_to_string(paths.resolve(Path::new("/proc/cmdline"))).unwrap_or_default()
}

/// The ESP, for one process at a time. It is unmounted when this value is dropped.
pub(super) struct Esp {
    root: PathBuf,
    is_mounted: bool,
    /// The arguments that node.yaml has added to the running kernel.
    arguments: Vec<String>,
    _lock: File,
}

impl Esp {
    /// Mounts `device`. A directory counts as a mounted ESP, for hosts without vfat. The error names the device.
    pub fn open(paths: &Paths, device: &Path, is_writable: bool) -> base::Result<Esp> {
        Esp::lock_and_mount(paths, device, is_writable)
            .map_err(|error| format!("unable to mount the ESP {}: {}", device.display(), reason(&error)).into())
    }

    fn lock_and_mount(paths: &Paths, device: &Path, is_writable: bool) -> io::Result<Esp> {
        let root = paths.resolve(Path::new("/run/cluster-os/esp"));
        fs::create_dir_all(&root)?;
        let lock = lock::take(&root.with_extension("lock"))?;
        let arguments = kernel_arguments::added(&command_line(paths));
        if device.is_dir() {
            return Ok(Esp { root: device.to_owned(), is_mounted: false, arguments, _lock: lock });
        }
        // A killed process may have left its mount behind.
        umount2(&root, MntFlags::empty()).unwrap_or_default();
        let mut flags = MsFlags::MS_NOEXEC | MsFlags::MS_NODEV | MsFlags::MS_NOSUID | MsFlags::MS_NOATIME;
        flags.set(MsFlags::MS_RDONLY, !is_writable);
        mount(Some(device), &root, Some("vfat"), flags, Some(MOUNT_OPTIONS))?;
        Ok(Esp { root, is_mounted: true, arguments, _lock: lock })
    }

    /// Reads the boot entries, and the names of the images.
    pub fn facts(&self) -> io::Result<EspFacts> {
        let mut facts = EspFacts { arguments: self.arguments.clone(), ..EspFacts::default() };
        for (name, path) in self.files_in(ENTRY_DIRECTORY)? {
            if name.starts_with("clusteros-") {
                facts.entry_files.push((name, fs::read(path)?));
            }
        }

        facts.image_files = self.files_in(IMAGE_DIRECTORY)?.into_iter().map(|(name, _)| name).collect();
        let script = fs::read_to_string(self.image_path("grub.cfg"));
        facts.has_old_script = script.is_ok_and(|script| grub_menu::is_old_script(&script));

        facts.command_lines = facts.image_files.iter().filter_map(|name| self.built_in_command_line(name)).collect();
        Ok(facts)
    }

    /// The names and the paths of the files in a directory of the ESP.
    fn files_in(&self, directory: &str) -> io::Result<Vec<(String, PathBuf)>> {
        let all = fs::read_dir(self.root.join(directory))?.collect::<io::Result<Vec<_>>>()?;
        let files = all.into_iter().filter(|file| !file.path().is_dir());
        Ok(files.filter_map(|file| Some((file.file_name().into_string().ok()?, file.path()))).collect())
    }

    /// The version of a UKI, and the command line that is built into it.
    fn built_in_command_line(&self, name: &str) -> Option<(Version, String)> {
        let version = BootLoader::SystemdBoot.version_of_image_file(name)?;
        let mut start = Vec::new();
        File::open(self.image_path(name)).ok()?.take(UKI_START_BYTES).read_to_end(&mut start).ok()?;
        Some((version, uki::command_line(&start)?))
    }

    /// The path of a file of an image.
    pub fn image_path(&self, name: &str) -> PathBuf {
        self.root.join(IMAGE_DIRECTORY).join(name)
    }

    /// The program that UEFI starts.
    pub fn uefi_loader(&self) -> io::Result<Vec<u8>> {
        fs::read(self.root.join(firmware::LOADER.trim_start_matches('\\').replace('\\', "/")))
    }

    /// Makes and performs the plans in turn, each from the files that the one before has left.
    pub fn change(&self, running: &Version, plans: &[Plan]) -> io::Result<()> {
        for plan in plans {
            let actions = plan(&self.facts()?, running);
            self.perform(&actions, None)?;
        }
        Ok(())
    }

    /// Performs a plan. Only an install's plan needs `payload`.
    pub fn perform(&self, plan: &[EspAction], payload: Option<&Payload<'_>>) -> io::Result<()> {
        let payload = || payload.ok_or(io::ErrorKind::InvalidInput);
        // syncfs reports only the write errors since this open.
        let root = File::open(&self.root)?;
        let mut unlinked = Vec::new();

        for action in plan {
            match action {
                EspAction::Unlink(path) => {
                    unlinked.push(File::open(self.root.join(path))?);
                    fs::remove_file(self.root.join(path))?;
                }
                EspAction::FreeUnlinked => unlinked.clear(),
                EspAction::WriteImage(path, part) => {
                    payload()?.write(*part, &File::create_new(self.root.join(path))?)?
                }
                EspAction::VerifyImage(path, part) => {
                    let copy = File::open(self.root.join(path))?;
                    posix_fadvise(&copy, 0, 0, PosixFadviseAdvice::POSIX_FADV_DONTNEED)?;
                    payload()?.verify(*part, &copy)?;
                }
                EspAction::CreateEntry(path) => File::create_new(self.root.join(path))?.write_all(b"\n")?,
                EspAction::FillEntry(path, text) => {
                    OpenOptions::new().write(true).open(self.root.join(path))?.write_all(text.as_bytes())?;
                }
                EspAction::StoreBaseline => payload()?.image.store_baseline(),
                EspAction::Sync => {
                    syncfs(&root)?;
                    // On vfat, only fsync flushes the write cache of the disk.
                    root.sync_all()?;
                }
            }
        }
        Ok(())
    }
}

impl Drop for Esp {
    fn drop(&mut self) {
        if self.is_mounted
            && let Err(error) = umount2(&self.root, MntFlags::empty())
        {
            warn!("unable to unmount {}: {error}; it stays mounted", self.root.display());
        }
    }
}
