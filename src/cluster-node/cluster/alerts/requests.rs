//! The state of one node's requests to the services: its posts and its heartbeats.

use std::time::Duration;

use super::journal::Item;
use super::post::Outcome;
use crate::span::{divided, times};
use base::Time;

/// The longest backoff after a failed post, in intervals of the rounds.
const MAX_BACKOFF_ROUNDS: u64 = 4;
/// The pause between heartbeats, in intervals.
const HEARTBEAT_ROUNDS: u64 = 5;
/// How long a failure is shown, in intervals.
const FAILURE_ROUNDS: u64 = 60;
/// The longest pause that a service can ask for. The limits of ntfy.sh last a day.
const MAX_PAUSE: Duration = Duration::from_hours(24);

/// The pause for a service that has asked for this many seconds.
pub(super) fn pause(seconds: u64) -> Duration {
    Duration::from_secs(seconds).min(MAX_PAUSE)
}

/// A post that has no outcome yet.
#[derive(Debug)]
pub(super) struct Running {
    pub since: Time,
    pub items: Vec<Item>,
}

/// The last of several failed posts.
#[derive(Debug)]
pub(super) struct Failure {
    pub cause: String,
    pub at: Time,
    pub count: u32,
}

#[derive(Debug, Default)]
pub(super) struct Posts {
    pub running: Option<Running>,
    pub failure: Option<Failure>,
    /// Until when the service wants no post from any node.
    pub paused_until: Time,
    /// Until when gossip may find the members again, after this node has posted that it was cut off.
    pub reunion_at: Option<Time>,
    /// Whether no node was able to post a flapping fault. Such a fault is due only while it is present.
    pub owes_flapping: bool,
}

impl Posts {
    pub fn forget_old_failure(&mut self, now: Time, interval: Duration) {
        let Some(failure) = &self.failure else { return };
        let shown_until = failure.at + times(interval, FAILURE_ROUNDS);
        if now > shown_until && now > self.paused_until {
            self.failure = None;
        }
    }

    /// Whether the backoff after this node's last failed post is over.
    pub fn is_ready(&self, now: Time, interval: Duration) -> bool {
        let Some(failure) = &self.failure else { return true };
        let rounds = 2_u64.saturating_pow(failure.count - 1).min(MAX_BACKOFF_ROUNDS);
        // Retries happen only at rounds. Half an interval of slack keeps a retry from just missing its round.
        now + divided(interval, 2) >= failure.at + times(interval, rounds)
    }

    /// Whether posts wait for the end of the service's pause, or for gossip to find the members again.
    pub fn is_held(&self, now: Time) -> bool {
        now < self.paused_until || self.reunion_at.is_some_and(|at| now < at)
    }
}

#[derive(Debug, Default)]
pub(super) struct Heartbeats {
    due: Time,
    /// Why the last one has failed.
    pub failure: Option<String>,
}

impl Heartbeats {
    pub fn is_due(&self, now: Time) -> bool {
        now >= self.due
    }

    pub fn schedule_next(&mut self, now: Time, interval: Duration) {
        // Half an interval of slack keeps the heartbeat from just missing its round.
        self.due = now + times(interval, HEARTBEAT_ROUNDS) - divided(interval, 2);
    }

    pub fn record(&mut self, now: Time, outcome: Outcome) {
        match outcome {
            Outcome::Delivered => self.failure = None,
            Outcome::Failed(cause) => self.failure = Some(cause),
            Outcome::Limited(seconds) => self.due = self.due.max(now + pause(seconds)),
        }
    }
}
