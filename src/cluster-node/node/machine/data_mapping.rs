//! The device-mapper devices on which `/var` and the further disks are mounted.
//!
//! Each device maps every sector to itself, and so changes nothing on the disk. A backup replaces the device's table in
//! order to take a snapshot. A mounted partition cannot be mapped, so a machine maps each partition before it mounts
//! it.

// This runs on a machine before PID 1, where a panic would end the boot.
#![cfg_attr(not(test), deny(clippy::disallowed_macros, clippy::exit, clippy::expect_used, clippy::unwrap_used))]

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::{fs, io};

use crate::files;

/// The name of the mapping of `/var`. The names of the further disks' mappings begin with this name.
pub const NAME: &str = "clusteros-data";

/// A device of the device-mapper, by its directory in sysfs.
pub struct Mapped(PathBuf);

impl Mapped {
    /// The device of this name; `None` if there is none.
    pub fn find(name: &str) -> Option<Mapped> {
        Mapped::all().find(|mapped| mapped.name() == name)
    }

    /// The mappings of `/var` and of the further disks.
    pub fn of_data() -> impl Iterator<Item = Mapped> {
        Mapped::starting_with(NAME)
    }

    /// The devices whose names begin with `prefix`.
    pub fn starting_with(prefix: &str) -> impl Iterator<Item = Mapped> {
        Mapped::all().filter(move |mapped| mapped.name().starts_with(prefix))
    }

    /// The mapping among [`Mapped::of_data`] that has this `MAJOR:MINOR`.
    pub fn with_number(number: &str) -> Option<Mapped> {
        Mapped::of_data().find(|mapped| attribute(&mapped.0, "dev").is_ok_and(|own| own == number))
    }

    fn all() -> impl Iterator<Item = Mapped> {
        files::entries("/sys/block").map(|entry| Mapped(entry.path()))
    }

    /// Its name; empty if it is gone.
    pub fn name(&self) -> String {
        attribute(&self.0, "dm/name").unwrap_or_default()
    }

    /// Its node in `/dev`.
    pub fn path(&self) -> PathBuf {
        Path::new("/dev").join(self.0.file_name().unwrap_or_default())
    }

    /// The partition below it.
    pub fn partition(&self) -> io::Result<Partition> {
        let first = files::entries(self.0.join("slaves")).next().ok_or(io::ErrorKind::NotFound)?;
        Partition::read(&first.path())
    }
}

/// A partition, as a table of the device-mapper names it.
pub struct Partition {
    /// Its `MAJOR:MINOR`.
    pub number: String,
    sectors: String,
}

impl Partition {
    /// The partition with this node in `/dev`.
    pub fn of(device: &Path) -> io::Result<Partition> {
        Partition::read(&Path::new("/sys/class/block").join(device.file_name().unwrap_or_default()))
    }

    fn read(directory: &Path) -> io::Result<Partition> {
        Ok(Partition { number: attribute(directory, "dev")?, sectors: attribute(directory, "size")? })
    }

    /// The option `--table` for a target over the whole partition.
    pub fn table(&self, target: &str, arguments: &str) -> String {
        format!("--table=0 {} {target} {} {arguments}", self.sectors, self.number).trim_end().to_owned()
    }

    /// The table that maps each sector to itself.
    pub fn linear(&self) -> String {
        self.table("linear", "0")
    }
}

fn attribute(directory: &Path, name: &str) -> io::Result<String> {
    Ok(fs::read_to_string(directory.join(name))?.trim().to_owned())
}

/// Runs `dmsetup`, and returns its output. A machine has no udev.
pub fn dmsetup(arguments: &[&str]) -> io::Result<String> {
    tool("dmsetup", &[&["--noudevsync"], arguments].concat())
}

/// Runs a program of the image, and returns its stdout. If it fails, the error is the first line of its stderr.
pub fn tool(name: &str, arguments: &[&str]) -> io::Result<String> {
    let output = Command::new(Path::new("/usr/bin").join(name)).args(arguments).stdin(Stdio::null()).output()?;
    let errors = String::from_utf8_lossy(&output.stderr);
    if output.status.success() {
        Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
    } else {
        Err(io::Error::other(format!("{name}: {}", errors.lines().next().unwrap_or("it has failed"))))
    }
}
