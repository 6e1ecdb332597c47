//! Congestion control. Behind a full queue probes time out, and each false suspicion makes all nodes broadcast its
//! refutation, which keeps the queue full. A late answer tells such a queue from a lost packet or a dead member.

use std::collections::VecDeque;
use std::time::Duration;

use base::Time;

/// The number of requests whose answers are still recognized.
const MAX_TRACKED_REQUESTS: usize = 16;
/// The broadcasts stay within their budget for this time after a late answer. It suffices to empty their queue.
const BUDGET_PERIOD: Duration = Duration::from_secs(60);
/// The timeouts follow a late answer for this time.
const ROUND_TRIP_LIFETIME: Duration = Duration::from_secs(20);
/// The budget is 2,500 bytes a second, so that 15 nodes can share an uplink of 512 kbit/s.
const TIME_PER_BYTE: Duration = Duration::from_micros(400);
/// The budget of this time may be spent at once. It suffices for the broadcasts about a few members.
const BURST: Duration = Duration::from_secs(8);

/// What this node knows of queues on its paths, and a token bucket for its broadcasts.
#[derive(Clone, Debug, Default)]
pub(super) struct Congestion {
    /// The sequence numbers and times of the last requests, the newest first.
    requests: VecDeque<(u32, Time)>,
    late_answers: Option<LateAnswers>,
    /// When the bucket is full again.
    refilled_at: Time,
}

/// A series of late answers, in which each has followed the one before within [`ROUND_TRIP_LIFETIME`].
#[derive(Clone, Copy, Debug)]
struct LateAnswers {
    first_at: Time,
    last_at: Time,
    /// How long the last one had taken, or zero while all have arrived at once.
    round_trip: Duration,
}

impl Congestion {
    /// Notes a probe's ping, or its requests for indirect pings.
    pub fn request_sent(&mut self, now: Time, seq: u32) {
        self.requests.truncate(MAX_TRACKED_REQUESTS - 1);
        self.requests.push_front((seq, now));
    }

    /// Notes an ack or a nack. On a path without a queue it arrives at most `expected` after its probe's last request.
    pub fn answered(&mut self, now: Time, seq: u32, expected: Duration) {
        let took = self.requests.iter().find(|(own, _)| *own == seq).map(|(_, sent)| now.since(*sent));
        let Some(took) = took.filter(|took| *took > expected) else { return };
        let first_at = self.recent(now).map_or(now, |late| late.first_at);
        // A member that resumes from a hang answers all its old pings at once, while a queue goes on delaying answers.
        let round_trip = if now.since(first_at) > expected { took } else { Duration::ZERO };
        self.late_answers = Some(LateAnswers { first_at, last_at: now, round_trip });
    }

    /// The round trip through a queue that has recently delayed answers, or zero.
    pub fn round_trip(&self, now: Time) -> Duration {
        self.recent(now).map_or(Duration::ZERO, |late| late.round_trip)
    }

    fn recent(&self, now: Time) -> Option<LateAnswers> {
        self.late_answers.filter(|late| now.since(late.last_at) < ROUND_TRIP_LIFETIME)
    }

    /// Whether the budget applies.
    pub fn is_detected(&self, now: Time) -> bool {
        self.late_answers.is_some_and(|late| now.since(late.last_at) < BUDGET_PERIOD)
    }

    /// Whether the bucket is empty.
    pub fn is_over_budget(&self, now: Time) -> bool {
        self.refilled_at.since(now) > BURST
    }

    /// Counts broadcasts that were sent. They also count while the budget does not apply, so that a node which detects
    /// congestion has no burst left to make it worse.
    pub fn count_sent(&mut self, now: Time, bytes: usize) {
        let debt = self.refilled_at.since(now).min(BURST);
        self.refilled_at = now + debt + TIME_PER_BYTE * u32::try_from(bytes).unwrap_or(u32::MAX);
    }
}
