//! Writes the SSH keys and the [`config::inherited`] values of cluster.yaml into node.yaml on the partition. So they also
//! apply where cluster.yaml is not read: in an older image, after a reset, and without the data partition.

use std::io;

use log::{info, warn};
use zeroize::Zeroizing;

use super::partition::{Partition, explain};
use super::rollback;
use config::NodeYaml;
use findings::{Finding, Kind, Severity};
use node::Paths;
use node::machine::config_state::Lock;
use node::machine::{appliance_status, last_good};
use upkeep::settings::change::State;
use upkeep::settings::difference::Difference;

/// Writes the values of cluster.yaml into node.yaml, unless it has them already. While a change or the image is on
/// trial, it stores only new SSH keys, which a rollback must not undo.
pub fn store(paths: &Paths, lock: &Lock, state: &mut State) {
    let is_on_trial = state.deadline().is_some() || rollback::may_roll_back(paths);
    let copy = |node_yaml: &[u8]| with_copies(state, node_yaml, is_on_trial);
    let Some(content) = copy(state.confirmed()) else { return };

    // The new file becomes the last good one only outside a trial. Otherwise the existing last good file, which the
    // previous image may need, gets the copies itself.
    let is_good = !is_on_trial && NodeYaml::parse(&content).is_bootable();
    let last_good = if is_good { Some(content.clone()) } else { last_good::read(paths).and_then(|it| copy(&it)) };
    match store_on_partition(paths, lock, copy) {
        Ok(()) => {
            if let Some(content) = &last_good {
                rollback::replace_last_good(paths, content);
            }
            state.stored_copies(&content);
            info!("stored the SSH keys and settings of cluster.yaml in node.yaml");
        }
        // The copies would change no value of node.yaml, so the failure needs no warning.
        Err(_) if Difference::between(state.confirmed(), &content).lines.is_empty() => {}
        Err(error) => {
            let key = "node.yaml-keeps-its-former-SSH-keys-and-settings-which-an-older-image-would-use";
            let text = format!(
                "node.yaml keeps its former SSH keys and settings, which an older image would use: {}",
                explain(&error)
            );
            let problem = Finding::from_message(Severity::Warning, Kind::Config, key, text);
            if !state.file_problems.contains(&problem) {
                warn!("{problem}");
                state.file_problems.push(problem);
            }
        }
    }
}

/// `node_yaml` with the copies that it lacks; `None` if there is nothing to store.
fn with_copies(state: &State, node_yaml: &[u8], is_on_trial: bool) -> Option<Zeroizing<Vec<u8>>> {
    if is_on_trial {
        let new_keys = state.keys().filter(|keys| keys.replacing(node_yaml).is_some())?;
        new_keys.mirrored(node_yaml).map(Zeroizing::new)
    } else {
        state.following(node_yaml).map(Zeroizing::new)
    }
}

fn store_on_partition(
    paths: &Paths,
    lock: &Lock,
    copy: impl Fn(&[u8]) -> Option<Zeroizing<Vec<u8>>>,
) -> io::Result<()> {
    let disks = appliance_status::read(paths).and_then(|status| status.disks).ok_or(io::ErrorKind::NotFound)?;
    let partition = Partition::open_writable(lock, &disks.config)?;
    let Ok(stored) = partition.node_yaml().content else { return Ok(()) };
    let Some(content) = copy(&stored) else { return Ok(()) };
    partition.store(&content)
}
