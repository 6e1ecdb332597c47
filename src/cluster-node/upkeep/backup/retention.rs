//! Which snapshots are forgotten.
//!
//! A node forgets only its own snapshots, so a rehearsed restore never touches those of the real node. A snapshot
//! competes only with those of the same source and kind, so no live, partial or empty copy displaces a complete one.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::copy::{Kind, Snapshot};
use super::date::{DAY, day_number};
use super::line::Line;
use base::UnixTime;
use config::backup::Retention;
use units::logs::line::date;

/// All snapshots with data stay for this long, so that a backup right after a deletion does not replace the one before.
const RECENT: Duration = DAY.saturating_mul(2);

/// Maps a day to the number of its day, week or month.
type Period = fn(u64) -> u64;

/// The snapshots that the node of `line` forgets.
pub fn expired<'a>(line: &Line<'a>, retention: Retention, now: UnixTime) -> Vec<&'a Snapshot> {
    let own = || line.snapshots.iter().copied().filter(|it| it.node_id == line.node_id);
    let mut sources = BTreeMap::<&str, Vec<&Snapshot>>::new();
    for snapshot in own().rev() {
        sources.entry(&snapshot.source).or_default().push(snapshot);
    }

    let kept = Vec::from_iter(sources.values().flat_map(|newest_first| kept(newest_first, retention, now)));
    let kept_ids = BTreeSet::from_iter(kept.iter().map(|it| &it.id));
    let kept_runs = BTreeSet::from_iter(kept.iter().map(|it| it.position));
    let is_kept = |it: &Snapshot| kept_ids.contains(&it.id) || it.record.is_some() && kept_runs.contains(&it.position);

    // A snapshot without a record may be the only copy of its source, or its last complete one: a killed run has left it,
    // or another `restic forget` has removed its record.
    let last_run = own().next_back().and_then(|it| it.position);
    let saved = BTreeMap::from_iter(own().filter(|it| it.position == last_run).map(|it| (&it.source, it.kind)));
    let is_superseded = |it: &&&Snapshot| match saved.get(&it.source) {
        Some(Kind::Complete) => true,
        Some(Kind::Live) => it.tagged != Kind::Complete,
        _ => false,
    };
    let superseded = line.unrecorded.iter().filter(|it| it.node_id == line.node_id).filter(is_superseded);

    own().filter(|it| !is_kept(it)).chain(superseded.copied()).collect()
}

/// The snapshots of one source that stay.
fn kept<'a>(newest_first: &[&'a Snapshot], retention: Retention, now: UnixTime) -> Vec<&'a Snapshot> {
    let mut kept = Vec::new();
    for kind in Kind::ALL {
        if kind.has_data() {
            let series = Vec::from_iter(newest_first.iter().copied().filter(|it| it.kind == kind));
            kept.extend(series.first());
            kept.extend(retained(&series, retention, now));
        } else {
            let after_the_data = newest_first.iter().take_while(|it| !it.kind.has_data());
            kept.extend(after_the_data.copied().find(|it| it.kind == kind));
        }
    }
    kept
}

/// The order decides which snapshot is the last of a period, so one under a wrong clock takes at most one place.
fn retained<'a>(newest_first: &[&'a Snapshot], retention: Retention, now: UnixTime) -> Vec<&'a Snapshot> {
    // 1970 began on a Thursday, and a week begins on Monday.
    let periods: [(usize, Period); 3] = [
        (retention.days, |day| day),
        (retention.weeks, |day| (day + 3) / 7),
        (retention.months, |day| date(day).0 * 12 + date(day).1),
    ];

    let mut kept = Vec::from_iter(newest_first.iter().copied().filter(|it| it.time.abs_diff(now) < RECENT));
    for (count, period) in periods {
        let mut seen = BTreeSet::new();
        kept.extend(newest_first.iter().filter(|it| seen.insert(period(day_number(it.time)))).take(count));
    }
    kept
}

#[cfg(test)]
mod tests {
    use super::{Kind, Retention, day_number, expired};
    use crate::backup::story::{DB, Story, midnight};

    const DEFAULT: Retention = Retention { days: 7, weeks: 4, months: 6 };

    /// Makes a run on each of `days`, and forgets as a run does.
    fn nights(story: &mut Story, days: impl IntoIterator<Item = u64>, node: &str, kind: Kind, retention: Retention) {
        for day in days {
            story.run(node, day, &[(DB, kind)]);
            let gone = Vec::from_iter(expired(&story.line(node), retention, midnight(day)).into_iter().cloned());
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
    fn no_other_kind_and_no_successor_displaces_a_complete_snapshot() {
        for retention in [DEFAULT, Retention { days: 0, weeks: 0, months: 0 }] {
            for (node, kind, most) in
                [("n", Kind::Live, 17), ("n", Kind::Partial, 1), ("n", Kind::Empty, 1), ("new", Kind::Complete, 18)]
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
            assert!(!days.contains(&wrong) && days.contains(&1199), "{days:?}");
        }
    }

    #[test]
    fn a_partial_or_unrecorded_snapshot_goes_when_a_later_one_has_the_data() {
        let mut story = Story::default();
        story.killed_run("n", 0, DB);
        nights(&mut story, 1..3, "n", Kind::Partial, DEFAULT);
        assert_eq!(days(&story, Kind::Partial), [0, 2]);

        nights(&mut story, 3..4, "n", Kind::Live, DEFAULT);
        assert_eq!((days(&story, Kind::Partial), days(&story, Kind::Live)), (vec![0], vec![3]));

        nights(&mut story, 4..5, "n", Kind::Complete, DEFAULT);
        assert!(days(&story, Kind::Partial).is_empty());
    }
}
