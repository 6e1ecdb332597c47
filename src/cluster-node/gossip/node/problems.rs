//! Reports [`Problem`]s to the clients that have subscribed to them.
//!
//! Some problems can be caused by any host. They are reported only when their warning is logged, so the log's rate
//! limits apply to them too.

use std::time::Duration;

use super::Node;
use crate::problem::Problem;
use base::Time;

/// A new subscriber gets the problems of this past period. A lasting problem is reported only once a minute, so the
/// subscriber would otherwise have to wait for it.
const HISTORY_PERIOD: Duration = Duration::from_secs(120);
/// Maximum number of problems that are kept for new subscribers.
const MAX_HISTORY: usize = 64;
/// Maximum number of failed targets that one join reports.
pub(super) const MAX_JOIN_PROBLEMS: usize = 16;

impl Node {
    /// Sends a problem to the subscribers, and keeps it for later subscribers.
    pub(super) fn report(&mut self, now: Time, problem: Problem) {
        self.sessions.values_mut().for_each(|session| session.problem(&problem));
        self.problems.retain(|(_, earlier)| *earlier != problem);
        if self.problems.len() >= MAX_HISTORY {
            self.problems.pop_front();
        }
        self.problems.push_back((now, problem));
    }

    /// The problems for a new subscriber, the oldest first.
    pub(super) fn recent_problems(&self, now: Time) -> Vec<Problem> {
        let recent = self.problems.iter().filter(|(at, _)| now.since(*at) < HISTORY_PERIOD);
        recent.map(|(_, problem)| problem.clone()).collect()
    }
}
