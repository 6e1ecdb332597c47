//! What the owner is told about automatic upgrades: in alerts, and in `node-agent status`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::fleet::{Fleet, Rollout};
use super::{PollError, Scheduler, Settings};
use crate::backup::date;
use crate::upgrade::install_only;
use crate::upgrade::ledger::{Attempt, Ledger};
use crate::upgrade::releases::Release;
use base::UnixTime;
use findings::{Finding, Kind, Severity};

/// A channel that has failed for this long is reported. A shorter failure may be a release that is being copied to the
/// server.
const MAX_FAILING: Duration = Duration::from_secs(3 * 3600);
/// A channel without a new release for this many days is reported.
const STALE_DAYS: u64 = 60;
/// A clock that is not set is reported after this many polls in a row. It is unset for some minutes after a boot.
const MAX_UNSET_CLOCK_POLLS: u32 = 6;
/// The owner is warned when this many releases in a row were replaced before a machine had proven them.
const MAX_REPLACED: u32 = 3;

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

    fn finding(&self, severity: Severity) -> Finding {
        let message = format!("unable to use the upgrade channel: {}", self.cause);
        Finding::from_message(severity, Kind::Upgrade, "channel", message)
    }
}

impl Scheduler {
    /// Forgets the machines that the owner has removed since the last survey.
    pub fn forget(&mut self, removed: &BTreeSet<String>) {
        self.fleet.retain(|name| !removed.contains(name));
    }

    /// The release that the channel offers, and how far the machines are with it. Only a keeper knows that.
    fn rollout<'a>(&'a self, ledger: &'a Ledger) -> Option<(&'a Release, Rollout<'a>)> {
        if !self.is_keeper() || self.fleet == Fleet::default() {
            return None;
        }

        let release = self.barred.as_ref().or(self.releases.last())?;
        Some(match self.fleet.rollout(release, ledger) {
            // A release is barred if its version for any architecture is. `release` has only the files for the present
            // machines, so `Fleet::rollout` misses a rollback on an architecture that no machine has any more.
            Rollout::Waiting(_) | Rollout::Trying(_) if self.barred.is_some() && self.fleet.lacks(release) => {
                (release, Rollout::Barred)
            }
            Rollout::Trying(attempt) if self.has_gone_back(attempt, ledger) => {
                if release.has(&attempt.version) {
                    (release, Rollout::Suspended(attempt))
                } else {
                    (release, self.fleet.progress(release))
                }
            }
            rollout => (release, rollout),
        })
    }

    /// What the owner should hear of. Both keepers use the same key for the same matter.
    pub fn findings(&self, settings: &Settings, ledger: &Ledger) -> Vec<Finding> {
        if self.channel != settings.channel {
            return Vec::new();
        }

        let mut all = Vec::from_iter(self.channel_fault());
        if let Some((release, rollout)) = self.rollout(ledger) {
            all.extend(self.news(release, &rollout, settings, ledger));
            all.extend(self.laggards(&rollout));
        }
        if self.has_window(settings) {
            all.extend(self.obstacle(ledger));
        }
        all.into_iter().map(Finding::cluster_wide).collect()
    }

    fn channel_fault(&self) -> Option<Finding> {
        // The age is that at the last poll: a machine that was off knows nothing of the time since.
        let days = match (self.polled_at, self.news_at) {
            (Some(polled), Some(news)) => polled.since(news).as_secs() / 86_400,
            _ => 0,
        };
        match &self.failure {
            Some(failure) if failure.last.since(failure.since) >= MAX_FAILING => {
                Some(failure.finding(Severity::Warning))
            }
            // The channel has never worked, so its URL is new and may have a typo. That is reported at once.
            Some(failure) if self.newest.is_none() && self.barred.is_none() => Some(failure.finding(Severity::Note)),
            _ if self.is_keeper() && days >= STALE_DAYS => {
                let text = format!("the upgrade channel has had nothing new for {days} days");
                Some(Finding::warning(Kind::Upgrade, "stale", text, "add a release"))
            }
            _ => None,
        }
    }

    /// The event about the release. A machine that rolls back reports that itself.
    fn news(&self, release: &Release, rollout: &Rollout<'_>, settings: &Settings, ledger: &Ledger) -> Option<Finding> {
        let name = release.name();
        let event = |key: &str, text: String, remedy: &str| {
            Some(Finding::event(Kind::Upgrade, format!("{key} {name}"), text, remedy))
        };

        match (rollout, ledger.attempt().filter(|attempt| release.has(&attempt.version))) {
            (Rollout::Done(count), Some(_)) if self.has_window(settings) => {
                event("done", format!("the upgrade to {name} is done: {count} of {count} machines have it"), "")
            }
            (Rollout::Barred, attempt) => {
                let cause = match attempt.filter(|attempt| self.fleet.version_of(&attempt.node).is_none()) {
                    Some(attempt) => format!("{} was removed while it tried it", attempt.node),
                    None => "a machine has left it".to_owned(),
                };
                let text = format!("the upgrade to {name} has stopped, and no machine takes it: {cause}");
                let command = self.command_to_insist(release, ledger);
                event("stopped", text, &format!("publish a later release, or insist with '{command}'"))
            }
            (Rollout::Waiting(_), attempt) if !self.has_window(settings) => {
                let next = self.fleet.oldest_lacking(release)?;
                let remedy = format!("set upgrade.window, or type '{}'", install_only(next));
                // The command takes one machine, so each further one is announced when the last has its result.
                match attempt {
                    None => event("available", format!("{name} is available"), &remedy),
                    Some(_) => event(&format!("available {next}"), format!("{name} is available for {next}"), &remedy),
                }
            }
            _ => None,
        }
    }

    /// The command that installs a blocked release on one machine: if possible, on the one that has tried it before.
    fn command_to_insist(&self, release: &Release, ledger: &Ledger) -> String {
        match ledger.attempt() {
            Some(attempt) if self.fleet.lacking(release).any(|name| name == attempt.node) => {
                install_only(&attempt.node)
            }
            _ => install_only(self.fleet.oldest_lacking(release).unwrap_or("NAME")),
        }
    }

    /// A finding for each machine that misses its turns. It raises no alert while that machine is reported as missing.
    fn laggards(&self, rollout: &Rollout<'_>) -> impl Iterator<Item = Finding> {
        let first = match rollout {
            Rollout::Barred | Rollout::Suspended(_) => "publish a corrected release, and then ",
            Rollout::Trying(_) => "wait for the upgrade that is under way, and ",
            Rollout::Waiting(_) | Rollout::Done(_) => "",
        };
        // The command is for another machine, since the laggard's own image may lack the option `--only`.
        self.fleet.laggards(self.polled_at.unwrap_or_default()).map(move |(name, version)| {
            let text = format!("{name} lacks a release that other machines have had for a week: it runs {version}");
            let remedy = format!("{first}type '{}' on another machine while {name} is on", install_only(name));
            Finding::warning(Kind::Upgrade, format!("behind/{name}"), text, remedy).with_peers([name.clone()])
        })
    }

    /// What keeps the machines from beginning in their window.
    fn obstacle(&self, ledger: &Ledger) -> Option<Finding> {
        let is_awaited =
            matches!(self.rollout(ledger), Some((_, Rollout::Waiting(_) | Rollout::Trying(_) | Rollout::Suspended(_))));
        let (key, message) = match &self.blocked {
            _ if self.doubtful_polls > MAX_UNSET_CLOCK_POLLS => {
                ("clock", "upgrades are blocked, because the clock may be wrong; check the time server")
            }
            Some(message) => ("blocked", message.as_str()),
            None if self.replaced >= MAX_REPLACED && is_awaited => (
                "replaced",
                "the channel's releases are replaced before the machines have them; publish less often, shorten \
                 upgrade.wait or upgrade.soak, or open upgrade.window more often",
            ),
            None => return None,
        };
        Some(Finding::from_message(Severity::Warning, Kind::Upgrade, key, message))
    }

    /// The line of `node-agent status`.
    pub fn line(&self, now: UnixTime, settings: &Settings, ledger: &Ledger) -> String {
        let state = if self.channel != settings.channel {
            "not read yet".to_owned()
        } else if !self.is_keeper() {
            "two machines with earlier names read it".to_owned()
        } else if let Some(failure) = &self.failure {
            format!("{} (as of {})", failure.cause, utc(failure.last))
        } else if let Some((release, rollout)) = self.rollout(ledger) {
            self.describe(now, release, &rollout, settings, ledger)
        } else {
            "not read yet".to_owned()
        };
        format!("{}: {state}", settings.channel)
    }

    fn describe(
        &self,
        now: UnixTime,
        release: &Release,
        rollout: &Rollout<'_>,
        settings: &Settings,
        ledger: &Ledger,
    ) -> String {
        let name = release.name();
        match rollout {
            Rollout::Done(_) => "nothing to install".to_owned(),
            Rollout::Barred => {
                let command = self.command_to_insist(release, ledger);
                format!("{name} is blocked, because a machine has left it; to insist: {command}")
            }
            Rollout::Trying(Attempt { node, version, .. }) if release.follows(version) => {
                format!("{name} waits for the result of {version} on {node}")
            }
            Rollout::Trying(Attempt { node, version, .. }) => format!("{version} is being tried on {node}"),
            Rollout::Suspended(Attempt { node, .. }) => {
                let command = install_only(node);
                format!("{name} has failed on {node}, and waits for its second try there; to try it now: {command}")
            }
            Rollout::Waiting(machines) => self.describe_wait(now, release, machines, settings),
        }
    }

    /// When each of the `machines` takes the release.
    fn describe_wait(&self, now: UnixTime, release: &Release, machines: &[&str], settings: &Settings) -> String {
        let name = release.name();
        let earliest = release.due(settings.wait).max(now);
        let mut starts = BTreeMap::<UnixTime, Vec<&str>>::new();
        let mut never = Vec::new();
        for machine in machines {
            match self.fleet.window_of(machine, settings.window.as_ref(), now) {
                Some(_) if release.seen.is_none() => return format!("{name} waits for a trusted clock"),
                Some(window) => starts.entry(window.start(earliest).max(earliest)).or_default().push(machine),
                None => never.push(*machine),
            }
        }
        if starts.is_empty() {
            let command = install_only(self.fleet.oldest_lacking(release).unwrap_or("NAME"));
            return format!("{name} is available; to install it: {command}");
        }

        let mut parts = Vec::new();
        for (start, machines) in starts {
            let when = if start <= now { "now".to_owned() } else { format!("at {}", utc(start)) };
            parts.push(format!("{when}, for {}", machines.join(", ")));
        }
        if !never.is_empty() {
            parts.push(format!("no window is set on {}", never.join(", ")));
        }
        format!("{name} is due {}", parts.join("; "))
    }
}

fn utc(time: UnixTime) -> String {
    let text = date::format(time).replace('T', " ");
    let (without_seconds, _) = text.rsplit_once(':').unwrap_or_default();
    format!("{without_seconds} UTC")
}
