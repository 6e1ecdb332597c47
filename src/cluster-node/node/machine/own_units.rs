//! Separates the owner's files in the unit table of a machine from those of the image.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs;
use std::path::Path;

use super::config_state;
use crate::{Paths, files};
use upkeep::own_units::OwnUnits;

/// The drop-in directory of the unit table.
pub const TABLE: &str = "/etc/cluster-os/units.d";
/// The file that the boot adds to the table in a trial boot.
pub const TRIAL_FILE: &str = "99-trial.toml";
/// The directory with the unit files of the partition `config`. It is in [`config_state::directory`].
pub const COPIED: &str = "copied-units";
/// The directory with the unit files of the image. It is in [`config_state::directory`].
pub const IMAGE_UNITS: &str = "image-units";

/// The units of the partition `config`, as of the last reload. Only these outlast a reboot.
pub fn lasting(paths: &Paths) -> OwnUnits {
    in_directory(&config_state::directory(paths).join(COPIED))
}

/// The units of the files in `directory`.
pub fn in_directory(directory: &Path) -> OwnUnits {
    OwnUnits::parse(tables(directory).into_values())
}

/// The units that the owner has added to the table, including edits that exist only in memory. Empty unless this node
/// is a machine.
pub fn present(paths: &Paths) -> OwnUnits {
    let state = config_state::directory(paths);
    if !state.join(IMAGE_UNITS).exists() {
        return OwnUnits::default();
    }
    let image = tables(&state.join(IMAGE_UNITS));

    let mut files = tables(&paths.resolve(Path::new(TABLE)));
    files.retain(|name, content| {
        let is_of_image = name == TRIAL_FILE || image.get(name) == Some(content);
        // A file that is also on the partition `config` is the owner's, even if the image has the same one.
        let is_on_partition = || state.join(COPIED).join(name).exists();
        !is_of_image || is_on_partition()
    });
    OwnUnits::parse(files.into_values())
}

/// The files that PID 1 would read, by their names.
fn tables(directory: &Path) -> BTreeMap<OsString, Vec<u8>> {
    let is_table = |name: &[u8]| name.ends_with(b".toml") && !name.starts_with(b".");
    files::entries(directory)
        .filter(|entry| is_table(entry.file_name().as_encoded_bytes()) && entry.path().is_file())
        .filter_map(|entry| Some((entry.file_name(), fs::read(entry.path()).ok()?)))
        .collect()
}
