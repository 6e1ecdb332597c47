//! What a rollback depends on: the last good node.yaml, the marker of a trial, and whether the image is still on trial.

use std::fs;
use std::io;
use std::path::PathBuf;

use log::warn;
use zeroize::Zeroizing;

use super::way_back;
use base::logging::reason;
use config::NodeYaml;
use node::Paths;
use node::files::{self, Location};
use node::machine::appliance_status;
use node::machine::config_state::Lock;
use upkeep::settings::legacy_last_good;

/// Exists during a trial, so that the next boot can say that it has rolled one back.
pub const TRIAL_MARKER: &str = "/var/lib/cluster-os/config-on-trial";

/// See [`upkeep::machine_status::ApplianceStatus::may_roll_back`].
pub fn may_roll_back(paths: &Paths) -> bool {
    appliance_status::read(paths).is_some_and(|status| status.may_roll_back())
}

/// Allows node.yaml to be stored again, after the image of a trial boot is marked good.
pub fn end_trial_boot(paths: &Paths) -> io::Result<()> {
    if !may_roll_back(paths) {
        return Ok(());
    }
    let lock = Lock::take(paths)?;
    appliance_status::update(paths, |status| status.is_marked_good = true)?;
    let state = lock.load()?;
    if NodeYaml::parse(state.confirmed()).is_bootable() {
        keep_as_last_good(paths, state.confirmed());
    }
    // The unit `node-yaml` wakes, and searches the repair sticks that have waited.
    lock.save(&state)
}

/// The path of the complete last good file. The ordinary one lacks the keys that [`legacy_last_good`] leaves out for
/// older images. The complete one exists only if there are such keys.
fn whole_last_good(paths: &Paths) -> PathBuf {
    paths.last_good_node_yaml().with_extension("whole.yaml")
}

/// The last good file; `None` if there is none, or if it cannot be read.
pub fn last_good(paths: &Paths) -> Option<Zeroizing<Vec<u8>>> {
    let reduced = files::read_bytes(&paths.last_good_node_yaml()).ok()??;
    // The complete file counts only if it matches the reduced one. An older image may have replaced the reduced file
    // since.
    let is_current = |whole: &Zeroizing<Vec<u8>>| Zeroizing::new(legacy_last_good::reduced(whole)) == reduced;
    match files::read_bytes(&whole_last_good(paths)) {
        Ok(Some(whole)) if is_current(&whole) => Some(whole),
        _ => Some(reduced),
    }
}

/// Keeps a good file on the data partition.
pub fn keep_as_last_good(paths: &Paths, content: &[u8]) {
    way_back::forget_replaced_key(paths, content);
    replace_last_good(paths, content);
}

/// Like [`keep_as_last_good`], for a file with the same cluster key.
pub fn replace_last_good(paths: &Paths, content: &[u8]) {
    if last_good(paths).is_some_and(|kept| *kept == content) {
        return;
    }

    let path = paths.last_good_node_yaml();
    let reduced = Zeroizing::new(legacy_last_good::reduced(content));
    let whole_updated = if *reduced == content {
        files::ignore_missing(fs::remove_file(whole_last_good(paths)))
    } else {
        files::replace_bytes(&whole_last_good(paths), content, true, Location::State)
    };
    if let Err(error) = whole_updated.and_then(|()| files::replace_bytes(&path, &reduced, true, Location::State)) {
        // An outdated file could bring back a login that the owner has removed since.
        files::remove_or_warn(&path, "a boot with a bad node.yaml may use this outdated one");
        warn!("unable to write {}: {}; a boot with a bad node.yaml has no good one", path.display(), reason(&error));
    }
}

#[cfg(test)]
mod tests {
    use super::{Paths, fs, keep_as_last_good, last_good};

    #[test]
    fn an_older_image_gets_the_last_good_file_without_later_keys() {
        let scratch = tempfile::tempdir().unwrap();
        let root = scratch.path().to_owned();
        let paths = Paths::new(root.clone());
        let old = "network:\n  mtu: 1400\n";
        let new = format!("{old}  proxy: a\n  no_proxy: b\nkernel_arguments: nomodeset\n");

        for content in [new.as_str(), old, new.as_str()] {
            keep_as_last_good(&paths, content.as_bytes());
            assert_eq!(fs::read_to_string(paths.last_good_node_yaml()).unwrap(), old);
            assert_eq!(*last_good(&paths).unwrap(), content.as_bytes());
        }

        fs::write(paths.last_good_node_yaml(), "# by the older image").unwrap();
        assert_eq!(*last_good(&paths).unwrap(), b"# by the older image");
    }
}
