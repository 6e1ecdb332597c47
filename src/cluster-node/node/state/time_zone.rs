//! Reads `/etc/localtime`, and links it on a machine to the zone that node.yaml names.

use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::{fs, io};

use super::config_file;
use crate::Paths;
use config::time_zone::KEY;
use config::{Config, NodeYaml};
use findings::{Finding, Kind, Severity};
use upkeep::zone::Zone;

const LOCAL_TIME: &str = "/etc/localtime";
const DIRECTORY: &str = "/usr/share/zoneinfo";
const DEFAULT: &str = "Etc/UTC";

/// The zone of this node.
pub fn local(paths: &Paths) -> Zone {
    read(paths, Path::new(LOCAL_TIME)).unwrap_or_default()
}

fn read(paths: &Paths, file: &Path) -> Option<Zone> {
    Zone::parse(&fs::read(paths.resolve(file)).ok()?)
}

/// The file of a zone; `None` if the image has none of that name.
fn file_of(paths: &Paths, name: &str) -> Option<PathBuf> {
    let file = Path::new(DIRECTORY).join(name);
    let is_zone = read(paths, &file).is_some();
    is_zone.then_some(file)
}

/// Links the zone of `config`, or else UTC.
pub fn link(paths: &Paths, config: &Config) -> io::Result<()> {
    let link = paths.resolve(Path::new(LOCAL_TIME));
    let configured = config.time_zone().and_then(|name| file_of(paths, &name));
    let Some(file) = configured.or_else(|| file_of(paths, DEFAULT)) else { return Ok(()) };
    if fs::read_link(&link).is_ok_and(|target| target == file) {
        return Ok(());
    }

    let new = link.with_extension("new");
    // Removes the leftover of an earlier attempt. If that fails, `symlink` reports the error.
    drop(fs::remove_file(&new));
    symlink(file, &new).and_then(|()| fs::rename(new, link))
}

/// The message, with a remedy, if `config` names a zone that the image lacks.
fn unknown(paths: &Paths, config: &Config) -> Option<String> {
    let name = config.time_zone()?;
    if file_of(paths, &name).is_some() {
        return None;
    }
    Some(format!("{KEY}: this image has no zone {name}; write the name of a file in {DIRECTORY}, such as Asia/Tokyo"))
}

/// Fails with the cause and the remedy if this node.yaml changes the zone to one that the image lacks.
pub fn judge(paths: &Paths, merged_node_yaml: &[u8]) -> base::Result<()> {
    let new = NodeYaml::parse(merged_node_yaml).config;
    // A node.yaml that does not load is no error here: the change may be its repair.
    let active_zone = config_file::load(paths).ok().and_then(|active| active.time_zone());
    let is_new = active_zone != new.time_zone();
    match unknown(paths, &new) {
        Some(cause) if is_new => Err(cause.into()),
        _ => Ok(()),
    }
}

/// The warning of a machine that uses UTC because the image lacks the configured zone.
pub fn findings(paths: &Paths, config: Option<&Config>) -> Vec<Finding> {
    let Some(config) = config else { return Vec::new() };
    if !paths.is_machine() {
        return Vec::new();
    }

    let text = unknown(paths, config);
    Vec::from_iter(text.map(|text| Finding::from_message(Severity::Warning, Kind::Config, KEY, text)))
}
