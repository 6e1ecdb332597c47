//! Reads and writes the state of the soak: the time after an unattended upgrade in which a machine repeats its checks.

use std::time::Duration;

use log::warn;
use serde::{Deserialize, Serialize};

use super::image::RunningImage;
use super::{appliance_status, upgrade_state};
use crate::files::json::JsonFile;
use crate::state::local_node;
use crate::{Host, Paths, clock};
use config::upgrade::DEFAULT_SOAK;
use findings::Finding;
use upkeep::upgrade::Version;
use upkeep::upgrade::soak::{Soak, Stage, Standing};

/// The file. The previous image reads it too, after a rollback.
pub const FILE: JsonFile<Record> =
    JsonFile::new(|paths| paths.state("upgrade-soak.json"), "the last upgrade from the channel is not watched");

/// The content of [`FILE`].
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct Record {
    /// The image, and the results of its checks.
    pub soak: Soak,
    /// The pid of the process that has installed the image; `None` if version 0.2.0, which has no soak, installed it.
    pub installer: Option<u32>,
    /// A hash of the node.yaml with which the previous image has run.
    pub node_yaml: Option<u64>,
    /// A hash of the settings, with those of cluster.yaml, at the trial boot.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub settings: Option<u64>,
    /// Why the machine cannot roll back if the image fails, and the remedy.
    pub obstacle: Option<String>,
}

impl Record {
    /// The record of an install.
    pub fn new(soak: Soak, installer: Option<u32>) -> Record {
        Record { soak, installer, node_yaml: None, settings: None, obstacle: None }
    }

    /// The finding about a failed soak, while this machine runs the image `running`.
    pub fn finding(&self, paths: &Paths, running: &Version) -> Option<Finding> {
        if !matches!(self.soak.stage, Stage::Failed { .. }) {
            return None;
        }
        self.soak_for_advice(paths).finding(
            &name_for_advice(paths),
            running,
            self.obstacle.as_deref(),
            clock::unix_time(),
        )
    }

    /// What follows from this machine's rollback.
    pub fn remedy(&self, paths: &Paths) -> String {
        self.soak_for_advice(paths).remedy(&name_for_advice(paths))
    }

    /// The soak, without a second try if the owner or a later release has blocked its version meanwhile.
    fn soak_for_advice(&self, paths: &Paths) -> Soak {
        let soak = self.soak.clone();
        if upgrade_state::ledger(paths).ledger.bars(&soak.version) { soak.barred() } else { soak }
    }

    /// Stores it, and returns whether that has worked.
    pub fn store(&self, paths: &Paths) -> bool {
        let path = FILE.path(paths);
        let written = FILE.write(paths, self);
        if let Err(error) = &written {
            warn!("unable to write {}: {error}; check the disk", path.display());
        }
        written.is_ok()
    }
}

/// The value of `upgrade.soak`. The default applies while the configuration does not load; the status reports that
/// error.
pub fn length(host: &Host) -> Duration {
    host.config_or_warn().map_or(DEFAULT_SOAK, |config| config.upgrade().soak)
}

/// The status of this machine's soak; `None` during a trial boot.
pub fn standing(host: &Host) -> Option<Standing> {
    let paths = &host.paths;
    let soak = FILE.intact(paths)?.soak;
    if appliance_status::read(paths)?.may_roll_back() {
        return None;
    }
    soak.standing(&RunningImage::read(paths)?.version, length(host), clock::unix_time())
}

/// This node's name, or a placeholder if its configuration is invalid.
fn name_for_advice(paths: &Paths) -> String {
    match Host::new(paths).config().map(local_node::name) {
        Ok(Ok(name)) => name,
        _ => "NAME".to_owned(),
    }
}
