//! The task of `node-agent start` that starts `node-agent backup scheduled` when a backup is due, or while this node is
//! being restored. A machine has a job for the backup, so that a long upload outlasts a restart of the agent. A restore,
//! and a node without that job, get a child process.

use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use log::warn;
use tokio::task::spawn_blocking;

use base::{Time, UnixTime};
use node::files::watch::FileWatch;
use node::machine::appliance_status;
use node::state::backup::{self, Settings};
use node::state::{copies, node_restore};
use node::{Host, Paths, clock, supervisor};

/// The job of a machine.
const JOB: &str = "node-backup";
const INTERVAL: Duration = Duration::from_secs(60);
/// A waiting restore polls its cluster at this interval. A stage that has failed is repeated after [`INTERVAL`].
const RESTORE_INTERVAL: Duration = Duration::from_secs(3);
/// The pause after a failed run. A run that cannot store its failure, as on a read-only disk, would otherwise be due
/// again at once.
const FAILURE_PAUSE: Duration = Duration::from_secs(10 * 60);
/// After a boot, k3s gets this time before it is asked for a snapshot of etcd.
const K3S_START_TIME: Duration = Duration::from_secs(10 * 60);

/// Runs for ever. While backups are off, it sets no timer, and waits for a change of node.yaml.
pub(crate) async fn run(paths: Paths) {
    let mut node_yaml = FileWatch::new(&[paths.node_yaml()]);
    let mut running: Option<Child> = None;
    loop {
        let is_restoring = node_restore::unfinished(&paths).is_some();
        if !is_restoring
            && running.is_none()
            && Host::new(&paths).config_or_warn().is_some_and(|config| config.backup() == Ok(None))
        {
            node_yaml.changed().await;
            continue;
        }
        tokio::time::sleep(if is_restoring { RESTORE_INTERVAL } else { INTERVAL }).await;

        if let Some(mut ended) = running.take_if(|child| !is_still_running(child))
            && let Ok(status) = ended.wait()
            && status.code() == Some(1)
        {
            tokio::time::sleep(if is_restoring { INTERVAL } else { FAILURE_PAUSE }).await;
        }
        if running.is_none() {
            let paths = paths.clone();
            running = spawn_blocking(move || start_if_due(&Host::new(&paths))).await.ok().flatten();
        }
    }
}

fn is_still_running(child: &mut Child) -> bool {
    matches!(child.try_wait(), Ok(None))
}

/// When the next run is due: by the schedule or after a failure, and on a server not before k3s has had time to start.
pub(crate) fn next_run(paths: &Paths, settings: &Settings, now: UnixTime) -> Option<UnixTime> {
    let due = settings.state(paths).due(&settings.timetable(paths), now)?;
    let uptime = clock::uptime().since(Time::ZERO);
    match after_k3s_start(due, now, uptime) {
        Some(later) if k3s::etcd::is_saved(paths) => Some(later),
        _ => Some(due),
    }
}

/// The time to which a server puts off a run that is `due`, if it has just booted.
fn after_k3s_start(due: UnixTime, now: UnixTime, uptime: Duration) -> Option<UnixTime> {
    let time_left = K3S_START_TIME.checked_sub(uptime)?;
    Some(due.max(now + time_left))
}

/// Whether a run is due, and the node is ready for it.
pub(crate) fn is_due(paths: &Paths, settings: &Settings) -> bool {
    let now = clock::unix_time();
    let is_on_trial = appliance_status::read(paths).is_some_and(|status| status.may_roll_back());
    next_run(paths, settings, now).is_some_and(|due| due <= now) && !is_on_trial
}

fn should_begin(host: &Host) -> bool {
    let Some(config) = host.config_or_warn() else { return false };
    let Ok(Some(settings)) = Settings::for_writing(&host.paths, config) else { return false };
    // The command also releases the disk snapshot that a killed backup has left.
    is_due(&host.paths, &settings) || super::frozen::exists()
}

fn start_if_due(host: &Host) -> Option<Child> {
    let paths = &host.paths;
    let is_restoring = node_restore::unfinished(paths).is_some();
    if backup::is_running(paths) || copies::are_sources_locked(paths) {
        return None;
    }
    if !is_restoring && !should_begin(host) {
        return None;
    }

    if host.is_machine()
        && !is_restoring
        && let Some(started) = supervisor::run_job(JOB, FAILURE_PAUSE)
    {
        if let Err(cause) = started {
            warn!("unable to start the job {JOB}: {cause}; trying again");
        }
        return None;
    }

    let mut command = Command::new("/proc/self/exe");
    command.arg0("node-agent").args(["backup", "scheduled", "--root"]).arg(paths.resolve("/".as_ref()));
    command.stdin(Stdio::null()).env_remove("NOTIFY_SOCKET");
    command.spawn().inspect_err(|error| warn!("unable to start the backup: {error}; trying again")).ok()
}

#[cfg(test)]
mod tests {
    use super::{Duration, UnixTime, after_k3s_start};

    #[test]
    fn a_server_puts_off_its_backup_until_ten_minutes_after_the_boot() {
        let put_off = |due, uptime| {
            let [due, now] = [due, 5000].map(UnixTime::from_secs);
            after_k3s_start(due, now, Duration::from_secs(uptime)).map(UnixTime::secs)
        };

        assert_eq!(put_off(5000, 100), Some(5500));
        assert_eq!(put_off(1000, 100), Some(5500));
        assert_eq!(put_off(9000, 100), Some(9000));
        assert_eq!(put_off(1000, 601), None);
    }
}
