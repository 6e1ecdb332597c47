//! What a node remembers of its backups, when the next one is due, and the findings.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::date::{self, DAY};
use super::record::{Position, Predecessor};
use crate::zone::Zone;
use base::UnixTime;
use base::duration::format_secs;
use config::Platform;
use findings::{Finding, Kind};
use units::jobs::Schedule;

/// The delay after the first failure. It doubles with each further one, up to eight hours.
const RETRY_DELAY: Duration = Duration::from_secs(15 * 60);
const MAX_DOUBLINGS: u32 = 5;
/// A backup is old after two days, or a day after the next one was due if that is later.
const MAX_AGE: Duration = DAY.saturating_mul(2);
/// Half a day short of a week, so that the length of a run does not move the check to the next night.
const CHECK_INTERVAL: Duration = Duration::from_secs(13 * DAY.as_secs() / 2);
/// Each check reads back one of this many parts of the data.
pub const CHECKED_PARTS: u32 = 12;
/// The number of sources that a finding names.
const MAX_NAMES: usize = 5;

/// When backups are made.
pub struct Timetable {
    /// `backup.schedule`
    pub schedule: Schedule,
    /// The zone in which it counts.
    pub zone: Zone,
}

impl Timetable {
    fn next(&self, after: UnixTime) -> Option<UnixTime> {
        self.zone.next(&self.schedule, after)
    }
}

/// The content of `backup.json`.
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
    /// Why the last run that has ended has failed.
    pub failure: Option<String>,
    /// When the last run ended that saved every source.
    #[serde(with = "base::time::seconds")]
    pub succeeded: Option<UnixTime>,
    /// The sources that changed while that run read them.
    pub live: Vec<Live>,
    /// When a repository that had backups was found missing, and was created again.
    #[serde(with = "base::time::seconds")]
    pub lost: Option<UnixTime>,
    /// When the last check passed.
    #[serde(with = "base::time::seconds")]
    pub checked: Option<UnixTime>,
    /// The number of checks that have passed.
    pub checks: u32,
    /// Why the last check or prune has failed.
    pub check_failure: Option<String>,
    /// Whether snapshots were forgotten since the last prune.
    pub has_garbage: bool,
    /// The serial number of this node's last record; `None` if that is not certain.
    pub serial: Option<u64>,
    /// The line that this node has begun because a copy of its disk has continued its own.
    pub fork: Option<Fork>,
    /// Where the snapshots of each other node ended at the last run; `None` before the first run that wrote a record.
    pub others: Option<BTreeMap<String, Position>>,
    /// Another computer that has written to the repository between two runs.
    pub rival: Option<Rival>,
    /// What the last run has not saved, although it has not failed.
    pub omissions: Omissions,
}

/// A line whose snapshots have another id than their node.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct Fork {
    /// That id.
    pub node_id: String,
    pub predecessor: Predecessor,
}

/// A second writer.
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
}

impl Omissions {
    /// The owner may intend the first two, so they are posted only once.
    fn findings(&self) -> Vec<Finding> {
        let event = |key: &str, names: &[String], text: String, remedy: &str| {
            Finding::event(Kind::Backup, format!("{key} {}", names.join(" ")), text, remedy)
        };
        let mut all = Vec::new();

        if !self.left_out.is_empty() {
            let text = format!("no backup has {}", listed(&self.left_out));
            let remedy = "add a disk to backup.disks; for volumes in another directory, give this node the servers' \
                          k3s.server.default-local-storage-path; save a network volume in another way";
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
    /// The machine has booted without the mapping of that file system.
    NoMapping,
    /// The snapshot has failed, for this cause.
    Failed(String),
    /// The node is no machine, or the owner has mounted the file system.
    Unsupported,
}

impl LiveCause {
    fn finding(&self, names: &[String]) -> Finding {
        let dump = "have each database write a dump into a volume";
        let (key, cause, remedy) = match self {
            LiveCause::NoMapping => ("live-boot", String::new(), "reboot once, so that backups read a snapshot"),
            LiveCause::Failed(cause) => ("live-failed", format!(", and its snapshot has failed ({cause})"), dump),
            LiveCause::Unsupported => ("live", String::new(), dump),
        };
        let text =
            format!("files in {} changed during the backup{cause}, so a database may be saved corrupt", listed(names));
        Finding::event(Kind::Backup, key, text, remedy)
    }
}

impl State {
    /// This state if it is that of `repository`, otherwise an empty one.
    #[must_use]
    pub fn of(self, repository: &str) -> State {
        if self.repository == repository {
            self
        } else {
            State { repository: repository.to_owned(), ..State::default() }
        }
    }

    /// Whether only 0.3.0 has saved to the repository from this node.
    pub const fn is_of_0_3_0(&self) -> bool {
        self.succeeded.is_some() && self.others.is_none()
    }

    /// When the next run is due; `None` if the schedule has no further time.
    pub fn due(&self, timetable: &Timetable, now: UnixTime) -> Option<UnixTime> {
        // A run that lies in the future was made under a wrong clock, and must not hold up the next ones.
        let Some(began) = self.began.filter(|began| *began <= now) else { return Some(now) };
        let doublings = self.attempts.checked_sub(1).map(|doublings| doublings.min(MAX_DOUBLINGS));
        let retry = doublings.map(|doublings| began + RETRY_DELAY.saturating_mul(1 << doublings));
        timetable.next(began).into_iter().chain(retry).min()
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

    /// Looks for a second writer. `ends` has the end of each node's snapshots in the repository.
    pub fn observe(&mut self, own_id: &str, mut ends: BTreeMap<String, Position>, now: UnixTime) {
        ends.remove(own_id);
        let has_written = |(id, end): &(&String, &Position)| {
            self.others.as_ref().is_some_and(|known| known.get(*id).is_none_or(|known| known < end))
        };

        if let Some((node_id, _)) = ends.iter().find(has_written) {
            self.rival = Some(Rival { node_id: node_id.clone(), seen: now });
        }
        self.others = Some(ends);
    }

    /// The part of the data to read back, from 1; `None` if no check is due. A check that has failed is repeated.
    pub fn part_to_check(&self, now: UnixTime) -> Option<u32> {
        let is_recent = self.checked.is_some_and(|checked| (checked..checked + CHECK_INTERVAL).contains(&now));
        (!is_recent || self.check_failure.is_some()).then_some(self.checks % CHECKED_PARTS + 1)
    }

    pub fn end_check(&mut self, now: UnixTime, result: base::Result<()>) {
        if result.is_ok() {
            self.checked = Some(now);
            self.checks = self.checks.wrapping_add(1);
        }
        self.check_failure = result.err().map(|cause| cause.to_string());
    }

    /// The findings of a node that has the settings. None is an error: the node does its job without backups.
    pub fn findings(&self, timetable: &Timetable, now: UnixTime, is_running: bool) -> Vec<Finding> {
        let warning = |key: &str, text: String, remedy: &str| Finding::warning(Kind::Backup, key, text, remedy);
        let mut all = Vec::new();

        let interruption = (self.is_unfinished && !is_running).then_some(INTERRUPTION);
        if let Some(cause) = interruption.or(self.failure.as_deref()) {
            let remedy = "it is repeated by itself, or at once by 'node-agent backup now'";
            all.push(warning("run", format!("the last backup has failed: {cause}"), remedy));
        }

        let deadline =
            |last: UnixTime| timetable.next(last).map_or(UnixTime::EPOCH, |due| due + DAY).max(last + MAX_AGE);
        if let Some(last) = self.succeeded.filter(|last| now > deadline(*last)) {
            let text = format!("the last successful backup is {} old", format_secs(now.since(last).as_secs()));
            all.push(warning("age", text, "see 'node-agent backup status'"));
        }

        if let Some(cause) = &self.check_failure {
            let remedy = "run 'restic check' on the repository, which says how to repair it";
            all.push(warning("check", format!("the check of the backups has failed: {cause}"), remedy));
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

        let mut live = BTreeMap::<&LiveCause, Vec<String>>::new();
        self.live.iter().for_each(|it| live.entry(&it.cause).or_default().push(it.name.clone()));
        all.extend(live.into_iter().map(|(cause, names)| cause.finding(&names)));
        all
    }
}

const INTERRUPTION: &str = "it was interrupted";

fn listed(names: &[String]) -> String {
    match names.split_at_checked(MAX_NAMES) {
        Some((first, rest)) if !rest.is_empty() => format!("{} and {} more", first.join(", "), rest.len()),
        _ => names.join(", "),
    }
}

/// The finding of a node without the settings, given the names of its volumes in `directory`. It is posted only once,
/// because the owner may save them in another way.
pub fn unsaved(volumes: &[String], directory: &str, platform: Platform) -> Option<Finding> {
    let text = format!("this node makes no backup of its volumes ({})", listed(volumes));
    let remedy = match platform {
        Platform::Machine => "set backup.to and backup.password in cluster.yaml or node.yaml".to_owned(),
        Platform::Container => format!("have the host save {directory}, /etc/cluster-os and /var/lib/cluster-os"),
    };
    (!volumes.is_empty()).then(|| Finding::event(Kind::Backup, "none", text, remedy))
}

#[cfg(test)]
mod tests {
    use super::{DAY, Duration, Position, Schedule, State, Timetable, UnixTime, Zone};
    use crate::backup::story::midnight;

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
        assert!(keys(&state, &nightly(), NIGHT, true).is_empty());
        assert_eq!(keys(&state, &nightly(), NIGHT, false), ["run"]);

        state.begin(NIGHT);
        assert_eq!(keys(&state, &nightly(), NIGHT, true), ["run"]);
        state.end(NIGHT, Ok(Vec::new()));
        assert!(keys(&state, &nightly(), NIGHT, false).is_empty());
    }

    #[test]
    fn a_backup_is_old_after_two_days_unless_the_schedule_is_slower() {
        assert!(keys(&succeeded(), &nightly(), NIGHT + 2 * DAY, false).is_empty());
        assert_eq!(keys(&succeeded(), &nightly(), NIGHT + 3 * DAY, false), ["age"]);

        let monthly = at("0 2 1 * *");
        assert!(keys(&succeeded(), &monthly, NIGHT + 15 * DAY, false).is_empty());
        assert_eq!(keys(&succeeded(), &monthly, NIGHT + 25 * DAY, false), ["age"]);
    }

    #[test]
    fn a_second_writer_is_a_finding_while_it_writes() {
        let has_finding = |state: &mut State, ends: &[(&str, u64)], day: u64| {
            let ends = ends.iter().map(|(id, serial)| ((*id).to_owned(), Position::of_run(*serial)));
            state.observe("own", ends.collect(), midnight(day));
            keys(state, &nightly(), midnight(day), false) == ["rival"]
        };
        let mut state = State::default();

        assert!(!has_finding(&mut state, &[("former", 4), ("own", 5)], 1));
        assert!(has_finding(&mut state, &[("former", 5), ("own", 5)], 2));
        assert!(!has_finding(&mut state, &[("former", 5), ("own", 5)], 4));
        assert!(has_finding(&mut state, &[("former", 5), ("new", 1)], 5));
    }

    #[test]
    fn each_week_checks_the_next_part_and_a_failure_the_same() {
        let mut state = succeeded();
        state.end_check(NIGHT, Ok(()));
        assert_eq!([6, 7].map(|days| state.part_to_check(NIGHT + DAY * days)), [None, Some(2)]);

        state.end_check(NIGHT, Err("damaged".into()));
        assert_eq!(state.part_to_check(NIGHT), Some(2));
        assert_eq!(keys(&state, &nightly(), NIGHT, false), ["check"]);
    }
}
