//! Finds the edits in `/etc` that a reboot would forget, and stores the keys of `ssh-copy-id`.
//! [`upkeep::settings::edits`] decides.

use std::collections::BTreeSet;
use std::path::Path;
use std::{fs, io};

use log::{info, warn};
use nix::unistd::{alarm, getsid};
use zeroize::Zeroizing;

use super::activation::AUTHORIZED_KEYS;
use super::partition::{Partition, explain};
use super::rollback;
use super::units::{self, Files};
use config::{Config, NodeYaml};
use findings::Kind;
use node::machine::appliance_status;
use node::machine::config_state::{self, Lock};
use node::machine::own_units::{COPIED, IMAGE_UNITS, TABLE, TRIAL_FILE};
use node::{Failure, Paths};
use upkeep::settings::change::State;
use upkeep::settings::edits::{self, Edit};

const SETTINGS: &str = "/etc/cluster-os";
/// The directories of the files that are compared.
pub const WATCHED: [&str; 4] = ["/etc", "/etc/dropbear", SETTINGS, TABLE];
/// The copies of the image's settings, in the directory of the state.
const IMAGE_SETTINGS: &str = "image-settings";
/// A prompt, or the end of an SSH command, waits this long for the warnings.
const PROMPT_TIMEOUT_SECONDS: u32 = 10;

/// Copies the image's files, before the boot adds those of the partition.
pub fn remember_image(paths: &Paths, lock: &Lock) -> io::Result<()> {
    for (directory, copy) in [(SETTINGS, IMAGE_SETTINGS), (TABLE, IMAGE_UNITS)] {
        let image_files = units::read(&paths.resolve(Path::new(directory)))?;
        units::write(&lock.directory().join(copy), &Files::new(), &image_files)?;
    }
    Ok(())
}

fn text(paths: &Paths, path: &str) -> Zeroizing<String> {
    let bytes = Zeroizing::new(fs::read(paths.resolve(Path::new(path))).unwrap_or_default());
    Zeroizing::new(String::from_utf8_lossy(&bytes).into_owned())
}

/// Whether the copy of node.yaml in `/etc` has other settings than the applied file. PID 1's variables are applied to
/// both before the comparison, because `node-agent init` writes them into the copy.
fn is_copy_edited(paths: &Paths, state: &State) -> bool {
    let copy = Zeroizing::new(fs::read(paths.node_yaml()).unwrap_or_default());
    let variables = text(paths, "/proc/1/environ");
    *copy != state.effective() && parse_with(&copy, &variables) != parse_with(state.effective(), &variables)
}

/// The settings of a node.yaml with `variables` applied, and the number of its mistakes.
fn parse_with(content: &[u8], variables: &str) -> (Config, usize) {
    let mut file = NodeYaml::parse(content);
    drop(file.apply_environment(|name| variable(variables, name)));
    (file.config, file.mistakes.len())
}

/// The value of `name` in `variables`, which has the format of `/proc/PID/environ`.
fn variable(variables: &str, name: &str) -> Option<String> {
    let value = variables.split('\0').find_map(|entry| entry.strip_prefix(name)?.strip_prefix('='))?;
    Some(value.to_owned())
}

/// Whether `authorized_keys` has exactly the keys of the node.yaml `content`.
pub fn has_keys_of(paths: &Paths, content: &[u8]) -> bool {
    edits::has_keys_of(&NodeYaml::parse(content), &text(paths, AUTHORIZED_KEYS))
}

/// The names of the files that differ, each with whether it exists.
fn differing(found: &Files, expected: &Files) -> BTreeSet<(String, bool)> {
    let names = found.keys().chain(expected.keys()).filter(|name| found.get(*name) != expected.get(*name));
    names.map(|name| (name.to_string_lossy().into_owned(), found.contains_key(name))).collect()
}

/// A warning for each edit.
pub fn warnings(paths: &Paths, state: &State) -> Vec<String> {
    find(paths, state).iter().map(Edit::warning).collect()
}

/// Finds the edits. While the unit `node-yaml` is writing the files, a difference is no edit, so none is reported.
fn find(paths: &Paths, state: &State) -> Vec<Edit> {
    if !state.is_converged() {
        return Vec::new();
    }

    let file = NodeYaml::parse(state.effective());
    let mut found = edits::of_logins(&file, &text(paths, AUTHORIZED_KEYS), &text(paths, "/etc/shadow"));
    for edit in found.iter_mut().filter(|edit| **edit == Edit::SshKeys && state.has_shared_keys()) {
        *edit = Edit::SharedSshKeys;
    }
    if is_copy_edited(paths, state) {
        found.push(Edit::NodeYaml);
    }

    let present = |directory: &str| units::read(&paths.resolve(Path::new(directory))).unwrap_or_default();
    let saved = |name: &str| units::read(&config_state::directory(paths).join(name)).unwrap_or_default();
    let table = saved(IMAGE_UNITS).into_iter().chain(saved(COPIED)).collect();
    for (name, exists) in differing(&present(TABLE), &table).into_iter().filter(|(name, _)| name != TRIAL_FILE) {
        found.push(if exists { Edit::Unit(name) } else { Edit::RemovedUnit(name) });
    }
    let others = differing(&present(SETTINGS), &saved(IMAGE_SETTINGS)).into_iter().map(|(name, _)| name);
    found.extend(others.filter(|name| !name.starts_with("node.yaml")).map(Edit::Other));
    found
}

/// Shows the edits in the status.
pub fn publish(paths: &Paths, state: &State) {
    appliance_status::publish(paths, &Kind::Edits, find(paths, state).iter().map(Edit::finding).collect());
}

/// Warns of the edits that this login session has not been shown. It takes no lock, so a disk that hangs does not hang
/// the shell.
pub fn warn_at_prompt(paths: &Paths) {
    // SIGALRM ends the process if a file blocks, such as a FIFO or a link to a dead NFS server.
    alarm::set(PROMPT_TIMEOUT_SECONDS);

    let Ok(state) = config_state::peek(paths) else { return };
    let record = config_state::directory(paths).join("shown-edits");
    let mut warnings = warnings(paths, &state);
    // There is no warning about an appended key that the unit `node-yaml` is about to store. If the unit has given up,
    // it has published the warning, and the warning is shown.
    let about_keys = Edit::SshKeys.warning();
    let published = appliance_status::read(paths).unwrap_or_default().problems;
    let has_given_up = published.iter().any(|problem| problem.to_string() == about_keys);
    if with_appended_keys(paths, &state).is_some() && !has_given_up {
        warnings.retain(|text| *text != about_keys);
    }

    // The record begins with the id of the session. Otherwise a script's SSH command, whose stderr nobody reads, would
    // mark a warning as shown for the owner's shell.
    let session = format!("{}\n", getsid(None).map_or(0, i32::from));
    let recorded = fs::read_to_string(&record).unwrap_or_default();
    let shown = recorded.strip_prefix(&session).unwrap_or_default();
    for text in warnings.iter().filter(|text| !shown.contains(*text)) {
        warn!("{text}");
    }
    // Without the record, the next prompt repeats the warnings.
    drop(fs::write(record, session + &warnings.join("\n")));
}

/// The node.yaml with the appended keys, unless storing it would end a trial or overwrite an edit of the copy.
fn with_appended_keys(paths: &Paths, state: &State) -> Option<Zeroizing<Vec<u8>>> {
    if state.has_shared_keys() {
        return None;
    }
    let keys = text(paths, AUTHORIZED_KEYS);
    let content = Zeroizing::new(edits::with_appended_keys(state.wanted(), &keys)?);
    let is_settled = state.is_converged() && state.deadline().is_none() && !rollback::may_roll_back(paths);
    if !is_settled || is_copy_edited(paths, state) {
        return None;
    }
    // The keys are read again, because the owner may have removed one while the files were parsed.
    if keys == text(paths, AUTHORIZED_KEYS) { Some(content) } else { None }
}

/// Stores the keys that were appended to `authorized_keys`, unless the partition has another file than the applied one.
pub fn store_appended_keys(paths: &Paths, lock: &Lock, state: &mut State) {
    let Some(content) = with_appended_keys(paths, state) else { return };
    let Some(disks) = appliance_status::read(paths).and_then(|status| status.disks) else { return };
    if let Err(error) = store_unless_edited(paths, lock, &disks.config, state, &content) {
        warn!("unable to store the new keys of authorized_keys in node.yaml: {}", explain(&error));
    }
}

/// Stores `content` on the partition `device`, if that still has the applied file.
fn store_unless_edited(paths: &Paths, lock: &Lock, device: &Path, state: &mut State, content: &[u8]) -> io::Result<()> {
    let partition = Partition::open_writable(lock, device)?;
    if partition.node_yaml().content.is_ok_and(|on_partition| *on_partition == state.wanted()) {
        partition.store(content)?;
        rollback::keep_as_last_good(paths, content);
        state.stored(content);
        info!("stored the new keys of authorized_keys in node.yaml");
    }
    Ok(())
}

/// Stores the appended keys at the end of `ssh-copy-id`. Fails if a reboot would forget them.
pub fn store_keys_now(paths: &Paths) -> Result<(), Failure> {
    let lock = Lock::take(paths).map_err(config_state::failure)?;
    let mut state = lock.load().map_err(config_state::failure)?;
    store_appended_keys(paths, &lock, &mut state);
    lock.publish(paths, &state).map_err(config_state::failure)?;

    if has_keys_of(paths, state.effective()) {
        return Ok(());
    }
    if state.has_shared_keys() {
        let text = "unable to keep the key beyond a reboot: the SSH keys are those of cluster.yaml; add the key with \
                    'node-agent config edit --all'";
        return Err(Failure::failed(text));
    }

    let cause = if state.deadline().is_some() || rollback::may_roll_back(paths) {
        "a change is on trial"
    } else {
        "authorized_keys or node.yaml has an edit that cannot be stored"
    };
    let text = format!(
        "unable to keep the key beyond a reboot: {cause}; add the key to login.ssh_authorized_keys with 'node-agent \
         config edit'"
    );
    Err(Failure::failed(text))
}
