//! The slow uplinks of two homes. Node 0 is a server outside of both, and the other nodes alternate between them.

use std::time::Duration;

use clusteros_init::units::unit::Time;

/// 512 kbit/s.
const BYTES_PER_SECOND: f64 = 64_000.0;
const MAX_QUEUE: Duration = Duration::from_secs(2);
/// The headers of UDP, gossip's encryption, a tunnel and its relay.
const OVERHEAD_BYTES: usize = 180;

/// The two queues.
#[derive(Default)]
pub struct Uplinks {
    /// For each home, the time at which its queue will be empty.
    empty_at: [Time; 2],
    /// The bytes that both have accepted.
    pub sent_bytes: usize,
}

/// The home of a node.
pub fn home(node: usize) -> Option<usize> {
    (node > 0).then_some(node % 2)
}

impl Uplinks {
    /// Sends a packet. Returns its time in the queue; `None` if the queue is full.
    pub fn send(&mut self, now: Time, from: usize, to: usize, bytes: usize) -> Option<Duration> {
        // Only a packet that leaves a home uses an uplink.
        let Some(uplink) = home(from) else { return Some(Duration::ZERO) };
        if home(to) == Some(uplink) {
            return Some(Duration::ZERO);
        }

        let queue = self.empty_at[uplink].since(now);
        if queue >= MAX_QUEUE {
            return None;
        }

        let bytes = bytes + OVERHEAD_BYTES;
        let delay = queue + Duration::from_secs_f64(bytes as f64 / BYTES_PER_SECOND);
        self.empty_at[uplink] = now + delay;
        self.sent_bytes += bytes;
        Some(delay)
    }
}
