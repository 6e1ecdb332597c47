//! The health score of this node, from the results of its probes (Lifeguard's local health awareness).

use std::time::Duration;

/// The health score of this node; 0 is healthy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Awareness {
    score: u32,
    limit: u32,
}

impl Awareness {
    /// Creates the score of a healthy node. It stays below `limit`.
    pub fn new(limit: u32) -> Awareness {
        Awareness { score: 0, limit }
    }

    pub fn score(self) -> u32 {
        self.score
    }

    /// Lowers the score by one.
    pub fn improve(&mut self) {
        self.score = self.score.saturating_sub(1);
    }

    /// Raises the score by `by`.
    pub fn worsen(&mut self, by: u32) {
        self.score = self.score.saturating_add(by).min(self.limit.saturating_sub(1));
    }

    /// Multiplies a timeout by the score plus one: an unhealthy node waits longer.
    pub fn scale_timeout(self, span: Duration) -> Duration {
        span * (self.score + 1)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::Awareness;

    #[test]
    fn the_score_is_clamped() {
        let mut awareness = Awareness::new(8);
        awareness.improve();
        assert_eq!(awareness.score(), 0);
        awareness.worsen(3);
        assert_eq!(awareness.scale_timeout(Duration::from_secs(1)), Duration::from_secs(4));
        awareness.worsen(9);
        assert_eq!(awareness.score(), 7);
        awareness.improve();
        assert_eq!(awareness.score(), 6);
    }
}
