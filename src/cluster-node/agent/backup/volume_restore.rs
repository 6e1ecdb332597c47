//! `node-agent restore --volume`: restores one source. Its files are fetched beside the present ones, which are set
//! aside.

use std::path::{Path, PathBuf};

use super::download::{self, Failure};
use super::lock::Lock;
use super::mount_table::{self, Place};
use super::repository::{self, ID_CHARS, Repository, Writer};
use super::restic::Restic;
use super::{placement, sources};
use base::bail;
use base::logging::reason;
use base::text::printable;
use config::Config;
use node::state::backup::{self, KEPT, Settings};
use node::state::node_restore;
use node::{Paths, clock};
use upkeep::backup::at::{At, ID_DIGITS};
use upkeep::backup::copy::{ETCD, Kind, Snapshot};
use upkeep::backup::line::{JOINED, Line};
use upkeep::backup::volume::Wanted;
use upkeep::backup::{date, volume};

pub(crate) struct Request<'a> {
    /// A claim, or a path.
    pub source: &'a str,
    pub from: Option<&'a str>,
    pub at: &'a At,
}

/// The result of replacing a source with its backup.
struct Replaced {
    /// Whether `restic repair` has cut files of the backup short.
    is_cut: bool,
    /// Where the former files are.
    aside: Option<PathBuf>,
    /// Which attributes its disk has refused.
    refusal: Option<String>,
}

/// Restores the source, and returns the report for the owner.
pub(crate) fn volume(paths: &Paths, config: &Config, settings: Settings, request: &Request) -> base::Result<String> {
    let lock = Lock::take(paths)?;
    sources::require_data_partition(paths)?;
    if node_restore::unfinished(paths).is_some() && node_restore::pending_path(paths).exists() {
        bail!("this whole node is being restored; see 'node-agent backup status'");
    }

    // Work out which directory is replaced, and which backups are wanted.
    let present = present_directory(paths, config, request.source)?;
    let present_name = present.as_ref().and_then(|path| path.file_name()?.to_str());
    // If the argument is the path of a claim's present directory, it names the target, and the claim selects the
    // backup. Any other path selects the backup itself.
    let is_target = present_name.is_some() && present_name == request.source.rsplit('/').next();
    let name = if is_target { volume::name(request.source) } else { request.source.to_owned() };
    let wanted = Wanted { name: &name, present: present_name, moment: request.at.moment(clock::unix_time()) };

    let repository = Repository::open(paths, settings, request.from, Some(&lock))?;
    let all = repository.require("name the node that had the files with --from")?;
    let own_id = repository::own_id(paths, config).unwrap_or_default();
    let writer = Writer::of(paths, &repository.settings, &repository.settings.state(paths), all, own_id);
    let (line, snapshot) = match request.at.snapshot(all)? {
        Some(named) if wanted.matches(named) => (Line::of(all, &named.node_id, None), named),
        Some(other) => bail!("that backup is of {0}; write --volume {0}", volume::name(&other.source)),
        None => choose(paths, config, &repository, &writer, &wanted)?,
    };
    let copies = line.of_sources(|it| wanted.matches(it)).until(wanted.moment);
    let mut notes = Vec::from_iter(copies.later_copies(snapshot).iter().map(|it| volume::later_note(it, snapshot)));

    if line.is_joined {
        notes.push(JOINED.to_owned());
    }

    let target = present.clone().unwrap_or_else(|| new_directory(paths, config, snapshot));
    sources::require_disk(paths, config, &target)?;
    require_unused(&target)?;

    let restic = Restic::new(paths, &repository.settings, Some(&lock))?;
    let Replaced { is_cut, aside, refusal } = match fetch_and_replace(&restic, &lock, snapshot, &target) {
        Ok(replaced) => replaced,
        Err(cause) => {
            notes.insert(0, cause.to_string());
            return Err(notes.join("; ").into());
        }
    };
    // A repair keeps the tags, so the listed kind may still be `complete`.
    let kind = if is_cut { Kind::Partial } else { snapshot.kind };
    let snapshot = Snapshot { kind, ..snapshot.clone() };

    let whole_restore = node_restore::unfinished(paths);
    let is_in_its_place = present.is_some() || whole_restore.is_some();
    if let Some(mut intent) = whole_restore {
        intent.settle(&snapshot);
        node_restore::FILE.write(paths, &intent).map_err(|error| reason(&error))?;
    }

    let mut report = vec![headline(request.source, &snapshot, &writer.node_id, &target)];
    report.extend(aside.map(|it| format!("the former files are in {}; remove them when all is well", it.display())));
    report.extend(advice(&snapshot, &target, is_in_its_place));
    if is_cut {
        report.push(
            "warning: 'restic repair' has cut files of it short; compare their sizes with the former ones".to_owned(),
        );
    }
    report.extend(warning(&snapshot, &line));
    report.extend(refusal.iter().chain(&notes).map(|note| format!("warning: {}", printable(note))));
    for stage in placement::stages(&target) {
        report.push(format!("an unfinished restore has left {}", stage.display()));
    }
    if download::is_nearly_full(&target) {
        report.push("warning: its disk is nearly full now, and Kubernetes may evict pods; make room".to_owned());
    }
    Ok(report.join("\n") + "\n")
}

/// Finds the snapshot to restore and its history, if `--at` names no snapshot.
fn choose<'a>(
    paths: &Paths,
    config: &Config,
    repository: &'a Repository,
    writer: &'a Writer,
    wanted: &Wanted,
) -> base::Result<(Line<'a>, &'a Snapshot)> {
    let all = repository.snapshots.as_deref().unwrap_or_default();
    let line = match repository.chosen_line() {
        Some(line) => Some(line),
        None => {
            let chosen = wanted.choose(all, writer.line(all));
            chosen.map_err(|ambiguity| ambiguity.question(&repository.option_start(config)))?
        }
    };

    let snapshot = line.as_ref().and_then(|line| wanted.in_line(line));
    let (Some(line), Some(snapshot)) = (line, snapshot) else {
        let path = paths.resolve(Path::new(wanted.name));
        let is_kept = wanted.name.starts_with('/') && sources::kept_directories(paths).contains(&path);
        if is_kept && !all.iter().any(|it| wanted.matches(it)) {
            bail!("it is no source of its own; --volume {KEPT} restores /data and the like together");
        }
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

fn new_directory(paths: &Paths, config: &Config, snapshot: &Snapshot) -> PathBuf {
    let saved = Path::new(&snapshot.source);
    let is_claim = volume::claim(&snapshot.source).is_some();
    match saved.file_name() {
        Some(name) if is_claim => paths.resolve(Path::new(backup::volume_directory(config))).join(name),
        _ => paths.resolve(saved),
    }
}

fn fetch_and_replace(restic: &Restic, lock: &Lock, snapshot: &Snapshot, target: &Path) -> base::Result<Replaced> {
    let fetched = placement::fetched(target, snapshot);
    let refusal = download::fetch(restic, lock, snapshot, &fetched)
        .map_err(|failure| explained(failure, snapshot, &fetched, target))?;

    let is_cut = download::is_cut(snapshot, &fetched);
    require_unused(target)?;
    let aside =
        placement::replace(&fetched, target).map_err(|error| format!("{}: {}", target.display(), reason(&error)))?;
    Ok(Replaced { is_cut, aside, refusal })
}

fn explained(failure: Failure, snapshot: &Snapshot, fetched: &Path, target: &Path) -> String {
    match failure {
        Failure::Damaged(missing) => {
            let damage = download::salvage(&missing, fetched, target);
            format!("{damage}; nothing is changed there, and --at takes an earlier backup")
        }
        Failure::Repository(cause) if placement::has_any_file(fetched).unwrap_or(false) => format!(
            "{cause}; nothing is changed; the files so far stay in {}, and the same command with --at {:.ID_DIGITS$} goes on",
            fetched.display(),
            snapshot.id
        ),
        Failure::Repository(cause) => format!("{cause}; nothing is changed"),
        Failure::Disk(_) | Failure::TooLarge => {
            let cause = base::Error::from(failure);
            format!("{cause}; nothing is changed; make room, or fetch single files with plain restic")
        }
    }
}

/// Fails if a container has mounted the directory, or a part of it. The container would keep using the old files.
fn require_unused(directory: &Path) -> base::Result<()> {
    let table = mount_table::own();
    let Some(place) = Place::of(&table, directory) else { return Ok(()) };

    // kubelet bind-mounts a volume before the container starts, so such a mount shows a use. A bind mount of any other
    // directory need not belong to a pod.
    let is_volume = volume::claim(&directory.to_string_lossy()).is_some();
    let is_bound = is_volume && table.iter().any(|mount| mount.point != place.mount.point && place.has(mount));

    if is_bound || mount_table::of_containers().any(|mount| place.has(&mount)) {
        bail!("a pod uses it; scale its workload to 0, wait until the pod is gone, and try again");
    }
    Ok(())
}

fn headline(source: &str, snapshot: &Snapshot, own_id: &str, target: &Path) -> String {
    let mut line = format!("restored {source} from {} into {}", snapshot.described(), target.display());
    if snapshot.node_id != own_id {
        line += &format!("\nthe node with the id {:.ID_CHARS$} has made that backup", snapshot.node_id);
    }
    line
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

fn warning(snapshot: &Snapshot, line: &Line) -> Option<String> {
    let flaw = match snapshot.kind {
        Kind::Complete | Kind::Empty => return None,
        Kind::Live => "files changed while it was made",
        Kind::Partial => "it may lack files",
    };

    let earlier = line.snapshots.iter().take_while(|it| it.id != snapshot.id);
    let complete = earlier.filter(|it| it.source == snapshot.source && it.kind == Kind::Complete).last();
    let other = complete.map(|it| format!("; --at {} takes the last complete one", date::format(it.time)));
    Some(format!("warning: {flaw}, so check a database in it{}", other.unwrap_or_default()))
}
