//! What a translation needs to know of the container: its environment, its users and its files.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use base::text::pattern::{is_pattern, matches_pattern};
use units::unit::account;
use units::unit::table::attributes::DEFAULT_PATH;

/// The state in which the container was started. A later translation, as for a reload, uses this state too, and not the
/// state of the process that asks for it.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Context {
    /// The environment.
    pub variables: BTreeMap<String, String>,
    pub directory: String,
    pub host_name: String,
    /// The uid.
    pub user: u32,
    /// Settings of `[supervisord]` from the command line, which override those of the file.
    pub options: Vec<(String, String)>,
    /// Whether supervisord goes into the background, unless `nodaemon` is set.
    pub may_detach: bool,
    /// The units that run already, by the full names of their programs. These programs keep their units.
    #[serde(skip)]
    pub units: BTreeMap<String, String>,
    /// The jobs that exist already: the crontab, the line and the name of each. An unchanged line keeps its name.
    #[serde(skip)]
    pub jobs: Vec<(String, String, String)>,
    /// The processes of a Procfile that run; empty for all.
    #[serde(default)]
    pub only: Vec<String>,
    /// `None` for a table that has to work without `initctl run`, and so has no log files of its own.
    pub helper: Option<Helper>,
}

/// The paths that the units need to run `initctl`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Helper {
    /// The program `initctl`.
    pub initctl: String,
    /// A private directory for the table and the FIFOs.
    pub directory: String,
}

/// A [`Context`], and access to the files.
pub struct Host<'a> {
    /// The state at the start.
    pub context: &'a Context,
    /// Reads a text file. The error has its path and the cause.
    pub read: &'a dyn Fn(&str) -> base::Result<String>,
    /// The names in a directory; `None` if the path is no readable directory.
    pub list: &'a dyn Fn(&str) -> Option<Vec<String>>,
    /// Whether a path exists.
    pub exists: &'a dyn Fn(&str) -> bool,
    /// Whether a path leads to a FIFO, a device or a descriptor of the process that opens it.
    pub is_stream: &'a dyn Fn(&str) -> bool,
    /// A path with its links resolved; `None` if it does not exist.
    pub resolve: &'a dyn Fn(&str) -> Option<String>,
}

/// A line of `/etc/passwd`.
pub(crate) struct User {
    pub uid: u32,
    pub gid: u32,
    pub home: String,
}

impl Host<'_> {
    /// Finds a user by name or uid.
    pub(crate) fn user(&self, name: &str) -> Option<User> {
        let text = (self.read)("/etc/passwd").unwrap_or_default() + "\nroot:x:0:0::/root:\n";
        let name = match name.parse() {
            Ok(uid) => account::name(text.as_bytes(), uid)?,
            Err(_) => name.as_bytes(),
        };
        let found = account::user(text.as_bytes(), name)?;
        Some(User { uid: found.user, gid: found.group, home: String::from_utf8_lossy(found.home).into_owned() })
    }

    /// The path of the program `name` in `PATH`.
    pub fn program(&self, name: &str) -> Option<String> {
        let path = self.context.variables.get("PATH").map(String::as_str);
        candidates(name, path, &self.context.directory).into_iter().find(|path| (self.exists)(path))
    }

    /// The existing paths that match an absolute pattern, sorted. A wildcard does not match a leading dot.
    pub fn glob(&self, pattern: &str) -> Vec<String> {
        let mut paths = vec!["/".to_owned()];
        for part in pattern.split('/').filter(|part| !part.is_empty()) {
            let mut below = Vec::new();
            for path in &paths {
                let names =
                    if is_pattern(part) { (self.list)(path).unwrap_or_default() } else { vec![part.to_owned()] };
                let fits =
                    |name: &&String| matches_pattern(part, name) && name.starts_with('.') == part.starts_with('.');
                below.extend(names.iter().filter(fits).map(|name| join(path, name)));
            }
            paths = below;
        }

        let existing: BTreeSet<String> = paths.into_iter().filter(|path| (self.exists)(path)).collect();
        existing.into_iter().collect()
    }
}

/// The files that the program `name` may be, for a process in `directory` with this value of `PATH`.
pub fn candidates(name: &str, path: Option<&str>, directory: &str) -> Vec<String> {
    let path = if name.contains('/') { "." } else { path.unwrap_or(DEFAULT_PATH) };
    path.split(':').map(|entry| join(&join(directory, entry), name)).collect()
}

/// Resolves `path` from `directory`.
pub fn join(directory: &str, path: &str) -> String {
    match path {
        "." => directory.to_owned(),
        _ if path.starts_with('/') => path.to_owned(),
        _ => format!("{}/{}", directory.trim_end_matches('/'), path.trim_start_matches("./")),
    }
}

/// The directory of an absolute path.
pub fn parent(path: &str) -> &str {
    path.rsplit_once('/').map(|(parent, _)| parent).filter(|parent| !parent.is_empty()).unwrap_or("/")
}

/// The last part of a path.
pub(crate) fn file_name(path: &str) -> &str {
    path.rsplit('/').next().unwrap_or(path)
}
