//! A *line* is the history of one node's data: the backups of its predecessor until the restore, and then its own.
//!
//! A repository has several lines if a node was reinstalled, if two nodes have one name, or if a predecessor has gone on
//! after the restore, as in a rehearsal. The records give the order within a line. Only the owner knows which line has
//! the right files.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::copy::{Kind, SETTINGS, Snapshot};
use super::date::{self, DAY};
use super::record::{Position, Predecessor, Record, Saved};
use base::UnixTime;
use render::size;

/// For this long, a source without files is still reported, and the backups from before a reinstallation are still a
/// candidate for a restore.
const WEEK: Duration = DAY.saturating_mul(7);

/// The warning for a line for which [`Line::is_joined`] is true.
pub const JOINED: &str = "0.4.0 has split these backups, and they count as one line again; if the cause was a restore \
                          with --at, check the dates, and choose by --at ID";

/// The time that a restore returns to.
#[derive(Clone, Copy, Debug)]
pub struct Moment {
    /// `--at`
    pub until: Option<UnixTime>,
    pub now: UnixTime,
}

impl Moment {
    /// The last backup, whatever its time.
    pub const LATEST: Moment = Moment { until: None, now: UnixTime::EPOCH };
}

/// The line that ends with the snapshots of one node.
#[derive(Clone, Debug, Default)]
pub struct Line<'a> {
    /// That node.
    pub node_id: &'a str,
    /// Its predecessor.
    pub predecessor: Option<Predecessor>,
    /// The snapshots, in the order in which they were made.
    pub snapshots: Vec<&'a Snapshot>,
    /// The snapshots that no record names, as a killed run leaves them.
    pub unrecorded: Vec<&'a Snapshot>,
    /// The snapshots of the repository that are not in this line. A restore only mentions them to the owner.
    pub foreign: Vec<&'a Snapshot>,
    /// Whether the line includes runs that a record of 0.4.0 has wrongly left out; see `is_false_split`.
    pub is_joined: bool,
}

/// The part of a line that one node has written.
struct Segment {
    node_id: String,
    /// The last position that the successor has restored; `None` if all snapshots of the node belong to the line.
    end: Option<Position>,
    predecessor: Option<Predecessor>,
}

/// All lines of a repository. A predecessor's line is listed only if that node has made backups after the restore.
pub fn all(snapshots: &[Snapshot]) -> Vec<Line<'_>> {
    let nodes = BTreeSet::from_iter(snapshots.iter().map(|it| it.node_id.as_str()));
    let lines = Vec::from_iter(nodes.into_iter().map(|node_id| Line::of(snapshots, node_id, None)));

    let mut open = Vec::from_iter(lines.iter().filter(|line| !is_continued(line, &lines)).cloned());
    open.sort_by_key(Line::span);
    open
}

/// The line with the latest snapshot.
pub fn last_written(snapshots: &[Snapshot]) -> Option<Line<'_>> {
    all(snapshots).into_iter().max_by_key(|line| line.snapshots.last().map(|it| it.time))
}

/// Whether the line of another node includes the last snapshot of `line`.
fn is_continued(line: &Line, lines: &[Line]) -> bool {
    let Some(last) = line.snapshots.last() else { return false };
    let others = lines.iter().filter(|other| other.node_id != line.node_id);
    others.flat_map(|other| &other.snapshots).any(|it| it.id == last.id)
}

/// Whether `next`, which follows `last` in a line, is of the same run.
fn continues_run(next: &Snapshot, last: &Snapshot) -> bool {
    // A run of 0.3.0 has no number, and begins with the settings.
    let continues_unrecorded_run = next.predates_records && next.source != SETTINGS;
    next.node_id == last.node_id && (next.position == last.position || continues_unrecorded_run)
}

/// The last position of each node.
pub fn ends(all: &[Snapshot]) -> BTreeMap<String, Position> {
    let mut ends = BTreeMap::new();
    for (node_id, position) in all.iter().filter_map(|it| Some((&it.node_id, it.position?))) {
        let end = ends.entry(node_id.clone()).or_insert(position);
        *end = position.max(*end);
    }
    ends
}

pub(super) fn records<'a>(all: &'a [Snapshot], node_id: &str) -> impl Iterator<Item = &'a Record> {
    all.iter().filter(move |it| it.node_id == node_id).filter_map(|it| it.record.as_ref())
}

/// Whether `predecessor` is really the node `node_id` itself, under a former id. 0.4.0 could mistake a node's own
/// earlier runs for those of a copy of its disk, and then named them as a predecessor. That happened when a destination
/// came back after it had been unreachable for a night.
///
/// The sign is that the snapshots which the record leaves out all predate the successor's first record. The same holds
/// for a real predecessor whose last runs the owner has skipped with `--at`, and the repository does not tell the two
/// cases apart.
fn is_false_split(all: &[Snapshot], node_id: &str, predecessor: &Predecessor) -> bool {
    let names_predecessor = |snapshot: &&Snapshot| {
        snapshot.record.as_ref().is_some_and(|record| record.predecessor.as_ref() == Some(predecessor))
    };
    let first_record = all.iter().filter(|it| it.node_id == node_id).filter(names_predecessor).map(|it| it.time).min();
    let Some(first_record) = first_record else { return false };

    // `None` is less than any position, so this excludes the snapshots that no record names.
    let is_left_out = |it: &&Snapshot| it.node_id == predecessor.node_id && it.position > Some(predecessor.position);
    // A position without a time is that of a run with a record, and not of a snapshot of 0.3.0.
    let ends_at_a_record = predecessor.position.time == UnixTime::EPOCH;
    ends_at_a_record
        && all.iter().any(|it| is_left_out(&it))
        && !records(all, node_id).any(|record| record.is_branch)
        && all.iter().filter(is_left_out).all(|it| it.time <= first_record)
}

/// The predecessor that the last record of a node names.
pub fn recorded_predecessor(all: &[Snapshot], node_id: &str) -> Option<Predecessor> {
    records(all, node_id).max_by_key(|record| record.serial)?.predecessor.clone()
}

/// The one line among `candidates`, each of which comes with the snapshot that a restore would take from it.
///
/// # Errors
/// The candidates would restore different snapshots. The error describes each line, after `shown` has narrowed it to
/// the part that matters.
pub fn only<'a>(
    mut candidates: Vec<(&'a Snapshot, Line<'a>)>,
    own_id: &str,
    shown: impl Fn(&Line<'a>) -> Line<'a>,
) -> Result<Option<Line<'a>>, Doubt> {
    if BTreeSet::from_iter(candidates.iter().map(|(snapshot, _)| &snapshot.id)).len() <= 1 {
        return Ok(candidates.pop().map(|(_, line)| line));
    }

    Err(Doubt(candidates.iter().map(|(_, line)| shown(line).described(own_id)).collect()))
}

/// The error if several lines fit a restore. It describes each line by the id of its node, its dates and its size.
#[derive(Debug, PartialEq, Eq)]
pub struct Doubt(Vec<String>);

impl Doubt {
    /// The message for the owner. `option` is what precedes an id on the command line.
    pub fn question(&self, option: &str) -> String {
        let options = Vec::from_iter(self.0.iter().map(|line| format!("{option}{line}")));
        format!("several nodes had this name; choose the backups of one: {}", options.join(" or "))
    }
}

impl<'a> Line<'a> {
    /// The line of a node. `predecessor` is for a restore that no record knows of yet.
    pub fn of(all: &'a [Snapshot], node_id: &'a str, predecessor: Option<Predecessor>) -> Line<'a> {
        Line::of_writer(all, node_id, predecessor, false)
    }

    /// Like [`Line::of`], for the node that writes the line. `is_branch` is true if it knows that its predecessor is
    /// another computer.
    pub fn of_writer(
        all: &'a [Snapshot],
        node_id: &'a str,
        predecessor: Option<Predecessor>,
        is_branch: bool,
    ) -> Line<'a> {
        let predecessor = predecessor.or_else(|| recorded_predecessor(all, node_id));
        let mut line = Line { node_id, predecessor: predecessor.clone(), ..Line::default() };

        // Follows the chain of predecessors. Stops at a node that is in the chain already, since two nodes may have
        // succeeded each other.
        let mut segments = vec![Segment { node_id: node_id.to_owned(), end: None, predecessor }];
        while let Some(successor) = segments.last()
            && let Some(former) = &successor.predecessor
            && segments.iter().all(|known| known.node_id != former.node_id)
        {
            let is_certain = is_branch && successor.node_id == node_id;
            let is_joined = !is_certain && is_false_split(all, &successor.node_id, former);
            line.is_joined |= is_joined;

            let end = if is_joined { None } else { Some(former.position) };
            let predecessor = recorded_predecessor(all, &former.node_id);
            segments.push(Segment { node_id: former.node_id.clone(), end, predecessor });
        }
        for segment in segments.iter().rev() {
            line.append(all, segment);
        }

        let own = BTreeSet::from_iter(line.snapshots.iter().chain(&line.unrecorded).map(|it| &it.id));
        line.foreign = all.iter().filter(|it| !own.contains(&it.id)).collect();
        line
    }

    /// Adds the snapshots of one node, up to the `end` of its segment, to those of its predecessors.
    fn append(&mut self, all: &'a [Snapshot], Segment { node_id, end, predecessor }: &Segment) {
        let of_node = all.iter().filter(|it| it.node_id == *node_id);
        let (mut recorded, unrecorded): (Vec<_>, Vec<_>) = of_node.partition(|it| it.position.is_some());
        recorded.sort_by_key(|it| (it.position, it.record.is_some()));

        let taken = recorded.partition_point(|it| end.is_none() || it.position <= *end);
        if taken == recorded.len() {
            self.unrecorded.extend(unrecorded);
        }
        recorded.truncate(taken);

        // The snapshots that the node made before its restore go before those of its predecessors, so that they do not
        // win over the restored files.
        let earlier = records(all, node_id).filter(|record| record.predecessor != *predecessor);
        let last_serial = earlier.map(|record| record.serial).max().unwrap_or(0);
        let restored_at = recorded.partition_point(|it| it.position.is_some_and(|at| at.serial <= last_serial));
        let (before, after) = recorded.split_at(restored_at);
        self.snapshots = [before, &self.snapshots, after].concat();
    }

    /// The record of this line's next run. `highest` is the highest serial number that its node has used anywhere.
    pub fn next_record(&self, highest: u64, saved: Vec<Saved>) -> Record {
        let last = self.snapshots.iter().filter_map(|it| it.position).map(|position| position.serial).max();
        let unrecorded = self.snapshots.iter().filter(|it| it.predates_records && it.node_id == self.node_id);
        Record {
            serial: last.unwrap_or(0).max(highest).saturating_add(1),
            predecessor: self.predecessor.clone(),
            is_branch: self.predecessor.is_some(),
            unrecorded_until: unrecorded.map(|it| it.time).max().unwrap_or(UnixTime::EPOCH),
            saved,
            summaries: Vec::new(),
        }
    }

    /// This line with only some of its snapshots.
    #[must_use]
    pub fn of_sources(&self, is_wanted: impl Fn(&Snapshot) -> bool) -> Line<'a> {
        let wanted = |all: &[&'a Snapshot]| all.iter().copied().filter(|it| is_wanted(it)).collect();
        Line {
            node_id: self.node_id,
            predecessor: self.predecessor.clone(),
            snapshots: wanted(&self.snapshots),
            unrecorded: wanted(&self.unrecorded),
            foreign: wanted(&self.foreign),
            is_joined: self.is_joined,
        }
    }

    /// This line as it was at `moment`: up to the last snapshot, by its time, that is not after `moment`. The snapshots
    /// that follow it in the line are cut off, even if a wrong clock has given them an earlier time.
    #[must_use]
    pub fn until(&self, Moment { until, now }: Moment) -> Line<'a> {
        let Some(until) = until else { return self.clone() };
        // A time that is neither in the past nor before any snapshot stands for the whole line.
        let is_a_limit = until < now || self.snapshots.iter().any(|it| it.time > until);
        if !is_a_limit {
            return self.clone();
        }

        let early = self.snapshots.iter().enumerate().filter(|(_, it)| it.time <= until);
        let latest_early = early.max_by_key(|(_, it)| it.time);
        let length = latest_early.map_or(0, |(index, _)| index + 1);

        let mut line = self.clone();
        line.snapshots.truncate(length);
        line.of_sources(|it| it.time <= until)
    }

    /// This line up to the end of the run that has made `last`.
    #[must_use]
    pub fn through(&self, last: &Snapshot) -> Line<'a> {
        let Some(index) = self.snapshots.iter().position(|it| it.id == last.id) else {
            return self.until(Moment { until: Some(last.time), now: UnixTime::EPOCH });
        };

        let following = self.snapshots.iter().skip(index + 1);
        let length = index + 1 + following.take_while(|it| continues_run(it, last)).count();

        let early = self.of_sources(|it| it.time <= last.time);
        Line { snapshots: self.snapshots.iter().copied().take(length).collect(), ..early }
    }

    /// The last snapshot that has all files, or else the last partial one.
    pub fn best_copy(&self) -> Option<&'a Snapshot> {
        if let Some(whole) = self.snapshots.iter().rfind(|it| it.kind.has_data()) {
            return Some(*whole);
        }
        self.unrecorded.iter().chain(&self.snapshots).rfind(|it| it.kind == Kind::Partial).copied()
    }

    /// The last snapshot with data of each source.
    pub fn last_copies(&self) -> BTreeMap<&'a str, &'a Snapshot> {
        self.snapshots.iter().filter(|it| it.kind.has_data()).map(|it| (it.source.as_str(), *it)).collect()
    }

    /// The owner's directories that had files in the last days of this line.
    pub fn recent_sources(&self) -> Vec<&'a str> {
        let last_run = self.snapshots.iter().rfind(|it| it.source == SETTINGS).map_or(UnixTime::EPOCH, |it| it.time);
        let is_recent =
            |it: &&Snapshot| it.is_of_files() && it.unchanged_until.unwrap_or(it.time).abs_diff(last_run) < WEEK;
        self.last_copies().into_values().filter(is_recent).map(|it| it.source.as_str()).collect()
    }

    /// The times of its first and of its last snapshot.
    fn span(&self) -> (UnixTime, UnixTime) {
        let all = if self.snapshots.is_empty() { &self.unrecorded } else { &self.snapshots };
        (all.first().map_or(UnixTime::EPOCH, |it| it.time), all.last().map_or(UnixTime::EPOCH, |it| it.time))
    }

    /// Whether this line had ended before `other` began, and more than a week before the time `until`.
    pub fn is_superseded(&self, other: &Line, until: UnixTime) -> bool {
        let last = self.snapshots.iter().map(|it| it.time).max();
        let first = other.snapshots.iter().map(|it| it.time).min();
        last.zip(first).is_some_and(|(last, first)| last < first && last + WEEK < until)
    }

    /// The snapshots with files that are later than `chosen`, by their times. The caller has narrowed this line to one
    /// source.
    pub fn later_copies(&self, chosen: &Snapshot) -> Vec<&'a Snapshot> {
        let is_later = |it: &&&Snapshot| it.time >= chosen.time && it.id != chosen.id;
        let mut later = Vec::from_iter(self.unrecorded.iter().chain(&self.foreign).filter(is_later).copied());

        match self.snapshots.iter().position(|it| it.id == chosen.id) {
            Some(index) => later.extend(self.snapshots.iter().skip(index + 1)),
            None => later.extend(self.snapshots.iter().filter(is_later)),
        }

        // Leaves out the other attempts of the run that has made `chosen`: the run has kept the best one.
        let is_rejected =
            |it: &Snapshot| chosen.kind.has_data() && it.node_id == chosen.node_id && it.position == chosen.position;
        later.retain(|it| it.has_files() && !is_rejected(it));
        later.sort_by_key(|it| it.time);
        later
    }

    /// The snapshots before `chosen`, the last one first. If no record names `chosen`, these are all of the line.
    pub fn earlier_copies(&self, chosen: &Snapshot) -> impl Iterator<Item = &'a Snapshot> {
        let end = self.snapshots.iter().position(|it| it.id == chosen.id).unwrap_or(self.snapshots.len());
        self.snapshots.iter().take(end).rev().copied()
    }

    fn described(&self, own_id: &str) -> String {
        let (first, last) = self.span();
        let bytes = self.last_copies().values().fold(0, |sum: u64, it| sum.saturating_add(it.bytes));
        let own = if self.node_id == own_id { "this node, " } else { "" };

        let first = date::format(first);
        let last = date::format(last);
        let size = size::format(bytes);
        format!("{} ({own}{first} to {last} UTC, {size})", self.node_id)
    }
}

#[cfg(test)]
mod tests {
    use super::{Kind, Line, Moment, all};
    use crate::backup::date::day_number;
    use crate::backup::story::{DB, Story, at};

    fn days(line: &Line) -> Vec<u64> {
        line.snapshots.iter().filter(|it| it.source == DB).map(|it| day_number(it.time)).collect()
    }

    fn days_of_each_line(story: &Story) -> Vec<Vec<u64>> {
        all(&story.all).iter().map(days).collect()
    }

    fn nights(story: &mut Story, node: &str, days: &[u64]) {
        for day in days {
            story.run(node, *day, &[(DB, Kind::Complete)]);
        }
    }

    #[test]
    fn successors_make_one_line_until_a_predecessor_goes_on() {
        let mut story = Story::default();
        nights(&mut story, "first", &[1]);
        story.succeed("second", "first");
        nights(&mut story, "second", &[2]);
        story.succeed("third", "second");
        nights(&mut story, "third", &[3]);
        assert_eq!(days_of_each_line(&story), [vec![1, 2, 3]]);

        nights(&mut story, "first", &[4]);
        assert_eq!(days_of_each_line(&story), [vec![1, 2, 3], vec![1, 4]]);
    }

    #[test]
    fn the_files_from_before_a_restore_come_first() {
        let mut story = Story::default();
        nights(&mut story, "old", &[1]);
        nights(&mut story, "new", &[2, 3]);
        story.succeed("new", "old");
        nights(&mut story, "new", &[4]);
        assert_eq!(days_of_each_line(&story), [[2, 3, 1, 4]]);
    }

    #[test]
    fn two_nodes_that_have_succeeded_each_other_make_one_line() {
        let mut story = Story::default();
        nights(&mut story, "a", &[1]);
        story.succeed("b", "a");
        nights(&mut story, "b", &[2]);
        story.succeed("a", "b");
        nights(&mut story, "a", &[3]);
        assert_eq!(days_of_each_line(&story), [[1, 2, 3]]);
    }

    #[test]
    fn a_line_that_0_4_0_has_split_is_one_until_the_former_id_writes_again() {
        let mut story = Story::default();
        nights(&mut story, "former", &[1]);
        story.succeed("fork", "former");
        nights(&mut story, "former", &[2, 3]);
        nights(&mut story, "fork", &[5]);
        assert_eq!(days_of_each_line(&story), [vec![1, 2, 3], vec![1, 5]]);

        story.as_by_0_4_0();
        assert_eq!(days_of_each_line(&story), [[1, 2, 3, 5]]);

        nights(&mut story, "former", &[6]);
        assert_eq!(all(&story.all).len(), 2);
    }

    #[test]
    fn each_later_copy_with_files_is_named_whatever_its_kind_and_its_line() {
        let mut story = Story::default();
        story.killed_run("n", 0, DB);
        story.run("n", 1, &[(DB, Kind::Complete), (DB, Kind::Partial)]);
        story.run("n", 2, &[(DB, Kind::Partial)]);
        story.killed_run("n", 3, DB);
        story.run("n", 4, &[(DB, Kind::Empty)]);
        nights(&mut story, "namesake", &[5]);

        let line = story.line("n").of_sources(|it| it.source == DB);
        let later = line.later_copies(line.best_copy().unwrap());
        assert_eq!(Vec::from_iter(later.iter().map(|it| day_number(it.time))), [2, 3, 5]);
    }

    #[test]
    fn snapshots_of_0_3_0_stand_where_they_were_made() {
        let mut story = Story::default();
        story.unrecorded_run("n", 1, DB);
        nights(&mut story, "n", &[2]);
        story.unrecorded_run("n", 900, DB);
        nights(&mut story, "n", &[4]);
        assert_eq!(days(&story.line("n")), [1, 2, 900, 4]);
    }

    #[test]
    fn a_wrong_clock_brings_no_later_backup_than_the_wanted_one() {
        let mut story = Story::default();
        nights(&mut story, "n", &[10, 900, 12, 13, 1, 15]);
        let last = |moment| days(&story.line("n").until(moment)).pop();

        assert_eq!(last(Moment::LATEST), Some(15));
        assert_eq!([0, 1, 13, 200, 999].map(|day| last(at(day))), [None, Some(1), Some(13), Some(15), Some(15)]);
    }
}
