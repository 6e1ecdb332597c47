//! Judges the last run of a CronJob. The API's times are UTC, so they sort as texts.

use super::focus::Selection;
use super::pods::{Cause, has_unlogged_exit};
use crate::drain::objects::{Condition, Job, Pod, Workload};

const JOB_LABEL: &str = "job-name";

/// Whether no run has succeeded since the last one began.
pub(super) fn is_suspect(cron: &Workload) -> bool {
    !cron.spec.suspend && cron.status.last_successful_time < cron.status.last_schedule_time
}

/// Why the last finished run has failed. The failure is still reported during the next run.
pub(super) fn failure(cron: &Workload, jobs: &[Job], pods: &[Pod]) -> Option<Cause> {
    if !is_suspect(cron) {
        return None;
    }

    let Workload { metadata, spec, status, .. } = cron;
    let own = jobs.iter().filter(|job| job.metadata.owner_references.iter().any(|owner| owner.uid == metadata.uid));
    // `None` is less than any time, so all jobs are recent if none has succeeded.
    let recent = own.filter(|job| Some(&job.metadata.creation_timestamp) >= status.last_successful_time.as_ref());
    let finished = recent.filter_map(|job| Some((job, final_condition(job)?)));
    let last = finished.max_by_key(|(job, _)| &job.metadata.creation_timestamp);

    let template = &spec.job_template.spec;
    let Some((job, outcome)) = last else {
        // No finished Job is left. That is no failure if a Job is still running, or if Jobs are deleted as soon as they
        // finish: Kubernetes may then miss their success.
        if !status.active.is_empty() || template.ttl_seconds_after_finished == Some(0) {
            return None;
        }
        return Some(Cause {
            text: "its Job was deleted without a success".to_owned(),
            command: format!("describe cronjob {}", metadata.name),
        });
    };

    if outcome.kind != "Failed" {
        return None;
    }

    let name = &job.metadata.name;
    // The logs can be read only if Kubernetes has kept the failed pods. It keeps them if the Job has used up its
    // retries, and has made a new pod for each.
    let has_pods = outcome.reason == "BackoffLimitExceeded" && template.template.spec.restart_policy == "Never";
    let mut own_pods = pods.iter().filter(|pod| pod.controller().is_some_and(|owner| owner.uid == job.metadata.uid));
    let command = if !has_pods {
        format!("describe job {name}")
    } else if own_pods.any(has_unlogged_exit) {
        format!("describe pod -l {JOB_LABEL}={name}")
    } else {
        format!("logs -l {JOB_LABEL}={name}")
    };
    Some(Cause { text: outcome.reason.clone(), command })
}

/// The pods of `job`, if it has failed.
pub(super) fn failed_pods(job: &Job) -> Option<Selection> {
    let labels = [(JOB_LABEL.to_owned(), job.metadata.name.clone())].into();
    (final_condition(job)?.kind == "Failed").then(|| Selection::Labelled(job.metadata.namespace.clone(), labels))
}

/// The condition with which `job` has finished; `None` while it runs.
pub(super) fn final_condition(job: &Job) -> Option<&Condition> {
    job.status.conditions.iter().find(|it| matches!(it.kind.as_str(), "Complete" | "Failed") && it.status == "True")
}
