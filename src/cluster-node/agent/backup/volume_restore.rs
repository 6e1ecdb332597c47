//! `node-agent restore --volume`: restores one source, or a file or directory of it. The files are fetched beside the
//! present ones, which are set aside.

use std::path::{Path, PathBuf};

use super::download::{self, Download, Failure};
use super::lock::Lock;
use super::repository::ID_CHARS;
use super::restic::Restic;
use super::selection::{self, Selection, Selector};
use super::target::Target;
use super::{memory, mount_table, placement, sources, tree};
use base::bail;
use base::logging::reason;
use base::text::printable;
use config::Config;
use node::state::node_restore;
use node::{Paths, confirm};
use upkeep::backup::at::{At, ID_DIGITS};
use upkeep::backup::copy::{ETCD, Kind, Snapshot};
use upkeep::backup::line::{JOINED, Line};
use upkeep::backup::node_restore::Item;
use upkeep::backup::volume;

/// The number of earlier backups that are searched for one that no repair has cut.
const MAX_CUT_BACKUPS: usize = 40;

pub(crate) struct Request<'a> {
    /// A claim or a path, maybe with a path within it.
    pub name: &'a str,
    pub from: Option<&'a str>,
    pub at: &'a At,
    /// The directory that gets the files, in place of the one that had them.
    pub to: Option<&'a Path>,
    /// Whether another node's files may displace this node's without a question.
    pub is_confirmed: bool,
}

/// The result of replacing a target with its backup.
struct Replaced {
    /// Whether `restic repair` has cut files of the backup short.
    is_cut: bool,
    /// Where the former files are.
    aside: Option<PathBuf>,
    /// Which attributes its disk has refused.
    refusal: Option<String>,
}

/// Restores the files, and returns the report for the owner.
pub(crate) fn volume(paths: &Paths, config: &Config, request: &Request) -> base::Result<String> {
    memory::yield_to_pods();
    let lock = Lock::take(paths)?;
    sources::require_data_partition(paths)?;
    let whole_restore = node_restore::unfinished(paths);
    if whole_restore.is_some() && node_restore::pending_path(paths).exists() {
        bail!("this whole node is being restored; see 'node-agent backup status'");
    }

    let repository = selection::best_repository(paths, config, request.from, (request.name, request.at), Some(&lock))?;
    let restic = Restic::new(paths, &repository.settings, Some(&lock))?;
    let selector = Selector::new(paths, config, &repository)?;
    let mut selection = selector.select(&restic, request.name, request.at)?;
    let notes = notes(&restic, &selection, request.at);

    let is_whole_in_place = selection.inner.is_empty() && request.to.is_none();
    let lacks_files = whole_restore.as_ref().is_some_and(|intent| intent.items.iter().any(Item::is_missing));
    let target = match request.to {
        Some(directory) => Target::within(directory, &selection)?,
        // The restore of the node would take a source with one file for a surviving one, and skip it.
        None if lacks_files && !is_whole_in_place => {
            bail!("this whole node is being restored; name the whole source, or another directory with --to");
        }
        None => Target::in_place(paths, config, &selection)?,
    };
    // The mount point of a missing disk may also be reached through the kept directories.
    for path in mount_table::aliases(&mount_table::own(), &target.path) {
        sources::require_disk(paths, config, &path)?;
    }
    target.require_free()?;

    let mut may_displace = request.to.is_none() && (request.is_confirmed || selector.is_own(selection.snapshot));
    if !may_displace && target.has_files() {
        ask(&repository.settings.node, selection.snapshot, &target)?;
        may_displace = true;
    }

    let excluded = sources::excluded(paths, config, &repository.settings.backup, &mount_table::own());
    let Replaced { is_cut, aside, refusal } = fetch_and_replace(&restic, &lock, &mut selection, &target, may_displace)
        .map_err(|cause| [&[cause.to_string()], notes.as_slice()].concat().join("; "))?;
    // A repair keeps the tags, so the listed kind may still be `complete`.
    let kind = if is_cut { Kind::Partial } else { selection.snapshot.kind };
    let snapshot = Snapshot { kind, ..selection.snapshot.clone() };

    let mut report =
        vec![format!("restored {} from {} into {}", request.name, snapshot.described(), target.path.display())];
    if !selector.has_made(&snapshot) {
        report.push(format!("the node with the id {:.ID_CHARS$} has made that backup", snapshot.node_id));
    }
    let is_cache = tree::is_cache(&target.path);
    if is_cache {
        report.push("warning: that backup has only a CACHEDIR.TAG of it; --at takes an earlier one".to_owned());
    }
    if let Some(aside) = &aside {
        let unsaved = if is_cache { tree::cached_entries(aside) } else { sources::within(&target.path, &excluded) };
        for inner in unsaved {
            if let Err(error) = placement::take_back(aside, &target.path, &inner) {
                let path = aside.join(inner);
                report.push(format!(
                    "warning: {} is in no backup, and stays there: {}",
                    path.display(),
                    reason(&error)
                ));
            }
        }
    }
    report.extend(aside.map(|it| format!("the former files are in {}; remove them when all is well", it.display())));

    if is_whole_in_place {
        report.extend(advice(&snapshot, &target.path, selection.present.is_some() || whole_restore.is_some()));
        if let Some(mut intent) = node_restore::unfinished(paths) {
            intent.settle(&snapshot);
            node_restore::FILE.write(paths, &intent).map_err(|error| reason(&error))?;
        }
    }

    if is_cut {
        report.push(
            "warning: 'restic repair' has cut files of it short; compare their sizes with the former ones".to_owned(),
        );
    }
    report.extend(warning(&restic, &snapshot, &selection.copies));
    report.extend(refusal.iter().chain(&notes).map(|note| format!("warning: {note}")));
    for stage in placement::stages(target.anchor()) {
        report.push(format!("an unfinished restore has left {}", stage.display()));
    }
    if download::is_nearly_full(target.path.parent().filter(|_| !target.path.is_dir()).unwrap_or(&target.path)) {
        report.push("warning: its disk is nearly full now, and Kubernetes may evict pods; make room".to_owned());
    }
    Ok(report.iter().map(|line| printable(line) + "\n").collect())
}

/// What the owner should know about the other backups.
fn notes(restic: &Restic, selection: &Selection, at: &At) -> Vec<String> {
    let Selection { snapshot, copies, inner, .. } = selection;
    let mut later = copies.later_copies(snapshot);
    match at {
        // The owner has passed them over on purpose.
        At::Id(_) => later.clear(),
        // The search for the path has passed over the later backups of the line.
        _ if !inner.is_empty() => later.retain(|it| !it.kind.has_data() || !copies.snapshots.contains(it)),
        _ => {}
    }

    let mut notes = Vec::from_iter(later.iter().map(|it| volume::later_note(&selection::judged(restic, it), snapshot)));
    if copies.is_joined {
        notes.push(JOINED.to_owned());
    }
    notes
}

/// Asks whether the backup of another computer, which had the name `node`, may displace the files of `target`.
fn ask(node: &str, snapshot: &Snapshot, target: &Target) -> base::Result<()> {
    let conflict = printable(&format!(
        "{} has files of this node, and the backup is of another one ({node}, id {:.ID_CHARS$})",
        target.path.display(),
        snapshot.node_id
    ));
    confirm(&format!("{conflict}. Set this node's files aside?"))
        .map_err(|refusal| format!("{conflict}, and {refusal}; --to keeps both").into())
}

fn fetch_and_replace(
    restic: &Restic,
    lock: &Lock,
    selection: &mut Selection,
    target: &Target,
    may_displace: bool,
) -> base::Result<Replaced> {
    let (snapshot, inner) = (selection.snapshot, selection.inner.as_str());
    let fetched = placement::fetched_part(target.anchor(), snapshot, inner);
    placement::require_own_directories(&fetched)?;

    let download = Download { snapshot, inner, fetched: &fetched, target: &target.path };
    let refusal =
        download.perform(restic, lock, selection.listing.take()).map_err(|failure| explained(failure, &download))?;
    let is_cut =
        if inner.is_empty() { download::is_cut(snapshot, &fetched) } else { selection::is_cut(restic, snapshot) };

    // The download may have taken hours.
    target.require_free()?;
    if !may_displace && target.has_files() {
        bail!("{} has got files meanwhile; nothing is changed, so repeat the command", target.path.display());
    }
    let aside = placement::replace(&fetched, &target.inner, &target.path)
        .map_err(|error| format!("{}: {}", target.path.display(), reason(&error)))?;
    Ok(Replaced { is_cut, aside, refusal })
}

fn explained(failure: Failure, download: &Download) -> String {
    let Download { snapshot, fetched, .. } = download;
    match failure {
        Failure::Damaged(missing) => {
            format!("{}; nothing is changed there, and --at takes an earlier backup", download.salvage(&missing))
        }
        Failure::Repository(cause) if placement::has_any_file(fetched).unwrap_or(false) => format!(
            "{cause}; nothing is changed; the files so far stay in {}, and the same command with --at {:.ID_DIGITS$} goes on",
            fetched.display(),
            snapshot.id
        ),
        Failure::Repository(cause) => format!("{cause}; nothing is changed"),
        Failure::Disk(_) | Failure::TooLarge => {
            let cause = base::Error::from(failure);
            format!("{cause}; nothing is changed; make room, name a directory within it, or use another disk with --to")
        }
    }
}

fn advice(snapshot: &Snapshot, target: &Path, is_in_its_place: bool) -> Option<String> {
    if snapshot.source == ETCD {
        Some(format!("the next backup removes these files; see 'node-agent etcd restore {}/etcd.db'", target.display()))
    } else if !snapshot.is_of_files() {
        Some("these settings are not applied, and the next backup removes them; copy what you need".to_owned())
    } else if volume::claim(&snapshot.source).is_some() && !is_in_its_place {
        let remedy =
            "remove this directory, create the claim again, let its pod run once on this node, and restore again";
        Some(format!("the claim had no directory here; if you have deleted the claim, {remedy}"))
    } else {
        None
    }
}

fn warning(restic: &Restic, snapshot: &Snapshot, copies: &Line) -> Option<String> {
    let flaw = match snapshot.kind {
        Kind::Complete | Kind::Empty => return None,
        Kind::Live => "files changed while it was made",
        Kind::Partial => "it may lack files",
    };

    let earlier =
        copies.earlier_copies(snapshot).filter(|it| it.source == snapshot.source && it.kind == Kind::Complete);
    let complete = earlier.take(MAX_CUT_BACKUPS).find(|it| !selection::is_cut(restic, it));
    let other = complete.map(|it| format!("; --at {:.ID_DIGITS$} takes the last complete one", it.id));
    Some(format!("warning: {flaw}, so check a database in it{}", other.unwrap_or_default()))
}
