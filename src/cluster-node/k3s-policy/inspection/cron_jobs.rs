//! Judges the last run of a CronJob. The API's times are UTC, so they sort as texts.

use super::pods::Cause;
use crate::drain::objects::{Condition, Job, Workload};

/// Whether no run has succeeded since the last one began.
pub(super) fn is_suspect(cron: &Workload) -> bool {
    !cron.spec.suspend && cron.status.last_successful_time < cron.status.last_schedule_time
}

/// Why the last finished run has failed. The failure is still reported during the next run.
pub(super) fn failure(cron: &Workload, jobs: &[Job]) -> Option<Cause> {
    if !is_suspect(cron) {
        return None;
    }

    let Workload { metadata, spec, status, .. } = cron;
    let own = jobs.iter().filter(|job| job.metadata.owner_references.iter().any(|owner| owner.uid == metadata.uid));
    let recent = own.filter(|job| Some(&job.metadata.creation_timestamp) >= status.last_successful_time.as_ref());
    let last = recent.filter_map(|job| Some((job, end(job)?))).max_by_key(|(job, _)| &job.metadata.creation_timestamp);

    let template = &spec.job_template.spec;
    let Some((job, end)) = last else {
        // Kubernetes may miss the success of a Job that is deleted at once.
        if !status.active.is_empty() || template.ttl_seconds_after_finished == Some(0) {
            return None;
        }
        return Some(Cause {
            text: "its Job was deleted without a success".to_owned(),
            command: format!("describe cronjob {}", metadata.name),
        });
    };

    let name = &job.metadata.name;
    let has_pods = end.reason == "BackoffLimitExceeded" && template.template.spec.restart_policy == "Never";
    let command = if has_pods { format!("logs -l job-name={name}") } else { format!("describe job {name}") };
    (end.kind == "Failed").then(|| Cause { text: end.reason.clone(), command })
}

pub(super) fn end(job: &Job) -> Option<&Condition> {
    job.status.conditions.iter().find(|it| matches!(it.kind.as_str(), "Complete" | "Failed") && it.status == "True")
}
