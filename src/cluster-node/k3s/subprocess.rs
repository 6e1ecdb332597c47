//! Runs subcommands of k3s and other tools in the environment that k3s needs.

use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use k3s_policy::environment;
use k3s_policy::version::Version;
pub use node::run::{Output, output};

/// Timeout for commands that only print information, such as `--version`.
const INFO_TIMEOUT: Duration = Duration::from_secs(10);

/// The version of this k3s; `None` if it prints none.
pub(super) fn version(binary: &Path) -> Option<Version> {
    Version::parse(&stdout_of(binary, &["--version"]))
}

/// What this program prints for these arguments; empty if it fails.
pub fn stdout_of(binary: &Path, arguments: &[&str]) -> String {
    let mut command = Command::new(binary);
    command.args(arguments);
    prepare_environment(&mut command);
    match output(&mut command, "", Instant::now() + INFO_TIMEOUT) {
        Ok(Some(result)) if result.status.success() => result.out,
        _ => String::new(),
    }
}

/// Prepares the environment for k3s: sets PATH and HOME, and removes variables that k3s would misinterpret.
pub(super) fn prepare_environment(command: &mut Command) {
    command.env("PATH", environment::path(&std::env::var("PATH").unwrap_or_default()));
    if std::env::var_os("HOME").is_none_or(|home| home.is_empty() || home == "/") {
        command.env("HOME", "/root");
    }
    for (name, _) in std::env::vars_os() {
        if name.to_str().is_some_and(environment::is_withheld) {
            command.env_remove(name);
        }
    }
}
