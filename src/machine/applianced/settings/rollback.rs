//! What a rollback depends on: the last good node.yaml, the marker of a trial, and whether the image is still on trial.

use std::io;
use std::path::Path;

use log::warn;

use super::way_back;
use base::logging::reason;
use config::NodeYaml;
use node::Paths;
use node::files::{self, Location};
use node::machine::config_state::Lock;
use node::machine::{appliance_status, last_good};
use upkeep::settings::stick;

/// Exists during a trial, so that the next boot can say that it has rolled one back.
pub const TRIAL_MARKER: &str = "/var/lib/cluster-os/config-on-trial";
/// Exists if the owner has changed a setting since the install, or since the last correction from the stick. The file
/// cannot tell that: cluster.yaml changes it, too.
pub const CHANGE_MARKER: &str = "/var/lib/cluster-os/config-changed";

/// See [`upkeep::machine_status::ApplianceStatus::may_roll_back`].
pub fn may_roll_back(paths: &Paths) -> bool {
    appliance_status::read(paths).is_some_and(|status| status.may_roll_back())
}

/// Runs in each boot once the image is good. After a trial boot, it allows node.yaml to be stored again.
pub fn end_trial_boot(paths: &Paths) -> io::Result<()> {
    let lock = Lock::take(paths)?;
    if let Err(error) = last_good::migrate(paths) {
        warn!("unable to join the two last good files of node.yaml: {}; the next boot tries again", reason(&error));
    }
    if !may_roll_back(paths) {
        return Ok(());
    }

    appliance_status::update(paths, |status| status.is_marked_good = true)?;
    let state = lock.load()?;
    if NodeYaml::parse(state.confirmed()).is_bootable() {
        keep_as_last_good(paths, state.confirmed());
    }
    // The unit `node-yaml` wakes, and searches the repair sticks that have waited.
    lock.save(&state)
}

/// Keeps a good file on the data partition.
pub fn keep_as_last_good(paths: &Paths, content: &[u8]) {
    if last_good::read(paths).is_some_and(|former| stick::differ(&former, content)) {
        // Without the marker, a correction undoes the change, but keeps the file that it replaces.
        drop(files::replace(&paths.resolve(Path::new(CHANGE_MARKER)), "", false, Location::State));
    }
    way_back::forget_replaced_key(paths, content);
    replace_last_good(paths, content);
}

/// Like [`keep_as_last_good`], for a change that is not the owner's. It keeps the cluster key.
pub fn replace_last_good(paths: &Paths, content: &[u8]) {
    if let Err(error) = last_good::write(paths, content) {
        let path = paths.last_good_node_yaml();
        // An outdated file could bring back a login that the owner has removed since.
        files::remove_or_warn(&path, "a boot with a bad node.yaml may use this outdated one");
        warn!("unable to write {}: {}; a boot with a bad node.yaml has no good one", path.display(), reason(&error));
    }
}
