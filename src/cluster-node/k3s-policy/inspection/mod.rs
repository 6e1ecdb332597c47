//! The periodic inspection of the cluster: which server runs it, which pods it reads, and what is faulty.

mod cron_jobs;
pub mod focus;
pub mod helm_jobs;
pub mod lease;
pub mod manifests;
pub mod pod_network;
mod pods;
#[cfg(test)]
mod tests;
pub mod workloads;

use std::time::Duration;

const MAX_INTERVAL: Duration = Duration::from_secs(60);

/// The interval between inspections if `alerts.after` is `after`.
pub fn interval(after: Duration) -> Duration {
    (after / 5).min(MAX_INTERVAL)
}

/// How long the result of an inspection is valid: two and a half intervals. That outlasts one failed inspection, and is
/// at most half of `after`.
pub fn validity(after: Duration) -> Duration {
    interval(after) * 5 / 2
}
