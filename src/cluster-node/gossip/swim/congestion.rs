//! Congestion control. When a router's queue on the path is full, probes time out and cause false suspicions. Each
//! refutation is then broadcast by all nodes, which keeps the router's queue full. A late answer is the sign of
//! congestion: after a lost packet, or from a dead member, no answer comes at all.

use std::collections::VecDeque;
use std::time::Duration;

use base::Time;

/// The number of recent pings whose send times are kept, so that late answers can be recognized.
const MAX_TRACKED_REQUESTS: usize = 16;
/// After a late answer, broadcasts are rate-limited for this time. That is long enough for the broadcast queue to
/// empty.
const BUDGET_PERIOD: Duration = Duration::from_secs(60);
/// After a late answer, its round-trip time lengthens the timeouts for this long.
const ROUND_TRIP_LIFETIME: Duration = Duration::from_secs(20);
/// The budget is 2,500 bytes a second, so that 15 nodes can share an uplink of 512 kbit/s.
const TIME_PER_BYTE: Duration = Duration::from_micros(400);
/// The size of the token bucket: the budget of this much time may be spent at once. That suffices for the broadcasts
/// about a few members.
const BURST: Duration = Duration::from_secs(8);

/// The signs of congestion that this node has seen, and a token bucket for its broadcasts.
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
    /// The round-trip time of the last answer. Zero as long as all answers of the series have arrived in one burst.
    round_trip: Duration,
}

impl Congestion {
    /// Records the send time of a probe's ping, or its requests for indirect pings.
    pub fn request_sent(&mut self, now: Time, seq: u32) {
        self.requests.truncate(MAX_TRACKED_REQUESTS - 1);
        self.requests.push_front((seq, now));
    }

    /// Records an ack or a nack. Without congestion, it arrives at most `expected` after the last request of its probe.
    /// A later one counts as a late answer.
    pub fn answered(&mut self, now: Time, seq: u32, expected: Duration) {
        let Some(&(_, sent)) = self.requests.iter().find(|(own, _)| *own == seq) else { return };
        let took = now.since(sent);
        if took <= expected {
            return;
        }

        let first_at = self.recent(now).map_or(now, |late| late.first_at);
        // A member that resumes from a hang answers all its old pings at once, while congestion goes on delaying
        // answers. So the round-trip time counts only once the series has lasted longer than `expected`.
        let round_trip = if now.since(first_at) > expected { took } else { Duration::ZERO };
        self.late_answers = Some(LateAnswers { first_at, last_at: now, round_trip });
    }

    /// The round-trip time under congestion; zero if no answers were delayed recently.
    pub fn round_trip(&self, now: Time) -> Duration {
        self.recent(now).map_or(Duration::ZERO, |late| late.round_trip)
    }

    fn recent(&self, now: Time) -> Option<LateAnswers> {
        self.late_answers.filter(|late| now.since(late.last_at) < ROUND_TRIP_LIFETIME)
    }

    /// Whether congestion was detected recently, so that broadcasts are rate-limited.
    pub fn is_detected(&self, now: Time) -> bool {
        self.late_answers.is_some_and(|late| now.since(late.last_at) < BUDGET_PERIOD)
    }

    /// Whether the bucket is empty.
    pub fn is_over_budget(&self, now: Time) -> bool {
        self.refilled_at.since(now) > BURST
    }

    /// Counts broadcasts that were sent. They are also counted while there is no congestion. A node that has just sent
    /// a lot then has an empty bucket when it detects congestion, and cannot make it worse with another burst.
    pub fn count_sent(&mut self, now: Time, bytes: usize) {
        let debt = self.refilled_at.since(now).min(BURST);
        self.refilled_at = now + debt + TIME_PER_BYTE * u32::try_from(bytes).unwrap_or(u32::MAX);
    }
}
