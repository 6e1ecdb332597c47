//! One backup run: saves each source, and then the settings. The snapshot of the settings carries the run's record,
//! which lists the other snapshots of the run.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use log::{Level, info, log, warn};

use super::coverage::Coverage;
use super::host_paths;
use super::housekeeping::Housekeeping;
use super::lock::Lock;
use super::repository::Writer;
use super::restic::{Error, Request, Restic};
use super::saver::{Attempt, Member, Saver};
use super::sources::{self, Source};
use super::tree::Tree;
use super::{aside, memory, mount_table, users};
use base::logging::reason;
use config::{Config, joined};
use mesh::NodeId;
use mesh::thefts::Digest;
use node::state::backup::{self, Settings};
use node::state::{local_node, node_restore};
use node::{Paths, clock};
use render::size;
use upkeep::backup::copy::{self, Kind, Snapshot};
use upkeep::backup::line::Line;
use upkeep::backup::node_restore::Intent;
use upkeep::backup::record::{Position, Predecessor, Saved, Summary};
use upkeep::backup::state::{Fork, Live, LiveCause, Rival, State};
use upkeep::backup::volume;
use upkeep::copies::adoption;
use upkeep::copies::held::Volume;
use upkeep::copies::source::{RETENTION, Unfit};

const KEEP_ADVICE: &str = "keep backup.to, backup.password, backup.env and the names of the nodes off site, \
                           such as in a password manager: without them no backup can be restored";
/// The first upload of a source of this size may take days.
const LARGE_BYTES: u64 = 1 << 30;
/// This many sources of the owner get a new snapshot in a run whether or not they have changed: those with the oldest
/// ones. restic then finds out if the repository has lost their data. It cannot do that for all, because each of its starts
/// loads the index of the whole repository.
const DUE_SOURCES: usize = 3;

struct Run<'a> {
    paths: &'a Paths,
    config: &'a Config,
    settings: &'a Settings,
    lock: &'a Lock,
    restic: Restic<'a>,
    state: &'a mut State,
    writer: Writer,
    /// The snapshots of the repository, and those that this run has made since.
    all: Vec<Snapshot>,
    /// The snapshots that the next record lists.
    saved: Vec<Saved>,
    /// The summaries that the next record lists.
    summaries: Vec<Summary>,
    /// The ids of the attempts that a copy with all files has replaced.
    replaced: Vec<String>,
    /// The sources whose files changed while they were read.
    live: Vec<Live>,
    /// The directories that restic has skipped because they belong to other file systems.
    borders: Vec<PathBuf>,
    /// The directories whose files restic has skipped because of a `CACHEDIR.TAG`.
    caches: Vec<PathBuf>,
    failures: Vec<String>,
    is_full: bool,
    /// The bytes that the holder of a copy can still take.
    room: Option<u64>,
    outcome: Outcome,
}

/// What a run has done.
#[derive(Default)]
pub(crate) struct Outcome {
    /// The time until its record was saved; `None` if it was not.
    pub length: Option<Duration>,
    pub failure: Option<String>,
    /// The size of all sources.
    pub needed_bytes: u64,
    /// The sources for which the holder of a copy has no room. They are no failure.
    pub unfit: Vec<Unfit>,
    /// What the repository has of the owner's directories.
    pub volumes: Vec<Volume>,
    /// The directories that are left out, or have no state in the repository.
    pub lacking: Vec<String>,
}

/// The repository has stopped answering. Each further command would wait a quarter of an hour for it.
struct Unusable;

/// Makes a backup, and records its result. Fails if a source is not saved, or if the check of the repository has
/// failed.
pub(crate) fn run(paths: &Paths, config: &Config, settings: &Settings, lock: &Lock) -> base::Result<()> {
    let (outcome, state) = attempt(paths, config, settings, lock, None)?;
    match (outcome.failure, state.check_failure) {
        (Some(cause), _) => Err(cause.into()),
        (None, Some(cause)) => Err(format!("the files are saved, but the check has failed: {cause}").into()),
        (None, None) => Ok(()),
    }
}

/// Like [`run`], for the copy on a holder that has `room` for so many bytes. Fails only if the run cannot begin.
pub(crate) fn copy(
    paths: &Paths,
    config: &Config,
    settings: &Settings,
    lock: &Lock,
    room: u64,
) -> base::Result<Outcome> {
    attempt(paths, config, settings, lock, Some(room)).map(|(outcome, _)| outcome)
}

/// The sources of a copy that have files, for a node that finds no holder with room.
pub(crate) fn all_unfit(paths: &Paths, config: &Config) -> base::Result<Vec<Unfit>> {
    // The sources depend on neither the address nor the password.
    let settings = config.copy("rest:http://holder", "unused", RETENTION).map_err(|mistakes| joined(&mistakes))?;
    let unfit = |source: Source| Unfit {
        name: volume::name(&source.path.to_string_lossy()),
        bytes: Tree::saved(&source.path, &source.excluded).disk_bytes,
        has_copy: false,
    };
    Ok(sources::files(paths, config, &settings).into_iter().map(unfit).filter(|it| it.bytes > 0).collect())
}

fn attempt(
    paths: &Paths,
    config: &Config,
    settings: &Settings,
    lock: &Lock,
    room: Option<u64>,
) -> base::Result<(Outcome, State)> {
    let began = Instant::now();
    memory::yield_to_pods();

    let mut state = settings.state(paths);
    let was_last_run_killed = state.is_unfinished;
    state.begin(clock::unix_time());
    store(paths, settings, &state);

    match Run::open(paths, config, settings, lock, &mut state, was_last_run_killed) {
        Ok(run) => {
            let outcome = Run { room, ..run }.perform(began);
            Ok((outcome, state))
        }
        Err(cause) => {
            state.end(clock::unix_time(), Err(cause.clone()));
            store(paths, settings, &state);
            Err(cause)
        }
    }
}

/// Writes the state. A failure is only logged, because a disk that takes no writes needs its backup most.
fn store(paths: &Paths, settings: &Settings, state: &State) {
    let file = settings.file();
    if let Err(error) = file.write(paths, state) {
        warn!("unable to write {}: {}; the status misses this backup", file.path(paths).display(), reason(&error));
    }
}

/// Gives this node's backups a new id, whose history branches off after the run `serial`. A copy of this node's disk
/// uses the former id, and under one id the two computers would expire each other's backups.
fn fork(state: &mut State, former_id: String, serial: u64) -> base::Result<Writer> {
    let mut random = [0; 32];
    getrandom::fill(&mut random).map_err(base::Error::new)?;
    let node_id = NodeId::of(&random).to_string();
    info!("a copy of this node's disk has made backups too; those of this one now have the id {node_id}");

    state.rival = Some(Rival { node_id: former_id.clone(), seen: clock::unix_time() });
    let predecessor = Predecessor { node_id: former_id, position: Position::of_run(serial) };
    let is_certain = state.highest_serial > 0;
    state.fork = Some(Fork { node_id: node_id.clone(), predecessor: predecessor.clone(), is_certain });
    Ok(Writer { node_id, predecessor: Some(predecessor), is_branch: is_certain })
}

impl<'a> Run<'a> {
    /// Opens the repository, or creates it.
    fn open(
        paths: &'a Paths,
        config: &'a Config,
        settings: &'a Settings,
        lock: &'a Lock,
        state: &'a mut State,
        was_last_run_killed: bool,
    ) -> base::Result<Run<'a>> {
        sources::require_data_partition(paths)?;
        sources::require_destination(paths, config, &settings.backup)?;
        let identity = local_node::identity(&paths.resolve(&config.identity.path))?;
        let node_id = identity.ok_or("this node has no identity yet; start it once")?.node_id().to_string();

        drop(lock.step("opening the repository".to_owned(), 0));
        let restic = Restic::new(paths, settings, Some(lock))?;
        let all = match restic.snapshots() {
            Err(Error::NoRepository) => {
                restic.init()?;
                if !settings.is_copy() {
                    info!("made the repository {}; {KEEP_ADVICE}", settings.shown_repository());
                }
                // If a backup had succeeded before, its repository is lost.
                if state.succeeded.is_some() {
                    state.succeeded = None;
                    state.lost = Some(clock::unix_time());
                }
                Vec::new()
            }
            all => all?,
        };
        if was_last_run_killed || restic.may_have_left_a_lock() {
            restic.unlock()?;
        }

        let mut writer = Writer::of(paths, settings, state, &all, node_id);
        if let Some(serial) = state.overtaken_at(&writer.node_id, &all) {
            writer = fork(state, writer.node_id, serial)?;
        }
        state.password = Some(Digest::of(settings.backup.password.as_str()));
        state.observe(&writer.node_id, &all, clock::unix_time());
        store(paths, settings, state);

        Ok(Run {
            paths,
            config,
            settings,
            lock,
            restic,
            state,
            writer,
            all,
            saved: Vec::new(),
            summaries: Vec::new(),
            replaced: Vec::new(),
            live: Vec::new(),
            borders: Vec::new(),
            caches: Vec::new(),
            failures: Vec::new(),
            is_full: false,
            room: None,
            outcome: Outcome::default(),
        })
    }

    /// The lines of a hundred copies a day would displace the rest of the agent's log.
    fn level(&self) -> Level {
        if self.settings.is_copy() { Level::Debug } else { Level::Info }
    }

    fn line(&self) -> Line<'_> {
        self.writer.line(&self.all)
    }

    fn perform(mut self, began: Instant) -> Outcome {
        let is_repository_usable = self.save_all().is_ok();
        let result =
            if self.failures.is_empty() { Ok(self.live.clone()) } else { Err(self.failures.join(", and ").into()) };
        self.state.end(clock::unix_time(), result.clone());
        store(self.paths, self.settings, self.state);

        self.outcome.failure = result.err().map(|cause: base::Error| cause.to_string());
        if is_repository_usable {
            self.outcome.length = self.state.serial.map(|_| began.elapsed());
            let may_forget = backup::ignored_settings(self.paths).is_empty();
            let retention = may_forget.then_some(self.settings.backup.retention);
            self.note_absent();
            let housekeeping = Housekeeping {
                paths: self.paths,
                restic: &self.restic,
                lock: self.lock,
                retention,
                is_full: self.is_full,
                replaced: &self.replaced,
            };
            housekeeping.perform(&self.writer.line(&self.all), self.state);
            store(self.paths, self.settings, self.state);
        }
        self.outcome
    }

    /// After a failure, a directory may only lack its disk, so its time begins anew.
    fn note_absent(&mut self) {
        let absent = self.outcome.volumes.iter().filter(|it| !it.is_present && self.failures.is_empty());
        let since = |path: &String| self.state.absent.get(path).copied().unwrap_or_else(clock::unix_time);
        self.state.absent = absent.map(|it| (it.path.clone(), since(&it.path))).collect();
    }

    /// Saves all sources, and then the record. One source's failure does not stop the others.
    fn save_all(&mut self) -> Result<(), Unusable> {
        let volumes = self.paths.resolve(Path::new(backup::volume_directory(self.config)));
        if let Err(cause) = sources::require_disk(self.paths, self.config, &volumes) {
            self.failures.push(cause.to_string());
        }

        host_paths::learn(self.paths, self.config);
        let needs_etcd = !self.settings.is_copy() || sources::is_only_server(self.paths);
        if needs_etcd && let Some(etcd) = sources::etcd(self.paths) {
            let saved = self.save(&[&etcd], &[]);
            etcd.clear();
            saved?;
        }

        let files = sources::files(self.paths, self.config, &self.settings.backup);
        let directories = Vec::from_iter(files.iter().map(|source| source.path.as_path()));
        directories.iter().copied().for_each(aside::clear);
        let due = self.due(&directories);
        let members = |group: Vec<usize>| Vec::from_iter(group.iter().filter_map(|index| files.get(*index)));
        let mut groups = Vec::from_iter(users::groups(&directories).into_iter().map(members));
        if self.room.is_some() {
            groups.sort_by_cached_key(|group| group.iter().map(|source| self.first_upload_bytes(source)).sum::<u64>());
        }
        for group in groups {
            self.save(&group, &due)?;
        }

        let coverage = Coverage::new(self.paths, self.config, &self.settings.backup);
        self.state.omissions = coverage.omissions(&self.line(), &self.borders, &self.caches);
        self.save_record()?;
        if self.settings.is_copy() {
            self.outcome.volumes = self.volumes(&directories);
            self.outcome.lacking = self.lacking(&directories);
        }
        Ok(())
    }

    /// The size of the last snapshot of `source` that has all files.
    fn saved_bytes(&self, source: &Source) -> Option<u64> {
        let is_of_source = |it: &&Snapshot| it.kind.has_data() && Path::new(&it.path) == source.path;
        self.all.iter().rfind(is_of_source).map(|it| it.disk_bytes.unwrap_or(it.bytes))
    }

    /// The size of a source that the repository lacks; 0 for any other. Where room is short, small uploads go first.
    fn first_upload_bytes(&self, source: &Source) -> u64 {
        match self.saved_bytes(source) {
            Some(_) => 0,
            None => Tree::saved(&source.path, &source.excluded).disk_bytes,
        }
    }

    /// Whether the holder has room for what `source` has grown by. An upload that cannot end would take the room of all
    /// other sources.
    fn reserve(&mut self, source: &Source, tree: &Tree) -> bool {
        self.outcome.needed_bytes = self.outcome.needed_bytes.saturating_add(tree.disk_bytes);
        let Some(room) = self.room else { return true };

        let Some(left) = room.checked_sub(tree.disk_bytes.saturating_sub(self.saved_bytes(source).unwrap_or(0))) else {
            self.record_unfit(source, tree);
            return false;
        };
        self.room = Some(left);
        true
    }

    fn record_unfit(&mut self, source: &Source, tree: &Tree) {
        let name = volume::name(&source.path.to_string_lossy());
        self.outcome.unfit.push(Unfit { name, bytes: tree.disk_bytes, has_copy: self.saved_bytes(source).is_some() });
    }

    /// The state that a move would take of each directory. This node still has the `present` ones.
    fn volumes(&self, present: &[&Path]) -> Vec<Volume> {
        let line = self.line();
        let paths =
            BTreeSet::from_iter(line.snapshots.iter().filter(|it| it.is_of_files()).map(|it| it.source.as_str()));
        let states = paths.into_iter().filter_map(|path| adoption::state_of(&line, path, false));
        let volume = |it: &Snapshot| Volume {
            path: it.source.clone(),
            bytes: it.disk_bytes.unwrap_or(it.bytes),
            time: adoption::last_true(it),
            kind: it.kind,
            is_present: present.contains(&Path::new(&it.path)),
        };
        states.map(volume).collect()
    }

    /// What is none of the outcome's volumes, and has none, among the `sources` and all that they leave out.
    fn lacking(&self, sources: &[&Path]) -> Vec<String> {
        let mut all = sources::excluded(self.paths, self.config, &self.settings.backup, &mount_table::own());
        all.extend(sources.iter().map(|path| path.to_path_buf()).chain(self.borders.iter().cloned()));
        all.extend(self.config.disks.keys().map(|point| self.paths.resolve(Path::new(point))));

        let saved = || self.outcome.volumes.iter().filter(|it| it.is_present).map(|it| Path::new(&it.path));
        let all = all.iter().map(|path| backup::unrooted(self.paths, path));
        // A machine has each kept directory at two paths, and volumes use the short one.
        let short = |path: PathBuf| match path.strip_prefix(backup::KEPT) {
            Ok(inner) if !inner.is_empty() => Path::new("/").join(inner),
            _ => path,
        };
        let lacking = all.filter(|path| !saved().any(|it| it.starts_with(path))).map(short);
        BTreeSet::from_iter(lacking.map(|path| path.to_string_lossy().into_owned())).into_iter().collect()
    }

    /// Records that the source `name` is not saved. Returns an error if the run cannot go on.
    fn record_failure(&mut self, name: &str, error: &Error) -> Result<(), Unusable> {
        self.failures.push(format!("{name} is not saved: {error}"));
        self.is_full |= error.is_full();

        let is_usable = *error != Error::Locked && self.restic.probe().is_ok();
        if is_usable { Ok(()) } else { Err(Unusable) }
    }

    /// The directories that get a new snapshot even if they have not changed. A new snapshot uploads again what a damaged
    /// repository has lost, so all get one while the check fails.
    fn due<'d>(&self, directories: &[&'d Path]) -> Vec<&'d Path> {
        let mut due = directories.to_vec();
        if self.state.check_failure.is_none() {
            let line = self.line();
            due.sort_by_cached_key(|directory| line.snapshots.iter().rposition(|it| Path::new(&it.path) == *directory));
            // A copy runs a hundred times a day, and leaves that to its weekly check.
            due.truncate(if self.settings.is_copy() { 0 } else { DUE_SOURCES });
        }
        due
    }

    /// Whether `source` can be saved. Otherwise this records the failure.
    fn prepare(&mut self, source: &Source) -> bool {
        let Err(cause) = source.prepare(self.paths, self.config, &self.settings.backup) else { return true };

        // A claim may have been deleted since the run has listed the volumes.
        let path = source.path.to_string_lossy();
        let is_deleted_claim = volume::claim(&path).is_some() && source.path.symlink_metadata().is_err();
        if !is_deleted_claim {
            self.failures.push(format!("{} is not saved: {cause}", volume::name(&path)));
        }
        false
    }

    /// Saves the sources of one app as they were at one instant.
    fn save(&mut self, group: &[&Source], due: &[&Path]) -> Result<(), Unusable> {
        let group = Vec::from_iter(group.iter().copied().filter(|source| self.prepare(source)));
        let mut trees = Vec::from_iter(group.iter().map(|source| Tree::saved(&source.path, &source.excluded)));
        self.borders.extend(trees.iter_mut().flat_map(|tree| tree.borders.drain(..)));
        self.caches.extend(trees.iter_mut().flat_map(|tree| tree.caches.drain(..)));
        let mut by_size = Vec::from_iter(group.into_iter().zip(trees));
        if self.room.is_some() {
            by_size.sort_by_key(|(_, tree)| tree.disk_bytes);
        }
        let unfit_before = self.outcome.unfit.len();
        let (group, trees): (Vec<_>, Vec<_>) =
            by_size.into_iter().filter(|(source, tree)| self.reserve(source, tree)).unzip();
        let is_torn = self.outcome.unfit.iter().skip(unfit_before).any(|unfit| unfit.has_copy);
        // Without a record, a node that is lost during its first upload could not be restored at all.
        if trees.iter().any(|tree| tree.contents.bytes > LARGE_BYTES) && self.line().snapshots.is_empty() {
            self.save_record()?;
        }

        let line = self.line();
        let mut members = Vec::new();
        for (source, tree) in group.iter().zip(&trees) {
            let earlier = line.of_sources(|it| Path::new(&it.path) == source.path && !source.is_staged());
            members.push(Member::new(source, tree.contents, &earlier, due.contains(&source.path.as_path())));
        }
        let mut saver = Saver::new(&self.restic, self.lock, &self.writer.node_id, &members);
        let results = saver.save(is_torn);
        let Saver { mut rejected, obstacle, .. } = saver;

        for (index, ((source, tree), result)) in group.iter().zip(&trees).zip(results).enumerate() {
            for (_, attempt) in rejected.extract_if(.., |(member, _)| *member == index) {
                if result.as_ref().is_ok_and(|copy| copy.kind.has_data()) {
                    self.replaced.push(attempt.id.clone());
                }
                self.list(source, tree, &Attempt { kind: Kind::Partial, ..attempt });
            }
            self.record_result(source, tree, result, obstacle.as_ref())?;
        }
        Ok(())
    }

    fn record_result(
        &mut self,
        source: &Source,
        tree: &Tree,
        result: Result<Attempt, Error>,
        obstacle: Option<&base::Error>,
    ) -> Result<(), Unusable> {
        let name = volume::name(&source.path.to_string_lossy());
        let copy = match result {
            Ok(copy) => copy,
            Err(Error::FullServer) if self.room.is_some() => {
                self.is_full = true;
                self.record_unfit(source, tree);
                return Ok(());
            }
            Err(error) => return self.record_failure(&name, &error),
        };
        self.list(source, tree, &copy);
        if let Some(error) = &copy.failure {
            return self.record_failure(&name, error);
        }

        let word = if copy.is_new { copy.kind.word() } else { "unchanged" };
        log!(self.level(), "saved {name}: {}, {word}", size::format(copy.bytes));
        if copy.kind == Kind::Live {
            let cause = obstacle.map_or("another volume of its app is not saved".to_owned(), base::Error::to_string);
            self.live.push(Live { name, cause: LiveCause::Failed(cause) });
        }
        Ok(())
    }

    /// Lists a snapshot of `source` in the next record.
    fn list(&mut self, source: &Source, tree: &Tree, copy: &Attempt) {
        if copy.kind == Kind::Complete && !source.is_staged() {
            self.summaries.push(Summary { id: copy.id.clone(), digest: copy.digest });
        }
        if copy.is_new {
            self.add(source, Snapshot { id: copy.id.clone(), tagged: copy.tagged, ..Snapshot::default() });
            self.saved.push(Saved { id: copy.id.clone(), kind: copy.kind, disk_bytes: tree.disk_bytes });
        }
    }

    /// Saves the settings, with the run's record in the snapshot's tags. The record is saved even if the settings
    /// cannot be written, because no other snapshot counts without it.
    fn save_record(&mut self) -> Result<(), Unusable> {
        let source =
            if self.settings.is_copy() { sources::settings_of_copy(self.paths) } else { sources::settings(self.paths) };
        let path = source.path.to_string_lossy();
        let prepared = source.prepare(self.paths, self.config, &self.settings.backup);
        let kind = if prepared.is_ok() { Kind::Complete } else { Kind::Partial };
        if let Err(cause) = prepared {
            self.failures.push(format!("{path} is not saved: {cause}"));
        }

        let highest = self.state.highest_serial.max(self.state.serial.unwrap_or(0));
        let mut record = self.line().next_record(highest, self.saved.clone());
        record.summaries.clone_from(&self.summaries);
        record.is_branch &= self.writer.is_branch;

        // The serial is unknown until restic has stored the record. If this run is killed before then, the next run
        // cannot tell whether this node or a copy of its disk wrote the record.
        self.state.serial = None;
        self.state.highest_serial = record.serial;
        self.state.predecessor.clone_from(&record.predecessor);
        store(self.paths, self.settings, self.state);

        let request = Request {
            path: &path,
            excluded: &[],
            node_id: &self.writer.node_id,
            expected: kind,
            further_tags: record.tags(),
            parent: None,
            time: None,
        };
        let made = self.restic.backup(&request, &mut self.lock.step(format!("saving {path}"), 0));
        source.clear();

        let made = match made {
            Ok(made) => made,
            Err(error) => return self.record_failure("the record of the run", &error),
        };
        log!(self.level(), "saved {path}: {}, {}", size::format(made.bytes), kind.word());
        self.state.serial = Some(record.serial);
        self.saved.clear();
        self.summaries.clear();
        self.add(&source, Snapshot { id: made.id, tagged: kind, record: Some(record), ..Snapshot::default() });
        copy::apply_records(&mut self.all);
        self.keep_id_for_a_rollback();
        Ok(())
    }

    /// Stores this node's own id in the intent of its restore. Otherwise, after a rollback, version 0.3.0 would
    /// continue the backups under the predecessor's id.
    fn keep_id_for_a_rollback(&self) {
        let Some(intent) = node_restore::FILE.intact(self.paths) else { return };
        if self.settings.is_copy() || intent.name != self.settings.node || intent.series == self.writer.node_id {
            return;
        }

        let intent = Intent { series: self.writer.node_id.clone(), ..intent };
        if let Err(error) = node_restore::FILE.write(self.paths, &intent) {
            let path = node_restore::FILE.path(self.paths);
            warn!("unable to write {}: {}; trying again at the next backup", path.display(), reason(&error));
        }
    }

    /// Adds a new snapshot of `source` to `all`, so that restic need not list the snapshots again.
    fn add(&mut self, source: &Source, snapshot: Snapshot) {
        let path = source.path.to_string_lossy().into_owned();
        self.all.push(Snapshot {
            time: clock::unix_time(),
            source: path.trim_prefix(&backup::root(self.paths)).to_owned(),
            path,
            node_id: self.writer.node_id.clone(),
            first_id: snapshot.id.clone(),
            ..snapshot
        });
    }
}
