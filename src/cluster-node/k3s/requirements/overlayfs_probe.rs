//! Tests whether overlayfs can be mounted in k3s's data directory. Only a mount shows that.

use std::path::Path;
use std::{fs, io};

use nix::errno::Errno;
use nix::mount::{MntFlags, MsFlags, mount, umount2};

use k3s_policy::facts::DATA_DIR;
use node::failure::is_temporary;
use node::{Failure, Paths};

/// Mounts an overlay of empty directories in the data directory, and removes it again. Returns the cause if overlayfs
/// does not work. Fails if a transient error such as ENOSPC prevented the probe: k3s would otherwise switch to another
/// snapshotter, and keep that one's images for ever.
pub fn probe(paths: &Paths) -> Result<base::Result<()>, Failure> {
    let data = paths.resolve(Path::new(DATA_DIR));
    let scratch = data.join(".trial");
    // Removes what a killed start left behind. The probe also works in a directory that stays.
    umount2(&scratch.join("merged"), MntFlags::MNT_DETACH).unwrap_or_default();
    drop(fs::remove_dir_all(&scratch));

    let tried = attempt(&scratch);
    drop(fs::remove_dir_all(&scratch));

    match tried {
        Err(error) if is_temporary(&error) => Err(Failure::internal(format!(
            "unable to try overlayfs in {}: {}; trying again",
            data.display(),
            cause(&error)
        ))),
        tried => Ok(tried.map_err(|error| cause(&error).into())),
    }
}

/// The text of the errno, without its number.
fn cause(error: &io::Error) -> String {
    match error.raw_os_error() {
        Some(number) => Errno::from_raw(number).desc().to_owned(),
        None => error.to_string(),
    }
}

/// Mounts the overlay below `scratch`, writes a file to it, and unmounts it.
fn attempt(scratch: &Path) -> io::Result<()> {
    for directory in ["lower", "upper", "work", "merged"] {
        fs::create_dir_all(scratch.join(directory))?;
    }

    let at = |directory: &str| scratch.join(directory).display().to_string();
    let options = format!("lowerdir={},upperdir={},workdir={}", at("lower"), at("upper"), at("work"));
    let merged = scratch.join("merged");
    mount(Some("overlay"), &merged, Some("overlay"), MsFlags::empty(), Some(options.as_str()))?;

    // A successful mount is not enough: some file systems refuse the first write.
    let written = fs::write(merged.join("file"), "x");
    let unmounted = umount2(&merged, MntFlags::MNT_DETACH);
    written?;
    unmounted.map_err(io::Error::from)
}
