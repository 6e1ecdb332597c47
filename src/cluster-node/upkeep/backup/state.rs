//! What a node remembers of its backups, when the next one is due, and the findings.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::copy::{self, Snapshot};
use super::date::{self, DAY};
use super::line;
use super::record::{Position, Predecessor};
use crate::zone::Zone;
use base::UnixTime;
use base::duration::format_secs;
use config::Platform;
use findings::{Finding, Kind};
use mesh::thefts::Digest;
use units::jobs::Schedule;

/// The delay after the first failure. It doubles with each further one, up to eight hours.
const RETRY_DELAY: Duration = Duration::from_secs(15 * 60);
const MAX_DOUBLINGS: u32 = 5;
/// A backup is old after two days, or a day after the next one was due if that is later.
const MAX_AGE: Duration = DAY.saturating_mul(2);
/// The interval between checks of the repository: 6.5 days. With a whole week, the duration of a run could move the
/// check to the next night.
const CHECK_INTERVAL: Duration = Duration::from_secs(13 * DAY.as_secs() / 2);
/// Each check reads back one of this many parts of the data.
pub const CHECKED_PARTS: u32 = 12;
/// A failure of the retention is a finding once it lasts for 1.5 days. A shorter one may come from the owner's own
/// restic, which can lock the repository for a night.
const LASTING_FAILURE: Duration = Duration::from_secs(3 * DAY.as_secs() / 2);
/// The number of sources that a finding names.
const MAX_NAMES: usize = 5;

/// When backups are made.
pub struct Timetable {
    /// `backup.schedule`
    pub schedule: Schedule,
    /// The time zone of the schedule.
    pub zone: Zone,
}

impl Timetable {
    fn next(&self, after: UnixTime) -> Option<UnixTime> {
        self.zone.next(&self.schedule, after)
    }

    /// The time after which a backup that was made at `last` counts as old.
    fn old_after(&self, last: UnixTime) -> UnixTime {
        match self.next(last) {
            Some(due) => (due + DAY).max(last + MAX_AGE),
            None => last + MAX_AGE,
        }
    }
}

/// The content of `backup.json`.
///
/// The same address may lead to different repositories, as while its share is not mounted, and a repository may move to
/// another address. So the fields that identify the node's [line](super::line) survive a change of the repository:
/// `highest_serial`, `predecessor` and `fork`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default)]
pub struct State {
    /// The repository to which the rest applies, without its password.
    pub repository: String,
    /// When the last run began.
    #[serde(with = "base::time::seconds")]
    pub began: Option<UnixTime>,
    /// Whether that run has not ended yet, or was killed.
    pub is_unfinished: bool,
    /// The number of runs since the last success.
    pub attempts: u32,
    /// The error of the last finished run, if that has failed.
    pub failure: Option<String>,
    /// The end of the last run that has saved every source.
    #[serde(with = "base::time::seconds")]
    pub succeeded: Option<UnixTime>,
    /// The sources that changed while that run read them.
    pub live: Vec<Live>,
    /// The directories of a copy that the node no longer has, each with the time of the first run without it.
    #[serde(with = "base::time::seconds", skip_serializing_if = "BTreeMap::is_empty")]
    pub absent: BTreeMap<String, UnixTime>,
    /// When a repository that had backups was found missing, and was created again.
    #[serde(with = "base::time::seconds")]
    pub lost: Option<UnixTime>,
    /// When the last check passed.
    #[serde(with = "base::time::seconds")]
    pub checked: Option<UnixTime>,
    /// The number of checks that have passed.
    pub checks: u32,
    /// Why the last check has failed.
    pub check_failure: Option<String>,
    /// When a sample was last restored and compared.
    #[serde(with = "base::time::seconds")]
    pub proved: Option<UnixTime>,
    /// The number of samples that have passed.
    pub proofs: u32,
    /// Why the last sample has failed.
    pub proof_failure: Option<String>,
    /// Whether snapshots were forgotten since the last prune.
    pub has_garbage: bool,
    /// Why expired snapshots are not forgotten.
    pub forget_failure: Option<Setback>,
    /// Why their space is not freed.
    pub prune_failure: Option<Setback>,
    /// The serial number of this node's last record; `None` if that is not certain.
    pub serial: Option<u64>,
    /// The highest serial number that this node has used in any repository; 0 after a run of 0.4.0.
    pub highest_serial: u64,
    /// The predecessor that its last record names.
    pub predecessor: Option<Predecessor>,
    /// The new line that this node has begun because a copy of its disk has continued its old line.
    pub fork: Option<Fork>,
    /// Where the snapshots of each other node ended at the last run; `None` before the first run that wrote a record.
    pub others: Option<BTreeMap<String, Position>>,
    /// Another computer that has written to the repository between two runs.
    pub rival: Option<Rival>,
    /// The password with which the last run has opened the repository.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub password: Option<Digest>,
    /// What the last run has not saved, although it has not failed.
    pub omissions: Omissions,
}

/// A line whose snapshots are tagged with another id than that of their node, so that they differ from those of a copy
/// of its disk.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct Fork {
    /// The id in the tags.
    pub node_id: String,
    pub predecessor: Predecessor,
    /// Whether a copy of the disk has certainly existed. A fork that 0.4.0 has stored may be a false alarm.
    #[serde(default)]
    pub is_certain: bool,
}

/// A step of the retention that has failed each time since its last success.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct Setback {
    #[serde(with = "base::time::seconds")]
    first: UnixTime,
    #[serde(with = "base::time::seconds")]
    last: UnixTime,
    cause: String,
}

impl Setback {
    /// Records a further failure in `setback`.
    pub fn note(setback: &mut Option<Setback>, now: UnixTime, cause: String) {
        let first = setback.as_ref().map_or(now, |earlier| earlier.first);
        *setback = Some(Setback { first, last: now, cause });
    }

    fn is_lasting(&self) -> bool {
        self.first.abs_diff(self.last) > LASTING_FAILURE
    }
}

/// Another computer that writes to the same repository.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct Rival {
    pub node_id: String,
    /// When a run last found a new backup of it.
    #[serde(with = "base::time::seconds")]
    pub seen: UnixTime,
}

/// The data that the backups do not protect.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default)]
pub struct Omissions {
    /// The mount points and the volumes that no source covers.
    pub left_out: Vec<String>,
    /// The sources that had files, and have none.
    pub vanished: Vec<String>,
    /// The sources on the file system of the destination.
    pub beside_the_backups: Vec<String>,
    /// The directories with the downloads of restores that have not ended.
    pub downloads: Vec<String>,
    /// The files that restores have replaced, and those that came from a damaged backup.
    pub set_aside: Vec<String>,
    /// The directories that have a `CACHEDIR.TAG`.
    pub caches: Vec<String>,
}

impl Omissions {
    /// The findings about these omissions. One that the owner may intend is an event, so that it alerts only once.
    fn findings(&self) -> Vec<Finding> {
        let event = |key: &str, names: &[String], text: String, remedy: &str| {
            Finding::event(Kind::Backup, format!("{key} {}", names.join(" ")), text, remedy)
        };
        let mut all = Vec::new();

        if !self.left_out.is_empty() {
            let text = format!("no backup has {}", listed(&self.left_out));
            let remedy =
                "add it to backup.disks if it is a directory, or save it in another way and add it to backup.exclude";
            all.push(event("left-out", &self.left_out, text, remedy));
        }

        if !self.vanished.is_empty() {
            let text = format!("{} had files, and had none at the last backup", listed(&self.vanished));
            let remedy = "unless you have deleted them, mount their disk, or run 'node-agent restore --volume'";
            all.push(event("vanished", &self.vanished, text, remedy));
        }

        if !self.beside_the_backups.is_empty() {
            let text = format!("backup.to is on the file system of {}", listed(&self.beside_the_backups));
            let remedy = "one failure would take both: mount the disk or the share of backup.to";
            all.push(Finding::warning(Kind::Backup, "destination", text, remedy));
        }

        if !self.downloads.is_empty() {
            let text = format!("a restore has not ended, and its files take room in {}", listed(&self.downloads));
            let remedy = "repeat 'node-agent restore --volume', which takes them over; or remove that directory";
            all.push(event("downloads", &self.downloads, text, remedy));
        }

        if !self.set_aside.is_empty() {
            let text = format!("a restore has set files aside, which take room in {}", listed(&self.set_aside));
            let remedy = "no backup has them there; take what you still need, and remove the rest";
            all.push(event("set-aside", &self.set_aside, text, remedy));
        }
        all
    }
}

/// A source that was saved as a live copy.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct Live {
    pub name: String,
    /// Why no snapshot was read instead.
    pub cause: LiveCause,
}

/// Why a source that changes was read directly.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum LiveCause {
    /// No copy of one instant could be made, for this cause.
    Failed(String),
    /// A version before 0.5.0 has not tried to make one.
    #[serde(alias = "no_mapping")]
    Unsupported,
}

impl LiveCause {
    fn finding(&self, names: &[String], run: &str) -> Finding {
        let (key, cause, remedy) = match self {
            LiveCause::Failed(cause) => (
                "live-failed",
                format!(", and no copy of one instant could be made ({cause})"),
                "remove that cause, or have each database write a dump into a volume",
            ),
            LiveCause::Unsupported => ("live", String::new(), "run 'node-agent backup now'"),
        };
        let text =
            format!("files in {} changed during the {run}{cause}, so a database may be saved corrupt", listed(names));
        Finding::event(Kind::Backup, key, text, remedy)
    }
}

impl State {
    /// This state, if it belongs to `repository`. Otherwise a new state that keeps only the fields which identify the
    /// line.
    #[must_use]
    pub fn of(self, repository: &str) -> State {
        if self.repository == repository {
            return self;
        }
        let State { highest_serial, predecessor, fork, .. } = self;
        State { repository: repository.to_owned(), highest_serial, predecessor, fork, ..State::default() }
    }

    /// Whether only 0.3.0 has saved to the repository from this node.
    pub const fn is_of_0_3_0(&self) -> bool {
        self.succeeded.is_some() && self.others.is_none()
    }

    /// When the next run is due; `None` if the schedule has no further time.
    pub fn due(&self, timetable: &Timetable, now: UnixTime) -> Option<UnixTime> {
        // A run that lies in the future was made under a wrong clock, and must not delay the next ones.
        let Some(began) = self.began.filter(|began| *began <= now) else { return Some(now) };
        let scheduled = timetable.next(began);
        if self.attempts == 0 {
            return scheduled;
        }

        let doublings = (self.attempts - 1).min(MAX_DOUBLINGS);
        let retry = began + RETRY_DELAY.saturating_mul(1 << doublings);
        match scheduled {
            Some(scheduled) => Some(scheduled.min(retry)),
            None => Some(retry),
        }
    }

    pub fn begin(&mut self, now: UnixTime) {
        if self.is_unfinished {
            self.failure = Some(INTERRUPTION.to_owned());
        }
        self.began = Some(now);
        self.is_unfinished = true;
        self.attempts = self.attempts.saturating_add(1);
    }

    /// Records the end of a run, with its live sources or the cause of its failure.
    pub fn end(&mut self, now: UnixTime, result: base::Result<Vec<Live>>) {
        self.is_unfinished = false;
        match result {
            Ok(live) => {
                self.succeeded = Some(now);
                self.live = live;
                self.attempts = 0;
                self.failure = None;
            }
            Err(cause) => self.failure = Some(cause.to_string()),
        }
    }

    /// The serial number of this node's last run, if a copy of its disk has written a later record under the same id.
    /// Only records in complete snapshots count. A node whose disk is full cannot store its serial number, but it saves
    /// no settings either, so it does not mistake its own run for that of a copy.
    pub fn overtaken_at(&self, own_id: &str, all: &[Snapshot]) -> Option<u64> {
        let serial = self.serial?;

        // Ignores the records from before the repository was found missing: 0.4.0 restarted at serial 1 in the
        // repository that it made while the real one was unreachable.
        let is_since_the_loss = |it: &&Snapshot| self.lost.is_none_or(|lost| it.time > lost);
        let complete = all.iter().filter(|it| it.node_id == own_id && it.kind == copy::Kind::Complete);
        let mut records = complete.filter(is_since_the_loss).filter_map(|it| it.record.as_ref());
        records.any(|record| record.serial > serial).then_some(serial)
    }

    /// Detects a second writer among the snapshots of the repository.
    ///
    /// The last run may have seen another repository, or an older copy of this one. A snapshot that was not there at
    /// the last run may thus be old. In that case it counts only if it is dated after this node's last record here.
    pub fn observe(&mut self, own_id: &str, all: &[Snapshot], now: UnixTime) {
        let mut ends = line::ends(all);
        ends.remove(own_id);
        let Some(known) = self.others.replace(ends.clone()) else { return };

        let has_last_run = self.serial.is_none_or(|serial| line::records(all, own_id).any(|it| it.serial == serial));
        let own_records = all.iter().filter(|it| it.node_id == own_id && it.record.is_some());
        let last_record = own_records.max_by_key(|it| it.position).map(|it| it.time);
        let is_dated_later =
            |id: &str| last_record.is_some_and(|last| all.iter().any(|it| it.node_id == id && it.time >= last));

        for (node_id, end) in ends {
            let has_written = match known.get(&node_id) {
                Some(known_end) => *known_end < end && (has_last_run || is_dated_later(&node_id)),
                None => is_dated_later(&node_id),
            };
            if has_written {
                self.rival = Some(Rival { node_id, seen: now });
                return;
            }
        }
    }

    /// The part of the data to read back, from 1; `None` if no check is due. A check that has failed is repeated.
    pub fn part_to_check(&self, now: UnixTime) -> Option<u32> {
        let is_recent = self.checked.is_some_and(|checked| (checked..checked + CHECK_INTERVAL).contains(&now));
        let is_due = !is_recent || self.check_failure.is_some();
        is_due.then_some(self.checks % CHECKED_PARTS + 1)
    }

    pub fn end_check(&mut self, now: UnixTime, result: base::Result<()>) {
        if result.is_ok() {
            self.checked = Some(now);
            self.checks = self.checks.wrapping_add(1);
        }
        self.check_failure = result.err().map(|cause| cause.to_string());
    }

    /// Whether a sample is to be restored. One that has failed is repeated. A damaged repository has its own finding.
    pub fn is_proof_due(&self, now: UnixTime) -> bool {
        let is_recent = self.proved.is_some_and(|proved| (proved..proved + CHECK_INTERVAL).contains(&now));
        self.check_failure.is_none() && (!is_recent || self.proof_failure.is_some())
    }

    pub fn end_proof(&mut self, now: UnixTime, result: base::Result<()>) {
        if result.is_ok() {
            self.proved = Some(now);
            self.proofs = self.proofs.wrapping_add(1);
        }
        self.proof_failure = result.err().map(|cause| cause.to_string());
    }

    /// The findings of a node on which backups are configured. They are never errors: the node does its job without
    /// backups.
    pub fn findings(&self, timetable: &Timetable, now: UnixTime, is_running: bool) -> Vec<Finding> {
        let warning = |key: &str, text: String, remedy: &str| Finding::warning(Kind::Backup, key, text, remedy);
        let mut all = Vec::new();

        let failure = if self.is_unfinished && !is_running { Some(INTERRUPTION) } else { self.failure.as_deref() };
        if let Some(cause) = failure {
            let remedy = "it is repeated by itself, or at once by 'node-agent backup now'";
            all.push(warning("run", format!("the last backup has failed: {cause}"), remedy));
        }

        if let Some(last) = self.succeeded
            && now > timetable.old_after(last)
        {
            let text = format!("the last successful backup is {} old", format_secs(now.since(last).as_secs()));
            all.push(warning("age", text, "see 'node-agent backup status'"));
        }

        if let Some(cause) = &self.check_failure {
            all.push(warning("check", format!("the check of the backups has failed: {cause}"), REPAIR));
        }

        if let Some(cause) = &self.proof_failure {
            let remedy = "see 'The weekly proof' in the manual; it is repeated after each backup";
            all.push(warning("proof", format!("the restore of a sample has failed: {cause}"), remedy));
        }

        if let Some(setback) = self.forget_failure.iter().chain(&self.prune_failure).find(|it| it.is_lasting()) {
            let text =
                format!("old backups are not removed since {} UTC: {}", date::format(setback.first), setback.cause);
            let remedy = "correct that; if the repository is locked, and no computer uses it, run 'restic unlock \
                          --remove-all' on it";
            all.push(warning("retention", text, remedy));
        }

        if let Some(lost) = self.lost.filter(|lost| now < *lost + 7 * DAY) {
            let text = format!(
                "the repository with the earlier backups was gone at {} UTC, and a new one was made",
                date::format(lost)
            );
            all.push(Finding::event(Kind::Backup, format!("lost-{}", lost.secs()), text, "check its server"));
        }

        if let Some(rival) = self.rival.as_ref().filter(|rival| rival.seen.abs_diff(now) < MAX_AGE) {
            let text = format!("another computer with this name writes to the same backups (id {})", rival.node_id);
            let remedy =
                "switch it off, or give it another name or another backup.to; this warning ends after two days";
            all.push(warning("rival", text, remedy));
        }
        all.extend(self.omissions.findings());
        all.extend(self.live_findings("backup"));
        all
    }

    /// The findings about the repository on a node's holder. [`crate::copies::source`] has those about its runs.
    pub fn findings_of_copy(&self) -> Vec<Finding> {
        let mut all = self.live_findings("copy");
        all.iter_mut().for_each(|finding| finding.key.insert_str(0, "copy-"));

        if let Some(cause) = self.check_failure.as_ref().or(self.proof_failure.as_ref()) {
            let text = format!("the check of the copy {} has failed: {cause}", self.repository);
            let remedy =
                "check that node's disk, and delete this node's directory there; the next run makes a new copy";
            all.push(Finding::warning(Kind::Backup, "copy-check", text, remedy));
        }
        all
    }

    fn live_findings(&self, run: &str) -> Vec<Finding> {
        let mut live = BTreeMap::<&LiveCause, Vec<String>>::new();
        for source in &self.live {
            live.entry(&source.cause).or_default().push(source.name.clone());
        }
        live.into_iter().map(|(cause, names)| cause.finding(&names, run)).collect()
    }
}

/// The remedy for a damaged repository. Without `--read-data`, restic checks only the metadata.
pub const REPAIR: &str = "run 'restic check --read-data' on the repository, and see 'A damaged backup' in the manual";
const INTERRUPTION: &str = "it was interrupted";

fn listed(names: &[String]) -> String {
    match names.split_at_checked(MAX_NAMES) {
        Some((first, rest)) if !rest.is_empty() => format!("{} and {} more", first.join(", "), rest.len()),
        _ => names.join(", "),
    }
}

/// The finding of a node on which backups are not configured, given the names of what has data. It alerts only once,
/// because the owner may save that in another way.
pub fn unsaved(names: &[String], platform: Platform) -> Option<Finding> {
    if names.is_empty() {
        return None;
    }

    let what = if names.iter().any(|name| name.starts_with('/')) { "data" } else { "volumes" };
    let text = format!("this node makes no backup of its {what} ({})", listed(names));
    let remedy = match platform {
        Platform::Machine => "set backup.to and backup.password in cluster.yaml or node.yaml",
        Platform::Container => {
            "have the host save that and /var/lib, or set backup.to and backup.password in node.yaml"
        }
    };
    Some(Finding::event(Kind::Backup, "none", text, remedy))
}

#[cfg(test)]
mod tests {
    use super::{DAY, Duration, Schedule, Setback, State, Timetable, UnixTime, Zone};
    use crate::backup::story::{Story, midnight};

    const NIGHT: UnixTime = UnixTime::from_secs(midnight(100).secs() + 2 * 3600);

    fn at(schedule: &str) -> Timetable {
        Timetable { schedule: Schedule::parse(schedule).unwrap(), zone: Zone::default() }
    }

    fn nightly() -> Timetable {
        at("0 2 * * *")
    }

    fn succeeded() -> State {
        let mut state = State::default();
        state.begin(NIGHT);
        state.end(NIGHT + Duration::from_secs(60), Ok(Vec::new()));
        state
    }

    fn keys(state: &State, schedule: &Timetable, now: UnixTime, is_running: bool) -> Vec<String> {
        state.findings(schedule, now, is_running).into_iter().map(|finding| finding.key).collect()
    }

    #[test]
    fn a_run_is_due_at_once_then_by_the_schedule_and_sooner_after_a_failure() {
        let early = UnixTime::from_secs(5);
        assert_eq!(State::default().due(&nightly(), early), Some(early));
        assert_eq!(succeeded().due(&nightly(), NIGHT + 9 * DAY), Some(NIGHT + DAY));
        assert_eq!(succeeded().due(&nightly(), early), Some(early));

        let mut state = succeeded();
        let delays = [(); 7].map(|()| {
            state.begin(NIGHT);
            state.due(&nightly(), NIGHT).unwrap().since(NIGHT).as_secs() / 60
        });
        assert_eq!(delays, [15, 30, 60, 120, 240, 480, 480]);
    }

    #[test]
    fn a_killed_run_is_a_finding_until_one_succeeds() {
        let mut state = succeeded();
        state.begin(NIGHT);
        let seen = keys(&state, &nightly(), NIGHT, true);
        assert!(seen.is_empty(), "{seen:?}");
        assert_eq!(keys(&state, &nightly(), NIGHT, false), ["run"]);

        state.begin(NIGHT);
        assert_eq!(keys(&state, &nightly(), NIGHT, true), ["run"]);
        state.end(NIGHT, Ok(Vec::new()));
        let seen = keys(&state, &nightly(), NIGHT, false);
        assert!(seen.is_empty(), "{seen:?}");
    }

    #[test]
    fn a_backup_is_old_after_two_days_unless_the_schedule_is_slower() {
        let seen = keys(&succeeded(), &nightly(), NIGHT + 2 * DAY, false);
        assert!(seen.is_empty(), "{seen:?}");
        assert_eq!(keys(&succeeded(), &nightly(), NIGHT + 3 * DAY, false), ["age"]);

        let monthly = at("0 2 1 * *");
        let seen = keys(&succeeded(), &monthly, NIGHT + 15 * DAY, false);
        assert!(seen.is_empty(), "{seen:?}");
        assert_eq!(keys(&succeeded(), &monthly, NIGHT + 25 * DAY, false), ["age"]);
    }

    /// Makes a run of the node `own`, and returns whether a second writer is a finding.
    fn finds_rival(state: &mut State, story: &mut Story, day: u64) -> bool {
        state.observe("own", &story.all, midnight(day));
        story.run("own", day, &[]);
        state.serial = story.all.last().and_then(|it| it.position).map(|position| position.serial);
        keys(state, &nightly(), midnight(day), false) == ["rival"]
    }

    #[test]
    fn a_second_writer_is_a_finding_while_it_writes() {
        let mut state = State::default();
        let mut story = Story::default();
        story.run("former", 0, &[]);
        assert!(!finds_rival(&mut state, &mut story, 1));

        story.run("former", 0, &[]);
        assert!(finds_rival(&mut state, &mut story, 2));
        assert!(!finds_rival(&mut state, &mut story, 4));

        story.run("new", 4, &[]);
        assert!(finds_rival(&mut state, &mut story, 5));
    }

    #[test]
    fn a_repository_that_comes_back_shows_no_second_writer() {
        let mut state = State::default();
        let mut real = Story::default();
        real.run("former", 0, &[]);

        assert!(!finds_rival(&mut state, &mut real, 1));
        assert!(!finds_rival(&mut state, &mut Story::default(), 2));
        assert!(!finds_rival(&mut state, &mut real, 3));
    }

    #[test]
    fn records_from_before_a_lost_repository_are_not_taken_for_a_cloned_disk() {
        let mut story = Story::default();
        story.run("own", 1, &[]);
        story.run("own", 2, &[]);
        let state = State { serial: Some(1), ..State::default() };

        assert_eq!(state.overtaken_at("own", &story.all), Some(1));
        assert_eq!(State { lost: Some(midnight(3)), ..state }.overtaken_at("own", &story.all), None);
    }

    #[test]
    fn a_retention_that_fails_for_days_is_a_finding() {
        let mut state = State::default();
        let mut keys_after = |days: u32| {
            Setback::note(&mut state.forget_failure, NIGHT + DAY * days, "locked".to_owned());
            keys(&state, &nightly(), NIGHT + DAY * days, false)
        };

        let seen = keys_after(0);
        assert!(seen.is_empty(), "{seen:?}");
        let seen = keys_after(1);
        assert!(seen.is_empty(), "{seen:?}");
        assert_eq!(keys_after(2), ["retention"]);
    }

    #[test]
    fn the_weekly_proof_repeats_a_failed_sample() {
        let mut state = succeeded();
        state.end_proof(NIGHT, Ok(()));
        assert_eq!([6, 7].map(|days| state.is_proof_due(NIGHT + DAY * days)), [false, true]);

        state.end_proof(NIGHT, Err("differs".into()));
        assert!(state.is_proof_due(NIGHT));
        assert_eq!(keys(&state, &nightly(), NIGHT, false), ["proof"]);
    }

    #[test]
    fn the_weekly_check_reads_the_next_part_and_repeats_a_failed_one() {
        let mut state = succeeded();
        state.end_check(NIGHT, Ok(()));
        assert_eq!([6, 7].map(|days| state.part_to_check(NIGHT + DAY * days)), [None, Some(2)]);

        state.end_check(NIGHT, Err("damaged".into()));
        assert_eq!(state.part_to_check(NIGHT), Some(2));
        assert_eq!(keys(&state, &nightly(), NIGHT, false), ["check"]);
    }
}
