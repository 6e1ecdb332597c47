//! What the owner hears of upgrades by themselves: in alerts, and in `node-agent status`.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{PollError, Scheduler, Settings};
use crate::upgrade::ledger::{Attempt, Ledger};
use crate::upgrade::releases::Release;
use crate::upgrade::turn::Survey;
use base::UnixTime;
use findings::{Finding, Kind, Severity};
use units::logs::line::date;

/// A channel that has failed for this long is reported. A release that is being copied fails for a while, too.
const MAX_FAILING: Duration = Duration::from_secs(3 * 3600);
/// A channel without a new release for this many days is reported.
const STALE_DAYS: u64 = 60;
/// A clock is reported after this many polls in a row. It is doubtful for some minutes after a boot.
const MAX_DOUBTFUL_POLLS: u32 = 6;
/// This many releases in a row that were replaced before all machines had them are reported.
const MAX_REPLACED: u32 = 3;
/// How long the result of a rollout is listed.
const OUTCOME_LISTED: Duration = Duration::from_secs(3 * 86_400);

/// The polls that have failed in a row.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub(super) struct ChannelFailure {
    #[serde(with = "base::time::seconds")]
    since: UnixTime,
    #[serde(with = "base::time::seconds")]
    last: UnixTime,
    cause: String,
    pub is_refusal: bool,
}

impl ChannelFailure {
    pub fn after(earlier: Option<&ChannelFailure>, now: UnixTime, error: PollError) -> ChannelFailure {
        let is_refusal = matches!(error, PollError::Refused(_));
        let (PollError::Refused(cause) | PollError::Unavailable(cause)) = error;
        ChannelFailure { since: earlier.map_or(now, |it| it.since.min(now)), last: now, cause, is_refusal }
    }
}

/// The result of a rollout.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub(super) struct Outcome {
    #[serde(with = "base::time::seconds")]
    at: UnixTime,
    key: String,
    text: String,
}

impl Outcome {
    pub fn rolled_back(at: UnixTime, release: &Release, survey: Survey<'_>) -> Outcome {
        let name = release.name();
        let mut failures = survey.reports().filter_map(|(node, report)| Some((node, &report.rolled_back.as_ref()?.0)));
        let node = failures.find(|(_, version)| version.parse().is_ok_and(|version| release.has(&version)));
        let cause = node.map(|(node, _)| format!("{node} has rolled back"));
        let cause = cause.as_deref().unwrap_or("a machine has rolled back, or has not come back healthy");
        let text = format!("the upgrade to {name} has stopped: {cause}; a later version will be tried");
        Outcome { at, key: format!("stopped {name}"), text }
    }

    pub fn suspended(Attempt { node, version, began, serial, .. }: &Attempt) -> Outcome {
        let text = format!(
            "the upgrade to {version} has stopped: {node} has rolled back; it tries again only if the power or the \
             network may be the cause"
        );
        Outcome { at: *began, key: format!("stopped {version} {serial}"), text }
    }

    /// `None` if no machine has the release.
    pub fn paused(at: UnixTime, release: &Release, survey: Survey<'_>) -> Option<Outcome> {
        let name = release.name();
        let (done, behind) = survey.count(release);
        let text = match behind {
            0 => format!("the upgrade to {name} is done: {done} of {done} running machines have it"),
            _ => format!("{done} of {} running machines have {name}; the next window goes on", done + behind),
        };
        (done > 0).then(|| Outcome { at, key: format!("done {name} {done} {behind}"), text })
    }
}

impl Scheduler {
    /// What the owner should hear of. Both keepers use the same key for the same matter.
    pub fn findings(&self, now: UnixTime, settings: &Settings, ledger: &Ledger) -> Vec<Finding> {
        let mut findings = Vec::new();
        if self.channel != settings.channel {
            return findings;
        }

        let mut add = |key: &str, is_event, message: String| {
            findings.push(Finding {
                is_event,
                ..Finding::from_message(Severity::Warning, Kind::Upgrade, key, message).cluster_wide()
            });
        };

        if let Some(outcome) = self.outcome.as_ref().filter(|outcome| now.abs_diff(outcome.at) < OUTCOME_LISTED) {
            add(&outcome.key, true, outcome.text.clone());
        }

        // The age is that at the last poll: a machine that was off knows nothing of the time since.
        let days = self.polled_at.zip(self.news_at).map_or(0, |(polled, news)| polled.since(news).as_secs() / 86_400);
        match &self.failure {
            Some(failure) if failure.last.since(failure.since) >= MAX_FAILING => {
                add("channel", false, format!("unable to use the upgrade channel: {}", failure.cause));
            }
            _ if self.is_keeper() && days >= STALE_DAYS => {
                add("stale", false, format!("the upgrade channel has had nothing new for {days} days; add a release"));
            }
            _ => {}
        }

        if settings.window.is_none() {
            if let Some(name) = self.awaited(ledger).map(Release::name) {
                let text =
                    format!("{name} is available; set upgrade.window, or type 'node-agent upgrade --all' with its URL");
                add(&format!("available {name}"), true, text);
            }
        } else if self.doubtful_polls > MAX_DOUBTFUL_POLLS {
            add("clock", false, "upgrades are blocked, because the clock may be wrong; check the time server".into());
        } else if let Some(text) = &self.blocked {
            add("blocked", false, text.clone());
        } else if self.replaced >= MAX_REPLACED && self.awaited(ledger).is_some() {
            let text = "the channel's releases are replaced before the machines have them; publish less often, shorten \
                        upgrade.wait or upgrade.soak, or open upgrade.window more often";
            add("replaced", false, text.into());
        }

        findings
    }

    /// The release, if a machine lacks it.
    fn awaited(&self, ledger: &Ledger) -> Option<&Release> {
        self.release(ledger).filter(|release| self.is_keeper() && self.is_news(release))
    }

    /// The line of `node-agent status`.
    pub fn line(&self, now: UnixTime, settings: &Settings, ledger: &Ledger) -> String {
        let state = match (self.awaited(ledger), &settings.window, &self.failure) {
            _ if self.channel != settings.channel => "not read yet".to_owned(),
            _ if !self.is_keeper() => "two machines with earlier names read it".to_owned(),
            (.., Some(failure)) => format!("{} (as of {})", failure.cause, utc(failure.last)),
            (None, ..) if self.newest.is_none() && self.news_at.is_none() => "not read yet".to_owned(),
            (None, ..) => "nothing to install".to_owned(),
            (Some(release), None, _) => format!("{} is available", release.name()),
            (Some(Release { seen: None, .. }), ..) => "waiting for a clock that can be trusted".to_owned(),
            (Some(release), ..) if let Some(attempt) = ledger.open_attempt() => {
                format!("{} waits for the result of {} on {}", release.name(), attempt.version, attempt.node)
            }
            (Some(release), Some(window), _) => {
                let earliest = release.due(settings.wait).max(now);
                match window.start(earliest).max(earliest) {
                    start if start <= now => format!("{} is due now", release.name()),
                    start => format!("{} is due at {}", release.name(), utc(start)),
                }
            }
        };
        format!("{}: {state}", settings.channel)
    }
}

fn utc(time: UnixTime) -> String {
    let time = time.secs();
    let (year, month, day) = date(time / 86_400);
    format!("{year}-{month:02}-{day:02} {:02}:{:02} UTC", time / 3600 % 24, time / 60 % 60)
}
