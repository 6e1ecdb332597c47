//! Copies the definition of a service into the directory in which it runs.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt, lchown, symlink};
use std::path::Path;

use nix::sys::stat::Mode;
use nix::sys::statvfs::{FsFlags, statvfs};
use nix::unistd::mkfifo;

use super::disk::{self, Disk, failure, refusal};
use crate::exit_code::Error;
use import::host::join;
use import::s6::paths::STATE;
use import::s6::{Definition, Files};

/// The copies of a oneshot's `up` and `down`. `s6-rc` itself creates and removes a file called `down`.
pub(super) const UP: &str = "up.execline";
pub(super) const DOWN: &str = "down.execline";

/// What `s6-rc-compile` copies of a longrun. It makes the scripts executable.
const SCRIPTS: [&str; 2] = ["run", "finish"];
const SETTINGS: [&str; 8] = [
    "notification-fd",
    "lock-fd",
    "timeout-kill",
    "flag-timeout-killpg",
    "timeout-finish",
    "max-death-tally",
    "down-signal",
    "reload-signal",
];
const DIRECTORIES: [&str; 5] = ["data", "env", "instance", "instances", "template"];

pub(super) struct Copier {
    /// A copy could not be executed. A link is executed by the rules of its target's file system.
    links_programs: bool,
}

impl Copier {
    pub fn new() -> Copier {
        Copier { links_programs: statvfs(STATE).is_ok_and(|found| found.flags().contains(FsFlags::ST_NOEXEC)) }
    }

    /// Creates the directory of a service of the database.
    pub fn compile(&self, definition: &Definition) -> Result<(), Error> {
        let service = &definition.service;
        let target = |name: &str| join(&service.directory, name);
        disk::create_directory(&service.directory)?;
        if service.is_oneshot() {
            // With this file, `s6-rc` waits until `up` has succeeded.
            disk::write(&target("notification-fd"), "3\n")?;
        }
        let Some(source) = &definition.source else { return Ok(()) };
        let files = disk::service_directory(source).map_err(refusal)?;

        // These files are written as we have read them, since s6's tools know neither CR LF nor a byte order mark.
        if service.is_oneshot() {
            for (name, copy) in [("up", UP), ("down", DOWN)] {
                if let Some(text) = files.text(name).map_err(refusal)? {
                    disk::write(&target(copy), text)?;
                }
            }
            return Ok(());
        }
        for name in SETTINGS {
            if let Some(text) = files.text(name).map_err(refusal)? {
                disk::write(&target(name), format!("{}\n", text.trim()))?;
            }
        }

        for name in SCRIPTS.into_iter().filter(|name| files.has(name)) {
            let script = join(source, name);
            self.script(&script, &target(name)).map_err(failure("copy", &script))?;
        }
        for name in DIRECTORIES.into_iter().filter(|name| files.has(name)) {
            self.tree(&join(source, name), &target(name))?;
        }
        Ok(())
    }

    fn script(&self, source: &str, target: &str) -> io::Result<()> {
        if self.links_programs && Disk.is_executable(source) {
            return symlink(source, target);
        }
        fs::copy(source, target)?;
        fs::set_permissions(target, Permissions::from_mode(0o755))
    }

    /// Copies the directory `source`, or the one that it links to, with its modes, owners and links.
    pub fn tree(&self, source: &str, target: &str) -> Result<(), Error> {
        let copied = fs::canonicalize(source).and_then(|source| self.entry(&source, Path::new(target)));
        copied.map_err(failure("copy", source))
    }

    fn entry(&self, source: &Path, target: &Path) -> io::Result<()> {
        let found = source.symlink_metadata()?;
        if found.is_symlink() {
            return symlink(source.read_link()?, target);
        }
        if found.is_file() && self.links_programs && found.mode() & 0o111 != 0 {
            return symlink(source, target);
        }

        let mut mode = found.mode();
        if found.is_dir() {
            // The supervisor writes into the copy of a read-only directory, too.
            mode |= 0o700;
            fs::create_dir(target)?;
            for entry in fs::read_dir(source)? {
                let name = entry?.file_name();
                self.entry(&source.join(&name), &target.join(&name))?;
            }
        } else if found.is_file() {
            fs::copy(source, target)?;
        } else {
            mkfifo(target, Mode::empty())?;
        }

        // Only root can keep the owner.
        drop(lchown(target, Some(found.uid()), Some(found.gid())));
        fs::set_permissions(target, Permissions::from_mode(mode))
    }
}
