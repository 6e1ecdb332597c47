//! Answers the requests of a node that upgrades the systems of all nodes. They come through gossip, so from members
//! with the cluster's key. What they can do is install a system with a valid signature, and restart this machine once
//! for it.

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
use super::super::{k3s, view};
use super::{Checked, Failure, Running, is_url, refused, state};
use crate::gossip::node::UPGRADE_QUERY;
use crate::mesh::record::Tags;
use crate::upgrade::Standing;
use crate::upgrade::rollout::{Act, Phase, Report, Request};

/// Delay before reconnecting to gossip.
const PAUSE: Duration = Duration::from_secs(5);
/// Maximum length of a cause in a report, and of a refusal, which is alone: Serf limits an answer to 1,024 bytes.
const CAUSE: usize = 250;
const REFUSAL: usize = 600;

/// What this node does for a run.
#[derive(Default)]
struct Task {
    run: String,
    phase: Phase,
}

/// Answers until the program ends, or begins anew with another address. Reconnects whenever gossip restarts.
pub async fn serve(paths: Paths, own: Own) {
    let task = Arc::new(Mutex::new(Task::default()));
    let mut tags = own.tags.clone();
    while tags.has_changed().is_ok() {
        if let Ok(client) = Client::connect(&own.rpc, &own.password).await {
            // The task that follows the members logs why the connection ended.
            drop(listen(client, &paths, &task, &mut tags).await);
        }
        sleep(PAUSE).await;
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
            Ok(()) | Err(Error::Said(_)) => {}
            other => return other,
        }
    }
}

fn hold(task: &Mutex<Task>) -> MutexGuard<'_, Task> {
    task.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Performs a request, and returns the state of this node.
fn answer(paths: &Paths, task: &Arc<Mutex<Task>>, payload: &[u8]) -> Report {
    let Ok(Request { run, act }) = serde_json::from_slice(payload) else {
        let why = "it cannot read the request: is the other node of a newer version?".to_owned();
        return Report { phase: Phase::Refused(why), ..Report::default() };
    };
    let mut held = hold(task);
    let is_busy = matches!(held.phase, Phase::Installing | Phase::Restarting);
    let phase = match act {
        Act::Report if held.run == run => held.phase.clone(),
        Act::Report => Phase::Idle,
        _ if is_busy && held.run != run => {
            Phase::Refused(format!("it is busy with the upgrade that {} has begun", beginner(&held.run)))
        }
        // The answer to the first request was lost.
        _ if is_busy => held.phase.clone(),
        Act::Install { version, url } => {
            info!("{} upgrades the system of this node to {version}", beginner(&run));
            *held = Task { run: run.clone(), phase: Phase::Installing };
            let (paths, task) = (paths.clone(), Arc::clone(task));
            let begun = thread::Builder::new().spawn(move || {
                let phase = match install(&paths, &version, &url) {
                    Ok(()) => Phase::Installed,
                    Err(failure) => {
                        warn!("{}", failure.text);
                        Phase::Refused(cut(&failure.text, REFUSAL))
                    }
                };
                *hold(&task) = Task { run, phase };
            });
            if let Err(error) = begun {
                held.phase = Phase::Refused(format!("unable to begin: {error}"));
            }
            held.phase.clone()
        }
        Act::Restart if held.run == run && held.phase == Phase::Installed => {
            info!("this machine restarts with its new system, as {} asks", beginner(&run));
            held.phase = restart().map_or_else(Phase::Refused, |()| Phase::Restarting);
            held.phase.clone()
        }
        Act::Restart => Phase::Refused("it restarts only for a system that this run has installed".to_owned()),
    };
    drop(held);
    if phase == Phase::Idle { report(paths) } else { Report { phase, ..Report::default() } }
}

/// The start of a text that would be too long for an answer.
fn cut(text: &str, most: usize) -> String {
    text.chars().take(most).collect()
}

/// The node that has begun a run.
fn beginner(run: &str) -> &str {
    run.split(' ').next().unwrap_or_default()
}

/// Installs the upgrade at `url`, if it still is `version`.
fn install(paths: &Paths, version: &str, url: &str) -> Result<(), Failure> {
    // Another node names no file of this one.
    if !is_url(url) {
        return Err(refused(url, "it is no URL"));
    }
    let checked = Checked::new(paths, OsStr::new(url))?;
    let found = checked.head.version.to_string();
    if found != version {
        return Err(refused(url, format!("it is {found} now, and was {version} when the command began; run it again")));
    }
    checked.install(paths)
}

/// Makes PID 1 restart the machine. The error says why it does not.
pub(super) fn restart() -> Result<(), String> {
    let said = Command::new("initctl").arg("reboot").stdin(Stdio::null()).output();
    let said = said.map_err(|error| format!("unable to restart: initctl: {error}"))?;
    if said.status.success() {
        return Ok(());
    }
    let text = String::from_utf8_lossy(&said.stderr);
    Err(format!("unable to restart: {}", text.lines().last().unwrap_or("initctl failed")))
}

/// The state of this node.
pub(super) fn report(paths: &Paths) -> Report {
    let mut report = Report { commands: is_locked(paths).unwrap_or(false), ..Report::default() };
    let Some(running) = Running::on_disk(paths) else { return report };
    let standing = state(paths).and_then(|text| Standing::read(&text, &running.version));
    report.running(&running.version, standing);
    report.given_up = report.given_up.map(|(version, why)| (version, cut(&why, CAUSE)));
    report.wrong = view::health(paths).err().map(|failure| cut(&failure.text, CAUSE));
    if let Some((name, is_server)) = k3s::place(paths) {
        (report.kubernetes, report.is_server) = (Some(name), is_server);
    }
    report
}

/// Whether a command on this node upgrades all nodes.
fn is_locked(paths: &Paths) -> io::Result<bool> {
    Ok(matches!(File::open(paths.upgrades_all())?.try_lock_shared(), Err(TryLockError::WouldBlock)))
}
