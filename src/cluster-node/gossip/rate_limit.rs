//! Limits the log lines that other hosts can cause to one a minute of each kind, so that they cannot flood the log.

use std::collections::BTreeMap;
use std::time::Duration;

use base::Time;

/// The shortest time between two lines of one kind.
const MIN_LOG_INTERVAL: Duration = Duration::from_secs(60);

/// For each kind, the time of its last line and the number of lines suppressed since. The set of kinds is fixed.
#[derive(Debug)]
pub struct RateLimiter<K>(BTreeMap<K, (Time, u64)>);

impl<K> Default for RateLimiter<K> {
    fn default() -> RateLimiter<K> {
        RateLimiter(BTreeMap::new())
    }
}

impl<K: Ord> RateLimiter<K> {
    /// Counts a line of this kind. Returns `None` if the line is suppressed. Otherwise returns a suffix for the line
    /// that says how many lines were suppressed before it. The suffix is empty if none were.
    pub fn count(&mut self, now: Time, kind: K) -> Option<String> {
        let Some((logged, suppressed)) = self.0.get_mut(&kind) else {
            self.0.insert(kind, (now, 0));
            return Some(String::new());
        };
        if now.since(*logged) < MIN_LOG_INTERVAL {
            *suppressed += 1;
            return None;
        }
        *logged = now;
        Some(match std::mem::take(suppressed) {
            0 => String::new(),
            more => format!(" (and {more} more like it since)"),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::RateLimiter;
    use base::Time;
    use std::time::Duration;

    #[test]
    fn each_kind_is_logged_once_a_minute() {
        let at = |seconds| Time::ZERO + Duration::from_secs(seconds);
        let mut limiter = RateLimiter::default();
        let logged = [0, 1, 59, 60, 61, 200, 300].map(|second| limiter.count(at(second), "packet"));
        let more = |count: u64| Some(format!(" (and {count} more like it since)"));
        assert_eq!(logged, [Some(String::new()), None, None, more(2), None, more(1), Some(String::new())]);
        assert_eq!(limiter.count(at(1), "stream"), Some(String::new()));
    }
}
