//! Takes one step of the [`Follower`] on the files of this machine. It blocks, on the lock and on kubectl.

use std::cell::OnceCell;
use std::collections::BTreeMap;
use std::path::Path;

use log::{info, warn};

use super::exchange;
use appliance::config::shared_config::follower::{Facts, Follower, Step};
use appliance::config::shared_config::history::{Cluster, History};
use appliance::config::shared_config::link::Link;
use appliance::config::shared_config::view::View;
use findings::{Finding, Kind};
use node::files::{FileStamp, stamp};
use node::machine::config_state::{self, Lock};
use node::machine::{appliance_status, shared_config, upgrade_state};
use node::state::config_file;
use node::supervisor::{self, ActiveState};
use node::{Failure, Paths, clock, report};

/// The content of a file that is parsed again only after a change.
#[derive(Default)]
struct Cached<T>(Option<Option<FileStamp>>, T);

impl<T> Cached<T> {
    fn get(&mut self, path: &Path, read: impl FnOnce() -> Result<T, Failure>) -> Result<&T, Failure> {
        let present = Some(stamp(path));
        if present != self.0 {
            *self = Cached(present, read()?);
        }
        Ok(&self.1)
    }
}

/// The state machine, and what it has last seen.
#[derive(Default)]
pub(super) struct Stepper {
    pub follower: Follower,
    pub peers: BTreeMap<String, report::Peer>,
    history: Cached<History>,
    cluster: Cached<Cluster>,
    view: Option<View>,
}

impl Stepper {
    /// The stored versions, as of the last step.
    pub(super) fn history(&self) -> &History {
        &self.history.1
    }

    /// Takes a step, and stores and publishes its results; `None` while the node has not started.
    pub(super) fn step(&mut self, paths: &Paths, id: &str) -> Result<Option<Step>, Failure> {
        let Some(peers) = exchange::verified_peers(paths).filter(|_| paths.membership().exists()) else {
            return Ok(None);
        };
        self.peers = peers;
        let peers = self.peers.iter().map(|(id, peer)| (id.clone(), exchange::facts(peer))).collect();
        let cluster = self.cluster.get(&paths.membership(), || shared_config::cluster(paths))?;
        let status = appliance_status::read(paths).unwrap_or_default();
        let readiness = OnceCell::new();
        let is_k3s_ready = || *readiness.get_or_init(|| is_k3s_ready(paths));
        let unusable = |error| shared_config::failure(paths, &error);
        let read_history = || shared_config::try_history(paths).map_err(unusable);
        // kubectl may take long, and a rollback needs the lock. So a step that may ask gets its answer before that.
        if status.runs_k3s
            && config_state::peek(paths).is_ok_and(|state| self.follower.may_ask_k3s(&state, clock::since_boot()))
        {
            is_k3s_ready();
        }

        let lock = Lock::take(paths).map_err(config_state::failure)?;
        let facts = Facts {
            now: clock::since_boot(),
            id,
            cluster,
            peers: &peers,
            may_roll_back: status.may_roll_back(),
            is_upgrade_running: upgrade_state::ledger(paths).ledger.is_turn_running(clock::now()),
            is_k3s_ready: status.runs_k3s.then_some(&is_k3s_ready as &dyn Fn() -> bool),
        };
        let old_state = lock.load().map_err(config_state::failure)?;
        let old_history = self.history.get(&shared_config::history_path(paths), read_history)?;
        let (mut history, mut state) = (old_history.clone(), old_state.clone());
        let step = self.follower.step(&facts, &mut history, &mut state);
        if history != *old_history {
            shared_config::store(paths, &lock, &history).map_err(unusable)?;
            log_change("has arrived", old_history.head(), history.head());
            log_change("is in force", old_history.in_force(), history.in_force());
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
        self.history.1 = history;
        drop(lock);
        if self.view.as_ref() != Some(&view) {
            shared_config::publish_view(paths, &view).map_err(config_state::failure)?;
            appliance_status::publish(paths, &Kind::SharedConfig, Vec::new());
            let known = self.view.as_ref().map(View::findings).unwrap_or_default();
            view.findings().iter().filter(|finding| !known.contains(finding)).for_each(|finding| warn!("{finding}"));
            self.view = Some(view);
        }
        Ok(Some(step))
    }

    /// Shows why a step has failed, and forgets what that step may have left half done.
    pub(super) fn fail(&mut self, paths: &Paths, failure: &Failure) {
        *self = Stepper::default();
        let message = format!("this machine does not follow cluster.yaml: {}", failure.text);
        appliance_status::publish(paths, &Kind::SharedConfig, vec![Finding::warning(Kind::SharedConfig, message)]);
    }
}

fn log_change(what: &str, old: Option<&Link>, new: Option<&Link>) {
    if let Some(link) = new.filter(|_| old != new) {
        info!("cluster.yaml {} {what}", link.name());
    }
}

fn is_k3s_ready(paths: &Paths) -> bool {
    let condition = || k3s::condition(paths, &config_file::load(paths).ok()?, false)?.ready;
    supervisor::state("k3s") == Some(ActiveState::Active) && k3s::binary::is_settled(paths) && condition() == Some(true)
}
