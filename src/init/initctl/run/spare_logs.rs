//! Keeps the units' logs in the private directory, if the container cannot write to `/var/log`.

use std::fs;
use std::path::{Component, Path, PathBuf};
use std::process::Command;

use nix::unistd::{AccessFlags, access};

use crate::readers::status_document::Document;
use crate::target::Target;
use import::s6::paths;
use units::control::status::is_private_directory;

/// The variable in which `logd` gets the directory.
pub(super) const VARIABLE: &str = "LOGD_SPARE_DIRECTORY";
const NAME: &str = "logs";

/// Gives `init` a directory for the logs below `private`, if this user needs one.
pub(super) fn provide(init: &mut Command, private: &Path) {
    let existing = Path::new("/var/log/cluster-os").ancestors().find(|path| path.exists());
    let is_writable = existing.is_some_and(|path| access(path, AccessFlags::W_OK | AccessFlags::X_OK).is_ok());
    if !is_writable && fs::create_dir(private.join(NAME)).is_ok() {
        init.env(VARIABLE, private.join(NAME));
    } else {
        init.env_remove(VARIABLE);
    }
}

/// The spare directory for logs of the init `target`, if it has one.
pub(crate) fn find(target: &Target) -> Option<PathBuf> {
    let table = Document::open(target).ok()?.read().ok()?.status.table.file?;
    let private = Path::new(&table).parent()?.strip_prefix("/").ok()?;
    let is_inside = private.components().all(|part| matches!(part, Component::Normal(_)));
    let is_of_s6 = Path::new("/").join(private) == Path::new(paths::PRIVATE);
    if !is_inside || !(is_private_directory(private) || is_of_s6) {
        return None;
    }

    let path = target.root().join(private).join(NAME);
    path.is_dir().then_some(path)
}
