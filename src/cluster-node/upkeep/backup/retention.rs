//! Decides which snapshots are removed (`restic forget`).
//!
//! A snapshot is removed only because of its age. It competes only with the snapshots of its [`Series`], so no live,
//! partial or empty copy displaces a complete one. A node removes only its own snapshots, so a rehearsed restore never
//! touches those of the real node.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::copy::{Kind, Snapshot};
use super::date::{DAY, day_number};
use super::line::Line;
use super::volume;
use base::UnixTime;
use config::backup::Retention;
use units::logs::line::date;

/// All snapshots stay for this long, so that a backup right after files were deleted does not replace the backup that
/// still has them.
const RECENT: Duration = DAY.saturating_mul(2);

/// Maps a day to the number of its day, week or month.
type Period = fn(u64) -> u64;

/// The snapshots that compete with each other.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Series<'a> {
    /// Those of one source and one kind.
    Recorded(&'a str, Kind),
    /// Like `Recorded`, for snapshots that restic has rewritten. That may have been `restic repair`, which truncates
    /// damaged files.
    Rewritten(&'a str, Kind),
    /// Those of one source and one tag that no record names. A killed run leaves them, but the owner's `restic forget` or
    /// `restic repair` can also turn a whole history into them.
    Unrecorded(&'a str, Kind),
}

impl Series<'_> {
    fn of(snapshot: &Snapshot) -> Series<'_> {
        match snapshot.position {
            Some(_) if snapshot.first_id != snapshot.id => Series::Rewritten(&snapshot.source, snapshot.kind),
            Some(_) => Series::Recorded(&snapshot.source, snapshot.kind),
            None => Series::Unrecorded(&snapshot.source, snapshot.tagged),
        }
    }
}

/// The snapshots that the node of `line` forgets. Those of the `deleted` sources go too, once they are outlived.
/// Each of these has the time of the first run without it.
pub fn expired<'a>(
    line: &Line<'a>,
    retention: Retention,
    deleted: &BTreeMap<String, UnixTime>,
    now: UnixTime,
) -> Vec<&'a Snapshot> {
    let own = || line.snapshots.iter().chain(&line.unrecorded).copied().filter(|it| it.node_id == line.node_id);
    let mut all_series = BTreeMap::<Series, Vec<&Snapshot>>::new();
    for snapshot in own().rev() {
        all_series.entry(Series::of(snapshot)).or_default().push(snapshot);
    }

    let mut kept = Vec::from_iter(all_series.values().flat_map(|newest_first| retained(newest_first, retention, now)));
    let is_intact = |it: &Snapshot| matches!(Series::of(it), Series::Recorded(_, kind) if kind.has_data());
    // A snapshot that may lack files is dropped even if its series retains it, once it is old and outlived.
    kept.retain(|it| is_intact(it) || is_recent(it, now) || !is_outlived(it, line, retention));
    for (source, _) in deleted.iter().filter(|(source, since)| is_forsaken(source, **since, line, retention)) {
        kept.retain(|it| it.source != *source);
    }

    let kept_ids = BTreeSet::from_iter(kept.iter().map(|it| &it.id));
    // All snapshots of a run have the same position, so a position identifies the run.
    let kept_runs = BTreeSet::from_iter(kept.iter().map(|it| it.position));
    // The snapshot with a run's record stays as long as any snapshot of that run.
    let is_kept =
        |it: &Snapshot| kept_ids.contains(&it.id) || (it.record.is_some() && kept_runs.contains(&it.position));

    own().filter(|it| !is_kept(it)).collect()
}

/// Whether a snapshot that may lack files is obsolete: later snapshots of the same or a better kind fill each period of
/// the retention. Without this rule it could stay for ever, since its own series may get no further snapshot.
fn is_outlived(snapshot: &Snapshot, line: &Line, retention: Retention) -> bool {
    let own_kind = if snapshot.position.is_some() { snapshot.kind } else { snapshot.tagged };
    // `Kind` is ordered from best to worst.
    let is_at_least_as_good = |it: &&Snapshot| it.kind.has_data() && it.kind <= own_kind;
    // `None` is less than any position, so only the time decides for a snapshot that no record names.
    let is_later = |it: &&Snapshot| it.position > snapshot.position && it.time > snapshot.time;

    let of_source =
        line.snapshots.iter().copied().filter(|it| it.node_id == line.node_id && it.source == snapshot.source);
    fill_periods(of_source.filter(is_at_least_as_good).filter(is_later), snapshot.time, retention)
}

/// Whether `source` is a claim, and the runs without it fill each period of the retention. Any other directory may only
/// have lost its disk, whereas kubelet creates that of a claim again.
fn is_forsaken(source: &str, since: UnixTime, line: &Line, retention: Retention) -> bool {
    let runs = line.snapshots.iter().copied().filter(|it| it.record.is_some() && it.time > since);
    volume::claim(source).is_some() && fill_periods(runs, since, retention)
}

/// Whether the `later` snapshots fill each period of the retention, without the period of the time `since`.
fn fill_periods<'a>(later: impl Iterator<Item = &'a Snapshot>, since: UnixTime, retention: Retention) -> bool {
    let later_days = Vec::from_iter(later.map(|it| day_number(it.time)));
    if later_days.is_empty() {
        return false;
    }

    periods(retention).into_iter().all(|(count, period)| {
        let mut later = BTreeSet::from_iter(later_days.iter().copied().map(period));
        later.remove(&period(day_number(since)));
        later.len() >= count
    })
}

fn is_recent(snapshot: &Snapshot, now: UnixTime) -> bool {
    snapshot.time.abs_diff(now) < RECENT
}

fn periods(retention: Retention) -> [(usize, Period); 3] {
    [(retention.days, |day| day), (retention.weeks, week_number), (retention.months, month_number)]
}

/// The number of the week of `day`. 1970 began on a Thursday, and a week begins on Monday.
fn week_number(day: u64) -> u64 {
    (day + 3) / 7
}

fn month_number(day: u64) -> u64 {
    let (year, month, _) = date(day);
    year * 12 + month
}

/// The snapshots of a series that stay: the recent ones, the newest, and the last one of each retained day, week and
/// month. "Last" goes by the order in `newest_first` and not by time, so a snapshot with a wrong time takes at most one
/// place.
fn retained<'a>(newest_first: &[&'a Snapshot], retention: Retention, now: UnixTime) -> Vec<&'a Snapshot> {
    let mut kept = Vec::from_iter(newest_first.iter().copied().filter(|it| is_recent(it, now)));
    kept.extend(newest_first.first());
    for (count, period) in periods(retention) {
        let mut seen = BTreeSet::new();
        for &snapshot in newest_first {
            let is_last_of_period = seen.insert(period(day_number(snapshot.time)));
            if is_last_of_period && seen.len() <= count {
                kept.push(snapshot);
            }
        }
    }
    kept
}

#[cfg(test)]
mod tests {
    use super::{BTreeMap, Kind, Retention, day_number, expired};
    use crate::backup::story::{DB, Story, midnight};

    const DEFAULT: Retention = Retention { days: 7, weeks: 4, months: 6 };

    /// Makes a run on each of `days`, and forgets as a run does.
    fn nights(story: &mut Story, days: impl IntoIterator<Item = u64>, node: &str, kind: Kind, retention: Retention) {
        for day in days {
            story.run(node, day, &[(DB, kind)]);
            let gone = Vec::from_iter(
                expired(&story.line(node), retention, &BTreeMap::new(), midnight(day)).into_iter().cloned(),
            );
            story.forget(&gone);
        }
    }

    fn days(story: &Story, kind: Kind) -> Vec<u64> {
        story.all.iter().filter(|it| it.source == DB && it.kind == kind).map(|it| day_number(it.time)).collect()
    }

    #[test]
    fn a_year_leaves_the_last_of_each_day_week_and_month() {
        let mut story = Story::default();
        nights(&mut story, 0..365, "n", Kind::Complete, DEFAULT);

        assert_eq!(
            days(&story, Kind::Complete),
            [211, 242, 272, 303, 333, 346, 353, 358, 359, 360, 361, 362, 363, 364]
        );
        assert_eq!(story.all.len(), 28);
    }

    #[test]
    fn a_deleted_claim_goes_once_it_is_outlived_and_a_missing_disk_stays() {
        let retention = crate::copies::source::RETENTION;
        let deleted = BTreeMap::from([DB, "/mnt/disk"].map(|source| (source.to_owned(), midnight(1))));
        let mut story = Story::default();
        story.run("n", 0, &[(DB, Kind::Complete), ("/mnt/disk", Kind::Complete)]);

        // The node is off for a year, which counts for nothing.
        for day in 365..385 {
            story.run("n", day, &[]);
            let gone =
                Vec::from_iter(expired(&story.line("n"), retention, &deleted, midnight(day)).into_iter().cloned());
            story.forget(&gone);
            assert!(day >= 371 || days(&story, Kind::Complete) == [0], "{day}");
        }
        assert_eq!(days(&story, Kind::Complete), [0_u64; 0]);
        assert!(story.all.iter().any(|it| it.source == "/mnt/disk"));
    }

    #[test]
    fn no_other_kind_and_no_successor_displaces_a_complete_snapshot() {
        for retention in [DEFAULT, Retention { days: 0, weeks: 0, months: 0 }] {
            for (node, kind, most) in
                [("n", Kind::Live, 17), ("n", Kind::Partial, 17), ("n", Kind::Empty, 17), ("new", Kind::Complete, 18)]
            {
                let mut story = Story::default();
                nights(&mut story, 0..1, "n", Kind::Complete, retention);
                story.succeed("new", "n");
                nights(&mut story, 1..400, node, kind, retention);

                assert_eq!(days(&story, Kind::Complete)[0], 0, "{kind:?}");
                assert!((1..=most).contains(&days(&story, kind).len()), "{kind:?}");
            }
        }
    }

    #[test]
    fn a_snapshot_under_a_wrong_clock_expires_like_any_other() {
        for wrong in [1, 5000] {
            let mut story = Story::default();
            nights(&mut story, [wrong].into_iter().chain(1000..1200), "n", Kind::Complete, DEFAULT);

            let days = days(&story, Kind::Complete);
            assert!(!days.contains(&wrong), "{days:?}");
            assert!(days.contains(&1199), "{days:?}");
        }
    }

    #[test]
    fn partial_and_unrecorded_snapshots_stay_as_long_as_the_complete_one_of_their_month() {
        let mut story = Story::default();
        story.killed_run("n", 0, DB);
        nights(&mut story, 1..4, "n", Kind::Partial, DEFAULT);

        nights(&mut story, 4..181, "n", Kind::Complete, DEFAULT);
        assert_eq!(days(&story, Kind::Partial), [0, 1, 2, 3]);
        assert_eq!(days(&story, Kind::Complete)[0], 30);

        nights(&mut story, [181], "n", Kind::Complete, DEFAULT);
        assert_eq!(days(&story, Kind::Partial), [0_u64; 0]);
        assert_eq!(days(&story, Kind::Complete)[0], 58);
    }

    #[test]
    fn a_repaired_snapshot_displaces_no_untouched_one() {
        let mut story = Story::default();
        nights(&mut story, [1, 1], "n", Kind::Complete, DEFAULT);
        story.all.iter_mut().rfind(|it| it.source == DB).unwrap().id = "repaired".to_owned();

        nights(&mut story, [5], "n", Kind::Complete, DEFAULT);
        assert_eq!(days(&story, Kind::Complete), [1, 1, 5]);
    }

    #[test]
    fn live_snapshots_never_expire_an_unrecorded_one_that_is_tagged_complete() {
        let mut story = Story::default();
        story.killed_run("n", 0, DB);
        nights(&mut story, 1..400, "n", Kind::Live, DEFAULT);

        assert_eq!(days(&story, Kind::Partial), [0]);
    }

    #[test]
    fn unrecorded_snapshots_age_like_complete_ones() {
        let mut story = Story::default();
        for day in 0..100 {
            story.killed_run("n", day, DB);
            nights(&mut story, [day], "n", Kind::Complete, DEFAULT);
        }

        assert_eq!(days(&story, Kind::Partial), days(&story, Kind::Complete));
    }
}
