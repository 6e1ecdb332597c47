//! Serves the requests of a rollout's coordinator. They arrive as gossip queries, so only holders of the cluster key
//! can send them. A request can only install a validly signed image, and reboot this machine once into it.

use std::ffi::OsStr;
use std::fs::{File, TryLockError};
use std::io;
use std::process::{Command, Stdio};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::Duration;

use log::{info, warn};
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use super::super::gossip::Own;
use super::super::paths::Paths;
use super::super::rpc::{Client, Error};
use super::super::{k3s, status};
use super::{CurrentImage, Failure, VerifiedUpgrade, is_url, refused, state};
use crate::gossip::node::UPGRADE_QUERY;
use crate::mesh::record::Tags;
use crate::upgrade::UpgradeStatus;
use crate::upgrade::rollout::{Phase, RemoteAction, Report, Request};

/// Delay before reconnecting to gossip.
const RECONNECT_DELAY: Duration = Duration::from_secs(5);
/// Length limits of a cause in a report, and of a refusal, which is sent without other fields. Serf limits a response
/// to 1,024 bytes.
const MAX_CAUSE_CHARS: usize = 250;
const MAX_REFUSAL_CHARS: usize = 600;

/// This node's part in a rollout: the rollout's id, and the phase.
#[derive(Default)]
struct Task {
    run: String,
    phase: Phase,
}

/// Serves requests until the agent exits, or restarts its loop with another address. Reconnects whenever gossip
/// restarts.
pub async fn serve(paths: Paths, own: Own) {
    let task = Arc::new(Mutex::new(Task::default()));
    let mut tags = own.tags.clone();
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
        let (paths, task) = (paths.clone(), Arc::clone(task));
        let answer = spawn_blocking(move || answer(&paths, &task, &question.payload)).await;
        let answer = serde_json::to_vec(&answer.unwrap_or_default()).unwrap_or_default();
        match client.respond(question.id, &answer).await {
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
    let Ok(Request { run, act }) = serde_json::from_slice(payload) else {
        let why = "it cannot read the request: is the other node of a newer version?".to_owned();
        return Report { phase: Phase::Refused(why), ..Report::default() };
    };
    let mut held = lock_task(task);
    let is_busy = matches!(held.phase, Phase::Installing | Phase::Restarting);
    let phase = match act {
        RemoteAction::Report if held.run == run => held.phase.clone(),
        RemoteAction::Report => Phase::Idle,
        _ if is_busy && held.run != run => {
            Phase::Refused(format!("it is busy with the upgrade that {} has begun", coordinator(&held.run)))
        }
        // This is a retry: the answer to the first request was lost.
        _ if is_busy => held.phase.clone(),
        RemoteAction::Install { version, url } => {
            info!("{} upgrades this node to {version}", coordinator(&run));
            *held = Task { run: run.clone(), phase: Phase::Installing };
            let (paths, task) = (paths.clone(), Arc::clone(task));
            let spawned = thread::Builder::new().spawn(move || {
                let phase = match install(&paths, &version, &url) {
                    Ok(()) => Phase::Installed,
                    Err(failure) => {
                        warn!("{}", failure.text);
                        Phase::Refused(truncated(&failure.text, MAX_REFUSAL_CHARS))
                    }
                };
                *lock_task(&task) = Task { run, phase };
            });
            if let Err(error) = spawned {
                held.phase = Phase::Refused(format!("unable to begin: {error}"));
            }
            held.phase.clone()
        }
        RemoteAction::Restart if held.run == run && held.phase == Phase::Installed => {
            info!("this machine reboots into its new image, as {} asks", coordinator(&run));
            held.phase = reboot().map_or_else(Phase::Refused, |()| Phase::Restarting);
            held.phase.clone()
        }
        RemoteAction::Restart => {
            Phase::Refused("it reboots only for an image that this rollout has installed".to_owned())
        }
    };
    drop(held);
    if phase == Phase::Idle { report(paths) } else { Report { phase, ..Report::default() } }
}

/// Truncates a text so that it fits into a response.
fn truncated(text: &str, max_chars: usize) -> String {
    text.chars().take(max_chars).collect()
}

/// The name of the coordinator, which is the first word of a rollout's id.
fn coordinator(run: &str) -> &str {
    run.split(' ').next().unwrap_or_default()
}

/// Installs the upgrade at `url`, if its version is still `version`.
fn install(paths: &Paths, version: &str, url: &str) -> Result<(), Failure> {
    // Remote requests must not name local paths.
    if !is_url(url) {
        return Err(refused(url, "it is not a URL"));
    }
    let verified = VerifiedUpgrade::new(paths, OsStr::new(url))?;
    let found = verified.head.version.to_string();
    if found != version {
        return Err(refused(url, format!("it is {found} now, and was {version} when the command began; run it again")));
    }
    verified.install(paths)
}

/// Asks PID 1 to reboot the machine. The error is the cause.
pub(super) fn reboot() -> Result<(), String> {
    let output = Command::new("initctl").arg("reboot").stdin(Stdio::null()).output();
    let output = output.map_err(|error| format!("unable to reboot: initctl: {error}"))?;
    if output.status.success() {
        return Ok(());
    }
    let text = String::from_utf8_lossy(&output.stderr);
    Err(format!("unable to reboot: {}", text.lines().last().unwrap_or("initctl failed")))
}

/// The state of this node.
pub(super) fn report(paths: &Paths) -> Report {
    let mut report = Report { is_coordinator: is_locked(paths).unwrap_or(false), ..Report::default() };
    let Some(running) = CurrentImage::on_disk(paths) else { return report };
    let standing = state(paths).and_then(|text| UpgradeStatus::parse(&text, &running.version));
    report.running(&running.version, standing);
    report.rolled_back = report.rolled_back.map(|(version, why)| (version, truncated(&why, MAX_CAUSE_CHARS)));
    report.problem = status::health(paths).err().map(|failure| truncated(&failure.text, MAX_CAUSE_CHARS));
    if let Some((name, is_server)) = k3s::kubernetes_node(paths) {
        (report.kubernetes, report.is_server) = (Some(name), is_server);
    }
    report
}

/// Whether a command on this node holds the rollout lock.
fn is_locked(paths: &Paths) -> io::Result<bool> {
    Ok(matches!(File::open(paths.rollout_lock())?.try_lock_shared(), Err(TryLockError::WouldBlock)))
}
