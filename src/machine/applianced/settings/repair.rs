//! Looks for a repair file on the partitions `config` of other disks, or for a corrected node.yaml on the stick that has
//! installed this machine, and stores it as this machine's node.yaml.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::{fs, io};

use zeroize::Zeroizing;

use super::partition::{Partition, Stored, explain};
use super::{activation, misfit, rollback, stick};
use base::logging::reason;
use base::text::printable;
use config::NodeYaml;
use findings::{Finding, Kind, Severity, key_of};
use node::machine::config_state::Lock;
use node::machine::{last_good, shared_config};
use node::state::keyring;
use node::{Paths, files};
use upkeep::settings::change::State;
use upkeep::settings::repair::{self, Machine};
use upkeep::settings::stick::{Record, accepts_correction, without_erase};
use upkeep::settings::store::Write;

/// The name under which a repair keeps the file that it replaces.
const REPLACED: &str = "before-repair.yaml";
/// Stands for the stick's node.yaml in the key of a finding.
const STICK_KEY: &str = "the-stick-s-node.yaml";

/// Repairs node.yaml on `own_device` from the first acceptable file on `others`. Returns the new node.yaml, and adds
/// what the owner should know to `problems`.
pub fn repair(
    paths: &Paths,
    lock: &Lock,
    own_device: &Path,
    others: &[PathBuf],
    problems: &mut Vec<Finding>,
) -> Option<Zeroizing<Vec<u8>>> {
    let mut warn = |key: &str, message: String| {
        problems.push(Finding::from_message(Severity::Warning, Kind::Config, key, printable(&message)));
    };

    for device in others {
        let Ok(found) = Partition::open(lock, device) else { continue };
        let mut files = repair_files(&found);
        files.extend(correction(paths, &found, &mut warn));
        drop(found);

        for File { name, origin, content } in files {
            let target = origin.target();
            let source = format!("{name} on {}", device.display());
            let subject = format!("{} on {}", if target.is_some() { &name } else { STICK_KEY }, device.display());
            let previous = Partition::open(lock, own_device).ok().and_then(|own| own.node_yaml().content.ok());
            if let Err(cause) = check(paths, previous.as_deref(), &origin, &content) {
                warn(&key_of(format!("{subject} is-not-used")), format!("{source} is not used: {cause}"));
                continue;
            }

            if let Err(error) = replace_node_yaml(lock, own_device, &content, previous.as_deref()) {
                let key = key_of(format!("unable-to-store {subject} on-the-partition-config"));
                warn(&key, format!("unable to store {source} on the partition config: {}", explain(&error)));
                continue;
            }

            rollback::keep_as_last_good(paths, &content);
            if target.is_none() {
                files::remove_or_warn(&change_marker(paths), "the next correction may need a repair file");
            }
            if let Err(error) = shared_config::repair(paths, lock, &content) {
                let key = key_of(format!("the-SSH-keys-of-cluster.yaml-still-replace-those-of {subject}"));
                let cause = reason(&error);
                warn(&key, format!("the SSH keys of cluster.yaml still replace those of {source}: /var: {cause}"));
            }

            let marked = mark_used(paths, lock, device, &name, target);
            let risk = if marked.is_ok() { "" } else { ", or each boot does that again" };
            let key = key_of(format!("{subject} has-replaced-node.yaml-of-this-machine"));
            warn(&key, format!("{source} has replaced node.yaml of this machine: take the stick out{risk}"));
            return Some(content);
        }
    }
    None
}

/// Stores `content` on the partition `device`, and keeps the `previous` file as [`REPLACED`].
fn replace_node_yaml(lock: &Lock, device: &Path, content: &[u8], previous: Option<&Vec<u8>>) -> io::Result<()> {
    let partition = Partition::open_writable(lock, device)?;
    partition.store(content)?;
    if let Some(old) = previous {
        // A full partition must not prevent the repair.
        drop(partition.perform(&[Write::Remove(REPLACED), Write::Create(REPLACED, old.clone())]));
    }
    Ok(())
}

/// Marks a file on the stick's partition `device` as used. `target` is that of its [`Origin`].
fn mark_used(paths: &Paths, lock: &Lock, device: &Path, name: &str, target: Option<&str>) -> io::Result<()> {
    let partition = Partition::open_writable(lock, device)?;
    // The stick's node.yaml is marked in any case. Otherwise it would undo the repair at the next boot.
    stick::mark_used(paths, &partition)?;
    if let Some(target) = target {
        fs::rename(partition.path(name), partition.path(&repair::used_name(target)))?;
    }
    partition.sync()
}

/// Checks a file that is to replace `stored`.
fn check(paths: &Paths, stored: Option<&Vec<u8>>, origin: &Origin, content: &[u8]) -> base::Result<()> {
    let machine = machine(paths, stored);
    let last_good = last_good::read(paths);
    let present = last_good.as_deref().or(stored).map(Vec::as_slice).unwrap_or_default();
    match origin {
        Origin::RepairFile { target } => machine.accepts(target, content)?,
        Origin::OwnStick(record) => {
            let changed = if change_marker(paths).exists() { Some(present) } else { None };
            accepts_correction(&machine, record, changed, content)?;
        }
    }

    let state = State::booted_from(present, &shared_config::history(paths));
    match misfit::find_in_repair(paths, &state, content) {
        Some(cause) => Err(cause.into()),
        None => Ok(()),
    }
}

fn change_marker(paths: &Paths) -> PathBuf {
    paths.resolve(Path::new(rollback::CHANGE_MARKER))
}

/// A file that may replace node.yaml.
struct File {
    /// What the messages call it.
    name: String,
    origin: Origin,
    content: Zeroizing<Vec<u8>>,
}

enum Origin {
    /// A repair file, with the machine in its name.
    RepairFile { target: String },
    /// The node.yaml of the stick that has installed this machine.
    OwnStick(Record),
}

impl Origin {
    fn target(&self) -> Option<&str> {
        match self {
            Origin::RepairFile { target } => Some(target),
            Origin::OwnStick(_) => None,
        }
    }
}

/// The repair files on a partition.
fn repair_files(partition: &Partition) -> Vec<File> {
    let mut found = Vec::new();
    for file in partition.list() {
        let Some(target) = repair::target(&file.name) else { continue };
        let Ok(Some(content)) = partition.read(&file.name) else { continue };
        found.push(File { name: file.name, origin: Origin::RepairFile { target }, content });
    }
    found
}

/// The node.yaml of the stick that has installed this machine, if the owner has corrected it since.
fn correction(paths: &Paths, partition: &Partition, warn: &mut impl FnMut(&str, String)) -> Option<File> {
    let Stored { content, warning } = partition.node_yaml();
    let Some(record) = stick::own_record(paths, partition) else {
        let foreign_record = stick::record(partition)?;
        if foreign_record.is_outdated(&content.ok()?) {
            let remedy = "to use it for this one, save it as repair-NAME.yaml";
            let text = "the stick's node.yaml is not used: the stick has installed another machine";
            warn("the-stick-s-node.yaml-is-not-used", format!("{text}; {remedy}"));
        }
        return None;
    };
    if let Some(misnamed) = warning {
        warn(&format!("on-the-stick-{}", misnamed.key()), format!("on the stick, {misnamed}"));
    }

    let content = content.ok().filter(|content| record.is_outdated(content))?;
    let edited = without_erase(&content).ok().flatten();
    let content = edited.map_or(content, Zeroizing::new);
    Some(File { name: "the stick's node.yaml".to_owned(), origin: Origin::OwnStick(record), content })
}

/// The names and keys of this machine, whose partition has the file `stored`.
fn machine(paths: &Paths, stored: Option<&Vec<u8>>) -> Machine {
    let mut machine = Machine::default();
    for content in last_good::read(paths).as_deref().into_iter().chain(stored) {
        machine.learn(&NodeYaml::parse(content).config);
    }
    machine.names.extend(activation::generated_name(paths));
    if let Ok(Some(keyring)) = keyring::read(&paths.keyring()) {
        machine.keys.extend(keyring.keys().map(|key| Zeroizing::new(key.to_vec())));
    }
    machine
}

/// A disk with its present medium: the name, and the kernel's sequence number.
pub type Medium = (String, String);

/// The attached media.
pub fn media() -> BTreeSet<Medium> {
    let disks = files::entries("/sys/block");
    let sequence = |disk: &fs::DirEntry| fs::read_to_string(disk.path().join("diskseq")).unwrap_or_default();
    disks.map(|disk| (disk.file_name().to_string_lossy().into_owned(), sequence(&disk))).collect()
}

/// The devices of the partitions of a medium that the GPT names `config`.
pub fn config_partitions((disk, _): &Medium) -> Vec<PathBuf> {
    let entries = files::entries(Path::new("/sys/block").join(disk));
    entries.filter(is_config_partition).map(|entry| Path::new("/dev").join(entry.file_name())).collect()
}

fn is_config_partition(entry: &fs::DirEntry) -> bool {
    let properties = fs::read_to_string(entry.path().join("uevent")).unwrap_or_default();
    properties.lines().any(|line| line == "PARTNAME=config")
}

/// Records the media that need no search. A disk is searched only when it appears: a mount at a later time could get
/// in the way of a program that partitions it.
pub fn save_searched(lock: &Lock, media: &BTreeSet<Medium>) {
    let path = lock.directory().join("searched.json");
    if let Err(error) = fs::write(&path, serde_json::to_vec(media).unwrap_or_default()) {
        log::warn!("unable to write {}: {}; the disks are searched again", path.display(), reason(&error));
    }
}

/// The media of the last [`save_searched`].
pub fn searched(lock: &Lock) -> BTreeSet<Medium> {
    serde_json::from_slice(&fs::read(lock.directory().join("searched.json")).unwrap_or_default()).unwrap_or_default()
}
