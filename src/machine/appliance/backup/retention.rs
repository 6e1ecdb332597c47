//! Which snapshots are forgotten.
//!
//! A snapshot competes only with those of the same source, kind and node id. So no live, partial or empty copy displaces
//! a complete one, and a reinstalled machine never touches what its predecessor has saved.

use std::collections::{BTreeMap, BTreeSet};

use super::copy::{Kind, Snapshot};
use super::date::DAY_SECS;
use config::backup::Retention;
use units::logs::line::date;

/// All snapshots with data stay for this long, so that a backup right after a deletion does not replace the one before.
const RECENT_SECS: u64 = 2 * DAY_SECS;

/// Maps a day to the number of its day, week or month.
type Period = fn(u64) -> u64;

/// The snapshots that the node `node_id` forgets. `all` has the oldest first.
pub fn expired<'a>(all: &'a [Snapshot], node_id: &str, retention: Retention, now: u64) -> Vec<&'a Snapshot> {
    let own = || all.iter().filter(|snapshot| snapshot.node_id == node_id);
    let mut series = BTreeMap::<(&str, Kind), Vec<&Snapshot>>::new();
    for snapshot in own().rev() {
        series.entry((snapshot.path.as_str(), snapshot.kind)).or_default().push(snapshot);
    }

    let mut kept = BTreeSet::new();
    for ((path, kind), newest_first) in series {
        let newest = newest_first.first().map(|snapshot| &snapshot.id);
        if kind.has_data() {
            kept.extend(newest.into_iter().chain(retained(&newest_first, retention, now)));
        } else {
            let last = own().rfind(|it| it.path == path && (it.kind == kind || it.kind.has_data()));
            kept.extend(newest.filter(|id| last.is_some_and(|last| last.id == **id)));
        }
    }
    own().filter(|snapshot| !kept.contains(&snapshot.id)).collect()
}

fn retained<'a>(newest_first: &[&'a Snapshot], retention: Retention, now: u64) -> Vec<&'a String> {
    // 1970 began on a Thursday, and a week begins on Monday.
    let periods: [(usize, Period); 3] = [
        (retention.days, |day| day),
        (retention.weeks, |day| (day + 3) / 7),
        (retention.months, |day| date(day).0 * 12 + date(day).1),
    ];

    let mut kept = Vec::from_iter(newest_first.iter().filter(|it| it.time + RECENT_SECS > now).map(|it| &it.id));
    for (count, period) in periods {
        let groups = newest_first.chunk_by(|one, next| period(one.time / DAY_SECS) == period(next.time / DAY_SECS));
        kept.extend(groups.take(count).filter_map(|group| group.first()).map(|last| &last.id));
    }
    kept
}

#[cfg(test)]
mod tests {
    use super::{DAY_SECS, Kind, Retention, Snapshot, expired};

    const DEFAULT: Retention = Retention { days: 7, weeks: 4, months: 6 };

    /// Adds a snapshot on each of `days`, and forgets as a run does.
    fn nights(all: &mut Vec<Snapshot>, days: std::ops::Range<u64>, node: &str, kind: Kind, retention: Retention) {
        for day in days {
            let (id, time) = (day.to_string(), day * DAY_SECS);
            all.push(Snapshot { id, time, path: "/a".to_owned(), node_id: node.to_owned(), kind, bytes: 0 });

            let gone = Vec::from_iter(expired(all, node, retention, time).into_iter().cloned());
            all.retain(|snapshot| !gone.contains(snapshot));
        }
    }

    #[test]
    fn a_year_leaves_the_last_of_each_day_week_and_month() {
        let mut all = Vec::new();
        nights(&mut all, 0..365, "n", Kind::Complete, DEFAULT);

        let days = Vec::from_iter(all.iter().map(|snapshot| snapshot.time / DAY_SECS));
        assert_eq!(days, [211, 242, 272, 303, 333, 346, 353, 358, 359, 360, 361, 362, 363, 364]);
    }

    #[test]
    fn no_other_kind_and_no_later_identity_displaces_a_complete_snapshot() {
        for retention in [DEFAULT, Retention { days: 0, weeks: 0, months: 0 }] {
            for (node, kind, most) in
                [("n", Kind::Live, 17), ("n", Kind::Partial, 1), ("n", Kind::Empty, 1), ("new", Kind::Complete, 17)]
            {
                let mut all = Vec::new();
                nights(&mut all, 0..1, "n", Kind::Complete, retention);
                nights(&mut all, 1..400, node, kind, retention);

                assert!(all[0].id == "0" && (2..=most + 1).contains(&all.len()), "{kind:?}: {all:?}");
            }
        }
    }

    #[test]
    fn a_partial_snapshot_goes_when_a_later_one_has_the_data() {
        let mut all = Vec::new();
        nights(&mut all, 0..2, "n", Kind::Partial, DEFAULT);
        nights(&mut all, 2..3, "n", Kind::Live, DEFAULT);
        assert_eq!(Vec::from_iter(all.iter().map(|snapshot| snapshot.kind)), [Kind::Live]);
    }
}
