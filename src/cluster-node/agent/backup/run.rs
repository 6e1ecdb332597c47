//! One run: saves each source, forgets old snapshots, and once a week checks and prunes.

use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use log::{info, warn};

use super::frozen::{self, Obstacle};
use super::lock::Lock;
use super::restic::Restic;
use super::sources::{self, Source};
use appliance::backup::copy::{Contents, Kind, Snapshot};
use appliance::backup::state::{Live, LiveCause, State};
use appliance::backup::succession::Stage;
use appliance::backup::{retention, volume};
use base::logging::reason;
use base::render::size;
use config::{Config, Platform};
use node::state::backup::{self, FILE, Settings};
use node::state::{config_file, local_node, succession};
use node::{Paths, clock};

const KEEP_ADVICE: &str = "keep backup.to, backup.password and backup.env outside of this house, such as in a password \
                           manager: without them no backup can be restored";

struct Run<'a> {
    paths: &'a Paths,
    config: &'a Config,
    settings: &'a Settings,
    lock: &'a Lock,
    restic: Restic<'a>,
    node_id: String,
}

/// Makes a backup, and records its result. The error is the cause for which a source is not saved, or the check fails.
pub(crate) fn run(paths: &Paths, config: &Config, settings: &Settings, lock: &Lock) -> Result<(), String> {
    // When memory runs out, the kernel ends the backup rather than a pod.
    drop(fs::write("/proc/self/oom_score_adj", "1000"));

    let mut state = settings.state(paths);
    state.begin(clock::now());
    store(paths, &state);

    let saved = Run::open(paths, config, settings, lock, &mut state).and_then(|run| {
        let (live, failures) = run.save_all()?;
        Ok((run, live, failures))
    });
    let (run, result) = match saved {
        Ok((run, live, failures)) if failures.is_empty() => (Some(run), Ok(live)),
        Ok((run, _, failures)) => (Some(run), Err(failures.join(", and "))),
        Err(cause) => (None, Err(cause)),
    };
    state.end(clock::now(), result.clone());
    store(paths, &state);

    if let Some(run) = run {
        run.maintain(&mut state);
        store(paths, &state);
    }
    result?;
    state.check_failure.map_or(Ok(()), |cause| Err(format!("the files are saved, but the check has failed: {cause}")))
}

/// A disk that takes no writes is the best reason to go on with a backup.
fn store(paths: &Paths, state: &State) {
    if let Err(error) = FILE.write(paths, state) {
        warn!("unable to write {}: {}; the status misses this backup", FILE.path(paths).display(), reason(&error));
    }
}

impl<'a> Run<'a> {
    /// Opens the repository, or creates it.
    fn open(
        paths: &'a Paths,
        config: &'a Config,
        settings: &'a Settings,
        lock: &'a Lock,
        state: &mut State,
    ) -> Result<Run<'a>, String> {
        sources::require_data_partition(paths)?;
        sources::require_destination(paths, config, &settings.backup)?;
        let identity = local_node::identity(&paths.resolve(&config.identity.path)).map_err(|failure| failure.text)?;
        let own_id = identity.ok_or("this node has no identity yet; start it once")?.node_id().to_string();
        let restored = succession::FILE.intact(paths).filter(|it| it.stage == Stage::Done && it.name == settings.node);
        let node_id = restored.map_or(own_id, |intent| intent.series);

        drop(lock.step("opening the repository".to_owned(), 0));
        let restic = Restic::new(paths, settings, Some(lock))?;
        if let Some(locks) = restic.locks()? {
            restic.unlock(&locks)?;
        } else {
            restic.init()?;
            info!("made the repository {}; {KEEP_ADVICE}", settings.shown_repository());
            state.lost = state.succeeded.take().map(|_| clock::now()).or(state.lost);
            store(paths, state);
        }
        Ok(Run { paths, config, settings, lock, restic, node_id })
    }

    /// Returns the live sources, and the causes of failures. One source's failure does not stop the others.
    fn save_all(&self) -> Result<(Vec<Live>, Vec<String>), String> {
        let earlier = self.restic.snapshots()?;
        let volumes = self.paths.resolve(Path::new(backup::volume_directory(self.config)));
        let mut live = Vec::new();
        let mut failures = Vec::from_iter(sources::require_disk(self.paths, self.config, &volumes).err());

        for source in sources::all(self.paths, self.config, &self.settings.backup) {
            let name = volume::name(&source.path.to_string_lossy());
            let saved = source
                .prepare(self.paths, self.config, &self.settings.backup)
                .and_then(|()| self.save(&source, &name, &earlier));
            source.clear();

            match saved {
                Ok(cause) => live.extend(cause.map(|cause| Live { name, cause })),
                Err(cause) => {
                    failures.push(format!("{name} is not saved: {cause}"));
                    // Each further source would wait a quarter of an hour for a server that has gone.
                    let Ok(Some(locks)) = self.restic.locks() else { break };
                    self.restic.unlock(&locks)?;
                }
            }
        }
        Ok((live, failures))
    }

    /// Saves one source. Returns the cause if the copy is live.
    ///
    /// A first upload may take days, and no snapshot lasts that long. So a source without a complete copy is first read
    /// directly. If it has changed meanwhile, it is read again from a snapshot, with little left to upload.
    fn save(&self, source: &Source, name: &str, earlier: &[Snapshot]) -> Result<Option<LiveCause>, String> {
        let path = source.path.to_str().ok_or("its path is not UTF-8")?;
        let is_parent = |it: &&Snapshot| it.path == path && it.node_id == self.node_id && !source.is_staged();
        let last = earlier.iter().rfind(is_parent);
        let complete = earlier.iter().filter(is_parent).rfind(|it| it.kind == Kind::Complete);

        let before = source.contents();
        let copy = |parent, before: &Contents| {
            let mut progress = self.lock.step(format!("saving {name}"), before.bytes);
            let (id, lack) = self.restic.backup(path, &self.node_id, parent, &mut progress)?;
            let kind = Kind::of(lack.is_none(), before, &source.contents());
            lack.map_or(Ok((id, kind)), Err)
        };
        let from_snapshot = || frozen::with(self.lock, &source.path, || copy(complete, &source.contents()));
        let directly = || {
            // A write through mmap changes a timestamp only if its page is clean.
            let synced = File::open(path).and_then(|directory| Ok(nix::unistd::syncfs(&directory)?));
            match copy(last, &before)? {
                (id, Kind::Complete) if synced.is_err() => Ok((id, Kind::Live)),
                // For the same reason a live parent may have old bytes of a file that looks unchanged.
                (_, Kind::Complete) if last.is_some_and(|it| matches!(it.kind, Kind::Live | Kind::Partial)) => {
                    copy(complete, &before)
                }
                copied => Ok(copied),
            }
        };

        let early = (complete.is_some() && before.is_busy(clock::now())).then(from_snapshot);
        let ((id, kind), obstacle) = match early {
            Some(Ok(copied)) => (copied, None),
            early => match directly()? {
                live @ (_, Kind::Live) => match early.unwrap_or_else(from_snapshot) {
                    Ok(copied) => (copied, None),
                    Err(obstacle) => (live, Some(obstacle)),
                },
                copied => (copied, None),
            },
        };

        self.restic.tag(&id, kind)?;
        info!("saved {name}: {}, {}", size::format(before.bytes), kind.word());
        Ok((kind == Kind::Live).then(|| self.live_cause(source, obstacle)))
    }

    fn live_cause(&self, source: &Source, obstacle: Option<Obstacle>) -> LiveCause {
        let device = |path: &Path| fs::metadata(path).ok().map(|found| found.dev());
        let mut points = self.config.disks.keys().map(String::as_str).chain(["/var"]);
        let is_on_own_disk = config_file::platform(self.paths) == Platform::Machine
            && points.any(|point| device(&source.path) == device(&self.paths.resolve(Path::new(point))));

        match obstacle {
            Some(Obstacle::Failed(cause)) => LiveCause::Failed(cause),
            _ if is_on_own_disk => LiveCause::NoMapping,
            _ => LiveCause::Unsupported,
        }
    }

    fn maintain(&self, state: &mut State) {
        let part = state.part_to_check(clock::now());
        if let Some(part) = part {
            drop(self.lock.step("checking the repository".to_owned(), 0));
            state.end_check(clock::now(), self.restic.check(part));
        }
        // The repair of a damaged repository may need its older snapshots.
        if state.check_failure.is_some() || !backup::ignored_settings(self.paths).is_empty() {
            return;
        }

        match self.forget() {
            Ok(has_forgotten) => state.has_garbage |= has_forgotten,
            Err(cause) => warn!("unable to forget old backups: {cause}; trying again after the next one"),
        }
        if part.is_some() && state.has_garbage {
            drop(self.lock.step("pruning the repository".to_owned(), 0));
            match self.restic.prune() {
                Ok(()) => state.has_garbage = false,
                Err(cause) => warn!("unable to free the space of old backups: {cause}; trying again in a week"),
            }
        }
    }

    /// Returns whether any snapshot is gone.
    fn forget(&self) -> Result<bool, String> {
        let all = self.restic.snapshots()?;
        let expired = retention::expired(&all, &self.node_id, self.settings.backup.retention, clock::now());
        if expired.is_empty() {
            return Ok(false);
        }

        self.restic.forget(&expired)?;
        Ok(self.restic.snapshots()?.len() < all.len())
    }
}
