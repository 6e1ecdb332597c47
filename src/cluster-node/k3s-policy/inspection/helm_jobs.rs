//! Judges the Jobs with which k3s installs and upgrades charts. It retries each a thousand times, and reports nothing.

use super::cron_jobs::end;
use crate::api::Request;
use crate::drain::objects::{Job, Pod};
use findings::{Finding, Kind};

/// k3s gives this label to such a Job, and to its pods.
const CHART_LABEL: &str = "helmcharts.helm.cattle.io/chart";
/// A chart fails once or twice while it waits for another one.
const MIN_FAILURES: u32 = 3;

pub fn jobs() -> Request {
    Request::get(format!("/apis/batch/v1/jobs?labelSelector={CHART_LABEL}"))
}

pub fn pods() -> Request {
    Request::get(format!("/api/v1/pods?labelSelector={CHART_LABEL}"))
}

#[derive(Debug, Default)]
pub struct HelmJobs {
    pub jobs: Vec<Job>,
    /// Their pods, if [`HelmJobs::needs_pods`].
    pub pods: Vec<Pod>,
}

impl HelmJobs {
    /// Whether a Job runs. Its status does not count the restarts of its container.
    pub fn needs_pods(&self) -> bool {
        self.jobs.iter().any(|job| end(job).is_none())
    }

    pub(super) fn findings(&self) -> impl Iterator<Item = Finding> {
        self.jobs.iter().filter(|job| self.keeps_failing(job)).map(|Job { metadata, .. }| {
            let name = metadata.qualified_name();
            let text = format!("the Helm Job {name} keeps failing, so its chart is not installed or upgraded");
            let remedy = format!("on a server: k3s kubectl -n {} logs job/{}", metadata.namespace, metadata.name);
            Finding::warning(Kind::Workload, format!("job/{name}"), text, remedy)
        })
    }

    fn keeps_failing(&self, job: &Job) -> bool {
        if let Some(end) = end(job) {
            return end.kind == "Failed";
        }

        let own = self.pods.iter().filter(|pod| pod.controller().is_some_and(|owner| owner.uid == job.metadata.uid));
        let restarts = own.flat_map(|pod| &pod.status.container_statuses).map(|container| container.restart_count);
        restarts.fold(job.status.failed, u32::saturating_add) >= MIN_FAILURES
    }
}
