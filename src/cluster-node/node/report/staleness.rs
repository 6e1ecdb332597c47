//! Detects a stale report: one is not trusted if gossip or the agent has been silent for too long.

use serde::{Deserialize, Serialize};

use base::duration::format_secs;

/// Age in seconds at which the membership is stale. The agent reads it every minute, gossip has 10 s to answer, and a
/// busy machine needs longer.
const MAX_AGE_SECS: u64 = 90;

/// Seconds without an answer from gossip after which the report is stale. A restart of gossip takes less.
const MAX_GOSSIP_SILENCE_SECS: u64 = 10;

/// When gossip last answered, in seconds since boot, so that setting the clock has no effect.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub struct Freshness {
    /// When gossip last reported the membership; `None` in the report of an older version.
    pub heard: Option<u64>,
    /// Since when gossip has not answered; `None` if it answers.
    pub silent: Option<u64>,
}

impl Freshness {
    /// Why the report is stale at `now`; `None` if it is not.
    pub fn stale(self, now: u64) -> Option<String> {
        if let Some(since) = self.silent
            && let Some(seconds) = now.checked_sub(since).filter(|seconds| *seconds >= MAX_GOSSIP_SILENCE_SECS)
        {
            return Some(format!("gossip has not answered for {}; look at the unit gossip", format_secs(seconds)));
        }
        match now.checked_sub(self.heard?) {
            Some(0..MAX_AGE_SECS) => None,
            Some(seconds) => Some(format!(
                "this was seen {} ago, and 'node-agent start' has not written since; look at the unit node-agent",
                format_secs(seconds)
            )),
            None => Some("this was seen before the host started; look at the unit node-agent".to_owned()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Freshness;

    #[test]
    fn a_report_is_an_answer_for_a_minute_and_a_half() {
        assert_eq!(Freshness::default().stale(1000), None);
        let news = Freshness { heard: Some(1000), silent: None };
        assert_eq!([1000, 1089].map(|now| news.stale(now)), [None, None]);
        assert!(news.stale(1090).is_some_and(|why| why.contains("node-agent")));
        assert!(news.stale(999).is_some_and(|why| why.contains("before the host started")));
    }

    #[test]
    fn gossip_may_restart_and_not_stay_away() {
        let news = Freshness { heard: Some(1000), silent: Some(1050) };
        assert_eq!(news.stale(1059), None);
        assert_eq!(news.stale(1070).as_deref(), Some("gossip has not answered for 20s; look at the unit gossip"));
    }
}
