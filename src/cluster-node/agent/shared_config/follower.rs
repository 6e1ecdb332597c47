//! Takes one step of the [`Follower`], the state machine that applies cluster.yaml, on the files of this machine. A
//! step may block on the lock, the lease and the health checks.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use log::{info, warn};

use super::exchange;
use base::Time;
use findings::{Finding, Kind, Severity};
use k3s::lease;
use network::report;
use node::files::{FileStamp, stamp};
use node::machine::config_state::{self, Lock};
use node::machine::{appliance_status, shared_config};
use node::state::config_file;
use node::{Failure, Paths, clock};
use upkeep::lease::{Reason, Urgency};
use upkeep::settings::shared_config::follower::{Facts, Follower, Step};
use upkeep::settings::shared_config::history::{Cluster, History};
use upkeep::settings::shared_config::link::Link;
use upkeep::settings::shared_config::peers::Phase;
use upkeep::settings::shared_config::view::View;

/// The longest time that a command needs from taking the lease to making its change.
const STRAY_LEASE_TIMEOUT: Duration = Duration::from_secs(180);

/// The content of a file that is parsed again only after a change.
#[derive(Default)]
struct Cached<T> {
    /// The file's stamp at the last read: `None` before the first read, and `Some(None)` for a missing file.
    stamp: Option<Option<FileStamp>>,
    content: T,
}

impl<T> Cached<T> {
    fn get(&mut self, path: &Path, read: impl FnOnce() -> Result<T, Failure>) -> Result<&T, Failure> {
        let present = Some(stamp(path));
        if present != self.stamp {
            *self = Cached { stamp: present, content: read()? };
        }
        Ok(&self.content)
    }
}

impl Cached<History> {
    /// The stored versions. If their file is lost or damaged, it is written again from this cache.
    fn restored(&mut self, paths: &Paths, lock: &Lock) -> Result<&History, Failure> {
        shared_config::store_held(paths, lock);
        let present = Some(stamp(&shared_config::current_path(paths)));
        if present != self.stamp {
            let unusable = |error| shared_config::failure(paths, &error);
            let stored = shared_config::try_history(paths).map_err(unusable)?;
            if stored.head().is_none() && self.content.head().is_some() {
                shared_config::store_or_hold(paths, lock, &self.content).map_err(unusable)?;
            } else {
                *self = Cached { stamp: present, content: stored };
            }
        }
        Ok(&self.content)
    }
}

/// The state machine, and what it has last seen.
#[derive(Default)]
pub(super) struct FollowerDriver {
    pub follower: Follower,
    pub peers: BTreeMap<String, report::Peer>,
    history: Cached<History>,
    cluster: Cached<Cluster>,
    view: Option<View>,
    /// Since when this machine has had the lease for settings, without a trial.
    stray_since: Option<Time>,
}

impl FollowerDriver {
    /// The stored versions, as of the last step.
    pub(super) fn history(&self) -> &History {
        &self.history.content
    }

    /// Takes a step, and stores and publishes its results; `None` while the node has not started.
    pub(super) fn step(&mut self, paths: &Paths, name: &str) -> Result<Option<Step>, Failure> {
        let Some(peers) = exchange::verified_peers(paths) else { return Ok(None) };
        if !paths.membership().exists() {
            return Ok(None);
        }

        self.peers = peers;
        let peers = self.peers.iter().map(|(id, peer)| (id.clone(), exchange::facts(peer))).collect();
        let cluster = self.cluster.get(&paths.membership(), || shared_config::cluster(paths))?;
        let status = appliance_status::read(paths).unwrap_or_default();
        let config = if status.runs_k3s { config_file::or_warn(config_file::load(paths)) } else { None };
        let unusable = |error| shared_config::failure(paths, &error);

        let lock = Lock::take(paths).map_err(config_state::failure)?;
        let facts = Facts {
            now: clock::uptime(),
            name,
            cluster,
            peers: &peers,
            may_roll_back: status.may_roll_back(),
            k3s: config.as_ref().and_then(k3s::enabled_role),
            judge_k3s: &|merged| k3s::judge_settings(paths, merged),
        };

        let old_state = lock.load().map_err(config_state::failure)?;
        let old_history = self.history.restored(paths, &lock)?;
        let mut history = old_history.clone();
        let mut state = old_state.clone();
        let step = self.follower.step(&facts, &mut history, &mut state);

        if history != *old_history {
            shared_config::store_or_hold(paths, &lock, &history).map_err(unusable)?;
            log_change("has arrived", old_history.head(), history.head());
            log_change("is applied", old_history.in_force(), history.in_force());
        }
        if state != old_state {
            lock.publish(paths, &state).map_err(config_state::failure)?;
            log_change(
                "is on trial",
                old_state.shared_trial().map(|it| &it.link),
                state.shared_trial().map(|it| &it.link),
            );
        }

        let view = self.follower.view(&facts, &history, &state);
        self.history.content = history;
        drop(lock);

        if self.view.as_ref() != Some(&view) {
            shared_config::publish_view(paths, &view).map_err(config_state::failure)?;
            appliance_status::publish(paths, &Kind::SharedConfig, Vec::new());
            let known = self.view.as_ref().map(View::findings).unwrap_or_default();
            for finding in view.findings().iter().filter(|finding| !known.contains(finding)) {
                warn!("{finding}");
            }
            self.view = Some(view);
        }
        self.release_stray_lease(paths, clock::uptime());
        Ok(Some(step))
    }

    /// Releases a lease that no change uses. A command may have been interrupted between taking the lease and making
    /// its change.
    fn release_stray_lease(&mut self, paths: &Paths, now: Time) {
        let is_stray =
            self.follower.report().phase == Phase::Idle && lease::reasons(paths).contains(&Reason::K3sSettings);
        if !is_stray {
            self.stray_since = None;
            return;
        }

        let since = *self.stray_since.get_or_insert(now);
        if now >= since + STRAY_LEASE_TIMEOUT {
            lease::release(paths, Reason::K3sSettings);
        }
    }

    /// Performs a step that concerns only this machine and the lease.
    pub(super) fn perform(&mut self, paths: &Paths, step: Step) {
        match step {
            Step::TakeLease(reason) => {
                let config = config_file::or_warn(config_file::load(paths)).unwrap_or_default();
                self.follower.leased(lease::take(paths, &config, reason, Urgency::Owner).map(drop));
            }
            Step::ReleaseLease => {
                k3s::trial_checks::end(paths);
                lease::release(paths, Reason::Settings);
                lease::release(paths, Reason::K3sSettings);
            }
            Step::Examine(only) => self.follower.examined(health::checks::examine(paths, only.as_ref())),
            Step::Poll(_) | Step::Fetch(_) | Step::Wait(_) => {}
        }
    }

    /// Shows why a step has failed, and forgets what that step may have left half done.
    pub(super) fn fail(&mut self, paths: &Paths, failure: &Failure) {
        *self = FollowerDriver::default();
        let key = "this-machine-does-not-follow-cluster.yaml";
        let message = format!("this machine does not follow cluster.yaml: {failure}");
        appliance_status::publish(
            paths,
            &Kind::SharedConfig,
            vec![Finding::from_message(Severity::Warning, Kind::SharedConfig, key, message)],
        );
    }
}

fn log_change(what: &str, old: Option<&Link>, new: Option<&Link>) {
    if old != new
        && let Some(link) = new
    {
        info!("cluster.yaml {} {what}", link.name());
    }
}
