//! The volumes of k3s's local-path provisioner, whose directories are named `pvc-UID_NAMESPACE_CLAIM`.

use super::at::ID_DIGITS;
use super::copy::Snapshot;
use super::line::{self, Doubt, Line, Moment};

/// `NAMESPACE/CLAIM` for the directory of a volume. Kubernetes allows no underscore in either name.
pub fn claim(path: &str) -> Option<String> {
    let directory = path.rsplit('/').next()?;
    let parts: Vec<&str> = directory.strip_prefix("pvc-")?.split('_').collect();
    let [_uid, namespace, claim] = parts.as_slice() else { return None };
    Some(format!("{namespace}/{claim}"))
}

/// The name of a source for the owner: its claim, or else its path.
pub fn name(path: &str) -> String {
    claim(path).unwrap_or_else(|| path.to_owned())
}

/// A note for the owner about a `later` copy than the one that is restored.
pub fn later_note(later: &Snapshot, chosen: &Snapshot) -> String {
    let maker = if later.node_id == chosen.node_id { "" } else { ", which another computer has made," };
    format!("{}{maker} is later, and has files; --at {:.ID_DIGITS$} restores it", later.described(), later.id)
}

/// The source that `restore --volume` is to bring back.
pub struct Wanted<'a> {
    /// A claim, or a path.
    pub name: &'a str,
    /// The name of the directory that the claim has now.
    pub present: Option<&'a str>,
    /// No later backup is taken.
    pub moment: Moment,
}

impl Wanted<'_> {
    /// Whether a snapshot is of this source.
    pub fn matches(&self, snapshot: &Snapshot) -> bool {
        snapshot.source == self.name || snapshot.path == self.name || name(&snapshot.path) == self.name
    }

    /// The snapshot of a line that is restored. A claim may have had several directories, and its present one goes first.
    pub fn in_line<'a>(&self, line: &Line<'a>) -> Option<&'a Snapshot> {
        let line = line.of_sources(|it| self.matches(it)).until(self.moment);
        let is_present = |it: &Snapshot| it.path.rsplit('/').next() == self.present;

        match line.of_sources(is_present).best_copy() {
            Some(present) if present.kind.has_data() => Some(present),
            _ => line.best_copy(),
        }
    }

    /// The line from which this node restores if the owner names none; `None` if no line has the source. `own` is this
    /// node's line.
    ///
    /// A node that was reinstalled has a line of its own, and its fresh files are seldom the wanted ones, so the other
    /// lines are candidates too. For a successor, the line was already chosen at its restore.
    ///
    /// # Errors
    /// Several lines have the source.
    pub fn choose<'a>(&self, all: &'a [Snapshot], own: Line<'a>) -> Result<Option<Line<'a>>, Doubt> {
        let own_id = own.node_id;
        let mut lines = line::all(all);
        match self.in_line(&own) {
            None => {}
            // The wanted time is before this node's restore. The predecessor's whole line is used, since it may go on
            // beyond the restored backup.
            Some(inherited) if inherited.node_id != own_id && self.moment.until.is_some() => {
                return Ok(Some(Line::of(all, &inherited.node_id, None)));
            }
            Some(_) if own.predecessor.is_some() => return Ok(Some(own)),
            Some(_) => {
                lines.retain(|other| other.snapshots.iter().all(|it| it.node_id != own_id));
                lines.push(own);
            }
        }

        let candidates = lines.into_iter().filter_map(|line| Some((self.in_line(&line)?, line)));
        line::only(candidates.collect(), own_id, |line| line.of_sources(|it| self.matches(it)))
    }

    /// The snapshot of another directory of the same claim, from the run that has made `chosen`. `None` if `chosen` is
    /// of the claim's present directory.
    pub fn rival<'a>(&self, line: &Line<'a>, chosen: &Snapshot) -> Option<&'a Snapshot> {
        if chosen.path.rsplit('/').next() == self.present {
            return None;
        }

        let is_of_that_run = |it: &Snapshot| it.node_id == chosen.node_id && it.position == chosen.position;
        let is_rival = |it: &&Snapshot| self.matches(it) && it.path != chosen.path && it.kind.has_data();
        line.snapshots.iter().copied().filter(is_rival).find(|it| is_of_that_run(it))
    }
}

#[cfg(test)]
mod tests {
    use super::{Moment, Wanted};
    use crate::backup::copy::Kind;
    use crate::backup::date::day_number;
    use crate::backup::story::{DB, Story, at};

    const FORMER_DB: &str = "/storage/pvc-9_a_db";
    const LATEST: Wanted = Wanted { name: "a/db", present: Some("pvc-1_a_db"), moment: Moment::LATEST };

    fn day_for(story: &Story, node: &str, wanted: &Wanted) -> base::Result<Option<u64>> {
        let line = wanted.choose(&story.all, story.line(node)).map_err(|ambiguity| ambiguity.question("--from "))?;
        Ok(line.and_then(|line| wanted.in_line(&line)).map(|it| day_number(it.time)))
    }

    #[test]
    fn a_restore_takes_no_empty_snapshot_and_a_partial_one_last() {
        let mut story = Story::default();
        for (day, kind) in
            (1..).zip([Kind::Empty, Kind::Partial, Kind::Complete, Kind::Live, Kind::Partial, Kind::Empty])
        {
            story.run("n", day, &[(DB, kind), ("/storage/pvc-2_ba_db", Kind::Complete)]);
        }

        let chosen = [1, 2, 3, 9].map(|day| day_for(&story, "n", &Wanted { moment: at(day), ..LATEST }).unwrap());
        assert_eq!(chosen, [None, Some(2), Some(3), Some(4)]);
    }

    #[test]
    fn the_present_directory_is_preferred_and_two_former_ones_are_ambiguous() {
        let mut story = Story::default();
        story.run("n", 1, &[(DB, Kind::Complete), (FORMER_DB, Kind::Complete)]);
        let line = story.line("n");

        let chosen = LATEST.in_line(&line).unwrap();
        assert_eq!(chosen.path, DB);
        assert_eq!(LATEST.rival(&line, chosen), None);

        let anew = Wanted { present: Some("pvc-3_a_db"), ..LATEST };
        assert!(anew.rival(&line, anew.in_line(&line).unwrap()).is_some());
    }

    #[test]
    fn a_reinstalled_node_is_asked_once_it_has_saved_files_of_its_own() {
        let mut story = Story::default();
        story.run("old", 1, &[(DB, Kind::Complete)]);
        story.run("new", 2, &[(DB, Kind::Empty)]);
        assert_eq!(day_for(&story, "new", &LATEST), Ok(Some(1)));

        story.run("new", 3, &[(DB, Kind::Complete)]);
        let question = day_for(&story, "new", &LATEST).unwrap_err().to_string();
        assert!(question.contains("--from old (1970-01-02"), "{question}");
        assert!(question.contains("--from new (this node"), "{question}");
        assert_eq!(day_for(&story, "new", &Wanted { moment: at(1), ..LATEST }), Ok(Some(1)));

        story.succeed("new", "old");
        assert_eq!(day_for(&story, "new", &LATEST), Ok(Some(1)));
    }

    #[test]
    fn a_successor_reaches_the_later_backups_of_its_predecessor_by_their_time() {
        let mut story = Story::default();
        story.run("old", 1, &[(DB, Kind::Complete)]);
        story.succeed("new", "old");
        story.run("old", 5, &[(DB, Kind::Complete)]);
        story.run("new", 9, &[(DB, Kind::Complete)]);
        assert_eq!(day_for(&story, "new", &Wanted { moment: at(5), ..LATEST }), Ok(Some(5)));
    }

    #[test]
    fn each_side_of_a_fork_restores_its_own_files() {
        let mut story = Story::default();
        story.run("real", 1, &[(DB, Kind::Complete)]);
        story.succeed("spare", "real");
        story.run("spare", 2, &[(DB, Kind::Complete)]);
        assert_eq!(day_for(&story, "real", &LATEST), Ok(Some(1)));

        story.run("real", 3, &[(DB, Kind::Complete)]);
        assert_eq!(day_for(&story, "spare", &LATEST), Ok(Some(2)));
        assert!(day_for(&story, "survivor", &LATEST).is_err());
    }
}
