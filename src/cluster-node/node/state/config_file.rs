//! Reads the applied node.yaml, and words its errors for this kind of node.
//!
//! A command, or an iteration of a loop, gets the configuration from its [`crate::Host`].

use std::io::{self, Write};
use std::sync::{Mutex, PoisonError};

use env_logger::Target;

use super::{advertised_name, config_store, k3s_ranges};
use crate::{Failure, Paths, failure};
use config::environment::Change;
use config::{Config, Mistake, NodeYaml, Part, Platform};
use findings::advice::Supervisor;

/// Reads and parses `/etc/cluster-os/node.yaml`; `None` if it does not exist.
pub fn read(paths: &Paths) -> Result<Option<NodeYaml>, Failure> {
    let path = paths.node_yaml();
    let bytes = config_store::read(paths)
        .map_err(|error| failure::unreadable(&path, &error, "correct it and start the node again"))?;
    Ok(bytes.map(|bytes| NodeYaml::parse(&bytes)))
}

/// Like [`read`], for a caller that continues without the file. See [`or_warn`].
pub fn read_or_warn(paths: &Paths) -> Option<NodeYaml> {
    or_warn(read(paths)).flatten()
}

/// The error for mistakes in the node's own file.
pub fn unusable(paths: &Paths, mistakes: &[Mistake]) -> Failure {
    Failure::configuration(paths.platform().unusable(&paths.node_yaml(), mistakes))
}

/// The target of the log: stderr, with advice in the words for this host.
pub fn log_target() -> Target {
    let paths = Paths::new("/".into());
    let reword: fn(&str) -> String = match (paths.platform(), paths.supervisor()) {
        (Platform::Machine, _) => |line| Platform::Machine.advice(line),
        // The names of variables are not reworded, because the owner sets them when typing `node-agent init`.
        (Platform::Container, Supervisor::Systemd) => |line| Supervisor::Systemd.advice(line),
        (Platform::Container, Supervisor::Init) => return Target::Stderr,
    };
    Target::Pipe(Box::new(RewordedLog(reword)))
}

/// Stderr, with each line reworded. The logger writes a line at once, so no word is split.
struct RewordedLog(fn(&str) -> String);

impl Write for RewordedLog {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let RewordedLog(reword) = *self;
        let reworded = reword(&String::from_utf8_lossy(line));
        io::stderr().write_all(reworded.as_bytes())?;
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Loads the configuration: node.yaml if it exists, overridden by the environment.
pub fn load(paths: &Paths) -> Result<Config, Failure> {
    let file = read(paths)?.unwrap_or_default();
    let (file, _) = effective(paths, file)?;
    Ok(file.config)
}

/// Applies the environment to `file`, and also returns what that changed. Fails if the node cannot run with the result.
pub fn effective(paths: &Paths, mut file: NodeYaml) -> Result<(NodeYaml, Vec<Change>), Failure> {
    let changes = file.apply_environment(|variable| std::env::var(variable).ok()).map_err(|mistakes| {
        Failure::configuration(format!(
            "unable to use the environment: {}; correct it and start the node again",
            mistakes.join("; ")
        ))
    })?;
    advertised_name::recall(paths, &mut file.config);
    k3s_ranges::recall(paths, &mut file.config);
    match file.mistakes_in(Part::Node).as_slice() {
        [] => Ok((file, changes)),
        mistakes => Err(unusable(paths, mistakes)),
    }
}

/// For a caller that continues without the configuration: logs the error, unless this process has just logged the same.
pub fn or_warn<T>(loaded: Result<T, Failure>) -> Option<T> {
    match loaded {
        Ok(value) => Some(value),
        Err(failure) => {
            warn_unless_repeated(failure);
            None
        }
    }
}

fn warn_unless_repeated(failure: Failure) {
    static LOGGED: Mutex<String> = Mutex::new(String::new());

    let mut logged = LOGGED.lock().unwrap_or_else(PoisonError::into_inner);
    if *logged != failure.text {
        log::warn!("{}", failure.text);
        *logged = failure.text;
    }
}
