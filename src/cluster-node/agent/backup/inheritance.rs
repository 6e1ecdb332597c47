//! Puts the data of a removed node on this one, without displacing a file of this one.
//!
//! A volume keeps the name of its directory. All else arrives below `/data/from-NAME-ID`. From there each entry of
//! `/data` and the like goes to its usual place, if that is free. The homes do not: they may have SSH keys.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Component, Path, PathBuf};

use super::download::{self, Download};
use super::lock::Lock;
use super::restic::Restic;
use super::{mount_table, placement, sources};
use base::bail;
use base::logging::reason;
use config::Config;
use config::disks::{KEPT_DIRECTORIES, KEPT_HOMES};
use node::state::backup::{self, KEPT, Settings};
use node::{Paths, files};
use sys::file::rename;
use upkeep::backup::{line, volume};
use upkeep::copies::adoption::{self, Adoption};

pub(crate) struct Wanted<'a> {
    pub adoption: &'a Adoption,
    /// The directory on the removed node.
    pub path: &'a str,
    /// Whether its PersistentVolume is of no node. No pod here can have used a directory of its name then.
    pub is_stranded: bool,
}

/// Fetches one directory from the copy that `settings` name, and returns its path on this node.
pub(crate) fn fetch(
    paths: &Paths,
    config: &Config,
    settings: &Settings,
    lock: &Lock,
    wanted: &Wanted,
) -> base::Result<String> {
    let target = target(paths, config, wanted)?;
    let place = backup::unrooted(paths, &target).to_string_lossy().into_owned();
    let failed = |error| format!("{place}: {}", reason(&error));
    sources::require_disk(paths, config, &target)?;

    // Only an earlier move can have put files into the removed node's own directory, and an app may have written to
    // them since. The files of a stranded volume are those of a rehearsal, and are set aside.
    let is_volume = volume::claim(wanted.path).is_some() && wanted.is_stranded;
    if !is_volume && placement::has_any_file(&target).map_err(failed)? {
        return Ok(place);
    }

    let restic = Restic::new(paths, settings, Some(lock))?;
    let all = restic.snapshots()?;
    let line = line::last_written(&all).ok_or("its copy is empty")?;
    let snapshot = adoption::state_of(&line, wanted.path, wanted.adoption.has_last_copy).ok_or("its copy lacks it")?;

    let fetched = placement::fetched(&target, snapshot);
    Download { snapshot, inner: "", fetched: &fetched, target: &target }.perform(&restic, lock, None)?;
    if download::is_cut(snapshot, &fetched) {
        bail!("its copy lacks parts of files; 'node-agent restore --volume' with --from and --at takes another state");
    }
    placement::replace(&fetched, Path::new(""), &target).map_err(failed)?;
    Ok(place)
}

fn target(paths: &Paths, config: &Config, Wanted { adoption, path, is_stranded }: &Wanted) -> base::Result<PathBuf> {
    let inner = Path::new(path.trim_start_matches('/'));
    if !inner.components().all(|part| matches!(part, Component::Normal(_))) {
        bail!("its path leads out of its directory");
    }

    let volumes = paths.resolve(Path::new(backup::volume_directory(config)));
    let usual = volumes.join(inner.file_name().unwrap_or_default());
    // A new node with the same name may have begun the volume anew.
    if volume::claim(path).is_some() && (*is_stranded || !placement::has_any_file(&usual).unwrap_or(true)) {
        return Ok(usual);
    }

    // A node without `/data` saves each directory among its volumes.
    let home = if paths.resolve(Path::new(KEPT)).is_dir() { kept_place(paths, "/data") } else { volumes };
    // A directory that ends like `KEPT` would be merged, and not renamed in one step.
    let inner = if *path == KEPT { Path::new("kept") } else { inner };
    Ok(home.join(adoption.directory_name()).join(inner))
}

/// Where the files of a kept directory are. Its path below [`KEPT`] allows a rename into another one, unless a disk is
/// mounted on it.
fn kept_place(paths: &Paths, directory: &str) -> PathBuf {
    let usual = paths.resolve(Path::new(directory));
    let stored = paths.resolve(Path::new(&format!("{KEPT}{directory}")));
    if stored.is_dir() && mount_table::device(&usual) == mount_table::device(&stored) { stored } else { usual }
}

/// Moves the entries of the kept directories to their usual places. Returns the place on this node for each directory
/// of the removed one, where the longest match counts.
pub(crate) fn settle(paths: &Paths, arrived: &BTreeMap<String, String>) -> BTreeMap<String, String> {
    let mut places = BTreeMap::new();
    let Some(kept) = arrived.get(KEPT) else { return arrived.clone() };
    let has_kept = paths.resolve(Path::new(KEPT)).is_dir();

    for directory in KEPT_DIRECTORIES.into_iter().chain(KEPT_HOMES) {
        let stored = format!("{kept}{directory}");
        let from = paths.resolve(Path::new(&stored));
        let is_directory = fs::symlink_metadata(&from).is_ok_and(|found| found.is_dir());
        if !has_kept || !is_directory || KEPT_HOMES.contains(&directory) {
            places.insert(directory.to_owned(), stored);
            continue;
        }

        places.insert(directory.to_owned(), directory.to_owned());
        let usual = kept_place(paths, directory);
        for entry in Vec::from_iter(files::entries(&from)) {
            if rename::without_replacing(&entry.path(), &usual.join(entry.file_name())).is_err() {
                let name = entry.file_name().to_string_lossy().into_owned();
                places.insert(format!("{directory}/{name}"), format!("{stored}/{name}"));
            }
        }
        // If the renames are lost, the next pass repeats them.
        drop(placement::sync(&usual));
    }

    places.extend(arrived.clone());
    places
}
