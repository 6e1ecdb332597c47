//! Reads and writes a FAT partition `config`, and reads a volume `cidata`.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Write as _};
use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use nix::errno::Errno;
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use zeroize::Zeroizing;

use base::logging::reason;
use config::Platform;
use node::files;
use node::machine::config_state::Lock;
use upkeep::settings::source::{self, Listed};
use upkeep::settings::store::{self, JOURNAL, Write};

/// The type and the mount options of FAT. After a power cut, a file may have clusters that are marked free. Without
/// `errors=continue`, removing that file would make the file system read-only.
const FAT: (&str, &str) = ("vfat", "umask=077,utf8,errors=continue");

/// A mounted partition. The mount is detached, so it ends with this value or with the process, and is never in the way
/// of the owner's own `mount /dev/config /mnt`.
pub struct Partition {
    root: File,
}

/// The node.yaml that a boot reads from a partition.
pub struct Stored {
    /// The content, or why there is none.
    pub content: base::Result<Zeroizing<Vec<u8>>>,
    /// A warning about a misnamed file.
    pub warning: Option<source::Misnamed>,
}

impl Partition {
    /// Mounts a partition for reading.
    pub fn open(lock: &Lock, device: &Path) -> io::Result<Partition> {
        // The kernel refuses a read-only mount of a file system that the owner has mounted writable.
        match Partition::mount(lock, device, FAT, MsFlags::MS_RDONLY) {
            Err(error) if error.kind() == ErrorKind::ResourceBusy => Partition::open_writable(lock, device),
            result => result,
        }
    }

    pub fn open_writable(lock: &Lock, device: &Path) -> io::Result<Partition> {
        Partition::mount(lock, device, FAT, MsFlags::empty())
    }

    /// Mounts the file system of a CD.
    pub fn open_iso9660(lock: &Lock, device: &Path) -> io::Result<Partition> {
        Partition::mount(lock, device, ("iso9660", "utf8"), MsFlags::MS_RDONLY)
    }

    fn mount(lock: &Lock, device: &Path, (kind, options): (&str, &str), flags: MsFlags) -> io::Result<Partition> {
        // On a machine without disks, such as one in namespaces, the partition is a directory, as the ESP is.
        if device.is_dir() {
            return Ok(Partition { root: File::open(device)? });
        }

        let point = lock.directory().join("mount");
        fs::create_dir_all(&point)?;
        let flags = flags | MsFlags::MS_NOSUID | MsFlags::MS_NODEV | MsFlags::MS_NOEXEC | MsFlags::MS_NOATIME;
        mount(Some(device), &point, Some(kind), flags, Some(options))?;
        let root = File::open(&point);
        umount2(&point, MntFlags::MNT_DETACH)?;
        Ok(Partition { root: root? })
    }

    /// The path of a file of the partition, for this process.
    pub fn path(&self, name: &str) -> PathBuf {
        PathBuf::from(format!("/proc/self/fd/{}/{name}", self.root.as_raw_fd()))
    }

    /// The content of a file; `None` if it does not exist.
    pub fn read(&self, name: &str) -> io::Result<Option<Zeroizing<Vec<u8>>>> {
        files::read_bytes(&self.path(name))
    }

    /// The files of the top directory.
    pub fn list(&self) -> Vec<Listed> {
        files::entries(self.path("")).filter_map(listed).collect()
    }

    /// The journal of an interrupted store; empty if there is none, or if it cannot be read.
    pub fn journal(&self) -> Zeroizing<Vec<u8>> {
        self.read(JOURNAL).ok().flatten().unwrap_or_default()
    }

    /// Reads the configuration.
    pub fn node_yaml(&self) -> Stored {
        if let Some(content) = store::journaled(&self.journal()) {
            return Stored { content: Ok(content.to_vec().into()), warning: None };
        }
        let files = self.list();
        let (name, warning) = source::select(&files);
        let found = match name {
            Some(name) => self.read(name),
            None => Ok(None),
        };
        let content = match found {
            Ok(Some(content)) => Ok(content),
            Ok(None) => Err("there is no node.yaml on the partition config".into()),
            Err(error) => Err(format!("unable to read {}: {}", Platform::MACHINE_FILE, reason(&error)).into()),
        };
        Stored { content, warning }
    }

    /// Replaces node.yaml.
    pub fn store(&self, content: &[u8]) -> io::Result<()> {
        self.perform(&store::writes(&self.journal(), content))
    }

    /// Performs writes, and syncs after each.
    pub fn perform(&self, writes: &[Write]) -> io::Result<()> {
        for write in writes {
            match write {
                Write::Remove(name) => match fs::remove_file(self.path(name)) {
                    Err(error) if error.kind() == ErrorKind::NotFound => continue,
                    removed => removed?,
                },
                Write::Create(name, content) => {
                    let mut file = File::create_new(self.path(name))?;
                    file.write_all(content)?;
                    file.sync_all()?;
                }
            }
            self.sync()?;
        }
        Ok(())
    }

    /// Writes all changes to the medium. On FAT only fsync flushes the cache of the device, and only syncfs writes the
    /// clusters that a removal has freed.
    pub fn sync(&self) -> io::Result<()> {
        nix::unistd::syncfs(&self.root)?;
        self.root.sync_all()
    }
}

/// The cause and the remedy for a partition that cannot be mounted or written.
pub fn explain(error: &io::Error) -> String {
    let remedy = match error.raw_os_error().map(Errno::from_raw) {
        Some(Errno::EBUSY) => "unmount it first",
        Some(Errno::ENOSPC) => "remove files from it",
        Some(Errno::EROFS | Errno::EACCES) => "remove the write protection of the disk",
        _ => "check its file system on another computer",
    };
    format!("{}; {remedy}", reason(error))
}

/// The name and the modification time of a regular file.
fn listed(entry: fs::DirEntry) -> Option<Listed> {
    let modified = entry.metadata().ok().filter(fs::Metadata::is_file)?.mtime();
    Some(Listed { name: entry.file_name().into_string().ok()?, modified })
}
