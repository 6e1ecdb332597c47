//! Mounts ext4, and runs the programs that create and check it.

use std::path::Path;
use std::process::{Command, Output, Stdio};
use std::{fs, io};

use nix::mount::{MsFlags, mount};

use base::logging::reason;

pub(crate) fn mount_ext4(device: &Path, directory: &Path, flags: MsFlags, options: &str) -> io::Result<()> {
    fs::create_dir_all(directory)?;
    Ok(mount(Some(device), directory, Some("ext4"), flags, Some(options))?)
}

/// Mounts the data partition for writing.
pub(super) fn mount_data(device: &Path, directory: &Path) -> io::Result<()> {
    mount_ext4(device, directory, MsFlags::MS_NOATIME, "errors=remount-ro")
}

/// Runs a program of the image on `path`.
pub fn tool(name: &str, arguments: &[&str], path: &Path) -> io::Result<Output> {
    let output = Command::new(Path::new("/usr/bin").join(name)).args(arguments).arg(path).stdin(Stdio::null()).output();
    output.map_err(|error| io::Error::other(format!("{name}: {}", reason(&error))))
}

/// Fails with the last error line of a program that has failed.
pub fn succeed(output: Output) -> io::Result<()> {
    if output.status.success() {
        return Ok(());
    }
    let errors = String::from_utf8_lossy(&output.stderr);
    let last = errors.lines().map(str::trim).rfind(|line| !line.is_empty());
    Err(io::Error::other(last.map_or_else(|| output.status.to_string(), str::to_owned)))
}

/// Checks an ext4 file system, and repairs what needs no decision.
pub fn check(device: &Path) -> io::Result<()> {
    let output = tool("e2fsck", &["-p"], device)?;
    // The exit statuses 1 and 2 mean that all errors are corrected.
    if matches!(output.status.code(), Some(0..4)) {
        return Ok(());
    }
    let errors = String::from_utf8_lossy(&output.stderr);
    let cause = errors.lines().find_map(|line| line.split_once("e2fsck: ")).map(|(_, cause)| cause.trim());
    Err(io::Error::other(cause.unwrap_or("it has errors").to_owned()))
}
