//! Serves the requests of a rollout's coordinator. They arrive as gossip queries, so only holders of the cluster key
//! can send them. A request can only install a validly signed image, drain and reboot this machine once for it, and
//! add to the ledger.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use log::{info, warn};
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use super::install::{discard, fetch, install_image};
use super::progress::Meter;
use super::reboot;
use super::report::{merge_ledger, own_window, report, running_image, truncated};
use super::source::{Source, refused};
use crate::gossip_client::Own;
use gossip::node::UPGRADE_QUERY;
use mesh::record::Tags;
use node::http::Route;
use node::rpc::{Client, Error};
use node::state::config_file;
use node::state::stored::ROLLOUTS;
use node::{Failure, Host, Paths, clock};
use upkeep::upgrade::UpgradeStatus;
use upkeep::upgrade::coordinator::not_rebooted;
use upkeep::upgrade::participant::{ImageFacts, Participant, Reaction, coordinator};
use upkeep::upgrade::progress::Transfer;
use upkeep::upgrade::rollout::{Phase, RemoteAction, Report, Request};

/// Delay before reconnecting to gossip.
const RECONNECT_DELAY: Duration = Duration::from_secs(5);
/// How long a drained node delays its reboot, so that the coordinator can fetch the outcome.
const OUTCOME_TIMEOUT: Duration = Duration::from_secs(30);
/// How long an unattended rollout has from the install to the reboot. A drain takes at most half of it.
const ABANDON_TIMEOUT: Duration = Duration::from_secs(10 * 60);
/// Length limit of a refusal, which is sent without other fields. Serf limits a response to 1,024 bytes.
const MAX_REFUSAL_CHARS: usize = 600;

/// This node's part in rollouts, and the progress of its install.
#[derive(Default)]
struct Task {
    participant: Participant,
    transfer: Option<Transfer>,
    /// The outcome of the drain, until an answer takes it.
    drained: Option<String>,
}

/// Serves requests until the agent exits, or restarts its loop with another address. Reconnects whenever gossip
/// restarts.
pub async fn serve(paths: Paths, own: Own) {
    let runs = ROLLOUTS.intact(&paths);
    let task =
        Arc::new(Mutex::new(Task { participant: Participant::new(runs.unwrap_or_default()), ..Task::default() }));
    let mut tags = own.tags.clone();
    // `has_changed` fails once the agent's loop has dropped the sender of the tags.
    while tags.has_changed().is_ok() {
        if let Ok(client) = Client::connect(&own.rpc, &own.password).await {
            // The task that follows the members logs why the connection ended.
            drop(listen(client, &paths, &task, &mut tags).await);
        }
        sleep(RECONNECT_DELAY).await;
    }
}

/// Answers the queries on one connection to gossip.
async fn listen(
    mut client: Client,
    paths: &Paths,
    task: &Arc<Mutex<Task>>,
    tags: &mut watch::Receiver<Tags>,
) -> Result<(), Error> {
    client.offer(&[UPGRADE_QUERY]).await?;
    loop {
        let question = tokio::select! {
            question = client.question() => question?,
            changed = tags.changed() => match changed {
                Ok(()) => continue,
                Err(_) => return Ok(()),
            },
        };

        let paths = paths.clone();
        let task = Arc::clone(task);
        let answered = spawn_blocking(move || answer(&paths, &task, &question.payload)).await;
        let response = serde_json::to_vec(&answered.unwrap_or_default()).unwrap_or_default();
        match client.respond(question.id, &response).await {
            // The query has timed out on the node that sent it.
            Ok(()) | Err(Error::Rejected(_)) => {}
            other => return other,
        }
    }
}

fn lock_task(task: &Mutex<Task>) -> MutexGuard<'_, Task> {
    task.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Performs a request, and returns the state of this node.
fn answer(paths: &Paths, task: &Arc<Mutex<Task>>, payload: &[u8]) -> Report {
    let Ok(request) = serde_json::from_slice::<Request>(payload) else {
        let why = "it cannot read the request: is the other node of a newer version?".to_owned();
        return Report { phase: Phase::Refused(why), ..Report::default() };
    };
    match &request.act {
        RemoteAction::Share(ledger) => merge_ledger(&Host::new(paths), ledger),
        RemoteAction::Lease(request) => {
            let is_upgrading = lock_task(task).participant.is_busy();
            Report { lease: k3s::lease::answer(paths, request, is_upgrading), ..Report::default() }
        }
        RemoteAction::CountEtcd => {
            let host = Host::new(paths);
            let is_needed_by_etcd = host.config_or_warn().map(|config| k3s::etcd::quorum::needs_own(paths, config));
            Report { is_needed_by_etcd, ..Report::default() }
        }
        RemoteAction::Report | RemoteAction::Install { .. } | RemoteAction::Restart => take_part(paths, task, request),
    }
}

/// Begins the step that the coordinator asks for, and returns its progress. An idle node returns its health.
fn take_part(paths: &Paths, task: &Arc<Mutex<Task>>, request: Request) -> Report {
    let is_unattended = request.is_unattended;
    let run = request.run.clone();
    let (running, status) = running_image(paths).unzip();
    let is_pending = matches!(status.flatten(), Some(UpgradeStatus::Pending(_)));
    let is_outside_window = own_window(&Host::new(paths)).is_some_and(|window| !window.is_open(clock::unix_time()));
    let image = ImageFacts { running: running.map(|version| version.to_string()), is_pending, is_outside_window };

    let mut held = lock_task(task);
    let phase = match held.participant.handle(request, &image) {
        Reaction::Answer(phase) => phase,
        Reaction::Install { version, url } => {
            info!("{} upgrades this node to {version}", coordinator(&run));
            held.transfer = None;
            let runs = held.participant.runs().to_vec();
            let order = InstallOrder { run, runs, version, url, is_unattended, was_pending: is_pending };
            begin(paths, task, &mut held.participant, move |paths, task| order.perform(paths, task))
        }
        Reaction::Reboot => {
            info!("this machine reboots into its new image, as {} asks", coordinator(&run));
            begin(paths, task, &mut held.participant, move |paths, task| {
                if let Err(cause) = drain_and_reboot(paths, task, is_unattended) {
                    let phase = refuse(&cause);
                    lock_task(task).participant.finish(phase);
                }
            })
        }
    };

    let transfer = if phase == Phase::Installing { held.transfer } else { None };
    let drained = if phase == Phase::Restarting { held.drained.take() } else { None };
    let is_busy = held.participant.is_busy();
    drop(held);

    if phase == Phase::Idle {
        let report = report(&Host::new(paths));
        let report = if is_unattended { report.with_soak_as_trial() } else { report };
        Report { is_busy: is_busy || report.is_busy, ..report }
    } else {
        Report { phase, transfer, drained, ..Report::default() }
    }
}

/// Starts `step` in a thread, and returns the phase. `participant` is that of `task`, whose lock the caller holds.
fn begin(
    paths: &Paths,
    task: &Arc<Mutex<Task>>,
    participant: &mut Participant,
    step: impl FnOnce(&Paths, &Mutex<Task>) + Send + 'static,
) -> Phase {
    let paths = paths.clone();
    let task = Arc::clone(task);
    if let Err(error) = thread::Builder::new().spawn(move || step(&paths, &task)) {
        participant.finish(Phase::Refused(format!("unable to begin: {error}")));
    }
    participant.phase().clone()
}

/// Logs why a step has failed, and returns the phase that tells the coordinator.
fn refuse(cause: &base::Error) -> Phase {
    warn!("{cause}");
    Phase::Refused(truncated(&cause.to_string(), MAX_REFUSAL_CHARS))
}

/// An install that this node has accepted. It has no `Debug`, because the URL may have a password.
struct InstallOrder {
    run: String,
    /// The ids of the rollouts to store, including this one.
    runs: Vec<String>,
    version: String,
    url: String,
    is_unattended: bool,
    /// Whether an image waited for a reboot already.
    was_pending: bool,
}

impl InstallOrder {
    /// Installs the image, and removes it again if an unattended rollout does not boot it in time.
    fn perform(self, paths: &Paths, task: &Mutex<Task>) {
        if let Err(error) = ROLLOUTS.write(paths, &self.runs) {
            warn!("unable to write {}: {error}; a repeated request may install again", paths.rollouts().display());
        }

        let phase = match install(paths, task, &self.version, self.url, self.is_unattended) {
            Ok(()) => Phase::Installed,
            Err(failure) => refuse(&failure.into()),
        };
        // An image that an earlier, failed turn has left pending now belongs to this turn, even if this turn installs
        // nothing.
        let has_image = phase == Phase::Installed || self.was_pending;
        lock_task(task).participant.finish(phase);

        if self.is_unattended && has_image {
            thread::sleep(ABANDON_TIMEOUT);
            // The lock keeps another rollout from installing the same version meanwhile.
            let mut held = lock_task(task);
            if held.participant.abandon(&self.run) {
                discard(paths, &self.version);
            }
        }
    }
}

/// Drains this node and reboots it, also if the coordinator has gone meanwhile. The error is the cause.
fn drain_and_reboot(paths: &Paths, task: &Mutex<Task>, is_unattended: bool) -> base::Result<()> {
    let config = config_file::load(paths).map_err(not_rebooted)?;
    reboot::drain_and_reboot(paths, &config, is_unattended, |outcome| {
        let Some(outcome) = outcome else { return Ok(()) };
        info!("{outcome}");
        lock_task(task).drained = Some(truncated(&outcome, MAX_REFUSAL_CHARS));
        let started = Instant::now();
        while lock_task(task).drained.is_some() && started.elapsed() < OUTCOME_TIMEOUT {
            thread::sleep(Duration::from_millis(500));
        }
        Ok(())
    })
}

fn show_transfer(task: &Mutex<Task>, meter: &mut Meter, transfer: Transfer) {
    lock_task(task).transfer = Some(transfer);
    meter.show(transfer);
}

/// Installs the upgrade at `url`, if its version is still `version`.
fn install(paths: &Paths, task: &Mutex<Task>, version: &str, url: String, is_unattended: bool) -> Result<(), Failure> {
    let source = Source::new(url.into());
    // Remote requests must not name local paths.
    if source.url().is_none() {
        return Err(refused(&source.name, "it is not a URL"));
    }
    let mut meter = Meter::new();
    let mut progress = |transfer| show_transfer(task, &mut meter, transfer);
    let file = fetch(paths, source, Route::Direct, &mut progress)?;
    let found = file.claim()?.version.to_string();
    if found != version {
        let cause = format!("it is {found} now, and was {version} when the command began; run it again");
        return Err(refused(&file.source.name, cause));
    }
    install_image(paths, &file, is_unattended, &mut progress)
}
