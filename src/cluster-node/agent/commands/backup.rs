//! `node-agent backup`.

use log::{info, warn};
use serde::Serialize;
use serde_json::json;

use super::arguments::{BackupAction as Action, BackupArgs};
use super::remove;
use crate::backup::coverage::Coverage;
use crate::backup::repository::{self, ID_CHARS, Repository};
use crate::backup::restic::Restic;
use crate::backup::selection::{self, Selector};
use crate::backup::{Lock, described, frozen, host_paths, node_restore, run, sources, task};
use crate::copies::heir;
use crate::copies::run::{self as copy_run, Urgency};
use base::UnixTime;
use base::text::printable;
use config::Config;
use mesh::NodeId;
use node::state::backup::{self, PROGRESS, Settings};
use node::state::node_restore::{FILE as RESTORE, unfinished};
use node::state::{copies, time_zone};
use node::{Failure, Host, Paths, clock, print_json, print_text};
use render::columns::table;
use render::size;
use upkeep::backup::at::{At, ID_DIGITS, When};
use upkeep::backup::copy::Snapshot;
use upkeep::backup::listing::{Entry, EntryKind};
use upkeep::backup::{date, volume};

pub(super) fn command(host: &Host, args: &BackupArgs) -> Result<(), Failure> {
    let BackupArgs { action, json, .. } = *args;
    let from = args.from.as_deref();
    let paths = &host.paths;
    let config = host.config()?;
    let verb = if action == Action::List { "list the backups" } else { "back up" };
    let failed = |cause: base::Error| failure(verb, &cause);

    if let Some(name) = args.source().map_err(|mistake| Failure::usage(mistake.to_string()))? {
        return list_files(paths, config, &name, args).map_err(|cause| failure(&format!("list {name}"), &cause));
    }

    match action {
        Action::List => {
            let all = snapshots(paths, config, from).map_err(failed)?;
            if json { print_json(&json!({"version": 1, "backups": all})) } else { print_text(&listed(&all)) }
        }
        _ if from.is_some() => {
            let text = "unable to use --from: only 'list' reads another node's backups; leave it out".to_owned();
            Err(Failure::usage(text))
        }
        Action::Status => status(paths, config, json),
        _ if json => {
            let text = "unable to use --json: only 'list' and 'status' print a document; leave it out".to_owned();
            Err(Failure::usage(text))
        }
        Action::Restic => {
            let failed = |cause: base::Error| failure("run restic", &cause);
            let settings = required(Settings::of(paths, config)).map_err(failed)?;
            Err(failed(Restic::new(paths, &settings, None).map_err(failed)?.exec(&args.arguments).into()))
        }
        Action::Scheduled if unfinished(paths).is_none() && config.backup() == Ok(None) => Ok(()),
        Action::Scheduled if unfinished(paths).is_some() => {
            let remove = |id: &NodeId| remove::predecessor(paths, id);
            let advanced = Lock::take(paths).and_then(|lock| node_restore::advance(paths, config, &lock, remove));
            advanced.map_err(|cause| failure("restore this node", &cause))
        }
        Action::Now => now(paths, config).map_err(failed),
        Action::Scheduled => {
            let settings = required(Settings::for_writing(paths, config)).map_err(failed)?;
            let lock = lock_for_run(paths, Lock::take).map_err(failed)?;
            if !task::is_due(paths, &settings) {
                return Ok(());
            }
            run::run(paths, config, &settings, &lock).map_err(failed)
        }
        Action::Copy => {
            let lock = lock_for_run(paths, Lock::for_copies).map_err(failed)?;
            if let Some(before) = copies::own(paths, config).filter(|state| copy_run::is_due(paths, state)) {
                let cause = copy_run::run(paths, config, &lock, Urgency::Scheduled).trouble.map(|it| it.cause);
                if let Some(cause) = cause.filter(|cause| before.trouble.is_none_or(|it| it.cause != *cause)) {
                    info!("this node's data is not copied: {cause}; trying again");
                }
            }
            Ok(())
        }
        Action::Adopt => {
            heir::advance(paths, config).map_err(|cause| failure("move the data of a removed node", &cause))
        }
    }
}

fn lock_for_run(paths: &Paths, take: fn(&Paths) -> base::Result<Lock>) -> base::Result<Lock> {
    let lock = take(paths)?;
    frozen::release(&lock);
    if unfinished(paths).is_some() {
        return Err("this node is being restored; see 'node-agent backup status'".into());
    }
    Ok(lock)
}

/// Makes the copy, and then the backup. The copy decides the result only if backups are off.
fn now(paths: &Paths, config: &Config) -> base::Result<()> {
    let settings = Settings::for_writing(paths, config).transpose();
    if copies::own(paths, config).is_none() {
        return run::run(paths, config, &required(settings.transpose())?, &lock_for_run(paths, Lock::take)?);
    }

    let state = copy_run::run(paths, config, &lock_for_run(paths, Lock::for_copies)?, Urgency::Now);
    let problem = state.problem();
    if let (None, Some(holder)) = (&problem, &state.holder) {
        info!("copied this node's data to {}", printable(&holder.name));
    }

    match (settings, problem) {
        (Some(settings), problem) => {
            if let (Some(cause), Some(_)) = (problem, &state.holder) {
                warn!("unable to copy this node's data: {cause}; making the backup");
            }
            run::run(paths, config, &settings?, &lock_for_run(paths, Lock::take)?)
        }
        (None, Some(cause)) if state.holder.is_none() => Err(format!("{cause}, and {}", repository::NONE).into()),
        (None, Some(cause)) => Err(cause.into()),
        (None, None) => Ok(()),
    }
}

pub(super) fn failure(verb: &str, cause: &base::Error) -> Failure {
    Failure::failed(printable(&format!("unable to {verb}: {cause}")))
}

pub(super) fn required(settings: base::Result<Option<Settings>>) -> base::Result<Settings> {
    settings?.ok_or_else(|| repository::NONE.into())
}

/// The meaning of `--at` on this node.
pub(super) fn at(paths: &Paths, when: Option<&When>) -> At {
    when.map_or(At::Latest, |when| when.at(clock::unix_time(), &time_zone::local(paths)))
}

/// Prints the files at and below `name`, each by the name that restores it. A backup may have millions, so each is
/// printed as it comes.
fn list_files(paths: &Paths, config: &Config, name: &str, args: &BackupArgs) -> base::Result<()> {
    let at = at(paths, args.at.as_ref());
    let repository = selection::best_repository(paths, config, args.from.as_deref(), (name, &at), None)?;
    let restic = Restic::new(paths, &repository.settings, None)?;
    let selector = Selector::new(paths, config, &repository)?;
    let selection = selector.select(&restic, name, &at)?;
    let snapshot = selection.snapshot;
    let top = name.trim_suffix(&selection.inner).trim_end_matches('/');

    let mut printed = if args.json {
        print_text(&format!("{{\"version\": 1, \"backup\": {}, \"files\": [", json!(snapshot)))
    } else {
        let heading = file_row("MODIFIED (UTC)", "SIZE", "NAME");
        print_text(&format!("{} (ID {:.ID_DIGITS$})\n{heading}", snapshot.described(), snapshot.id))
    };
    let mut separator = "";
    let listed = restic.list(snapshot, &selection.inner, &mut |entry| {
        let name = format!("{top}/{}", entry.path);
        let text =
            if args.json { format!("{separator}\n{}", file_json(&name, &entry)) } else { file_line(&name, &entry) };
        separator = ",";
        if printed.is_ok() {
            printed = print_text(&text);
        }
    });

    printed?;
    listed?;
    if args.json {
        print_text("\n]}\n")?;
    }
    Ok(())
}

fn file_json(name: &str, entry: &Entry) -> serde_json::Value {
    json!({"name": name, "type": entry.kind, "bytes": entry.bytes, "modified": entry.modified.map(|it| it.time.secs())})
}

fn file_line(name: &str, entry: &Entry) -> String {
    let time = entry.modified.map_or_else(|| "-".to_owned(), |it| date::format(it.time));
    let size = if entry.kind == EntryKind::File { size::format(entry.bytes) } else { "-".to_owned() };
    let slash = if entry.kind == EntryKind::Directory { "/" } else { "" };
    file_row(&time, &size, &format!("{}{slash}", printable(name)))
}

fn file_row(time: &str, size: &str, name: &str) -> String {
    format!("{time:19}  {size:>6}  {name}\n")
}

/// A line of `backup list`.
#[derive(Serialize)]
struct Listed {
    #[serde(flatten)]
    snapshot: Snapshot,
    /// The node that holds it, if it is in a copy.
    #[serde(skip_serializing_if = "Option::is_none")]
    holder: Option<String>,
}

fn snapshots(paths: &Paths, config: &Config, from: Option<&str>) -> base::Result<Vec<Listed>> {
    let mut all = Vec::new();
    for repository in Repository::everywhere(paths, config, from, None)? {
        let holder = repository.settings.holder().map(str::to_owned);
        let snapshots = match repository.chosen_line() {
            Some(line) => line.snapshots.into_iter().chain(line.unrecorded).cloned().collect(),
            None => repository.snapshots.unwrap_or_default(),
        };
        all.extend(snapshots.into_iter().map(|snapshot| Listed { snapshot, holder: holder.clone() }));
    }
    Ok(all)
}

fn listed(all: &[Listed]) -> String {
    let holder = if all.iter().any(|it| it.holder.is_some()) { "COPY ON" } else { "" };
    let heading = ["TIME (UTC)", "ID", "KIND", "SIZE", "SOURCE", "NODE", holder].map(str::to_owned);
    let mut rows = vec![heading];
    rows.extend(all.iter().map(row));
    table(&rows)
}

fn row(Listed { snapshot: it, holder }: &Listed) -> [String; 7] {
    let id = it.id.chars().take(ID_DIGITS).collect();
    let name = printable(&volume::name(&it.path));
    let node = printable(&it.node_id).chars().take(ID_CHARS).collect();
    let holder = printable(holder.as_deref().unwrap_or_default());
    [date::format(it.time), id, it.kind.word().to_owned(), size::format(it.bytes), name, node, holder]
}

/// The lines of the status about this node's copy, and about those that it holds.
fn copy_rows(paths: &Paths, config: &Config) -> Vec<(&'static str, String)> {
    let now = clock::unix_time();
    let mut rows = Vec::new();
    match copies::exemption(paths, config) {
        None => rows.extend(copies::own(paths, config).map(|state| ("copy", state.described(now)))),
        Some(cause) if paths.is_machine() || config.is_k3s_enabled() => rows.push(("copy", format!("none: {cause}"))),
        Some(_) => {}
    }
    rows.extend(copies::held(paths).iter().map(|held| ("holds", held.described(now))));
    rows
}

/// Prints the status from what this node has stored, without asking the backup server.
fn status(paths: &Paths, config: &Config, json: bool) -> Result<(), Failure> {
    host_paths::note_running(paths);
    let findings = [backup::findings(paths, Some(config)), copies::findings(paths, Some(config))].concat();
    let copy = copies::own(paths, config).and_then(|state| state.summary(clock::unix_time()));
    let holds = copies::held(paths);
    let warnings = findings.iter().map(|finding| ("warning", finding.to_string()));
    let Ok(Some(settings)) = Settings::of(paths, config) else {
        if json {
            return print_json(
                &json!({"version": 1, "repository": null, "copy": copy, "holds": holds, "findings": findings}),
            );
        }
        let mut rows = vec![("repository", "none".to_owned())];
        rows.extend(copy_rows(paths, config));
        rows.extend(warnings);
        return print_rows(rows);
    };

    let state = settings.state(paths);
    let progress = match PROGRESS.intact(paths) {
        Some(progress) if backup::is_running(paths) => Some(progress),
        _ => None,
    };
    let due = task::next_run(paths, &settings, clock::unix_time());
    let saved = sources::all(paths, config, &settings.backup);
    let source_names = Vec::from_iter(saved.iter().map(|source| volume::name(&source.path.to_string_lossy())));
    let left_out = Coverage::new(paths, config, &settings.backup).disks();
    let excluded = Vec::from_iter(settings.backup.exclude.iter().map(ToString::to_string));
    let caches = &state.omissions.caches;
    let ssh_key = Restic::new(paths, &settings, None).ok().and_then(|restic| restic.public_key());
    let restore = RESTORE.intact(paths);

    if json {
        let [succeeded, checked, proved, due] =
            [state.succeeded, state.checked, state.proved, due].map(|time| time.map(UnixTime::secs));
        let restore = restore.map(|it| json!({"name": it.name, "stage": it.stage, "sources": it.items}));
        return print_json(&json!({
            "version": 1, "repository": state.repository, "succeeded": succeeded, "checked": checked,
            "proved": proved, "due": due, "progress": progress, "sources": source_names, "left_out": left_out,
            "ssh_key": ssh_key, "excluded": excluded, "caches": caches, "restore": restore, "copy": copy, "holds": holds, "findings": findings,
        }));
    }

    let when = |time: Option<UnixTime>| time.map_or_else(|| "never".to_owned(), |time| date::format(time) + " UTC");
    let mut rows = vec![
        ("repository", state.repository),
        ("last backup", when(state.succeeded)),
        ("last check", when(state.checked)),
        ("last proof", when(state.proved)),
        match progress {
            Some(progress) => ("running", described(&progress)),
            None => ("next backup", when(due)),
        },
    ];
    rows.extend(copy_rows(paths, config));
    for item in restore.iter().flat_map(|intent| &intent.items) {
        rows.push((if item.is_missing() { "to restore" } else { "restore" }, item.described()));
    }
    rows.extend(source_names.into_iter().map(|name| ("saves", name)));
    rows.extend(left_out.into_iter().map(|point| ("leaves out", format!("{point}; add it to backup.disks"))));
    rows.extend(excluded.iter().map(|name| ("leaves out", format!("{name}, by backup.exclude"))));
    rows.extend(caches.iter().map(|path| ("leaves out", format!("{path}, by its CACHEDIR.TAG"))));
    rows.extend(ssh_key.map(|key| ("SSH key", key)));
    let to_keep = format!("backup.to, backup.password, backup.env and the name {}, off site", settings.node);
    rows.push(("keep", to_keep));
    rows.extend(warnings);
    print_rows(rows)
}

/// Prints labels and their texts as a table.
fn print_rows(rows: Vec<(&str, String)>) -> Result<(), Failure> {
    let cells = Vec::from_iter(rows.into_iter().map(|(label, text)| [label.to_owned(), printable(&text)]));
    print_text(&table(&cells))
}
