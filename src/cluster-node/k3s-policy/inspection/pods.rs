//! Judges one pod of a workload.

use std::time::Duration;

use crate::certificates::parse_api_time;
use crate::drain::objects::{ContainerStatus, Pod};
use base::UnixTime;

/// kubelet resets a container's restart backoff after a run of this length. This is also the longest time that a pod is
/// assumed to need for its start.
const LONG_RUN: Duration = Duration::from_secs(600);
/// A crash loop has ended when the container has run for twice its previous run, plus this time.
const MARGIN: Duration = Duration::from_secs(30);
/// The exits that a container's log does not explain: it never ran, or the kernel has killed it.
const UNLOGGED_EXITS: [&str; 3] = ["StartError", "ContainerCannotRun", "OOMKilled"];

/// The time of an inspection.
#[derive(Clone, Copy, Debug)]
pub struct Moment {
    /// In whole seconds, like the times of the API.
    pub now: UnixTime,
    /// The value of `alerts.after`.
    pub after: Duration,
}

impl Moment {
    pub(super) fn since(self, time: Option<&str>) -> Option<Duration> {
        Some(self.now.since(parse_api_time(time?)?))
    }

    fn uptime(self, container: &ContainerStatus) -> Option<Duration> {
        self.since(container.state.running.as_ref()?.started_at.as_deref())
    }
}

/// Why a workload lacks a pod, and the arguments with which kubectl shows more.
pub(super) struct Cause {
    pub text: String,
    pub command: String,
}

/// The container that keeps exiting, even if it runs at this moment.
pub(super) fn crash_loop(pod: &Pod, moment: Moment) -> Option<Cause> {
    // An init container that has completed is skipped. A sidecar is an init container that is ready and still runs.
    let unfinished = pod.status.init_container_statuses.iter().filter(|it| !it.ready || it.state.running.is_some());
    unfinished.chain(&pod.status.container_statuses).find_map(|container| container_crash_loop(pod, container, moment))
}

/// `None` unless this container of `pod` keeps exiting.
fn container_crash_loop(pod: &Pod, container: &ContainerStatus, moment: Moment) -> Option<Cause> {
    // An exit with the reason `Unknown` comes from a reboot of the node, and is no crash.
    let end = container.last_state.terminated.as_ref().filter(|end| end.reason != "Unknown")?;
    let last_run = match (moment.since(end.started_at.as_deref()), moment.since(end.finished_at.as_deref())) {
        (Some(since_start), Some(since_exit)) => since_start.saturating_sub(since_exit),
        _ => Duration::ZERO,
    };

    // A container has recovered once it has run for `recovery_time`. That time is limited to about half of
    // `alerts.after`, so that waiting for the recovery does not itself cause an alert.
    let limit = Duration::from_secs(moment.after.as_secs() / 2).max(MARGIN.saturating_mul(2));
    let recovery_time = last_run.saturating_mul(2).saturating_add(MARGIN).min(limit);
    let may_crash_again = last_run < LONG_RUN && moment.uptime(container).is_none_or(|uptime| uptime < recovery_time);
    let is_in_backoff = container.state.waiting.as_ref().is_some_and(|it| it.reason == "CrashLoopBackOff");
    let keeps_exiting = is_in_backoff || (container.restart_count > 1 && may_crash_again);
    if !keeps_exiting {
        return None;
    }

    // The command has no `--previous`. While a container is down, plain `logs` shows its last run, and the logs of the
    // run before may be deleted already.
    let name = &container.name;
    let command = if UNLOGGED_EXITS.contains(&end.reason.as_str()) {
        format!("describe pod {}", pod.metadata.name)
    } else {
        format!("logs {} -c {name}", pod.metadata.name)
    };
    Some(Cause {
        text: format!("its container {name} keeps exiting ({}, exit status {})", end.reason, end.exit_code),
        command,
    })
}

/// Whether a container of `pod` has ended in a way that its log does not explain.
pub(super) fn has_unlogged_exit(pod: &Pod) -> bool {
    let containers = pod.status.init_container_statuses.iter().chain(&pod.status.container_statuses);
    containers.filter_map(|it| it.state.terminated.as_ref()).any(|end| UNLOGGED_EXITS.contains(&end.reason.as_str()))
}

/// Whether a pod has only just started and become ready, so that this may be the first inspection that sees it ready.
pub(super) fn has_just_started(pod: &Pod, moment: Moment) -> bool {
    let ready = pod.status.conditions.iter().find(|condition| condition.kind == "Ready");
    let ready_for = ready.and_then(|it| moment.since(it.last_transition_time.as_deref()));
    let mut uptimes = pod.status.container_statuses.iter().filter_map(|it| moment.uptime(it));

    // The container must be young, too. Otherwise an old pod whose readiness probe fails now and then would look like a
    // rollout in progress, and would suppress the alert about a missing pod.
    ready_for.is_some_and(|time| time.as_secs() < super::validity(moment.after).as_secs())
        && uptimes.any(|uptime| uptime.as_secs() < LONG_RUN.max(moment.after).as_secs())
}

/// Why a pod that does not crash is not ready. `is_node_down`: whether its node is dead or not Ready.
pub(super) fn obstacle(pod: &Pod, is_node_down: bool) -> Cause {
    let status = &pod.status;
    let unscheduled = status.conditions.iter().find(|it| it.kind == "PodScheduled" && it.status == "False");
    let mut containers = status.init_container_statuses.iter().chain(&status.container_statuses);

    let text = if is_node_down {
        format!("its node {} is down", pod.spec.node_name)
    } else if pod.is_terminating() {
        "a pod is still terminating".to_owned()
    } else if let Some(condition) = unscheduled {
        format!("a pod is Pending ({})", condition.message.split(". ").next().unwrap_or_default())
    } else if let Some((name, waiting)) = containers.find_map(|it| Some((&it.name, it.state.waiting.as_ref()?))) {
        format!("its container {name} waits ({})", waiting.reason)
    } else if status.phase == "Running" {
        "a pod runs, but is not ready".to_owned()
    } else {
        format!("a pod is {}", status.phase)
    };
    Cause { text, command: format!("describe pod {}", pod.metadata.name) }
}
