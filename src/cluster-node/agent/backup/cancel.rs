//! `node-agent restore --cancel`: gives up the files that a restore has not fetched yet.
//!
//! The other stages of the restore go on. Otherwise a k3s server would find no cluster, and create an empty one.

use std::fs;
use std::io::ErrorKind;
use std::path::Path;

use super::lock::Lock;
use super::placement;
use base::logging::reason;
use node::state::node_restore::{self, FILE};
use node::{Host, Paths};
use upkeep::backup::node_restore::{Intent, Item, Stage};

/// Cancels as much of the restore as is safe, and returns the report for the owner.
pub(crate) fn cancel(host: &Host) -> base::Result<String> {
    let paths = &host.paths;
    let runs_k3s = host.config_or_warn().is_none_or(|config| config.is_k3s_enabled());
    let has_adopted_settings = !node_restore::pending_path(paths).exists();
    let has_missing_files = |intent: &Intent| intent.items.iter().any(Item::is_missing);

    match FILE.read(paths) {
        Ok(None | Some(Intent { stage: Stage::Done, .. })) => Err("none is under way".into()),
        Ok(Some(intent)) if has_missing_files(&intent) && (has_adopted_settings || runs_k3s) => give_up_files(paths),
        Ok(Some(intent)) if runs_k3s => {
            Ok(format!("no file is missing, so the restore goes on: {}\n", refusal_advice(paths, &intent.name)))
        }
        Err(error) if runs_k3s && !k3s::has_joined(paths) => {
            Err(format!("{}: {}; {}", FILE.path(paths).display(), reason(&error), refusal_advice(paths, "NAME")).into())
        }
        _ => cancel_all(paths),
    }
}

/// Explains why the restore of the node `name` cannot be cancelled, and what the owner can do instead.
fn refusal_advice(paths: &Paths, name: &str) -> String {
    format!(
        "without it k3s could found an empty cluster; another 'node-agent restore {name}' replaces it, and to start k3s \
         all the same, remove {}",
        FILE.path(paths).display()
    )
}

fn give_up_files(paths: &Paths) -> base::Result<String> {
    let _lock = Lock::take_from_restore(paths)?;
    let mut intent = node_restore::unfinished(paths).ok_or("it has just ended")?;

    let fetched = |item: &Item| placement::fetched(&paths.resolve(Path::new(&item.target)), &item.snapshot);
    let mut downloads = Vec::from_iter(intent.items.iter().filter(|item| item.is_missing()).map(fetched));
    downloads.retain(|path| placement::has_any_file(path).unwrap_or(true));
    let names = intent.give_up_files();

    let mut written = FILE.write(paths, &intent);
    let mut fate = "stay in";
    if written.as_ref().is_err_and(|error| error.kind() == ErrorKind::StorageFull) {
        for path in &downloads {
            placement::clear_stage_or_warn(path);
        }
        fate = "have filled the disk, and are removed from";
        written = FILE.write(paths, &intent);
    }
    written.map_err(|error| format!("{}: {}", FILE.path(paths).display(), reason(&error)))?;

    let mut report = String::new();
    for name in &names {
        report += &format!("gives up {name}; 'node-agent restore --volume' can bring it later\n");
    }
    for path in &downloads {
        report += &format!("the files so far {fate} {}\n", path.display());
    }
    Ok(report + "what is restored stays, and the rest of the restore goes on\n")
}

/// Cancels the whole restore.
fn cancel_all(paths: &Paths) -> base::Result<String> {
    let _lock = Lock::take_from_restore(paths)?;

    // A node that has already adopted its predecessor's settings continues that node's backups. So its intent is marked
    // as done instead of being removed.
    let ended = match node_restore::unfinished(paths) {
        Some(intent) if !node_restore::pending_path(paths).exists() => {
            FILE.write(paths, &Intent { stage: Stage::Done, obstacle: None, ..intent })
        }
        _ => fs::remove_file(FILE.path(paths)),
    };
    ended.map_err(|error| format!("{}: {}", FILE.path(paths).display(), reason(&error)))?;
    Ok("the restore is cancelled; what it has restored stays\n".to_owned())
}
