//! Runs subcommands of k3s and other tools, each with a timeout.

use std::io::{self, Read};
use std::path::Path;
use std::process::{Command, ExitStatus, Stdio};
use std::thread::{sleep, spawn};
use std::time::{Duration, Instant};

use k3s_policy::environment;
use k3s_policy::version::Version;

const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Timeout for commands that only print information, such as `--version`.
const INFO_TIMEOUT: Duration = Duration::from_secs(10);

/// The result of a command.
pub struct Output {
    /// Its exit status.
    pub status: ExitStatus,
    /// Its standard output.
    pub out: String,
    /// Its standard error.
    pub err: String,
}

/// Runs the command, with `input` as its standard input. Kills it at the time `until`, and then returns `None`.
pub fn output(command: &mut Command, input: &str, until: Instant) -> io::Result<Option<Output>> {
    command.stdin(if input.is_empty() { Stdio::null() } else { Stdio::piped() });
    let mut child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
    let mut out = child.stdout.take();
    let mut err = child.stderr.take();
    let stdin = child.stdin.take();
    // Read both pipes in threads: the child would block on a full pipe.
    let stdout_reader = spawn(move || text(out.as_mut()));
    let stderr_reader = spawn(move || text(err.as_mut()));
    if let Some(mut pipe) = stdin {
        let input = input.to_owned();
        // Ignore write errors: a command that does not read its input reports its own error.
        spawn(move || drop(io::Write::write_all(&mut pipe, input.as_bytes())));
    }
    loop {
        match child.try_wait()? {
            Some(status) => {
                let out = stdout_reader.join().unwrap_or_default();
                let err = stderr_reader.join().unwrap_or_default();
                return Ok(Some(Output { status, out, err }));
            }
            None if Instant::now() < until => sleep(POLL_INTERVAL),
            None => {
                drop(child.kill().and_then(|()| child.wait()));
                return Ok(None);
            }
        }
    }
}

/// The version of this k3s; `None` if it prints none.
pub(super) fn version(binary: &Path) -> Option<Version> {
    Version::parse(&stdout_of(binary, &["--version"]))
}

/// What this program prints for these arguments; empty if it fails.
pub fn stdout_of(binary: &Path, arguments: &[&str]) -> String {
    let mut command = Command::new(binary);
    command.args(arguments);
    prepare_environment(&mut command);
    let output = output(&mut command, "", Instant::now() + INFO_TIMEOUT).ok().flatten();
    output.filter(|output| output.status.success()).map(|output| output.out).unwrap_or_default()
}

/// Reads until the end of the pipe.
fn text(from: Option<&mut impl Read>) -> String {
    let mut bytes = Vec::new();
    // After an error, keeps the text that was read before it.
    from.map(|from| from.read_to_end(&mut bytes));
    String::from_utf8_lossy(&bytes).into_owned()
}

/// Prepares the environment for k3s: sets PATH and HOME, and removes variables that k3s would misinterpret.
pub(super) fn prepare_environment(command: &mut Command) {
    command.env("PATH", environment::path(&std::env::var("PATH").unwrap_or_default()));
    if std::env::var_os("HOME").is_none_or(|home| home.is_empty() || home == "/") {
        command.env("HOME", "/root");
    }
    // kubectl talks only to nodes, and a proxy for image pulls must not get its credentials.
    if command.get_args().next().is_some_and(|word| word == "kubectl") {
        command.env("NO_PROXY", "*");
    }
    for (name, _) in std::env::vars_os() {
        if name.to_str().is_some_and(environment::is_withheld) {
            command.env_remove(name);
        }
    }
}
