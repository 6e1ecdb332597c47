//! Lamport clocks: counters that order events without synchronised time.

/// The largest step of a clock. A received time that is further ahead must be forged. If it were accepted, it could
/// push the clock to its maximum and leave no times for later events.
const MAX_CLOCK_STEP: u64 = 1 << 32;

/// A Lamport clock. It starts at 1: time 0 stands for a member that has sent no intent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Clock(u64);

impl Default for Clock {
    fn default() -> Clock {
        Clock(1)
    }
}

impl Clock {
    /// A new clock that has [followed](Clock::follow) `time`.
    pub fn after(time: u64) -> Clock {
        let mut clock = Clock::default();
        clock.follow(time);
        clock
    }

    /// The time of the next event on this node.
    pub fn time(self) -> u64 {
        self.0
    }

    /// Advances the clock past the `time` of a received event, unless that is more than [`MAX_CLOCK_STEP`] ahead. The
    /// clock saturates instead of wrapping.
    pub fn witness(&mut self, time: u64) {
        if time >= self.0 && time - self.0 <= MAX_CLOCK_STEP {
            self.0 = time.saturating_add(1);
        }
    }

    /// Like [`Clock::witness`], but without the limit of [`MAX_CLOCK_STEP`]. Used at startup, when the node adopts the
    /// clock of its snapshot or of the other members. Only times from 2^63 on are refused.
    pub fn follow(&mut self, time: u64) {
        if time >= self.0 && time < 1 << 63 {
            self.0 = time + 1;
        }
    }

    /// Returns the time for an event on this node, and advances the clock.
    pub fn stamp(&mut self) -> u64 {
        let time = self.0;
        self.witness(time);
        time
    }
}

#[cfg(test)]
mod tests {
    use super::{Clock, MAX_CLOCK_STEP};

    #[test]
    fn a_clock_starts_at_one_and_moves_past_received_times() {
        let mut clock = Clock::default();
        assert_eq!(clock.time(), 1);
        clock.witness(0);
        assert_eq!(clock.time(), 1);
        clock.witness(1);
        assert_eq!(clock.time(), 2);
        clock.witness(41);
        assert_eq!(clock.time(), 42);
        clock.witness(7);
        assert_eq!(clock.time(), 42);
    }

    #[test]
    fn an_increment_returns_the_time_before_it() {
        let mut clock = Clock::default();
        assert_eq!(clock.stamp(), 1);
        assert_eq!(clock.stamp(), 2);
        assert_eq!(clock.time(), 3);
    }

    #[test]
    fn a_time_beyond_the_maximum_step_is_ignored() {
        let mut clock = Clock::default();
        clock.witness(2 + MAX_CLOCK_STEP);
        assert_eq!(clock.time(), 1);
        clock.witness(1 + MAX_CLOCK_STEP);
        assert_eq!(clock.time(), 2 + MAX_CLOCK_STEP);
    }

    #[test]
    fn follow_accepts_any_later_time_below_2_to_the_63() {
        let mut clock = Clock::default();
        clock.follow(u64::MAX);
        clock.follow(1 << 63);
        assert_eq!(clock.time(), 1);
        clock.follow(1 << 62);
        clock.follow(9);
        assert_eq!(clock.time(), (1 << 62) + 1);
    }

    #[test]
    fn a_clock_saturates() {
        let mut clock = Clock(u64::MAX);
        assert_eq!(clock.stamp(), u64::MAX);
        assert_eq!(clock.time(), u64::MAX);
    }
}
