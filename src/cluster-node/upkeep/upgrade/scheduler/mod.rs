//! Automatic upgrades: when a machine reads its channel, and when it coordinates the upgrade of the next machine.
//!
//! The first [`KEEPERS`] living machines that have a channel are its *keepers*. Each downloads and verifies the
//! release, and waits for `upgrade.wait`. While the window of any machine is open, a keeper takes the rollout lock,
//! asks all members for their state (a *survey*), and performs one [`Turn`] after another. A keeper stores nothing that
//! the rollout needs: if it dies, the other keeper goes on.
//!
//! ```text
//! Step::Poll     ask the machines with smaller names  -> ranked
//!                exchange ledgers with all members    -> learn    (a keeper goes on)
//!                read the index                       -> wanted
//!                download and verify the files        -> polled
//! Step::Survey   ask all members                      -> surveyed
//!                send the ledger to all               -> Turn::is_granted
//!                run a Coordinator                    -> turn_ended
//! ```
//!
//! When a survey finds that a turn is due, the channel is read again first, since the owner may have withdrawn the
//! release.

mod fleet;
mod notices;
#[cfg(test)]
mod turn_tests;

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::upgrade::Version;
use crate::upgrade::channel::{INDEX_NAME, Listing};
use crate::upgrade::ledger::{Attempt, Ledger};
use crate::upgrade::manifest::Claim;
use crate::upgrade::releases::Release;
use crate::upgrade::rollout::{MemberState, Report};
use crate::upgrade::soak::Standing;
use crate::upgrade::turn::{Choice, MAX_TRIAL, Survey, Troubles, Turn, way_out};
use crate::upgrade::window::Window;
use base::UnixTime;
use fleet::Fleet;
use notices::ChannelFailure;

/// The number of machines that download the releases.
pub const KEEPERS: usize = 2;
/// The usual interval between reads of the channel.
const POLL_INTERVAL: Duration = Duration::from_secs(3600);
/// The interval after a refused file, which is large.
const REFUSED_POLL_INTERVAL: Duration = Duration::from_secs(3 * 3600);
/// The interval while the clock or the version of a machine is uncertain.
const UNCERTAIN_POLL_INTERVAL: Duration = Duration::from_secs(600);
/// The interval between surveys while a member is awaited, and while nothing can be done.
const BUSY_SURVEY_INTERVAL: Duration = Duration::from_secs(60);
const IDLE_SURVEY_INTERVAL: Duration = Duration::from_secs(20 * 60);
/// A machine that has not come back from its turn after this time is reported.
const OVERDUE_AFTER: Duration = Duration::from_secs(3600);
/// The reading of the channel before a turn is valid for this long.
const MAX_RECHECK_AGE: Duration = Duration::from_secs(600);
/// A machine deletes its files when it has not been a keeper for this many polls.
const MAX_STANDBY_POLLS: u32 = 24;

/// The section `upgrade:`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    /// The URL of the channel, without its secrets.
    pub channel: String,
    /// When this machine may begin an upgrade. It also applies to the machines that report no window of their own.
    /// `None` if a release is only reported.
    pub window: Option<Window>,
    /// How long a release must have been known.
    pub wait: Duration,
}

/// The wall clock.
#[derive(Clone, Copy, Debug)]
pub struct Now {
    /// Its time.
    pub unix: UnixTime,
    /// Whether the time is more than a guess.
    pub is_set: bool,
    /// Whether the peers show it to be wrong. The clock has its own finding then.
    pub is_outvoted: bool,
}

impl Now {
    fn is_trusted(self) -> bool {
        self.is_set && !self.is_outvoted
    }
}

/// What is to be done.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// Reads the channel.
    Poll,
    /// Asks all members for their state.
    Survey,
    /// Nothing until this time, unless the settings or the ledger change.
    Sleep(UnixTime),
}

/// Why a poll has failed, with the remedy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PollError {
    /// The index or a file cannot be had.
    Unavailable(String),
    /// A file has no trusted signature, or is not what the index says.
    Refused(String),
}

/// The reading of the channel that comes directly before a turn.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Recheck {
    #[default]
    None,
    Wanted,
    /// The channel had the release at this time.
    Done(UnixTime),
}

/// The state of one machine. It is stored after each change.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default)]
pub struct Scheduler {
    channel: String,
    /// The number of keepers before this machine.
    rank: usize,
    /// The number of polls in a row in which this machine was no keeper.
    standby_polls: u32,
    /// The number of polls in a row in which the clock was not set.
    doubtful_polls: u32,
    #[serde(with = "base::time::seconds")]
    polled_at: Option<UnixTime>,
    failure: Option<ChannelFailure>,
    /// When the channel first offered `newest`.
    #[serde(with = "base::time::seconds")]
    news_at: Option<UnixTime>,
    /// The newest version that the channel has ever offered. It may offer an older one now.
    newest: Option<Version>,
    fleet: Fleet,
    /// The last element is the release that the channel offers. Only 0.2.0 has stored further ones.
    releases: Vec<Release>,
    /// What the channel offers, if that is barred. Its files are neither stored nor verified.
    barred: Option<Release>,
    /// How many releases in a row were replaced before a machine had proven them.
    replaced: u32,
    #[serde(skip)]
    recheck: Recheck,
    /// What was left of the soak at the last survey.
    #[serde(with = "base::time::seconds")]
    soak_left: Option<Duration>,
    #[serde(with = "base::time::seconds")]
    surveyed_at: Option<UnixTime>,
    /// Since when this keeper has surveyed without a long break, and without seeing a soak advance.
    #[serde(with = "base::time::seconds")]
    watched_since: UnixTime,
    /// Whether nothing can be done soon, so that the next survey comes after [`IDLE_SURVEY_INTERVAL`].
    is_idle: bool,
    /// The end of the window in which `troubles` began.
    #[serde(with = "base::time::seconds")]
    window_end: UnixTime,
    troubles: Troubles,
    /// The serial of the last attempt whose result a survey has seen.
    followed: u64,
    /// Why the last survey has found no machine to begin with.
    blocked: Option<String>,
}

/// The time `pause` after `last`. It is `now` if there is no `last`, or if a wrong clock has put `last` in the future.
fn after(last: Option<UnixTime>, pause: Duration, now: UnixTime) -> UnixTime {
    match last {
        Some(last) if last <= now => last + pause,
        _ => now,
    }
}

/// The message for an attempt that takes too long, and so blocks the rollout.
fn overdue(Attempt { node, version, .. }: &Attempt) -> String {
    format!("{node} has not come back healthy from its upgrade to {version}; {}", way_out(node))
}

fn blockage(release: &Release, cause: &str) -> String {
    format!("the upgrade to {} is blocked: {cause}", release.name())
}

impl Scheduler {
    /// What is due at the time `now`.
    pub fn step(&self, now: UnixTime, settings: &Settings, ledger: &Ledger) -> Step {
        // Polls more often while a rollback is expected: the machine that has barred a release may not have booted its
        // former image yet.
        let offered = self.barred.as_ref().or(self.releases.last());
        let expects_rollback =
            self.is_keeper() && offered.is_some_and(|it| it.is_barred(ledger) && !self.fleet.lacks(it));
        let pause = match &self.failure {
            Some(failure) if failure.is_refusal => REFUSED_POLL_INTERVAL,
            _ if self.doubtful_polls > 0 || expects_rollback => UNCERTAIN_POLL_INTERVAL,
            _ => POLL_INTERVAL,
        };
        let last_poll = if self.channel == settings.channel { self.polled_at } else { None };
        let poll = after(last_poll, pause, now);

        let survey = self.next_survey(now, settings, ledger).unwrap_or(UnixTime::MAX);
        if poll <= now {
            Step::Poll
        } else if survey <= now {
            Step::Survey
        } else {
            Step::Sleep(poll.min(survey))
        }
    }

    fn next_survey(&self, now: UnixTime, settings: &Settings, ledger: &Ledger) -> Option<UnixTime> {
        if !self.is_keeper() {
            return None;
        }

        // The pauses of the keepers differ, so that they do not keep meeting at the lock.
        let stagger = BUSY_SURVEY_INTERVAL.saturating_mul(self.rank.try_into().unwrap_or(u32::MAX));
        let pause = if self.is_idle { IDLE_SURVEY_INTERVAL } else { BUSY_SURVEY_INTERVAL };
        let earliest = after(self.surveyed_at, pause + stagger, now).max(now);
        if ledger.open_attempt().is_some() {
            return Some(earliest);
        }
        // The other keeper has settled the attempt, and this one has yet to see its result.
        if self.followed != ledger.serial() {
            return Some(after(self.surveyed_at, BUSY_SURVEY_INTERVAL + stagger, now));
        }

        if !self.has_window(settings) {
            return None;
        }
        let mut in_window = None;
        if let Some(release) = self.release(ledger) {
            let due = release.due(settings.wait).max(earliest);
            in_window = self.next_window(settings, now, due).map(|(start, _)| due.max(start + stagger));
        }

        // While the rollout waits for a spare server, there are also surveys between the windows, since a spare server
        // may come and go then. They stop early enough that the pause after one does not delay the next window.
        let between = after(self.surveyed_at, POLL_INTERVAL + stagger, now).max(now);
        let has_time = in_window.is_none_or(|start| between + 2 * IDLE_SURVEY_INTERVAL <= start);
        if self.troubles.lacks_spare() && has_time { Some(between) } else { in_window }
    }

    /// Whether any machine upgrades by itself.
    fn has_window(&self, settings: &Settings) -> bool {
        settings.window.is_some() || self.fleet.has_window()
    }

    /// The start and the length of the first window of any machine that includes or follows `time`.
    fn next_window(&self, settings: &Settings, now: UnixTime, time: UnixTime) -> Option<(UnixTime, Duration)> {
        self.fleet.windows(settings.window.as_ref(), now).iter().map(|it| (it.start(time), it.length)).min()
    }

    /// Whether a survey has seen the machine of the open `attempt` back on its previous image. It may be off by now.
    fn has_gone_back(&self, attempt: &Attempt, ledger: &Ledger) -> bool {
        ledger.open_attempt() == Some(attempt) && self.followed == attempt.serial
    }

    /// The release of the channel, unless it was rolled back.
    fn release(&self, ledger: &Ledger) -> Option<&Release> {
        self.releases.last().filter(|release| !release.is_barred(ledger))
    }

    fn is_keeper(&self) -> bool {
        self.rank < KEEPERS
    }

    /// Begins a poll. `rank` is the number of living machines that have a channel and a smaller name; counting may stop
    /// at [`KEEPERS`]. Returns whether this machine is a keeper. Otherwise the poll ends with [`Scheduler::learn`].
    pub fn ranked(&mut self, now: UnixTime, settings: &Settings, rank: usize) -> bool {
        self.standby_polls = if rank < KEEPERS { 0 } else { self.standby_polls.saturating_add(1) };
        if self.channel != settings.channel || self.standby_polls == MAX_STANDBY_POLLS {
            let fleet = std::mem::take(&mut self.fleet);
            *self = Scheduler { channel: settings.channel.clone(), fleet, ..Scheduler::default() };
        }
        self.rank = rank;
        self.polled_at = Some(now);
        if !self.is_keeper() {
            self.failure = None;
            self.blocked = None;
            self.doubtful_polls = 0;
        }
        self.is_keeper()
    }

    /// Records the images and the ledgers of the members that have answered, including this machine.
    pub fn learn<'a>(&mut self, reports: impl Iterator<Item = (&'a String, &'a Report)>, ledger: &mut Ledger) {
        for (name, report) in reports {
            self.troubles.classify(name, report);
            if let Some(other) = &report.ledger {
                ledger.merge(other);
            }

            let version = report.version.as_ref().and_then(|text| text.parse::<Version>().ok());
            let image = version.clone().map(|version| Claim { architecture: report.architecture.clone(), version });
            // A machine of 0.1.0 answers a poll without an image and without a ledger.
            if image.is_some() || report.ledger.is_some() {
                self.fleet.see(name, image);
                self.fleet.see_window(name, report.window.as_ref());
            }

            // Bars a version from which the machine has rolled back, since an older image has no ledger in which to
            // record that.
            let failed = report.rolled_back.as_ref().and_then(|(failed, _)| failed.parse::<Version>().ok());
            if let Some(failed) = failed
                && version.is_some_and(|running| failed > running)
            {
                ledger.bar(failed);
            }
        }
    }

    /// The files of `index` that this cluster needs. A stored release that the index no longer lists is forgotten, even
    /// if the new files cannot be downloaded.
    ///
    /// # Errors
    /// The index has a file for none of the machines.
    pub fn wanted(&mut self, mut index: Vec<Listing>, ledger: &Ledger) -> Result<Vec<Listing>, PollError> {
        let is_barred = index.iter().any(|listing| ledger.bars(&listing.claim.version));
        index.retain(|listing| self.fleet.architectures().any(|it| *it == listing.claim.architecture));
        index.sort_by(|a, b| a.claim.cmp(&b.claim));

        let is_listed = |release: &Release| release.files.iter().eq(index.iter().map(|listing| &listing.claim));
        let runs_older = |it: &Attempt| self.fleet.version_of(&it.node).is_some_and(|own| *own < it.version);
        let is_held_up = self.blocked.is_some() || ledger.open_attempt().is_some_and(runs_older);
        self.replaced = match self.release(ledger) {
            // A release that is proven does not count as replaced. A machine that misses its turns has its own finding.
            Some(release) if !self.fleet.lacks(release) || self.fleet.has_proven(release, ledger) => 0,
            Some(release) if !is_listed(release) && !is_held_up => self.replaced.saturating_add(1),
            _ => self.replaced,
        };
        self.releases.retain(|release| !is_barred && is_listed(release));

        if is_barred {
            self.barred = Some(Release { files: index.iter().map(|it| it.claim.clone()).collect(), seen: None });
            return Ok(Vec::new());
        }
        self.barred = None;

        if index.is_empty()
            && let Some(architecture) = self.fleet.architectures().next()
        {
            let message = format!("{INDEX_NAME} lists no file for {architecture}; add one with images/channel");
            return Err(PollError::Unavailable(message));
        }
        Ok(index)
    }

    /// Ends a poll with the wanted files, each of which is verified and stored.
    pub fn polled(&mut self, now: Now, ledger: &Ledger, result: Result<Vec<Claim>, PollError>) {
        self.polled_at = Some(now.unix);
        let is_recheck = self.recheck == Recheck::Wanted;
        self.recheck = Recheck::None;
        if is_recheck && result.is_ok() {
            self.recheck = Recheck::Done(now.unix);
            self.surveyed_at = None;
        }
        if is_recheck && result.is_err() {
            self.is_idle = true;
        }

        match result {
            Ok(files) => {
                if self.failure.is_some() {
                    self.is_idle = false;
                }
                self.failure = None;
                let newest = files.iter().map(|file| file.version.clone()).max();
                if newest > self.newest {
                    self.newest = newest;
                    self.news_at = None;
                }
                if self.releases.is_empty() && !files.is_empty() {
                    self.releases.push(Release { files, seen: None });
                    self.is_idle = false;
                }
            }
            Err(error) => self.failure = Some(ChannelFailure::after(self.failure.as_ref(), now.unix, error)),
        }

        self.doubtful_polls = if now.is_set { 0 } else { self.doubtful_polls.saturating_add(1) };
        if now.is_trusted() {
            // Sets the times that are missing, and corrects those that a wrong clock has put in the future.
            let corrected = |time: Option<UnixTime>| time.unwrap_or(now.unix).min(now.unix);
            for release in &mut self.releases {
                release.seen = Some(corrected(release.seen));
            }
            self.news_at = Some(corrected(self.news_at));
        }
        self.time_lags(now, ledger);

        let is_release_wanted = self.release(ledger).is_some_and(|release| self.fleet.lacks(release));
        if ledger.open_attempt().is_none() && !is_release_wanted {
            self.blocked = None;
        }
    }

    fn time_lags(&mut self, now: Now, ledger: &Ledger) {
        if now.is_trusted()
            && let Some(release) = self.releases.last().or(self.barred.as_ref())
        {
            self.fleet.time_lags(now.unix, release, ledger);
        }
    }

    /// The files to keep.
    pub fn files(&self) -> impl Iterator<Item = &Claim> {
        self.releases.iter().flat_map(|release| &release.files)
    }

    /// Makes the next step read the channel again, because a stored file is lost or damaged.
    pub fn reread(&mut self) {
        self.polled_at = None;
    }

    /// Records that no survey was possible, as while another command on this machine has the rollout lock.
    pub fn postpone(&mut self, now: UnixTime) {
        if self.surveyed_at.is_none_or(|last| now.abs_diff(last) > 2 * IDLE_SURVEY_INTERVAL) {
            self.watched_since = now;
        }
        self.surveyed_at = Some(now);
        self.is_idle = false;
    }

    /// Takes a survey that was made under the rollout lock. If `ledger` changes, it is to be stored and sent to all.
    pub fn surveyed(&mut self, now: Now, settings: &Settings, survey: Survey<'_>, ledger: &mut Ledger) -> Option<Turn> {
        // This only records the time of the survey, and ends the idle state.
        self.postpone(now.unix);
        let recheck = std::mem::take(&mut self.recheck);
        self.learn(survey.reports(), ledger);
        if survey.reports().any(|(name, report)| report.is_coordinator && name != survey.own) {
            return None;
        }

        let is_member = |(_, state): &&(String, MemberState)| *state != MemberState::Stranger;
        self.fleet.retain(|name| survey.members.iter().filter(is_member).any(|(member, _)| member == name));
        let open = self.settle_attempt(survey, ledger);
        self.time_lags(now, ledger);

        // Without a window, only the owner's commands make attempts.
        let Some((start, length)) = self.next_window(settings, now.unix, now.unix) else {
            self.is_idle = open.is_none_or(|attempt| now.unix.abs_diff(attempt.began) >= OVERDUE_AFTER);
            return None;
        };
        // The end is more than one window ahead if the clock was set back, or the window was shortened.
        if now.unix >= self.window_end || self.window_end.since(now.unix) > length {
            self.troubles.end_window();
            // Windows may overlap, so the end is counted from now: a period without a break counts as one window.
            self.window_end = now.unix + length;
        }

        let release = self.release(ledger).filter(|it| it.due(settings.wait).max(start) <= now.unix).cloned();
        if let Some(attempt) = &open
            && self.awaits(now.unix, survey, attempt, release.as_ref(), ledger)
        {
            self.troubles.observe(now.unix, survey);
            return None;
        }

        let Some(release) = release else {
            self.troubles.observe(now.unix, survey);
            if open.is_none() && self.blocked.is_none() {
                self.blocked = self.remaining_wait(now.unix, settings, survey, ledger);
            }
            self.troubles.end_window();
            self.window_end = now.unix;
            self.is_idle = true;
            return None;
        };

        if !now.is_trusted() {
            self.is_idle = true;
            return None;
        }

        let is_rechecked = matches!(recheck, Recheck::Done(at) if now.unix.abs_diff(at) < MAX_RECHECK_AGE);
        let is_due = |name: &str| {
            self.fleet.window_of(name, settings.window.as_ref(), now.unix).is_some_and(|it| it.is_open(now.unix))
        };
        match self.troubles.choose(now.unix, survey, &release, open.as_ref(), is_due) {
            Choice::Wait => None,
            Choice::Closed => {
                self.is_idle = true;
                None
            }
            Choice::Done => {
                self.blocked = None;
                self.is_idle = true;
                None
            }
            Choice::Blocked(cause) => {
                self.blocked = Some(blockage(&release, &cause));
                self.is_idle = true;
                None
            }
            Choice::Next { .. } if !is_rechecked => {
                self.want_recheck();
                None
            }
            Choice::Next { target, was_healthy, may_stop_etcd, excused } => {
                // The new attempt replaces an open one, from which the machine has not recovered. That version is
                // barred now, since the record of it is lost.
                if let Some(failed) = open
                    && survey.standing(&failed).and_then(Standing::excused).is_none()
                {
                    ledger.bar(failed.version);
                }

                let attempt = ledger.begin(&target.name, &release.files[target.file].version, now.unix);
                attempt.was_healthy = was_healthy;
                attempt.may_stop_etcd = may_stop_etcd;

                Some(Turn::new(attempt.clone(), target, release.files, excused, survey))
            }
        }
    }

    /// The blockage that follows the turn of one server. It is reported at once, as the next window may be a week away.
    fn remaining_wait(
        &self,
        now: UnixTime,
        settings: &Settings,
        survey: Survey<'_>,
        ledger: &Ledger,
    ) -> Option<String> {
        let release = self.release(ledger)?;
        let has_window = |name: &str| self.fleet.window_of(name, settings.window.as_ref(), now).is_some();
        Some(blockage(release, &self.troubles.remaining_wait(survey, release, has_window)?))
    }

    /// Requests that the channel is read again before a turn. After a refused file this waits for the usual poll, since
    /// that file is large.
    fn want_recheck(&mut self) {
        if self.failure.as_ref().is_some_and(|failure| failure.is_refusal) {
            self.is_idle = true;
        } else {
            self.recheck = Recheck::Wanted;
            self.polled_at = None;
        }
    }

    /// Whether the open `attempt` keeps every machine from beginning the `due` release. Reports one that takes too long.
    fn awaits(
        &mut self,
        now: UnixTime,
        survey: Survey<'_>,
        attempt: &Attempt,
        due: Option<&Release>,
        ledger: &Ledger,
    ) -> bool {
        let Attempt { version, began, .. } = attempt;
        let has_later = due.is_some_and(|release| !release.has(version));

        match survey.standing(attempt) {
            Some(Standing::Retry(_)) => return false,
            Some(Standing::Suspended(_)) => {
                self.is_idle = !has_later && now.abs_diff(*began) >= OVERDUE_AFTER;
                return !has_later;
            }
            Some(Standing::Soaking(left)) => {
                if self.soak_left != Some(*left) {
                    self.soak_left = Some(*left);
                    self.watched_since = now;
                    self.blocked = None;
                }
                self.is_idle = *left > 2 * IDLE_SURVEY_INTERVAL;
                if now.abs_diff(self.watched_since) < OVERDUE_AFTER {
                    return true;
                }
            }
            None if survey.is_silent(&attempt.node) && self.has_gone_back(attempt, ledger) => {
                self.is_idle = true;
                return true;
            }
            Some(Standing::Failed) | None => {}
        }

        if has_later && now.abs_diff(*began) >= MAX_TRIAL {
            return false;
        }

        // `watched_since` must be old, too: after a power cut of all machines, the trial has only just begun.
        if now.abs_diff(*began) >= OVERDUE_AFTER && now.abs_diff(self.watched_since) >= OVERDUE_AFTER {
            self.blocked = Some(overdue(attempt));
            self.is_idle = true;
        }
        true
    }

    /// Settles the last attempt if `survey` shows its result. Returns an attempt that is still open.
    fn settle_attempt(&mut self, survey: Survey<'_>, ledger: &mut Ledger) -> Option<Attempt> {
        let mut has_gone_back = false;
        if let Some(attempt) = ledger.open_attempt().cloned() {
            let reports_rollback = survey.standing(&attempt).and_then(Standing::excused).is_some();
            let is_off_after_rollback = survey.is_silent(&attempt.node) && self.has_gone_back(&attempt, ledger);
            has_gone_back = reports_rollback || is_off_after_rollback;
            self.blocked.take_if(|cause| has_gone_back && *cause == overdue(&attempt));
            // Another release takes the place of the second try, and need not wait for that machine.
            let is_superseded = has_gone_back && self.releases.last().is_some_and(|it| !it.has(&attempt.version));

            // The version is also barred if its machine was removed, since the image may be why the owner had to remove
            // it.
            if is_superseded || survey.has_lost(&attempt) {
                ledger.bar(attempt.version.clone());
            }
            if is_superseded || survey.settles(&attempt) {
                ledger.settle();
            }
        }

        // What has blocked a release stays reported between the windows, until a machine has had its turn.
        if (has_gone_back || ledger.open_attempt().is_none()) && self.followed != ledger.serial() {
            self.followed = ledger.serial();
            self.blocked = None;
        }

        // Two coordinators may have left different attempts with one serial.
        let ledgers = survey.reports().filter_map(|(_, report)| report.ledger.as_ref());
        let others = ledgers.filter(|other| other.serial() == ledger.serial() && other.attempt() != ledger.attempt());
        let mut open: Vec<&Attempt> = others.filter_map(Ledger::open_attempt).collect();
        open.extend(ledger.open_attempt());
        open.into_iter().find(|it| !survey.settles(it)).cloned()
    }

    pub fn turn_ended(&mut self, turn: &Turn, result: base::Result<()>) {
        if let Err(cause) = result {
            self.troubles.failures.entry(turn.attempt.node.clone()).or_default().push(cause.to_string());
        }
        self.surveyed_at = None;
    }
}
