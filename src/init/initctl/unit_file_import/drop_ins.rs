//! Finds the drop-ins of a unit file, as in systemd.unit(5).

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::{fs, io};

use crate::readers::table_files::read_node_files;
use base::logging::reason;
use sys::file::safe_directory::protects_names;

/// The directories in which systemd looks for unit files, the one that overrides the others first.
const UNIT_PATH: [&str; 5] = [
    "/etc/systemd/system",
    "/run/systemd/system",
    "/usr/local/lib/systemd/system",
    "/usr/lib/systemd/system",
    "/lib/systemd/system",
];

/// Drop-ins by their file names, which decide the order. Each is a path and a text, or the reason why it is unreadable.
pub type DropIns = BTreeMap<OsString, base::Result<(String, String)>>;

/// Reads the drop-ins beside the unit file `path`. If that is installed, also reads those in systemd's other directories.
pub fn read(path: &str) -> DropIns {
    let path = Path::new(path);
    let parent = path.parent().unwrap_or(path);
    let real = fs::canonicalize(Path::new(".").join(parent)).unwrap_or_default();
    let installed = UNIT_PATH.map(Path::new);
    // An image may have given `/run` to the user of its service, which could then add drop-ins there.
    let is_safe = |directory: &&Path| !directory.starts_with("/run") || directory.ancestors().all(protects_names);
    let safe: Vec<&Path> = installed.into_iter().filter(is_safe).collect();
    let parents = if installed.contains(&real.as_path()) { &safe[..] } else { &[parent] };

    let mut found = DropIns::new();
    for directory in directories(parents, &path.file_name().unwrap_or_default().to_string_lossy()) {
        let entries = match fs::read_dir(&directory) {
            Ok(entries) => entries,
            Err(cause) if [io::ErrorKind::NotFound, io::ErrorKind::NotADirectory].contains(&cause.kind()) => continue,
            Err(cause) => {
                found.insert(
                    directory.clone().into(),
                    Err(format!("{}: {}", directory.display(), reason(&cause)).into()),
                );
                continue;
            }
        };

        for entry in entries.flatten() {
            let name = entry.file_name();
            if name.as_encoded_bytes().ends_with(b".conf") && !name.as_encoded_bytes().starts_with(b".") {
                found.entry(name).or_insert_with(|| read_one(entry.path()));
            }
        }
    }

    found
}

fn read_one(path: PathBuf) -> base::Result<(String, String)> {
    // A symlink to /dev/null masks the drop-ins of its name.
    if fs::canonicalize(&path).is_ok_and(|real| real == Path::new("/dev/null")) {
        return Ok((path.display().to_string(), String::new()));
    }
    Ok(read_node_files(&[path])?.pop().unwrap_or_default())
}

/// The directories with drop-ins for the unit `name`. Of two drop-ins with one name, the one in the earlier directory
/// counts.
fn directories(parents: &[&Path], name: &str) -> Vec<PathBuf> {
    let Some((stem, kind)) = name.rsplit_once('.') else { return Vec::new() };
    let prefix = stem.split('@').next().unwrap_or(stem);
    let mut stems = vec![stem.to_owned()];
    if stem.contains('@') {
        stems.push(format!("{prefix}@"));
    }
    // `a-b-c` also gets the drop-ins of `a-b-` and of `a-`.
    let families = prefix.rmatch_indices('-').filter_map(|(at, _)| prefix.get(..=at));
    stems.extend(families.map(str::to_owned));

    let mut found = Vec::new();
    for parent in parents {
        for stem in &stems {
            found.push(parent.join(format!("{stem}.{kind}.d")));
        }
    }
    for parent in parents {
        found.push(parent.join(format!("{kind}.d")));
    }
    found
}
