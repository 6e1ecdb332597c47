//! The binaries of k3s on the data partition, each named by its checksum, and the link that makes one the program `k3s`.

use std::collections::BTreeSet;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Read, Write};
use std::os::unix::fs::{FileExt, OpenOptionsExt, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use nix::sys::statvfs::statvfs;
use sha2::{Digest, Sha256};

use crate::subprocess;
use base::logging::reason;
use config::k3s_binary::Checksum;
use k3s_policy::version::Version;
use node::files::{self, Location};
use node::http::Stream;
use node::{Paths, run};
use upkeep::k3s_binary::{ARCHITECTURE, Fault, program};

/// The store is outside of `/var/lib/cluster-os`, which a machine with a failing disk copies to memory.
const DIRECTORY: &str = "/var/lib/cluster-os-k3s";
/// The binary that is being received.
const INCOMING: &str = "incoming";
/// The file with the checksum of the binary that was last selected.
const LAST_SELECTED: &str = "selected";
/// The program `k3s`, which is in memory.
const PROGRAM: &str = "/usr/bin/k3s";
/// The directory into which each version of k3s unpacks itself.
const UNPACKED: &str = "/var/lib/rancher/k3s/data";

/// The space that a fetch leaves free, so that the node and the running k3s can still write.
const RESERVE_BYTES: u64 = 64 << 20;
/// Timeout for `k3s --version` on a slow and busy machine.
const VERSION_TIMEOUT: Duration = Duration::from_secs(120);

#[derive(Clone)]
pub(super) struct Store {
    directory: PathBuf,
    program: PathBuf,
    unpacked: PathBuf,
}

impl Store {
    pub fn new(paths: &Paths) -> Store {
        let [directory, program, unpacked] = [DIRECTORY, PROGRAM, UNPACKED].map(|path| paths.resolve(Path::new(path)));
        Store { directory, program, unpacked }
    }

    pub fn path(&self, binary: Checksum) -> PathBuf {
        self.directory.join(binary.to_string())
    }

    pub fn list(&self) -> BTreeSet<Checksum> {
        checksums_in(&self.directory).collect()
    }

    pub fn has_program(&self) -> bool {
        self.program.exists()
    }

    /// The stored binary that is the program `k3s`.
    pub fn selected(&self) -> Option<Checksum> {
        let binary = linked(&self.program)?;
        if self.has_program() { Some(binary) } else { None }
    }

    /// Whether the image has a k3s of its own.
    pub fn has_built_in(&self) -> bool {
        let is_in_place = self.has_program() && self.selected().is_none();
        is_in_place || self.file(None).exists()
    }

    /// The checksum of the program `k3s`, if that is the image's own.
    pub fn built_in(&self) -> Option<Checksum> {
        let file = File::open(&self.program).ok()?;
        if self.selected().is_some() {
            return None;
        }
        checksum_of(file).ok()
    }

    /// The binary that was last selected, perhaps in an earlier boot.
    pub fn last_selected(&self) -> Option<Checksum> {
        Checksum::parse(&fs::read_to_string(self.directory.join(LAST_SELECTED)).ok()?)
    }

    /// The file of a stored binary. `None` stands for the k3s of the image, once a link has replaced it.
    fn file(&self, binary: Option<Checksum>) -> PathBuf {
        binary.map_or_else(|| self.program.with_extension("image"), |binary| self.path(binary))
    }

    /// The version of a stored binary, or of the image's.
    pub fn version(&self, binary: Option<Checksum>) -> Result<Version, Fault> {
        version(&self.file(binary))
    }

    /// The version of the program `k3s`.
    pub fn running_version(&self) -> Option<Version> {
        version(&self.program).ok()
    }

    /// Records a stored binary, or the image's, for later boots.
    pub fn record(&self, binary: Option<Checksum>) -> io::Result<()> {
        let file = self.directory.join(LAST_SELECTED);
        match binary {
            _ if self.last_selected() == binary => Ok(()),
            Some(binary) => files::replace(&file, &binary.to_string(), false, Location::State),
            None => {
                fs::remove_file(file)?;
                File::open(&self.directory)?.sync_all()
            }
        }
    }

    /// Makes a stored binary, or the image's, the program `k3s`, in one step.
    pub fn link(&self, binary: Option<Checksum>) -> io::Result<()> {
        let of_image = self.file(None);
        let Some(binary) = binary else { return fs::rename(of_image, &self.program) };
        if self.has_program() && self.selected().is_none() && !of_image.exists() {
            fs::hard_link(&self.program, of_image)?;
        }

        let new = self.program.with_extension("new");
        // If a leftover stays, `symlink` fails.
        drop(fs::remove_file(&new));
        symlink(self.path(binary), &new)?;
        fs::rename(new, &self.program)
    }

    /// Removes what a power cut has left, and `binary` if the disk has damaged it.
    pub fn remove_damaged(&self, binary: Option<Checksum>) {
        // If a leftover stays, the next fetch fails to create the file, and reports that.
        drop(fs::remove_file(self.directory.join(INCOMING)));

        let Some(binary) = binary else { return };
        let path = self.path(binary);
        let Ok(file) = File::open(&path) else { return };
        if checksum_of(file) != Ok(binary)
            && let Err(error) = fs::remove_file(&path)
        {
            log::warn!("unable to remove the damaged {}: {}; check the disk", path.display(), reason(&error));
        }
    }

    /// Removes the unpacked directories of all but the last two versions of k3s; k3s itself never removes them. Call
    /// this only while no pod runs, since the shim of a pod executes runc from the directory of the version that has
    /// started the pod.
    pub fn remove_unpacked(&self) {
        let Some(current) = linked(&self.unpacked.join("current")) else { return };
        let previous = linked(&self.unpacked.join("previous"));
        for old in checksums_in(&self.unpacked).filter(|found| *found != current && Some(*found) != previous) {
            // The directory is renamed first: k3s would take a half-removed directory with the checksum as its name for
            // complete.
            let from = self.unpacked.join(old.to_string());
            let to = self.unpacked.join("removed");
            // A failure only wastes space until a later call.
            drop(fs::remove_dir_all(&to));
            if fs::rename(from, &to).is_ok() {
                drop(fs::remove_dir_all(to));
            }
        }
    }

    /// Stores the content of `stream` if it is `wanted`, and a k3s that runs here. Returns its version.
    pub fn receive(&self, stream: Stream, wanted: Checksum) -> Result<Version, Fault> {
        let incoming = self.directory.join(INCOMING);
        let stored = self.receive_into(&incoming, stream, wanted);
        // Only a failed fetch leaves this file, and the next start of the unit removes it, too.
        drop(fs::remove_file(incoming));
        stored
    }

    /// Writes and verifies the file `incoming`, and then names it by its checksum.
    fn receive_into(&self, incoming: &Path, stream: Stream, wanted: Checksum) -> Result<Version, Fault> {
        self.write(incoming, stream, wanted)?;
        let version = version(incoming)?;

        let unwritable = |error: io::Error| self.unwritable(&error);
        fs::rename(incoming, self.path(wanted)).map_err(unwritable)?;
        File::open(&self.directory).and_then(|directory| directory.sync_all()).map_err(unwritable)?;
        Ok(version)
    }

    fn write(&self, path: &Path, mut stream: Stream, wanted: Checksum) -> Result<(), Fault> {
        let unwritable = |error: io::Error| self.unwritable(&error);
        files::create_parent(path, Location::State).map_err(unwritable)?;
        self.require_space(stream.total.unwrap_or_default())?;

        let mut options = OpenOptions::new();
        let mut file = options.read(true).write(true).create_new(true).mode(0o755).open(path).map_err(unwritable)?;
        let found = copy(&mut *stream.read, &mut |chunk| {
            self.require_space(chunk.len() as u64)?;
            file.write_all(chunk).map_err(unwritable)
        })?;
        if found != wanted {
            return Err(Fault::WrongContent(found));
        }

        let mut header = [0; program::HEADER_BYTES];
        file.read_at(&mut header, 0).map_err(unwritable)?;
        file.sync_all().map_err(unwritable)?;
        match program::obstacle(&header, ARCHITECTURE) {
            Some(cause) => Err(Fault::Unusable(cause)),
            None => Ok(()),
        }
    }

    /// Fails unless the disk has room for `bytes` and the reserve.
    fn require_space(&self, bytes: u64) -> Result<(), Fault> {
        let free = statvfs(&self.directory).map_or(u64::MAX, |it| it.blocks_available() * it.fragment_size());
        if free >= bytes + RESERVE_BYTES {
            return Ok(());
        }

        let lack = (bytes + RESERVE_BYTES - free).div_ceil(1 << 20);
        Err(Fault::Unwritable(format!("/var lacks {lack} MB for it; delete files there, or enlarge the disk")))
    }

    pub fn unwritable(&self, error: &io::Error) -> Fault {
        Fault::Unwritable(format!(
            "{}: {}; check the space in /var, and the disk",
            self.directory.display(),
            reason(error)
        ))
    }
}

/// The entries of a directory whose names are checksums.
fn checksums_in(directory: &Path) -> impl Iterator<Item = Checksum> {
    files::entries(directory).filter_map(|entry| Checksum::parse(entry.file_name().to_str()?))
}

/// The checksum by which the target of a link is named.
fn linked(link: &Path) -> Option<Checksum> {
    Checksum::parse(fs::read_link(link).ok()?.file_name()?.to_str()?)
}

fn checksum_of(mut file: File) -> Result<Checksum, Fault> {
    copy(&mut |buffer| file.read(buffer).map_err(|error| reason(&error).into()), &mut |_| Ok(()))
}

/// Passes all that `read` returns to `write`. Returns its checksum.
fn copy(
    read: &mut dyn FnMut(&mut [u8]) -> base::Result<usize>,
    write: &mut dyn FnMut(&[u8]) -> Result<(), Fault>,
) -> Result<Checksum, Fault> {
    let mut sum = Sha256::new();
    let mut buffer = vec![0; 1 << 16];
    loop {
        let count = read(&mut buffer).map_err(|error| Fault::Unavailable(error.into()))?;
        let Some(chunk) = buffer.get(..count).filter(|chunk| !chunk.is_empty()) else {
            return Ok(Checksum(sum.finalize().into()));
        };
        sum.update(chunk);
        write(chunk)?;
    }
}

/// Executes a verified binary, to see that it is a k3s.
pub(super) fn version(binary: &Path) -> Result<Version, Fault> {
    let mut command = Command::new(binary);
    subprocess::prepare_environment(command.arg("--version"));
    match run::output(&mut command, "", Instant::now() + VERSION_TIMEOUT) {
        Ok(Some(output)) => Version::parse(&output.out)
            .ok_or_else(|| Fault::Unusable(format!("--version prints no version of k3s ({})", output.status))),
        Ok(None) => Err(Fault::Unusable("--version does not end".to_owned())),
        Err(error) => Err(Fault::Unusable(format!("it cannot be executed: {}", reason(&error)))),
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::symlink;

    use super::{Checksum, Digest, Fault, Paths, Sha256, Store, Stream, checksums_in};

    #[test]
    fn a_refused_binary_leaves_no_file() {
        let scratch = tempfile::tempdir().unwrap();
        let root = scratch.path().to_owned();
        let store = Store::new(&Paths::new(root.clone()));
        let page = Checksum(Sha256::digest("<html>").into());
        // Receives a stream whose first read returns the page, and whose second read returns `end`.
        let fault = |wanted, total, end: base::Result<usize>| {
            let mut results = [Ok(6), end].into_iter();
            let read = Box::new(move |buffer: &mut [u8]| {
                buffer[..6].copy_from_slice(b"<html>");
                results.next().unwrap()
            });
            let fault = store.receive(Stream { total, read }, wanted).unwrap_err();
            assert_eq!(fs::read_dir(&store.directory).unwrap().count(), 0);
            fault
        };

        assert_eq!(fault(Checksum([0; 32]), None, Ok(0)), Fault::WrongContent(page));
        assert_eq!(fault(page, None, Err("cut".into())), Fault::Unavailable("cut".into()));
        let found = fault(page, None, Ok(0));
        assert!(matches!(&found, Fault::Unusable(cause) if cause.contains("no program")), "{found:?}");
        let found = fault(page, Some(1 << 60), Ok(0));
        assert!(matches!(&found, Fault::Unwritable(cause) if cause.contains("/var lacks")), "{found:?}");
    }

    #[test]
    fn only_the_last_two_unpacked_versions_stay() {
        let scratch = tempfile::tempdir().unwrap();
        let root = scratch.path().to_owned();
        let store = Store::new(&Paths::new(root.clone()));
        let path = |byte| store.unpacked.join(Checksum([byte; 32]).to_string());
        for byte in 1..=4 {
            fs::create_dir_all(path(byte).join("bin")).unwrap();
        }

        store.remove_unpacked();
        assert_eq!(checksums_in(&store.unpacked).count(), 4);

        symlink(path(2), store.unpacked.join("previous")).unwrap();
        symlink(path(3), store.unpacked.join("current")).unwrap();
        store.remove_unpacked();
        assert_eq!([1, 2, 3, 4].map(|byte| path(byte).exists()), [false, true, true, false]);
        assert_eq!(fs::read_dir(&store.unpacked).unwrap().count(), 4);
    }
}
