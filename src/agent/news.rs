//! The age of the report: it is not used as an answer if gossip or the agent has been silent for too long.

use serde::{Deserialize, Serialize};

use super::state::lasted;

/// Age in seconds at which the membership is outdated. The agent reads it every minute, gossip has 10 s to answer, and
/// a busy machine needs longer.
const OLD: u64 = 90;

/// Seconds without an answer from gossip after which the report is outdated. A restart of gossip takes less.
const SILENT: u64 = 10;

/// When gossip last answered, in seconds since boot, so that setting the clock has no effect.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub struct News {
    /// When gossip last reported the membership; `None` in the report of an older version.
    pub heard: Option<u64>,
    /// Since when gossip has not answered; `None` if it answers.
    pub silent: Option<u64>,
}

impl News {
    /// Why the report is outdated at `now`; `None` if it is not.
    pub fn stale(self, now: u64) -> Option<String> {
        if let Some(since) = self.silent
            && let Some(seconds) = now.checked_sub(since).filter(|seconds| *seconds >= SILENT)
        {
            return Some(format!("gossip has not answered for {}; look at the unit gossip", lasted(seconds)));
        }
        match now.checked_sub(self.heard?) {
            Some(0..OLD) => None,
            Some(seconds) => Some(format!(
                "this was seen {} ago, and 'node-agent start' has not written since; look at the unit node-agent",
                lasted(seconds)
            )),
            None => Some("this was seen before the host started; look at the unit node-agent".to_owned()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::News;

    #[test]
    fn a_report_is_an_answer_for_a_minute_and_a_half() {
        assert_eq!(News::default().stale(1000), None);
        let news = News { heard: Some(1000), silent: None };
        assert_eq!([1000, 1089].map(|now| news.stale(now)), [None, None]);
        assert!(news.stale(1090).is_some_and(|why| why.contains("node-agent")));
        assert!(news.stale(999).is_some_and(|why| why.contains("before the host started")));
    }

    #[test]
    fn gossip_may_restart_and_not_stay_away() {
        let news = News { heard: Some(1000), silent: Some(1050) };
        assert_eq!(news.stale(1059), None);
        assert_eq!(news.stale(1070).as_deref(), Some("gossip has not answered for 20s; look at the unit gossip"));
    }
}
