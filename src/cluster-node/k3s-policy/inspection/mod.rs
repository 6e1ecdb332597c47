//! The periodic look at the cluster: which server takes it, which pods it reads, and what is wrong with a workload.

mod cron_jobs;
pub mod focus;
pub mod helm_jobs;
pub mod lease;
mod pods;
#[cfg(test)]
mod tests;
pub mod workloads;

use std::time::Duration;

const MAX_INTERVAL: Duration = Duration::from_secs(60);

/// The interval between looks if `alerts.after` is `after`.
pub fn interval(after: Duration) -> Duration {
    (after / 5).min(MAX_INTERVAL)
}

/// How long the result of a look counts. It outlasts one failed look, and is at most half of `after`.
pub fn validity(after: Duration) -> Duration {
    interval(after) * 5 / 2
}
