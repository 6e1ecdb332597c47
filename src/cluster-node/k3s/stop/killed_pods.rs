//! Performs [`k3s_policy::killed_pods`]: watches the containers while they stop, and stores which pods were killed.

use std::collections::BTreeMap;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::thread;
use std::time::{Duration, Instant};

use log::warn;

use super::running::Running;
use base::UnixTime;
use base::logging::reason;
use findings::Finding;
use findings::boot::Boot;
use k3s_policy::killed_pods::{Cause, KilledPods, Kills};
use node::state::boots::present_boot;
use node::state::stored::KILLED_PODS;
use node::{Paths, clock};

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// What a stop reports about the pod with this name.
pub(crate) enum Report {
    /// The API has accepted its eviction or deletion at this time, so kubelet stops it.
    Removed(String, Instant),
    /// One of its containers gets SIGKILL next.
    Killed(String, Cause),
}

/// Runs `stop`, and records which of the `containers` are killed meanwhile.
pub(crate) fn record<T>(
    paths: &Paths,
    containers: &[Running],
    is_shutdown: bool,
    stop: impl FnOnce(&Sender<Report>) -> T,
) -> T {
    let (sender, reports) = mpsc::channel();
    thread::scope(|scope| {
        // A slow disk must not delay the signals to the pods.
        scope.spawn(move || watch(paths, containers, is_shutdown, &reports));
        // Moved here, so that it is dropped before the scope waits for the thread.
        let sender = sender;
        stop(&sender)
    })
}

/// Tracks which containers are killed, and stores that. Returns when the sender of `reports` is dropped.
fn watch(paths: &Paths, containers: &[Running], is_shutdown: bool, reports: &Receiver<Report>) {
    let mut alive: Vec<&Running> = containers.iter().collect();
    let mut removed = BTreeMap::new();
    let mut killed = Kills::new();
    let mut stored = None;
    let mut is_over = false;
    loop {
        let exited: Vec<&Running> = alive.extract_if(.., |running| !running.is_alive()).collect();
        // A report is sent before its SIGKILL, so it is here by now.
        for report in reports.try_iter() {
            apply(report, &mut removed, &mut killed);
        }
        for Running { container, .. } in exited {
            if removed.get(&container.pod).is_some_and(|at| container.is_killed_by_kubelet(at.elapsed())) {
                warn!("kubelet has killed {} at the end of its grace period", container.pod);
                killed.insert(container.pod.clone(), Cause::GracePeriod);
            }
        }

        // In a shutdown this process may be killed at any time. So the pods that still run are stored as cut short,
        // until they exit.
        let at_risk = alive.iter().map(|running| (running.container.pod.clone(), Cause::CutShort));
        let pods: Kills = at_risk.chain(killed.clone()).collect();
        if is_shutdown && stored.as_ref() != Some(&pods) {
            update(paths, |record, boot, now| record.set_shutdown(boot, now, pods.clone()));
            stored = Some(pods);
        }

        if is_over {
            break;
        }
        match reports.recv_timeout(POLL_INTERVAL) {
            Ok(report) => apply(report, &mut removed, &mut killed),
            Err(RecvTimeoutError::Disconnected) => is_over = true,
            Err(RecvTimeoutError::Timeout) => {}
        }
    }

    if !is_shutdown {
        update(paths, |record, boot, now| record.list(boot, now, killed));
    }
}

fn apply(report: Report, removed: &mut BTreeMap<String, Instant>, killed: &mut Kills) {
    match report {
        Report::Removed(pod, at) => {
            removed.entry(pod).or_insert(at);
        }
        Report::Killed(pod, cause) => {
            killed.insert(pod, cause);
        }
    }
}

fn update(paths: &Paths, change: impl FnOnce(&mut KilledPods, &Boot, UnixTime)) {
    let Some(boot) = present_boot() else { return };
    if let Err(error) = KILLED_PODS.update(paths, |record| change(record, &boot, clock::unix_time())) {
        let path = KILLED_PODS.path(paths);
        warn!("unable to write {}: {}; a killed pod may go unreported", path.display(), reason(&error));
    }
}

/// Records that this boot has begun. The pods that the last shutdown has killed are listed for a time from now on.
pub(super) fn enter_boot(paths: &Paths) {
    update(paths, KilledPods::enter);
}

/// The pods that the stops of the last day have killed.
pub fn killed_pod_findings(paths: &Paths, _: Option<&config::Config>) -> Vec<Finding> {
    let Some(mut record) = KILLED_PODS.intact(paths) else { return Vec::new() };
    let Some(boot) = present_boot() else { return Vec::new() };

    record.enter(&boot, clock::unix_time());
    record.findings(&boot, clock::unix_time(), clock::date)
}
