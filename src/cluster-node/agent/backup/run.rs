//! One run: saves each source, forgets old snapshots, and once a week checks and prunes.

use std::fs::{self, File};
use std::path::Path;

use log::{info, warn};

use super::lock::Lock;
use super::restic::Restic;
use super::sources::{self, Source};
use appliance::backup::copy::{Kind, Snapshot};
use appliance::backup::state::State;
use appliance::backup::{retention, volume};
use base::logging::reason;
use base::render::size;
use config::Config;
use node::state::backup::{self, FILE, Settings};
use node::state::local_node;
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
        let node_id = identity.ok_or("this node has no identity yet")?.node_id().to_string();

        drop(lock.step("opening the repository".to_owned(), 0));
        let restic = Restic::new(paths, settings, Some(lock))?;
        if restic.exists()? {
            restic.unlock()?;
        } else {
            restic.init()?;
            info!("made the repository {}; {KEEP_ADVICE}", settings.shown_repository());
            state.lost = state.succeeded.take().map(|_| clock::now()).or(state.lost);
            store(paths, state);
        }
        Ok(Run { paths, config, settings, lock, restic, node_id })
    }

    /// Returns the names of the live sources, and the causes of failures. One source's failure does not stop the others.
    fn save_all(&self) -> Result<(Vec<String>, Vec<String>), String> {
        let earlier = self.restic.snapshots()?;
        let volumes = self.paths.resolve(Path::new(backup::volume_directory(self.config)));
        let mut live = Vec::new();
        let mut failures = Vec::from_iter(sources::require_disk(self.paths, self.config, &volumes).err());

        for source in sources::all(self.paths, self.config, &self.settings.backup) {
            let name = volume::name(&source.path.to_string_lossy());
            let saved = source.prepare(self.paths, self.config).and_then(|()| self.save(&source, &name, &earlier));
            source.clear();

            match saved {
                Ok(kind) => live.extend((kind == Kind::Live).then_some(name)),
                Err(cause) => {
                    failures.push(format!("{name} is not saved: {cause}"));
                    // Each further source would wait a quarter of an hour for a server that has gone.
                    if self.restic.exists() != Ok(true) {
                        break;
                    }
                    self.restic.unlock()?;
                }
            }
        }
        Ok((live, failures))
    }

    fn save(&self, source: &Source, name: &str, earlier: &[Snapshot]) -> Result<Kind, String> {
        let path = source.path.to_str().ok_or("its path is not UTF-8")?;
        let parents =
            || earlier.iter().filter(|it| it.path == path && it.node_id == self.node_id && !source.is_staged());

        let before = source.contents();
        // A write through mmap changes a timestamp only if its page is clean.
        let synced = File::open(path).and_then(|directory| Ok(nix::unistd::syncfs(&directory)?));
        let copy = |parent| {
            let mut progress = self.lock.step(format!("saving {name}"), before.bytes);
            let (id, lack) = self.restic.backup(path, &self.node_id, parent, &mut progress)?;
            match Kind::of(lack.is_none(), &before, &source.contents()) {
                Kind::Partial => Err(lack.unwrap_or_default()),
                Kind::Complete if synced.is_err() => Ok((id, Kind::Live)),
                kind => Ok((id, kind)),
            }
        };

        let last = parents().next_back();
        let (mut id, mut kind) = copy(last)?;
        // For the same reason a live parent may have old bytes of a file that looks unchanged.
        if kind == Kind::Complete && last.is_some_and(|last| matches!(last.kind, Kind::Live | Kind::Partial)) {
            (id, kind) = copy(parents().rfind(|it| it.kind == Kind::Complete))?;
        }

        self.restic.tag(&id, kind)?;
        info!("saved {name}: {}, {}", size::format(before.bytes), kind.word());
        Ok(kind)
    }

    fn maintain(&self, state: &mut State) {
        let part = state.part_to_check(clock::now());
        if let Some(part) = part {
            drop(self.lock.step("checking the repository".to_owned(), 0));
            state.end_check(clock::now(), self.restic.check(part));
        }
        // The repair of a damaged repository may need its older snapshots.
        if state.check_failure.is_some() {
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
