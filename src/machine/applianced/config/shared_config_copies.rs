//! Writes the SSH keys and the [`config::inherited`] values of cluster.yaml into node.yaml on the partition. So they also
//! apply where cluster.yaml is not read: in an older image, after a reset, and without the data partition.

use std::io;

use log::{info, warn};
use zeroize::Zeroizing;

use super::partition::{Partition, explain};
use super::state::{self, Lock};
use appliance::config::change::State;
use config::NodeYaml;
use config::shared_config::Layer;
use findings::{Finding, Kind};
use node::Paths;
use node::machine::appliance_status;

/// Stores the copies, unless node.yaml has them, or a change or the image is on trial.
pub fn store(paths: &Paths, lock: &Lock, state: &mut State) {
    if state.deadline().is_some() || state::may_roll_back(paths) {
        return;
    }
    let (Some(content), Some(layer)) = (state.mirrored().map(Zeroizing::new), state.shared()) else { return };
    match store_on_partition(paths, lock, layer) {
        Ok(()) => {
            if NodeYaml::parse(&content).is_bootable() {
                state::keep_as_last_good(paths, &content);
            }
            // The partition may have another file than the one in force, and its problems stay.
            let problems = std::mem::take(&mut state.file_problems);
            state.stored(&content);
            state.file_problems = problems;
            info!("stored the SSH keys and settings of cluster.yaml in node.yaml");
        }
        Err(error) => {
            let text = format!(
                "node.yaml keeps its former SSH keys and settings, which an older image would use: {}",
                explain(&error)
            );
            let problem = Finding::warning(Kind::Config, text);
            if !state.file_problems.contains(&problem) {
                warn!("{problem}");
                state.file_problems.push(problem);
            }
        }
    }
}

fn store_on_partition(paths: &Paths, lock: &Lock, layer: &Layer) -> io::Result<()> {
    let disks = appliance_status::read(paths).and_then(|status| status.disks).ok_or(io::ErrorKind::NotFound)?;
    let partition = Partition::open_writable(lock, &disks.config)?;
    let mirrored = partition.node_yaml().content.ok().and_then(|stored| layer.mirrored(&stored)).map(Zeroizing::new);
    mirrored.map_or(Ok(()), |content| partition.store(&content))
}
