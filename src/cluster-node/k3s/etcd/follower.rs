//! Restarts k3s when gossip shows a restore that this node has to follow.

use log::{info, warn};

use super::state::{is_converging, runs_etcd, store_history, view};
use crate::installation::enabled_role;
use k3s_policy::restore::{Epoch, History};
use network::report::Document;
use node::{Host, supervisor};

/// Restarts k3s when a restore needs that. `node-agent start` calls it with each report.
#[derive(Default)]
pub struct Follower {
    /// The restore for which k3s was restarted.
    interrupted: Option<Epoch>,
}

impl Follower {
    /// Acts on the servers in `document`, and returns the warning for the status.
    pub fn follow(&mut self, host: &Host, document: &Document) -> Option<String> {
        let paths = &host.paths;
        let knows_of_restore = paths.k3s_restore().exists()
            || paths.k3s_etcd().exists()
            || document.peers.iter().any(|peer| peer.etcd.is_some());
        // The usual case: the cluster was never restored, so no further file needs to be read.
        if !knows_of_restore {
            self.interrupted = None;
            return None;
        }

        let config = host.config_or_warn()?;
        let role = enabled_role(config)?;
        let view = view(paths, Some(document)).ok()?;

        if !runs_etcd(config, role) {
            let mark = view.completed()?;
            // Restarts k3s only once for each restore, also if the history cannot be stored.
            let has_restarted = self.interrupted == Some(mark.epoch);
            if !has_restarted && restart("etcd was restored") {
                self.interrupted = Some(mark.epoch);
                let paths = paths.clone();
                let history = History { current: Some(mark), ..view.history };
                node::files::writer::write(paths.k3s_etcd(), move || {
                    store_history(&paths, &history).map_err(|failure| failure.text)
                });
            }
            return None;
        }

        let pending_restore = view.interruption();
        if pending_restore.is_none() {
            self.interrupted = None;
        } else if pending_restore != self.interrupted && !is_converging(paths) && restart("etcd is being restored") {
            self.interrupted = pending_restore;
        }
        view.warning()
    }
}

/// Restarts k3s if it runs. Returns whether PID 1 has accepted that.
fn restart(why: &str) -> bool {
    match supervisor::try_restart("k3s") {
        Ok(()) => {
            info!("{why}: k3s starts again if it runs");
            true
        }
        Err(cause) => {
            warn!("unable to restart k3s, although {why}: {cause}; restart it by hand");
            false
        }
    }
}
