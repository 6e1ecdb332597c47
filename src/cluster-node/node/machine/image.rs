//! The image that this machine runs, and the manifest of an upgrade file.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;

use super::appliance_status;
use crate::Paths;
use upkeep::upgrade::Version;
use upkeep::upgrade::manifest::MAX_MANIFEST_BYTES;

/// Why a container takes no upgrade.
pub const NOT_AN_APPLIANCE: &str = "this node is not a disk appliance; replace its image instead";

pub struct RunningImage {
    pub version: Version,
    /// The OS id and the CPU architecture, as a manifest has them.
    pub product: String,
}

impl RunningImage {
    /// Parses `/etc/os-release`; `None` if it has no valid id and version.
    pub fn read(paths: &Paths) -> Option<RunningImage> {
        let text = fs::read_to_string(paths.resolve(Path::new("/etc/os-release"))).ok()?;
        let value = |name: &str| text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix('='));
        let product = format!("{} {}", value("ID")?, std::env::consts::ARCH);
        Some(RunningImage { version: value("VERSION_ID")?.parse().ok()?, product })
    }
}

/// The line `system` of the status, with the version of the running image; `None` if this is not a disk appliance.
pub fn state(paths: &Paths) -> Option<String> {
    let upgrade = appliance_status::read(paths)?.upgrade?;
    let image = RunningImage::read(paths)?;
    Some(upgrade.text(&image.version))
}

/// Reads the start of an upgrade file, which contains its manifest.
pub fn read_manifest(file: &File) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; MAX_MANIFEST_BYTES];
    let count = file.read_at(&mut bytes, 0)?;
    bytes.truncate(count);
    Ok(bytes)
}

/// The version of the image on a disk appliance, otherwise that of the programs.
pub fn version(paths: &Paths) -> String {
    let text = if paths.is_machine() {
        fs::read_to_string(paths.resolve(Path::new("/etc/os-release"))).unwrap_or_default()
    } else {
        String::new()
    };
    text.lines().find_map(|line| line.strip_prefix("VERSION_ID=")).unwrap_or(env!("CARGO_PKG_VERSION")).to_owned()
}
