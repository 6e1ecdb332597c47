//! Detects a stale report. A report is not trusted if the agent is stopped, or if the agent or gossip has been silent
//! for too long.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use base::Time;
use base::duration::format_secs;

/// Age at which the membership is stale. The agent reads it every minute, gossip has 10 s to answer, and a
/// busy machine needs longer.
const MAX_AGE: Duration = Duration::from_secs(90);

/// Time without an answer from gossip after which the report is stale. A restart of gossip takes less.
const MAX_GOSSIP_SILENCE: Duration = Duration::from_secs(10);

/// When gossip last answered. These are times since boot, so that setting the clock has no effect.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub struct Freshness {
    /// When gossip last reported the membership; `None` in the report of an older version.
    #[serde(default, with = "base::time::seconds")]
    pub heard: Option<Time>,
    /// Since when gossip has not answered; `None` if it answers.
    #[serde(default, with = "base::time::seconds")]
    pub silent: Option<Time>,
    /// Whether the reader has found that the agent does not run.
    #[serde(skip)]
    pub is_agent_stopped: bool,
}

impl Freshness {
    /// Why the report is stale at `now`; `None` if it is not.
    pub fn stale(self, now: Time) -> Option<String> {
        if self.is_agent_stopped {
            return Some("node-agent does not run; run 'initctl restart node-agent'".to_owned());
        }
        if let Some(since) = self.silent
            && now.since(since) >= MAX_GOSSIP_SILENCE
        {
            let silence = format_secs(now.since(since).as_secs());
            return Some(format!("gossip has not answered for {silence}; run 'initctl restart gossip'"));
        }

        let heard = self.heard?;
        if now < heard {
            return Some("this was seen before the host started; run 'initctl restart node-agent'".to_owned());
        }

        let age = now.since(heard);
        if age < MAX_AGE {
            return None;
        }
        let age = format_secs(age.as_secs());
        Some(format!("this was seen {age} ago, and node-agent has not written since; run 'initctl restart node-agent'"))
    }
}

#[cfg(test)]
mod tests {
    use super::{Freshness, Time};

    #[test]
    fn a_report_is_stale_after_90_seconds_or_a_reboot() {
        assert_eq!(Freshness::default().stale(Time::from_secs(1000)), None);
        let news = Freshness { heard: Some(Time::from_secs(1000)), ..Freshness::default() };
        assert_eq!([1000, 1089].map(|now| news.stale(Time::from_secs(now))), [None, None]);
        let too_old = news.stale(Time::from_secs(1090));
        assert!(too_old.as_ref().is_some_and(|why| why.contains("node-agent")), "{too_old:?}");
        let from_last_boot = news.stale(Time::from_secs(999));
        assert!(
            from_last_boot.as_ref().is_some_and(|why| why.contains("before the host started")),
            "{from_last_boot:?}"
        );
    }

    #[test]
    fn a_report_is_stale_after_a_long_silence_of_gossip_but_not_a_short_one() {
        let news = Freshness {
            heard: Some(Time::from_secs(1000)),
            silent: Some(Time::from_secs(1050)),
            is_agent_stopped: false,
        };
        assert_eq!(news.stale(Time::from_secs(1059)), None);
        assert_eq!(
            news.stale(Time::from_secs(1070)).as_deref(),
            Some("gossip has not answered for 20s; run 'initctl restart gossip'")
        );
    }
}
