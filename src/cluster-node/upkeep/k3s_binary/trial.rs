//! The trial of a new k3s: what is stored of it, and when it has passed or failed.

use std::collections::BTreeSet;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::checks::Check;
use config::k3s_binary::Checksum;

/// How long one process of the new k3s must pass all checks. A Node stays Ready for 50 s after its last report.
const STEADY_PERIOD: Duration = Duration::from_secs(60);
/// A k3s that has kept restarting, or has been down, for this long has failed.
const CRASHING_PERIOD: Duration = Duration::from_secs(60);
/// Fewer restarts are no failure: a server exits when it loses an election.
const MIN_RESTARTS: u32 = 3;
const TIMEOUT: Duration = Duration::from_secs(480);

/// A trial that runs or has failed. It is on the disk before the new binary is selected.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct Trial {
    /// The new binary.
    pub binary: Checksum,
    /// The binary before it; `None` for that of the image.
    pub previous: Option<Checksum>,
    /// The checks that have passed with that one; none if it was not up.
    pub before: BTreeSet<Check>,
    /// How far the trial is.
    pub phase: Phase,
}

/// How far a trial is. Each text says what has failed.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Phase {
    /// It has no result yet.
    Running,
    /// It has failed, and the machine goes back, or has done so.
    Failed(String),
    /// It has failed, and the previous binary cannot use the data any more.
    Stuck(String),
    /// The same, and node.yaml has named another binary since.
    Withdrawn(String),
}

/// What this process has seen of the new k3s. After a power cut it begins anew. Times count from the
/// start of the unit.
pub(super) struct Observation {
    began: Duration,
    /// The unit's count of starts at the last look.
    starts: u32,
    /// When the first restart was seen, and the count before it.
    first_restart: Option<(Duration, u32)>,
    down_since: Option<Duration>,
    good_since: Option<Duration>,
    /// What the last checks have missed.
    regression: Option<String>,
}

impl Observation {
    pub fn new(elapsed: Duration, starts: u32) -> Observation {
        Observation {
            began: elapsed,
            starts,
            first_restart: None,
            down_since: None,
            good_since: None,
            regression: None,
        }
    }

    /// Takes the state of the unit `k3s`. Returns the cause if the trial has failed.
    pub fn failure(&mut self, elapsed: Duration, starts: u32, is_down: bool) -> Option<String> {
        if starts != self.starts {
            let (since, count) = *self.first_restart.get_or_insert((elapsed, self.starts));
            self.starts = starts;
            self.good_since = None;
            if elapsed >= since + CRASHING_PERIOD && starts.saturating_sub(count) > MIN_RESTARTS {
                return Some("it keeps restarting".to_owned());
            }
        }

        self.down_since = is_down.then(|| self.down_since.unwrap_or(elapsed));
        if self.down_since.is_some_and(|since| elapsed >= since + CRASHING_PERIOD) {
            return Some("it does not start".to_owned());
        }

        let cause = self.regression.as_deref().unwrap_or("it is not ready");
        self.is_over(elapsed).then(|| format!("after {} s, {cause}", TIMEOUT.as_secs()))
    }

    /// Whether the time of the trial is over.
    pub fn is_over(&self, elapsed: Duration) -> bool {
        elapsed >= self.began + TIMEOUT
    }

    /// Takes the result of the checks. Returns whether the trial has passed.
    pub fn has_passed(&mut self, elapsed: Duration, regression: Option<String>) -> bool {
        self.good_since = regression.is_none().then(|| self.good_since.unwrap_or(elapsed));
        self.regression = regression.or(self.regression.take());
        self.good_since.is_some_and(|since| elapsed >= since + STEADY_PERIOD)
    }
}
