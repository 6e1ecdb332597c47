//! Runs a program with a timeout.

use std::io::{self, Read};
use std::path::PathBuf;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::thread::{sleep, spawn};
use std::time::{Duration, Instant};

const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The result of a command.
pub struct Output {
    pub status: ExitStatus,
    pub out: String,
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

    let Some(status) = wait(&mut child, until)? else {
        drop(child.kill().and_then(|()| child.wait()));
        return Ok(None);
    };
    let out = stdout_reader.join().unwrap_or_default();
    let err = stderr_reader.join().unwrap_or_default();
    Ok(Some(Output { status, out, err }))
}

/// Waits for the child to exit. Returns `None` if it still runs at the time `until`, and does not kill it.
pub fn wait(child: &mut Child, until: Instant) -> io::Result<Option<ExitStatus>> {
    loop {
        match child.try_wait()? {
            None if Instant::now() < until => sleep(POLL_INTERVAL),
            status => return Ok(status),
        }
    }
}

/// Reads until the end of the pipe.
fn text(from: Option<&mut impl Read>) -> String {
    let mut bytes = Vec::new();
    if let Some(from) = from {
        // After an error, keeps the text that was read before it.
        drop(from.read_to_end(&mut bytes));
    }
    String::from_utf8_lossy_owned(bytes)
}

/// The path of k3s; `None` if it is not in PATH.
pub fn k3s_program() -> Option<PathBuf> {
    let path = k3s_policy::environment::path(&std::env::var("PATH").unwrap_or_default());
    let is_executable =
        |file: &PathBuf| file.is_file() && nix::unistd::access(file, nix::unistd::AccessFlags::X_OK).is_ok();
    path.split(':').map(|directory| PathBuf::from(directory).join("k3s")).find(is_executable)
}
