//! The restore of a whole node on a new one, its *successor*: which snapshots it takes, and how far it has come.
//!
//! The successor gets the name, the settings and the files of its predecessor, and keeps its own identity. The command
//! only stores an [`Intent`]. Each stage can be repeated, so a node that loses its power continues from that file.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::at::ID_DIGITS;
use super::copy::{ETCD, Kind, SETTINGS, Snapshot};
use super::line::{self, Line, Moment};
use super::record::{Position, Predecessor};
use super::{date, volume};
use crate::copies::adoption::{last_true, state_of};
use base::UnixTime;
use k3s_policy::version::Version;
use mesh::NodeId;
use render::size;

/// The name of the [`Manifest`] among the saved settings.
pub const MANIFEST: &str = "node.json";

/// What a successor needs besides node.yaml. It has no `Debug`, because of the key.
#[derive(Clone, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct Manifest {
    /// The key of an invitation. The key in node.yaml is outdated after the first removal of a node.
    pub auth_key: Option<String>,
    /// Whether `auth_key` is left out, because an expelled node can read the backup.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub withholds_key: bool,
    /// The token of k3s if the key is left out, provided that the expelled node knows it already.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub token: Option<String>,
    /// The gossip address of the node.
    pub address: Option<String>,
    /// The gossip addresses of the other members.
    pub seeds: Vec<String>,
    /// The ids of the other members.
    pub members: Vec<String>,
    /// The directories with the owner's files; `None` if a missing disk may have hidden some.
    pub sources: Option<Vec<String>>,
    /// The k3s that its data last ran with.
    pub k3s: Option<Version>,
}

/// The snapshots that a restore takes.
pub struct Backups<'a> {
    /// The last settings until the wanted time.
    pub settings: &'a Snapshot,
    /// The last settings of the whole line, which have the latest key of the cluster.
    pub latest: &'a Snapshot,
    /// The line until the wanted time.
    line: Line<'a>,
    /// The settings of the whole line, in their order.
    all_settings: Vec<&'a Snapshot>,
    /// The snapshot that the owner has named by its id.
    named: Option<&'a Snapshot>,
}

fn is_of_settings(snapshot: &&Snapshot) -> bool {
    snapshot.source == SETTINGS && snapshot.kind.has_data()
}

fn last_settings<'a>(line: &Line<'a>) -> Option<&'a Snapshot> {
    line.snapshots.iter().copied().rfind(is_of_settings)
}

impl<'a> Backups<'a> {
    /// The backups of `line` until `moment`.
    ///
    /// # Errors
    /// It has no settings until then.
    pub fn of(line: &Line<'a>, moment: Moment) -> base::Result<Backups<'a>> {
        Backups::within(line, line.until(moment))
    }

    /// The backups of the run that has made `named`, which is taken whatever its kind.
    ///
    /// # Errors
    /// Its line has no settings until then.
    pub fn through(all: &'a [Snapshot], named: &'a Snapshot) -> base::Result<Backups<'a>> {
        let line = Line::of(all, &named.node_id, None);
        Ok(Backups { named: Some(named), ..Backups::within(&line, line.through(named))? })
    }

    fn within(line: &Line<'a>, early: Line<'a>) -> base::Result<Backups<'a>> {
        let latest = last_settings(line)
            .ok_or("its repository has no settings of another node; for this node's own files, use --volume")?;

        let settings = last_settings(&early).ok_or_else(|| {
            let first = line.snapshots.iter().filter(|it| it.source == SETTINGS).map(|it| it.time).min();
            format!("its first backup is of {} UTC; name a later time", date::format(first.unwrap_or_default()))
        })?;

        let all_settings = line.snapshots.iter().copied().filter(is_of_settings).collect();
        Ok(Backups { settings, latest, line: early, all_settings, named: None })
    }

    /// Replaces the `damaged` settings by the previous snapshot of the settings, and returns whether there is one. The
    /// files are still restored from their latest snapshots.
    pub fn pass_over(&mut self, damaged: &Snapshot) -> bool {
        let earlier = self.all_settings.iter().copied().take_while(|it| it.id != damaged.id).last();
        let Some(earlier) = earlier else { return false };

        for taken in [&mut self.settings, &mut self.latest] {
            if taken.id == damaged.id {
                *taken = earlier;
            }
        }
        true
    }

    /// The snapshot that is taken among the `copies` of one source.
    fn best(&self, copies: &Line<'a>, source: &str) -> Option<&'a Snapshot> {
        match self.named {
            Some(named) if named.source == source => Some(named),
            _ => copies.best_copy(),
        }
    }

    /// The backups of the only line that the owner can mean.
    ///
    /// A line that has nothing but settings is ignored if another line has files. If a node was reinstalled, `--at`
    /// chooses the installation of that time, unless the former installation was in use until shortly before.
    ///
    /// # Errors
    /// There is no such line, or there are several.
    pub fn choose(all: &'a [Snapshot], moment: Moment) -> base::Result<Backups<'a>> {
        let has_files = |line: &Line| line.of_sources(|it| it.source != SETTINGS).best_copy().is_some();
        let mut lines = line::all(all);
        lines.retain(|line| last_settings(line).is_some());
        if lines.iter().any(has_files) {
            lines.retain(has_files);
        }

        // The lines that had begun by `moment`, each with its last settings until then.
        let with_its_settings = |line: &Line<'a>| Some((last_settings(&line.until(moment))?, line.clone()));
        let begun = Vec::from_iter(lines.iter().filter_map(with_its_settings));
        let mut candidates = begun.clone();
        if let Some(until) = moment.until {
            candidates.retain(|(_, line)| !begun.iter().any(|(_, next)| line.is_superseded(next, until)));
        }

        let line = line::only(candidates, "", Line::clone).map_err(|ambiguity| ambiguity.question("--from "))?;
        let line = line.or_else(|| lines.into_iter().next()).unwrap_or_default();
        Backups::of(&line, moment)
    }

    /// See [`Line::is_joined`].
    pub const fn is_joined(&self) -> bool {
        self.line.is_joined
    }

    /// The node id and the position of the last snapshot that is restored. The successor's line continues from there.
    pub fn end(&self) -> (String, Option<Position>) {
        let last = self.line.snapshots.last().unwrap_or(&self.settings);
        (last.node_id.clone(), last.position)
    }

    /// The last snapshot of etcd; `None` if the node was no server. Its file has a checksum, so a partial one may serve.
    pub fn etcd(&self) -> Option<&'a Snapshot> {
        self.best(&self.line.of_sources(|it| it.source == ETCD), ETCD)
    }

    /// The directories to restore, and the notes about those that are not.
    pub fn files(&self, manifest: &Manifest) -> (Vec<Item>, Vec<String>) {
        let line = self.line.of_sources(Snapshot::is_of_files);
        let saved = BTreeSet::from_iter(line.snapshots.iter().chain(&line.unrecorded).map(|it| it.source.as_str()));

        let root = self.settings.path.strip_suffix(SETTINGS).unwrap_or_default();
        let mut wanted = match &manifest.sources {
            Some(paths) => paths.iter().filter_map(|path| path.strip_prefix(root)).collect(),
            None => saved.clone(),
        };

        // The manifest lacks the sources that were first saved after the settings.
        let after_settings = self.line.snapshots.iter().rev().take_while(|it| it.id != self.settings.id);
        let is_recorded = |source: &str| line.snapshots.iter().any(|it| it.source == source);
        let only_unrecorded =
            line.unrecorded.iter().filter(|it| it.time >= self.settings.time && !is_recorded(&it.source));
        let later = after_settings.chain(only_unrecorded).chain(&self.named);
        wanted.extend(later.filter(|it| it.is_of_files()).map(|it| it.source.as_str()));

        let mut items = Vec::new();
        let mut notes = Vec::new();
        for &source in &wanted {
            let copies = line.of_sources(|it| it.source == source);
            let best = self.best(&copies, source).or_else(|| copies.snapshots.last().copied());
            match best {
                Some(snapshot) if is_safe_path(source) => {
                    items.push(Item::new(snapshot));
                    notes.extend(copies.later_copies(snapshot).into_iter().map(later_note));
                }
                _ => notes.push(format!("{} has no backup", volume::name(source))),
            }
        }
        volumes_first(&mut items);

        let gone = saved.difference(&wanted).map(|source| volume::name(source));
        notes.extend(gone.map(|name| format!("{name} was gone before the last backup; an earlier --at has it")));
        (items, notes)
    }
}

fn is_safe_path(source: &str) -> bool {
    source.starts_with('/') && !source.contains("/..")
}

/// A saved disk may contain the volumes too, but their own snapshots are the better copies.
fn volumes_first(items: &mut [Item]) {
    items.sort_by_key(|item| volume::claim(&item.target).is_none());
}

fn later_note(later: &Snapshot) -> String {
    let name = volume::name(&later.source);
    let command = format!("node-agent restore --volume {name} --at {:.ID_DIGITS$}", later.id);
    format!("{name}: {} is later, and has files; '{command}' brings it afterwards", later.described())
}

/// A directory of the owner's files that is to be restored.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct Item {
    /// The copy that is taken.
    pub snapshot: Snapshot,
    /// The path to which it is restored.
    pub target: String,
    /// How far it has come.
    pub state: ItemState,
    /// Why the download has failed for good. This is no variant of [`ItemState`], because 0.3.0 would refuse an unknown
    /// one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failure: Option<String>,
    /// Whether `target` has files from an earlier restore, which this one has replaced. Those files are set aside.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub replaces: bool,
    /// A warning about the file attributes that the file system of `target` has refused.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub warning: Option<String>,
}

/// How far an [`Item`] has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum ItemState {
    /// It is not fetched yet.
    Wanted,
    /// It is downloaded, and a part of it may have been moved to its target.
    Fetched,
    /// It has been moved to its target.
    Restored,
    /// Its target had files already, as on a data disk that has survived, or the owner has cancelled it.
    Skipped,
}

impl Item {
    fn new(snapshot: &Snapshot) -> Item {
        let target = snapshot.source.clone();
        Item {
            snapshot: snapshot.clone(),
            target,
            state: ItemState::Wanted,
            failure: None,
            replaces: false,
            warning: None,
        }
    }

    /// Takes `state` in place of its backup, if that is later. As in a move, a live state displaces a complete one only
    /// after a day. Returns whether it has.
    fn update(&mut self, state: &Snapshot) -> bool {
        let backup = &self.snapshot;
        if self.state == ItemState::Skipped || (backup.kind.has_data() && state.time <= backup.time) {
            return false;
        }
        if state.kind > backup.kind && state.time <= backup.time + date::DAY {
            self.warning = Some(format!("the node's copy has {}", state.described()));
            return false;
        }

        *self = Item { replaces: self.replaces || self.state != ItemState::Wanted, ..Item::new(state) };
        true
    }

    /// Whether the restore has yet to put it in its place.
    pub fn is_missing(&self) -> bool {
        matches!(self.state, ItemState::Wanted | ItemState::Fetched)
    }

    /// Whether it is downloaded, and has yet to be moved to its target.
    pub fn is_fetched(&self) -> bool {
        self.state == ItemState::Fetched
    }

    /// Takes over the progress that an earlier, replaced restore has made on the same target.
    pub fn follow(&mut self, earlier: &[Item]) {
        let Some(earlier) = earlier.iter().find(|it| it.target == self.target) else { return };
        if earlier.state == ItemState::Restored && earlier.snapshot.id == self.snapshot.id {
            self.state = ItemState::Restored;
        } else {
            self.replaces = earlier.replaces || matches!(earlier.state, ItemState::Fetched | ItemState::Restored);
        }
    }

    /// A line for the owner.
    pub fn described(&self) -> String {
        let name = volume::name(&self.target);
        match (&self.failure, self.state) {
            (Some(cause), _) => format!("{name}: not restored: {cause}"),
            (None, ItemState::Skipped) => format!("{name}: not restored, because it had files here"),
            (None, _) => {
                let warning = self.warning.as_ref().map(|text| format!("; {text}")).unwrap_or_default();
                format!("{name}: {}, {}{warning}", size::format(self.snapshot.bytes), origin(&self.snapshot))
            }
        }
    }
}

/// Which backup a snapshot is, and its flaw.
pub fn origin(snapshot: &Snapshot) -> String {
    let flaw = match snapshot.kind {
        Kind::Complete | Kind::Empty => "",
        Kind::Live => "; files changed while it was made, so check a database in it",
        Kind::Partial => "; it may lack files",
    };
    format!("from {}{flaw}", snapshot.described())
}

/// The stages after the settings are applied, in their order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Stage {
    /// The files are fetched.
    Files,
    /// The node finds its cluster, and removes its predecessor.
    Cluster,
    /// The unit k3s restores etcd.
    Etcd,
    /// Nothing is left to do.
    Done,
}

/// The content of `restore.json`.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct Intent {
    /// The name of the predecessor.
    pub name: String,
    /// The node id with which the predecessor has tagged its snapshots. 0.3.0 writes new snapshots under this id. So
    /// the successor stores its own id here once one of its records names the predecessor.
    pub series: String,
    /// The last snapshot that the restore has taken; `None` if 0.3.0 has made the restore.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub position: Option<Position>,
    /// The time of the last backup, while the successor has yet to look for later files in the predecessor's copy.
    #[serde(default, with = "base::time::seconds", skip_serializing_if = "Option::is_none")]
    pub seeks_after: Option<UnixTime>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub copy: Option<FromCopy>,
    /// Whether the owner has said that no server is left.
    pub is_new_cluster: bool,
    /// Whether the predecessor was the only member.
    pub was_alone: bool,
    /// The gossip addresses at which the predecessor or its cluster may live.
    pub addresses: Vec<String>,
    /// The last snapshot of etcd, if the predecessor was a server.
    pub etcd: Option<Snapshot>,
    /// The k3s that the predecessor last ran.
    #[serde(default)]
    pub k3s: Option<Version>,
    /// The owner's files.
    pub items: Vec<Item>,
    pub stage: Stage,
    /// Why that stage has not ended at the last attempt.
    pub obstacle: Option<String>,
}

/// The predecessor's copy on another node.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct FromCopy {
    pub holder: String,
    pub source: NodeId,
    /// The ids of the snapshots that are taken from there, and not from `backup.to`.
    pub snapshots: BTreeSet<String>,
}

/// Another node that the cluster's gossip shows alive.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Living {
    /// Its name.
    pub name: String,
    /// Whether it is a server of an existing Kubernetes.
    pub is_server: bool,
}

impl Intent {
    /// The predecessor to name in the records of the successor `own_id`; `None` once its records name it.
    pub fn predecessor(&self, all: &[Snapshot], own_id: &str) -> Option<Predecessor> {
        // 0.3.0 stores no position, and writes the successor's snapshots under the id of the predecessor. So the
        // successor continues from the end of that series.
        let position = match self.position {
            Some(position) => position,
            None => line::ends(all).remove(&self.series)?,
        };
        if self.series == own_id {
            return None;
        }
        Some(Predecessor { node_id: self.series.clone(), position })
    }

    /// Takes those of the `directories` that are later in the copy with this `line`. Returns the ids of their snapshots.
    pub fn take_newer(&mut self, line: &Line, directories: &[&str]) -> BTreeSet<String> {
        let states = directories.iter().filter_map(|path| state_of(line, path, false));

        let mut taken = BTreeSet::new();
        for state in states.filter(|it| it.kind.has_data() && is_safe_path(&it.source)) {
            if let Some(item) = self.items.iter_mut().find(|item| item.target == state.source) {
                taken.extend(item.update(state).then(|| state.id.clone()));
            // An earlier state is of a directory that was gone at the last backup.
            } else if Some(last_true(state)) > self.seeks_after {
                self.items.push(Item::new(state));
                taken.insert(state.id.clone());
            }
        }
        volumes_first(&mut self.items);
        taken
    }

    /// Keeps what the same restore has brought from the copy before it was repeated.
    pub fn keep_newer(&mut self, earlier: &Intent) {
        if self.seeks_after.is_none() || earlier.copy.is_none() || self.series != earlier.series {
            return;
        }
        for item in earlier.items.iter().filter(|item| item.state == ItemState::Restored) {
            self.items.retain(|it| it.target != item.target || it.snapshot.time > item.snapshot.time);
            if self.items.iter().all(|it| it.target != item.target) {
                self.items.push(item.clone());
            }
        }
        volumes_first(&mut self.items);
    }

    /// Records that `restore --volume` has brought a source that was missing.
    pub fn settle(&mut self, snapshot: &Snapshot) {
        for item in self.items.iter_mut().filter(|item| item.is_missing() && item.target == snapshot.source) {
            *item = Item { state: ItemState::Restored, ..Item::new(snapshot) };
        }
    }

    /// Gives up the files that are missing, and returns their names.
    pub fn give_up_files(&mut self) -> Vec<String> {
        let mut names = Vec::new();
        for item in self.items.iter_mut().filter(|item| item.is_missing()) {
            item.state = ItemState::Skipped;
            item.failure.get_or_insert_with(|| "it was cancelled".to_owned());
            names.push(volume::name(&item.target));
        }
        self.obstacle = None;
        names
    }

    /// Why the restore must not go on beside these nodes.
    pub fn objection(&self, living: &[Living]) -> Option<String> {
        if living.iter().any(|node| node.name.eq_ignore_ascii_case(&self.name)) {
            return Some(format!("{} is alive; switch it off, or name the node that is lost", self.name));
        }
        if !self.is_new_cluster {
            return None;
        }

        let server = living.iter().find(|node| node.is_server)?;
        Some(format!(
            "the server {} is alive, and --new-cluster would replace its Kubernetes; run 'node-agent restore {}' \
             without that option",
            server.name, self.name
        ))
    }

    /// Why the successor cannot take its predecessor's place yet. `connected` are the nodes to which it has a tunnel.
    ///
    /// The wait has no time limit, because a dead server cannot be told from an unreachable one.
    pub fn wait(&self, connected: &[Living], runs_k3s: bool) -> Option<String> {
        let needs_no_peer = self.is_new_cluster || (self.was_alone && !runs_k3s);
        if needs_no_peer {
            return None;
        }

        let has_server = connected.iter().any(|node| node.is_server);
        let lack = if connected.is_empty() && !self.was_alone {
            "no member answers; if the cluster lives, give this node the address and the key of 'node-agent invite'"
        } else if runs_k3s && !has_server {
            "no server of k3s is alive; start one"
        } else {
            return None;
        };

        if self.etcd.is_some() || !runs_k3s {
            Some(format!("{lack}; if all servers are lost, run 'node-agent restore {} --new-cluster'", self.name))
        } else {
            Some(format!("{lack}; if all servers are lost, restore one of them with --new-cluster"))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{Backups, ETCD, Intent, Item, ItemState, Kind, Living, Manifest, Moment, Snapshot, Stage, UnixTime};
    use crate::backup::date::day_number;
    use crate::backup::story::{DB, Story, at};

    const OLD: &str = "/storage/pvc-2_a_old";

    fn day_of(story: &Story, moment: Moment) -> base::Result<u64> {
        Ok(day_number(Backups::choose(&story.all, moment)?.settings.time))
    }

    #[test]
    fn a_time_chooses_among_installations_that_have_followed_each_other() {
        let mut story = Story::default();
        story.run("old", 1, &[(ETCD, Kind::Complete)]);
        story.run("blank", 2, &[]);
        assert_eq!(day_of(&story, Moment::LATEST), Ok(1));

        story.run("fresh", 4, &[("/mnt/media", Kind::Complete)]);
        let question = day_of(&story, Moment::LATEST).unwrap_err().to_string();
        assert!(question.contains("--from old ("), "{question}");
        assert!(question.contains("--from fresh ("), "{question}");
        assert_eq!([1, 3, 20].map(|day| day_of(&story, at(day)).unwrap()), [1, 1, 4]);
        assert!(day_of(&story, at(4)).is_err());
        let message = day_of(&story, at(0)).unwrap_err().to_string();
        assert!(message.contains("name a later time"), "{message}");

        story.run("old", 5, &[(ETCD, Kind::Complete)]);
        assert!(day_of(&story, at(20)).is_err());
    }

    #[test]
    fn no_time_chooses_between_the_sides_of_a_fork() {
        let mut story = Story::default();
        story.run("real", 1, &[(DB, Kind::Complete)]);
        story.succeed("spare", "real");
        story.run("spare", 2, &[(DB, Kind::Complete)]);
        assert_eq!(day_of(&story, Moment::LATEST), Ok(2));

        story.run("real", 3, &[(DB, Kind::Complete)]);
        assert!(day_of(&story, Moment::LATEST).is_err());
        assert!(day_of(&story, at(9)).is_err());
        assert_eq!(day_of(&story, at(1)), Ok(1));
    }

    #[test]
    fn a_deleted_volume_is_named_and_an_empty_copy_comes_last() {
        let mut story = Story::default();
        story.run("n", 1, &[(OLD, Kind::Complete), (DB, Kind::Partial)]);
        story.run("n", 2, &[(DB, Kind::Complete)]);
        story.run("n", 3, &[(DB, Kind::Empty)]);
        let taken = |sources: Option<&[&str]>, day| {
            let sources = sources.map(|all| all.iter().map(|it| (*it).to_owned()).collect());
            let backups = Backups::choose(&story.all, at(day)).unwrap();
            let (items, notes) = backups.files(&Manifest { sources, ..Manifest::default() });
            (Vec::from_iter(items.iter().map(|it| day_number(it.snapshot.time))), notes.join("|"))
        };

        let (days, notes) = taken(Some(&[DB, "/new"]), 9);
        assert_eq!(days, [2]);
        assert!(notes.starts_with("/new has no backup|a/old was gone"), "{notes}");
        assert_eq!(taken(Some(&[DB]), 1).0, [1]);
        assert_eq!(taken(None, 9), (vec![2, 1], String::new()));
    }

    #[test]
    fn an_id_takes_its_snapshot_and_the_rest_of_its_run() {
        let mut story = Story::default();
        story.run("n", 1, &[(DB, Kind::Complete), (OLD, Kind::Complete)]);
        story.run("n", 2, &[(DB, Kind::Partial), (OLD, Kind::Complete)]);
        story.run("n", 3, &[(DB, Kind::Complete), (OLD, Kind::Complete)]);
        let partial = story.all.iter().find(|it| it.kind == Kind::Partial).unwrap();

        let backups = Backups::through(&story.all, partial).unwrap();
        let (items, _) = backups.files(&Manifest::default());

        assert_eq!(Vec::from_iter(items.iter().map(|it| day_number(it.snapshot.time))), [2, 2]);
        assert_eq!(day_number(backups.settings.time), 2);
    }

    #[test]
    fn damaged_settings_fall_back_to_earlier_ones_and_keep_the_later_files() {
        let mut story = Story::default();
        story.run("n", 1, &[]);
        story.run("n", 2, &[(DB, Kind::Complete)]);
        let mut backups = Backups::choose(&story.all, Moment::LATEST).unwrap();

        assert!(backups.pass_over(backups.latest));
        assert_eq!(day_number(backups.settings.time), 1);
        assert_eq!(backups.files(&Manifest { sources: Some(Vec::new()), ..Manifest::default() }).0.len(), 1);
        assert!(!backups.pass_over(backups.latest));
    }

    #[test]
    fn a_second_restore_replaces_only_what_the_first_has_brought() {
        let mut story = Story::default();
        story.run("n", 1, &[(DB, Kind::Complete)]);
        story.run("n", 2, &[(DB, Kind::Complete)]);
        let item = |day| Backups::choose(&story.all, at(day)).unwrap().files(&Manifest::default()).0.remove(0);
        let after = |state, day| {
            let mut second = item(day);
            second.follow(&[Item { state, ..item(2) }]);
            (second.state, second.replaces)
        };

        assert_eq!(after(ItemState::Restored, 2), (ItemState::Restored, false));
        assert_eq!(after(ItemState::Restored, 1), (ItemState::Wanted, true));
        assert_eq!(after(ItemState::Skipped, 1), (ItemState::Wanted, false));
    }

    #[test]
    fn a_copy_displaces_a_backup_only_if_it_is_later_and_as_consistent_or_a_day_later() {
        let state = |kind, hour: u64| Snapshot { kind, time: UnixTime::from_secs(hour * 3600), ..Snapshot::default() };
        let takes = |backup, kind, hour| Item::new(&state(backup, 10)).update(&state(kind, hour));

        assert!(takes(Kind::Complete, Kind::Complete, 11));
        assert!(takes(Kind::Live, Kind::Live, 11));
        assert!(!takes(Kind::Live, Kind::Complete, 9));
        assert!(!takes(Kind::Complete, Kind::Live, 11));
        assert!(takes(Kind::Complete, Kind::Live, 35));
        assert!(takes(Kind::Partial, Kind::Live, 9));

        let mut restored = Item { state: ItemState::Restored, ..Item::new(&state(Kind::Complete, 10)) };
        assert!(restored.update(&state(Kind::Complete, 11)));
        assert_eq!((restored.state, restored.replaces), (ItemState::Wanted, true));
    }

    #[test]
    fn a_restore_waits_for_a_server_unless_a_new_cluster_is_requested() {
        let joining = Intent {
            name: "n1".to_owned(),
            series: String::new(),
            position: None,
            seeks_after: None,
            copy: None,
            is_new_cluster: false,
            was_alone: false,
            addresses: Vec::new(),
            etcd: None,
            k3s: None,
            items: Vec::new(),
            stage: Stage::Cluster,
            obstacle: None,
        };
        let founding = Intent { is_new_cluster: true, ..joining.clone() };
        let node = |name: &str, is_server| [Living { name: name.to_owned(), is_server }];

        assert!(joining.wait(&[], false).is_some());
        assert!(joining.wait(&node("n2", false), true).is_some());
        assert_eq!(joining.wait(&node("n2", true), true), None);
        assert_eq!(founding.wait(&[], true), None);
        assert!(Intent { was_alone: true, ..joining.clone() }.wait(&[], true).is_some());

        assert!(joining.objection(&node("N1", false)).is_some());
        assert_eq!(joining.objection(&node("n2", true)), None);
        assert!(founding.objection(&node("n2", true)).is_some());
        assert_eq!(founding.objection(&node("n2", false)), None);
    }
}
