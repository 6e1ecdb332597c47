//! Judges the Jobs with which k3s installs and upgrades charts. k3s retries a failed Job for ever, and reports nothing.

use std::time::Duration;

use super::cron_jobs::final_condition;
use super::pods::Moment;
use crate::api::Request;
use crate::drain::objects::{HelmRelease, Job, Pod};
use findings::{Finding, Kind};

/// k3s gives this label to such a Job, and to its pods. Its value is the name of the release.
const CHART_LABEL: &str = "helmcharts.helm.cattle.io/chart";
/// A Job is reported from this many failures on. One or two are normal while a chart waits for another chart.
const MIN_FAILURES: usize = 3;
/// A Job that runs for longer counts as failing. A healthy Job is faster, even if it has to pull its image.
const JOB_TIMEOUT: Duration = Duration::from_secs(15 * 60);

pub fn jobs() -> Request {
    Request::get(format!("/apis/batch/v1/jobs?labelSelector={CHART_LABEL}"))
}

#[derive(Debug, Default)]
pub struct HelmJobs {
    pub jobs: Vec<Job>,
    /// The answer to [`HelmJobs::pods_request`].
    pub pods: Vec<Pod>,
    /// The answer to [`HelmJobs::releases_request`].
    pub releases: Vec<HelmRelease>,
}

impl HelmJobs {
    /// Lists the Jobs' pods if a Job is running. They are needed because a Job's status does not count the restarts of
    /// its container.
    pub fn pods_request(&self) -> Option<Request> {
        let runs = self.jobs.iter().any(|job| final_condition(job).is_none());
        runs.then(|| Request::get(format!("/api/v1/pods?labelSelector={CHART_LABEL}")))
    }

    /// Lists the revisions of the charts that have a new Job. Only the revisions show the failures under the
    /// `failurePolicy` `retry`: the Job then succeeds although its upgrade has failed, and k3s replaces it with a new
    /// Job.
    pub fn releases_request(&self, moment: Moment) -> Option<Request> {
        let names = Vec::from_iter(self.jobs.iter().filter(|job| is_new(job, moment)).filter_map(chart));
        let selector = format!("owner%3Dhelm,name+in+({})", names.join(","));
        (!names.is_empty()).then(|| Request::get(format!("/api/v1/secrets?labelSelector={selector}")))
    }

    pub(super) fn findings(&self, moment: Moment) -> impl Iterator<Item = Finding> {
        self.jobs.iter().filter(move |job| self.keeps_failing(job, moment)).map(|Job { metadata, .. }| {
            let name = metadata.qualified_name();
            let text = format!("the Helm Job {name} keeps failing, so its chart is not installed or upgraded");
            let remedy = format!("on a server: k3s kubectl -n {} logs job/{}", metadata.namespace, metadata.name);
            Finding::warning(Kind::Workload, format!("job/{name}"), text, remedy)
        })
    }

    fn keeps_failing(&self, job: &Job, moment: Moment) -> bool {
        let has_failed = match final_condition(job) {
            Some(outcome) => outcome.kind == "Failed",
            None => !is_new(job, moment) || self.failed_runs(job) >= MIN_FAILURES,
        };
        has_failed || self.failed_revisions(job) >= MIN_FAILURES
    }

    fn failed_runs(&self, job: &Job) -> usize {
        let own = self.pods.iter().filter(|pod| pod.controller().is_some_and(|owner| owner.uid == job.metadata.uid));
        let restarts = own.flat_map(|pod| &pod.status.container_statuses).map(|container| container.restart_count);
        restarts.fold(job.status.failed, u32::saturating_add) as usize
    }

    /// The revisions that have failed since the deployed one. Helm keeps earlier failures too.
    fn failed_revisions(&self, job: &Job) -> usize {
        let deployed = self.revisions(job, "deployed").into_iter().max();
        // `None` is less than any revision, so all failures count if none is deployed.
        self.revisions(job, "failed").into_iter().filter(|version| Some(*version) > deployed).count()
    }

    /// The revisions of the Job's release that have this status.
    fn revisions(&self, job: &Job, status: &str) -> Vec<u64> {
        self.releases
            .iter()
            .map(|release| &release.metadata.labels)
            .filter(|labels| labels.get("name").map(String::as_str) == chart(job))
            .filter(|labels| labels.get("status").is_some_and(|it| it == status))
            .filter_map(|labels| labels.get("version")?.parse::<u64>().ok())
            .collect()
    }
}

fn chart(job: &Job) -> Option<&str> {
    job.metadata.labels.get(CHART_LABEL).map(String::as_str)
}

fn is_new(job: &Job, moment: Moment) -> bool {
    moment.since(Some(&job.metadata.creation_timestamp)).is_some_and(|age| age < JOB_TIMEOUT)
}
