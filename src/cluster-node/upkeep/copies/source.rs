//! What a node remembers of its own copy, when the next run is due, and the findings.

use std::collections::BTreeSet;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use base::UnixTime;
use base::duration::format_secs;
use cluster::summary::CopyAge;
use config::backup::Retention;
use findings::{Finding, Kind};
use mesh::NodeId;
use render::size;

/// The earlier states that a copy keeps, besides all of the last two days.
pub const RETENTION: Retention = Retention { days: 7, weeks: 2, months: 0 };
/// The longest pause of an app for a copy.
pub const MAX_APP_PAUSE: Duration = Duration::from_secs(1);

/// With the minute between two looks, and two runs that need no longer pause, a copy is at most 15 minutes old.
const MIN_PAUSE: Duration = Duration::from_secs(12 * 60);
const PAUSE_FACTOR: u32 = 20;
/// The pause after the first run that has saved nothing. It doubles up to [`MIN_PAUSE`].
const RETRY_PAUSE: Duration = Duration::from_secs(60);
/// A silent holder may only be rebooting, so it is replaced after this time.
const HOLDER_TIMEOUT: Duration = Duration::from_secs(10 * 60);
/// A failure is a finding after this time, within which another holder has taken over.
const LASTING_FAILURE: Duration = Duration::from_secs(30 * 60);

/// The content of `copy-schedule.json`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default)]
pub struct State {
    pub holder: Option<Holder>,
    /// The earlier holders, which keep their copies until the present one is whole.
    pub former: BTreeSet<NodeId>,
    /// When the last run that has saved anything began; `None` if the holder has no copy.
    #[serde(with = "base::time::seconds")]
    pub copied: Option<UnixTime>,
    /// The size of the data at that run, with what did not fit.
    pub needed_bytes: u64,
    /// What did not fit.
    pub unfit: Vec<Unfit>,
    /// When the pause after the last attempt began, and when it ends.
    #[serde(with = "base::time::seconds")]
    paused: UnixTime,
    #[serde(with = "base::time::seconds")]
    next: UnixTime,
    /// The number of attempts since a run has saved anything.
    pub attempts: u32,
    pub trouble: Option<Trouble>,
}

#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct Holder {
    pub id: NodeId,
    pub name: String,
}

/// A volume for which the holder has no room.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct Unfit {
    pub name: String,
    pub bytes: u64,
    /// Whether the holder has an earlier state of it.
    pub has_copy: bool,
}

/// Why the attempts fail.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct Trouble {
    #[serde(with = "base::time::seconds")]
    since: UnixTime,
    pub cause: String,
    /// Whether no node takes copies, as in a cluster of one.
    is_alone: bool,
}

impl State {
    /// When the next run is due. A pause that began in the future is of a wrong clock.
    pub fn due(&self, now: UnixTime) -> UnixTime {
        if self.paused > now { now } else { self.next }
    }

    fn pause(&mut self, now: UnixTime, length: Duration) {
        self.paused = now;
        self.next = now + length;
    }

    /// Records an attempt as failed, which it stays if it is killed.
    pub fn begin(&mut self, now: UnixTime) {
        if self.attempts > 0 && self.trouble.is_none() {
            self.fail(now, "it was interrupted".to_owned());
        }
        self.pause(now, RETRY_PAUSE.saturating_mul(1 << self.attempts.min(4)).min(MIN_PAUSE));
        self.attempts = self.attempts.saturating_add(1);
    }

    pub fn fail(&mut self, now: UnixTime, cause: String) {
        let earlier = self.trouble.as_ref().filter(|it| !it.is_alone && it.since <= now);
        self.trouble = Some(Trouble { since: earlier.map_or(now, |it| it.since), cause, is_alone: false });
    }

    /// Records that no node takes copies. That is a fault only if one did.
    pub fn find_nobody(&mut self, now: UnixTime) {
        let cause = "no other node with a direct path takes copies".to_owned();
        self.unfit.clear();
        if self.holder.is_some() {
            self.fail(now, cause);
        } else {
            self.trouble = Some(Trouble { since: now, cause, is_alone: true });
        }
    }

    /// Records that no node can begin a copy of the `volumes`, whose sizes took `length` to add up. Returns the cause.
    pub fn find_no_room(&mut self, volumes: Vec<Unfit>, length: Duration) -> String {
        self.next = self.next.max(self.paused + length.saturating_mul(PAUSE_FACTOR + 1));
        self.unfit = volumes;
        self.lack_of_room().unwrap_or_else(|| "the disk of each other node is 80 % full".to_owned())
    }

    /// Whether a holder that does not answer is still waited for.
    pub fn waits_for_holder(&self, now: UnixTime) -> bool {
        self.trouble.as_ref().is_none_or(|trouble| now.abs_diff(trouble.since) < HOLDER_TIMEOUT)
    }

    /// Changes the holder. The former one keeps its copy for now.
    pub fn entrust(&mut self, holder: Option<Holder>) {
        self.former.extend(self.holder.take().map(|it| it.id));
        if let Some(holder) = &holder {
            self.former.remove(&holder.id);
        }
        self.holder = holder;
    }

    /// Records a run that began at `began`, and has saved for `length`.
    pub fn end(&mut self, began: UnixTime, length: Duration, failure: Option<String>) {
        let now = began + length;
        self.copied = Some(began);
        self.attempts = 0;
        self.pause(now, length.saturating_mul(PAUSE_FACTOR).max(MIN_PAUSE));
        match failure {
            Some(cause) => self.fail(now, cause),
            None => self.trouble = None,
        }
    }

    /// Whether the holder has the present state of everything.
    pub fn is_whole(&self) -> bool {
        self.copied.is_some() && self.trouble.is_none() && self.unfit.is_empty()
    }

    /// Why the last run has missed writes that a move would lose. A volume without any copy does not count: the owner
    /// has agreed to lose it.
    pub fn shortcoming(&self) -> Option<String> {
        if let Some(unfit) = self.unfit.iter().find(|it| it.has_copy || !self.former.is_empty()) {
            return Some(format!("its holder has no room for {}", unfit.name));
        }
        self.holder.as_ref().and(self.trouble.as_ref()).map(|trouble| trouble.cause.clone())
    }

    /// Why the last attempt has not copied everything.
    pub fn problem(&self) -> Option<String> {
        self.trouble.as_ref().map(|trouble| trouble.cause.clone()).or_else(|| self.lack_of_room())
    }

    fn lack_of_room(&self) -> Option<String> {
        let largest = self.unfit.iter().max_by_key(|it| it.bytes)?;
        let others = match self.unfit.len() {
            1 => String::new(),
            count => format!(" and {} more", count - 1),
        };
        Some(format!("no other node has room for a copy of {} ({}){others}", largest.name, size::format(largest.bytes)))
    }

    pub fn summary(&self, now: UnixTime) -> Option<CopyAge> {
        Some(CopyAge { node: self.holder.as_ref()?.name.clone(), age_seconds: now.since(self.copied?).as_secs() })
    }

    /// The line of the status.
    pub fn described(&self, now: UnixTime) -> String {
        let copy = match (&self.holder, self.copied) {
            (Some(holder), Some(time)) => format!("on {}, {} old", holder.name, format_secs(now.since(time).as_secs())),
            (Some(holder), None) if self.trouble.is_none() => format!("none yet on {}", holder.name),
            _ => "none".to_owned(),
        };
        match &self.trouble {
            Some(trouble) => format!("{copy}: {}", trouble.cause),
            None => copy,
        }
    }

    /// `locked`: for how long a backup, a restore, a move or a copy has had the sources.
    pub fn findings(&self, now: UnixTime, locked: Duration) -> Vec<Finding> {
        let mut all = Vec::new();

        // A copy that has begun counts as an attempt.
        let is_waiting = self.holder.is_some() && self.attempts == 0;
        if is_waiting && locked.min(now.since(self.due(now))) > LASTING_FAILURE {
            let text = format!(
                "the copy of this node's data waits for a backup, a restore or a move ({})",
                self.described(now)
            );
            let remedy = "it follows by itself";
            all.push(Finding::warning(Kind::Backup, "copy-late", text, remedy));
        }

        let lack_of_room = self.lack_of_room();
        if let Some(trouble) = self.trouble.as_ref().filter(|it| Some(&it.cause) != lack_of_room.as_ref())
            && !trouble.is_alone
            && now.since(trouble.since) > LASTING_FAILURE
        {
            let text = format!("the copy of this node's data fails ({})", self.described(now));
            let remedy = "it is repeated by itself, or at once by 'node-agent backup now'";
            all.push(Finding::warning(Kind::Backup, "copy", text, remedy));
        }

        if let Some(text) = lack_of_room {
            let remedy = "copies fill a disk to 80 %; make room on another node, or add it to backup.exclude";
            all.push(Finding::warning(Kind::Backup, "copy-room", text, remedy));
        }
        all
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: UnixTime = UnixTime::from_secs(1_800_000_000);
    const MINUTE: Duration = Duration::from_secs(60);

    fn with_holder() -> State {
        let mut state = State::default();
        state.entrust(Some(Holder { id: NodeId::of(&[1; 32]), name: "pc3".to_owned() }));
        state
    }

    #[test]
    fn a_copy_is_at_most_15_minutes_old_unless_its_run_is_costly() {
        let mut state = with_holder();
        let cheap = MIN_PAUSE / PAUSE_FACTOR;
        state.end(NOW, cheap, None);
        assert!(state.due(NOW + cheap) + MINUTE + cheap <= NOW + 15 * MINUTE);

        state.end(NOW, 5 * MINUTE, None);
        assert_eq!(state.due(NOW + 6 * MINUTE), NOW + 105 * MINUTE);
        assert_eq!(state.described(NOW + 90 * MINUTE), format!("on pc3, {} old", format_secs(90 * 60)));
    }

    #[test]
    fn a_killed_run_is_repeated_soon_and_a_wrong_clock_delays_none() {
        let mut state = with_holder();
        state.begin(NOW);
        assert_eq!(state.due(NOW), NOW + MINUTE);
        assert_eq!(state.due(NOW - 60 * MINUTE), NOW - 60 * MINUTE);
    }

    #[test]
    fn a_silent_holder_is_replaced_before_it_is_a_finding() {
        let mut state = with_holder();
        state.fail(NOW, "pc3 does not answer".to_owned());
        assert!(state.waits_for_holder(NOW + 5 * MINUTE));
        assert!(!state.waits_for_holder(NOW + 11 * MINUTE));
        assert_eq!(state.findings(NOW + 25 * MINUTE, MINUTE), []);
        assert_eq!(state.findings(NOW + 31 * MINUTE, MINUTE).len(), 1);
    }

    #[test]
    fn an_overdue_copy_is_a_finding_only_while_it_is_held_up() {
        let mut state = with_holder();
        state.end(NOW, Duration::ZERO, None);
        assert_eq!(state.findings(NOW + 40 * MINUTE, 40 * MINUTE), []);
        assert_eq!(state.findings(NOW + 45 * MINUTE, 40 * MINUTE).len(), 1);
        assert_eq!(state.findings(NOW + 45 * MINUTE, MINUTE), [], "the node was off");
        state.begin(NOW + 12 * MINUTE);
        assert_eq!(state.findings(NOW + 60 * MINUTE, 48 * MINUTE), [], "the copy itself is slow");
    }

    #[test]
    fn full_disks_are_one_finding_until_no_node_is_left() {
        let unfit = |name: &str, bytes| Unfit { name: name.to_owned(), bytes, has_copy: false };
        let mut state = State::default();
        state.begin(NOW);
        let cause = state.find_no_room(vec![unfit("default/db", 1), unfit("default/films", 9)], 2 * MINUTE);
        state.fail(NOW, cause);
        assert_eq!(state.due(NOW), NOW + 42 * MINUTE);

        for later in [NOW, NOW + 60 * MINUTE] {
            let all = state.findings(later, MINUTE);
            assert!(matches!(&all[..], [only] if only.to_string().contains("default/films")), "{all:?}");
        }
        state.find_nobody(NOW);
        assert_eq!(state.findings(NOW, MINUTE), []);
    }

    #[test]
    fn a_node_that_never_had_a_holder_has_no_finding() {
        let mut state = State::default();
        state.begin(NOW);
        state.find_nobody(NOW);
        assert_eq!(state.findings(NOW + 600 * MINUTE, MINUTE), []);
        assert_eq!(state.shortcoming(), None);
    }
}
