//! Finds the workloads that lack ready pods, the CronJobs whose last run has failed, and failing Helm Jobs.

use std::collections::BTreeSet;

use super::cron_jobs;
use super::focus::{Focus, Selection};
use super::helm_jobs::HelmJobs;
pub use super::pods::Moment;
use super::pods::{self, Cause};
use crate::drain::objects::{Job, Metadata, Namespace, Pod, Workload, WorkloadKind};
use crate::drain::placement::matches;
use crate::warnings::{Members, Objects};
use findings::{Finding, Kind, Severity};

/// With the value `off`, this annotation excludes a workload or a namespace.
const ANNOTATION: &str = "clusteros-alerts";
/// Further workloads are only counted.
const MAX_FINDINGS: usize = 100;

/// What a server has read of the workloads.
#[derive(Debug, Default)]
pub struct Workloads {
    pub all: Vec<Workload>,
    /// All Jobs, if [`Workloads::needs_jobs`].
    pub jobs: Vec<Job>,
    pub helm: HelmJobs,
}

impl Workloads {
    /// Drops the workloads and Helm Jobs that are being deleted or have the annotation, and those in such a namespace.
    pub fn exclude(&mut self, namespaces: &[Namespace]) {
        let excluded: BTreeSet<&String> =
            namespaces.iter().filter(|it| is_excluded(&it.metadata)).map(|it| &it.metadata.name).collect();
        let is_included = |it: &Metadata| !is_excluded(it) && !excluded.contains(&it.namespace);
        self.all.retain(|it| is_included(&it.metadata));
        self.helm.jobs.retain(|it| is_included(&it.metadata));
    }

    /// Whether a CronJob may have failed.
    pub fn needs_jobs(&self) -> bool {
        self.all.iter().any(cron_jobs::is_suspect)
    }

    /// The pods of the workloads that Kubernetes itself shows as incomplete, and those of failed Jobs.
    pub fn suspects(&self) -> Focus {
        let incomplete = self.all.iter().filter(|it| it.status.ready_replicas < wanted(it));
        incomplete.filter_map(selection).chain(self.jobs.iter().filter_map(cron_jobs::failed_pods)).collect()
    }

    /// The findings, and the pods that the next inspection has to read again. `objects` needs only the pods of the
    /// suspects, of the dead nodes, and of the previous findings.
    pub fn judge(&self, objects: &Objects, members: &Members, moment: Moment) -> (Vec<Finding>, Focus) {
        let down: BTreeSet<&str> = objects
            .nodes
            .iter()
            .filter(|node| !node.is_ready() || members.has_lost(node))
            .map(|node| node.name())
            .collect();
        let found: Vec<_> = self
            .all
            .iter()
            .filter_map(|workload| Some((workload, self.fault(workload, &objects.pods, &down, moment)?)))
            .collect();
        let focus = found.iter().filter_map(|(workload, _)| selection(workload)).collect();

        let mut findings: Vec<Finding> = found.into_iter().map(|(_, finding)| finding).collect();
        findings.extend(self.helm.findings(moment));
        // Notes go last, so that they are cut off first.
        findings.sort_by_key(|finding| finding.severity == Severity::Note);

        let rest = findings.split_off(findings.len().min(MAX_FINDINGS));
        if let Some(first) = rest.first() {
            let text = format!("{} more workloads have faults", rest.len());
            let remedy = "on a server: k3s kubectl get deploy,sts,ds,jobs -A";
            findings.push(Finding::new(first.severity, Kind::Workload, "more", text, remedy));
        }
        (findings, focus)
    }

    /// The finding about one workload. `down` has the names of the nodes that are dead or not Ready.
    fn fault(&self, workload: &Workload, pods: &[Pod], down: &BTreeSet<&str>, moment: Moment) -> Option<Finding> {
        if workload.kind != WorkloadKind::CronJob {
            return shortage(workload, pods, down, moment);
        }
        let cause = cron_jobs::failure(workload, &self.jobs, pods)?;
        Some(finding(workload, "has failed in its last run", &cause))
    }
}

fn is_excluded(object: &Metadata) -> bool {
    object.deletion_timestamp.is_some() || object.annotations.get(ANNOTATION).is_some_and(|value| value == "off")
}

fn wanted(workload: &Workload) -> usize {
    match workload.kind {
        WorkloadKind::DaemonSet => workload.status.desired_number_scheduled,
        _ => workload.spec.replicas,
    }
}

fn selection(Workload { kind, metadata, spec, .. }: &Workload) -> Option<Selection> {
    if *kind == WorkloadKind::CronJob {
        return None;
    }
    Some(Selection::Labelled(metadata.namespace.clone(), spec.selector.match_labels.clone()))
}

/// Whether `pod` belongs to the workload. The selector alone does not tell, since selectors may overlap. A Deployment's
/// pod is recognized by its ReplicaSet, whose name is the Deployment's name followed by a hash.
fn owns(Workload { kind, metadata, spec, .. }: &Workload, pod: &Pod) -> bool {
    if pod.metadata.namespace != metadata.namespace {
        return false;
    }

    let Some(owner) = pod.controller() else { return false };
    match kind {
        WorkloadKind::Deployment => {
            owner.kind == "ReplicaSet"
                && owner.name.rsplit_once('-').is_some_and(|(name, _)| name == metadata.name)
                && matches(&spec.selector, &pod.metadata.labels)
        }
        _ => owner.uid == metadata.uid,
    }
}

/// The finding if `workload` has fewer ready pods than it wants.
fn shortage(workload: &Workload, all: &[Pod], down: &BTreeSet<&str>, moment: Moment) -> Option<Finding> {
    let is_down = |pod: &Pod| down.contains(pod.spec.node_name.as_str());
    let own = all.iter().filter(|pod| owns(workload, pod) && !pod.is_finished());
    let (good, mut bad): (Vec<&Pod>, Vec<&Pod>) =
        own.partition(|pod| pod.is_serving() && !is_down(pod) && pods::crash_loop(pod, moment).is_none());

    let wanted = wanted(workload);
    let status = &workload.status;
    let ready = if workload.kind == WorkloadKind::DaemonSet {
        // A node that is down needs no daemon, and has a finding of its own.
        bad.retain(|pod| !is_down(pod));
        status.current_number_scheduled.saturating_sub(bad.len())
    } else {
        // Kubernetes still counts a pod as ready if it keeps crashing, or if its node has just died.
        let falsely_ready = bad.iter().filter(|pod| pod.is_serving()).count();
        status.ready_replicas.saturating_sub(falsely_ready).max(good.len())
    };
    if ready >= wanted {
        return None;
    }

    let crash = bad.iter().filter(|pod| !is_down(pod)).find_map(|pod| pods::crash_loop(pod, moment));
    let makes_progress = crash.is_none() && good.iter().any(|pod| pods::has_just_started(pod, moment));
    // Prefer a pod that is not terminating, and among those one whose node is down.
    let most_relevant = bad.iter().min_by_key(|pod| (pod.is_terminating(), !is_down(pod)));
    let cause = match (crash, most_relevant) {
        (Some(crash), _) => crash,
        (None, Some(pod)) => pods::obstacle(pod, is_down(pod)),
        (None, None) => uncreated(workload),
    };

    let state = format!("has {ready} of {wanted} pods ready");
    let warning = finding(workload, &state, &cause);
    // While pods are starting, the finding is only a note, which causes no alert. So each step of a rollout restarts
    // the wait for an alert.
    Some(if makes_progress { Finding { severity: Severity::Note, ..warning } } else { warning })
}

fn uncreated(Workload { kind, metadata, status, .. }: &Workload) -> Cause {
    let refusal = status.conditions.iter().find(|it| it.kind == "ReplicaFailure" && it.status == "True");
    Cause {
        text: refusal.map_or_else(|| "a pod has not been created".to_owned(), |it| it.message.clone()),
        command: format!("describe {} {}", kind.word(), metadata.name),
    }
}

fn finding(Workload { kind, metadata, .. }: &Workload, state: &str, cause: &Cause) -> Finding {
    let name = metadata.qualified_name();
    let text = format!("the {kind:?} {name} {state}: {}", cause.text);
    let remedy = format!("on a server: k3s kubectl -n {} {}", metadata.namespace, cause.command);
    Finding::warning(Kind::Workload, format!("{}/{name}", kind.word()), text, remedy)
}
