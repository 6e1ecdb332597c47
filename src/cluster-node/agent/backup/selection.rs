//! Finds the backup that a name, `--from` and `--at` select, for `restore --volume` and `backup list`.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use log::warn;

use super::lock::Lock;
use super::repository::{self, Repository, Writer};
use super::restic::Restic;
use super::reuse::Listing;
use base::bail;
use config::Config;
use node::state::backup::{self, KEPT};
use node::{Paths, clock};
use upkeep::backup::at::At;
use upkeep::backup::copy::{Kind, Snapshot};
use upkeep::backup::line::Line;
use upkeep::backup::part::Part;
use upkeep::backup::volume::{self, Wanted};
use upkeep::copies::adoption::last_true;

/// The number of backups that are searched for a path. The default retention keeps fewer.
const MAX_SEARCHED: usize = 40;

/// A repository, as this node sees it.
pub(crate) struct Selector<'a> {
    paths: &'a Paths,
    config: &'a Config,
    repository: &'a Repository,
    all: &'a [Snapshot],
    own_id: String,
    writer: Writer,
}

pub(crate) struct Selection<'a> {
    pub snapshot: &'a Snapshot,
    /// The path within the snapshot's source; empty for all of it.
    pub inner: String,
    /// The backups of that source, until the time of `--at`.
    pub(super) copies: Line<'a>,
    /// The directory that the source has now, if it is a claim.
    pub(super) present: Option<PathBuf>,
    /// The entries at and below `inner`, unless that is empty.
    pub(super) listing: Option<Listing>,
}

impl<'a> Selector<'a> {
    pub(crate) fn new(paths: &'a Paths, config: &'a Config, repository: &'a Repository) -> base::Result<Selector<'a>> {
        let all = repository.require("name the node that had the files with --from")?;
        let own_id = repository::own_id(paths, config).unwrap_or_default();
        let writer = Writer::of(paths, &repository.settings, &repository.settings.state(paths), all, own_id.clone());
        Ok(Selector { paths, config, repository, all, own_id, writer })
    }

    /// Selects the backup of `name`. For a path within a source, that is the last backup with files there,
    /// or else the last one with that directory.
    pub(crate) fn select(&self, restic: &Restic, name: &str, at: &At) -> base::Result<Selection<'_>> {
        let Part { source, inner } = self.split(name);
        let present = present_directory(self.paths, self.config, &source)?;
        let present_name = present.as_ref().and_then(|path| path.file_name()?.to_str());

        // If the source is the path of a claim's present directory, it names the target, and the claim selects the
        // backup. Any other path selects the backup itself.
        let is_target = present_name.is_some() && present_name == source.rsplit('/').next();
        let source = if is_target { volume::name(&source) } else { source };
        let wanted = Wanted { name: &source, present: present_name, moment: at.moment(clock::unix_time()) };

        let (line, snapshot) = match at.snapshot(self.all)? {
            Some(named) if wanted.matches(named) => (Line::of(self.all, &named.node_id, None), named),
            Some(other) => bail!("that backup is of {}, so name that", volume::name(&other.source)),
            None => self.choose(&wanted)?,
        };
        let copies = line.of_sources(|it| wanted.matches(it)).until(wanted.moment);
        if inner.is_empty() {
            return Ok(Selection { snapshot, inner, copies, present, listing: None });
        }

        let mut candidates = vec![snapshot];
        if !matches!(at, At::Id(_)) {
            candidates.extend(copies.earlier_copies(snapshot).filter(|it| it.kind.has_data()).take(MAX_SEARCHED - 1));
        }
        let mut found = None;
        for &snapshot in &candidates {
            let listing = Listing::of(restic, snapshot, &inner)?;
            if !listing.lacks_files() {
                found = Some((snapshot, listing));
                break;
            }
            if found.is_none() && !listing.is_empty() {
                found = Some((snapshot, listing));
            }
        }
        if let Some((snapshot, listing)) = found {
            return Ok(Selection { snapshot, inner, copies, present, listing: Some(listing) });
        }

        let others =
            if candidates.len() > 1 { format!(", or the {} before it", candidates.len() - 1) } else { String::new() };
        bail!(
            "it is not in {}{others}; 'node-agent backup list {source}' shows the files, and --at takes another backup",
            snapshot.described()
        );
    }

    /// Whether this node has made `snapshot`, or a node whose place it has taken.
    pub(super) fn is_own(&self, snapshot: &Snapshot) -> bool {
        let id = &snapshot.node_id;
        *id == self.own_id
            || self.has_made(snapshot)
            || self.writer.line(self.all).snapshots.iter().any(|it| it.node_id == *id)
    }

    pub(super) fn has_made(&self, snapshot: &Snapshot) -> bool {
        snapshot.node_id == self.writer.node_id
    }

    fn split(&self, name: &str) -> Part {
        let root = backup::root(self.paths);
        let volumes = backup::volumes(self.paths, self.config);

        let mut sources = BTreeSet::from_iter(self.all.iter().flat_map(|it| [it.source.as_str(), it.path.as_str()]));
        for path in volumes.iter().filter_map(|it| it.to_str()) {
            sources.extend([path, path.trim_prefix(&root)]);
        }
        Part::of(name, &sources, KEPT)
    }

    /// Finds the snapshot to restore and its history, if `--at` names no snapshot.
    fn choose(&self, wanted: &Wanted) -> base::Result<(Line<'_>, &Snapshot)> {
        let Selector { repository, all, .. } = *self;
        let line = match repository.chosen_line() {
            Some(line) => Some(line),
            None => {
                let chosen = wanted.choose(all, self.writer.line(all));
                chosen.map_err(|ambiguity| ambiguity.question(&repository.option_start(self.config)))?
            }
        };

        let snapshot = line.as_ref().and_then(|line| wanted.in_line(line));
        let (Some(line), Some(snapshot)) = (line, snapshot) else {
            let has_only_later_backups =
                wanted.moment.until.is_some() && all.iter().any(|it| wanted.matches(it) && it.kind.has_data());
            bail!(
                "{} has no backup with files of it{}; 'node-agent backup list' shows the backups, and --from names another node",
                repository.settings.node,
                if has_only_later_backups { " until that time" } else { "" }
            );
        };
        if let Some(rival) = wanted.rival(&line, snapshot) {
            bail!("it had two directories; choose one: --volume {} or --volume {}", rival.path, snapshot.path);
        }
        Ok((line, snapshot))
    }
}

/// Whether `restic repair` has cut files of `snapshot` short, or may have. A repair keeps the tags and the recorded size,
/// and changes the id.
pub(super) fn is_cut(restic: &Restic, snapshot: &Snapshot) -> bool {
    if snapshot.first_id == snapshot.id {
        return false;
    }

    let mut bytes = 0_u64;
    let result = restic.list(snapshot, "", &mut |entry| bytes = bytes.saturating_add(entry.bytes));
    result.is_err() || bytes < snapshot.bytes
}

/// `snapshot` with the kind that it really has.
pub(super) fn judged(restic: &Restic, snapshot: &Snapshot) -> Snapshot {
    let kind = if snapshot.kind.has_data() && is_cut(restic, snapshot) { Kind::Partial } else { snapshot.kind };
    Snapshot { kind, ..snapshot.clone() }
}

/// The directory that a claim has now. A claim that was created again has a new directory name.
fn present_directory(paths: &Paths, config: &Config, source: &str) -> base::Result<Option<PathBuf>> {
    let claim = volume::name(source);
    let mut found = backup::volumes(paths, config);
    found.retain(|path| volume::claim(&path.to_string_lossy()).is_some_and(|its| its == claim));

    match found.as_slice() {
        [one, other, ..] => {
            let Some(named) = found.iter().find(|path| path.file_name() == Path::new(source).file_name()) else {
                bail!(
                    "both {} and {} belong to it; give --volume the one whose volume 'kubectl get pvc' names",
                    one.display(),
                    other.display()
                );
            };
            Ok(Some(named.clone()))
        }
        _ => Ok(found.pop()),
    }
}

/// The repository that has the newest consistent state of `name`, among those at `backup.to` and on other nodes. If none
/// has any, that is the first, whose error the caller then gets.
pub(crate) fn best_repository(
    paths: &Paths,
    config: &Config,
    from: Option<&str>,
    (name, at): (&str, &At),
    lock: Option<&Lock>,
) -> base::Result<Repository> {
    let mut all = Repository::everywhere(paths, config, from, lock)?;
    let newest = |repository: &Repository| {
        let restic = Restic::new(paths, &repository.settings, lock).ok()?;
        let selector = Selector::new(paths, config, repository).ok()?;
        let selection = selector.select(&restic, name, at).ok()?;
        Some(selection.snapshot.clone())
    };

    let states = if all.len() > 1 { Vec::from_iter(all.iter().map(newest)) } else { Vec::new() };
    let found = || states.iter().enumerate().filter_map(|(index, state)| Some((index, state.as_ref()?)));
    let Some((index, best)) = found().max_by_key(|(_, it)| (Reverse(it.kind), last_true(it), it.time)) else {
        return Ok(all.swap_remove(0));
    };
    for (_, later) in found().filter(|(_, it)| it.kind.has_data() && it.time > last_true(best)) {
        warn!("{}", volume::later_note(later, best));
    }
    Ok(all.swap_remove(index))
}
