//! Where the bytes of node.yaml are. On a node that is no machine, the file may be a link or a mount, and in a container
//! it is lost with the container's layer.
//!
//! A link or a mount is never written, because several nodes may share its file.

use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use log::{info, warn};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use zeroize::Zeroizing;

use crate::Paths;
use crate::files::json::JsonFile;
use crate::files::watch::FileWatch;
use crate::files::{self, Location};
use base::logging::reason;
use config::{Config, environment, forms, tree};
use findings::advice::Supervisor;

type Content = Zeroizing<Vec<u8>>;

/// The changes that a restore has made to a node.yaml that cannot be written.
pub(super) const RESTORED: JsonFile<Restored> =
    JsonFile::new(|paths| paths.state("restored-settings.json"), "only the settings of node.yaml apply").secret();

/// The sections of node.yaml in their stored form, before and after a restore.
#[derive(Deserialize, Serialize)]
pub(super) struct Restored {
    before: Map<String, Value>,
    after: Map<String, Value>,
}

/// The copy of node.yaml on a container's volume.
fn copy_path(paths: &Paths) -> PathBuf {
    paths.state("kept-node.yaml")
}

/// On a host with systemd, `/etc` lasts, and the owner turns the node off by removing the file.
fn keeps_a_copy(paths: &Paths) -> bool {
    !paths.is_machine() && paths.supervisor() == Supervisor::Init
}

/// The settings of this node, without those of the environment; `None` if it has none.
pub fn read(paths: &Paths) -> io::Result<Option<Content>> {
    let own = read_own(paths)?;
    if paths.is_machine() {
        return Ok(own);
    }
    let Some(Restored { before, after }) = RESTORED.intact(paths) else { return Ok(own) };

    let bytes = own.as_deref().map_or(&[][..], Vec::as_slice);
    match forms::edit(bytes, |sections| replay(sections, &before, &after)) {
        Ok(merged) => Ok(Some(Zeroizing::new(merged))),
        // The caller reports the syntax error.
        Err(_) => Ok(own),
    }
}

/// The owner's file, or else its copy.
fn read_own(paths: &Paths) -> io::Result<Option<Content>> {
    match files::read_bytes(&followed(&paths.node_yaml())?)? {
        None if keeps_a_copy(paths) => Ok(files::read_bytes(&copy_path(paths)).ok().flatten()),
        own => Ok(own),
    }
}

/// `path`, or the file to which it is a link.
pub fn followed(path: &Path) -> io::Result<PathBuf> {
    let link = match path.symlink_metadata() {
        Ok(found) if found.is_symlink() => found,
        _ => return Ok(path.to_owned()),
    };
    if ![0, sys::process::own_user()].contains(&link.uid()) {
        return Err(io::Error::other("it is a link that another user than root has made"));
    }

    fs::canonicalize(path).map_err(|error| match error.kind() {
        ErrorKind::NotFound => io::Error::other("it is a link to a file that does not exist"),
        _ => error,
    })
}

/// Makes the changes from `before` to `after` in `own`, except where the owner has changed a value since.
fn replay(own: &mut Map<String, Value>, before: &Map<String, Value>, after: &Map<String, Value>) {
    let none = Map::new();
    for key in after.keys().chain(before.keys().filter(|key| !after.contains_key(*key))) {
        let is_unchanged = own.get(key) == before.get(key);
        match (own.get_mut(key), after.get(key)) {
            (_, Some(value)) if is_unchanged => drop(own.insert(key.clone(), value.clone())),
            (_, None) if is_unchanged => drop(own.remove(key)),
            (Some(Value::Object(section)), Some(Value::Object(restored))) => {
                replay(section, before.get(key).and_then(Value::as_object).unwrap_or(&none), restored);
            }
            _ => {}
        }
    }
}

/// Replaces node.yaml. Fails with `ResourceBusy` if it is a link or a mount.
pub fn write(paths: &Paths, content: &[u8]) -> io::Result<()> {
    let path = paths.node_yaml();
    if path.is_symlink() {
        return Err(ErrorKind::ResourceBusy.into());
    }

    files::replace_bytes(&path, content, true, Location::Configuration)?;
    files::remove_or_warn(&RESTORED.path(paths), "a setting that you remove from node.yaml may return");
    Ok(())
}

/// Makes `content` the settings of this node, even if node.yaml cannot be written.
pub fn write_restored(paths: &Paths, content: &[u8]) -> io::Result<()> {
    let is_fixed = |error: &io::Error| {
        matches!(error.kind(), ErrorKind::ResourceBusy | ErrorKind::ReadOnlyFilesystem | ErrorKind::PermissionDenied)
    };
    match write(paths, content) {
        Err(error) if is_fixed(&error) => {}
        result => return result,
    }

    let sections = |bytes: &[u8]| match tree::sections(bytes) {
        Ok(sections) => Ok(forms::stored(sections)),
        Err(cause) => Err(io::Error::other(cause.to_string())),
    };
    let own = read_own(paths)?.unwrap_or_default();
    RESTORED.write(paths, &Restored { before: sections(&own)?, after: sections(content)? })?;
    info!("{} stays as it is; 'node-agent config show' has the restored settings", paths.node_yaml().display());
    Ok(())
}

/// Gives a new container the node.yaml of the former one, so that the owner can edit it.
pub fn bring_back(paths: &Paths) {
    let path = paths.node_yaml();
    // If the write fails, the copy still applies.
    if path.symlink_metadata().is_err()
        && let Ok(Some(content)) = read(paths)
        && write(paths, &content).is_ok()
    {
        info!("made {} from {}", path.display(), copy_path(paths).display());
    }
}

/// Copies node.yaml to the volume. The values of variables are left out, so that a new container loses them together
/// with its variables.
pub fn keep(paths: &Paths) {
    if !keeps_a_copy(paths) {
        return;
    }
    let Ok(Some(own)) = read_own(paths) else { return };
    let content = without_variables(&own);
    let path = copy_path(paths);

    let defaults = without_variables(Config::default().text().unwrap_or_default().as_bytes());
    let sections = tree::sections(&content).ok();
    if sections.as_ref().is_some_and(Map::is_empty) || sections == tree::sections(&defaults).ok() {
        return files::remove_or_warn(&path, "a new container gets former settings");
    }

    let is_current = files::read_bytes(&path).is_ok_and(|kept| kept.as_ref() == Some(&content));
    if !is_current && let Err(error) = files::replace_bytes(&path, &content, true, Location::State) {
        warn!("unable to write {}: {}; a new container misses node.yaml", path.display(), reason(&error));
    }
}

fn without_variables(content: &[u8]) -> Content {
    let is_set = |name: &str| std::env::var(name).is_ok_and(|value| !value.trim().is_empty());
    let edited = forms::edit(content, |sections| {
        for (_, key) in environment::VARIABLES.iter().filter(|(name, _)| is_set(name)) {
            tree::remove(sections, &forms::stored_key(key));
        }
    });
    Zeroizing::new(edited.unwrap_or_else(|_| content.to_vec()))
}

/// Runs [`keep`] after each change of node.yaml, for ever.
pub async fn keep_each_change(paths: Paths) {
    if !keeps_a_copy(&paths) {
        return;
    }

    let mut node_yaml = FileWatch::new(&[paths.node_yaml()]);
    loop {
        let paths = paths.clone();
        // It fails only when the runtime shuts down.
        drop(tokio::task::spawn_blocking(move || keep(&paths)).await);
        node_yaml.changed().await;
    }
}
