//! Runs k3s during a restore: without kubelet, and with its API on the loopback interface, so that no other node joins.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Write};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::thread::{JoinHandle, sleep, spawn};
use std::time::{Duration, Instant};

use log::info;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::data::staged_snapshot;
use crate::kubernetes::{Api, deadline};
use crate::plan::Plan;
use crate::{stale_nodes, subprocess, token};
use base::bail;
use base::logging::reason;
use base::text::printable;
use k3s_policy::drain::requests;
use k3s_policy::restore::Source;
use node::{Paths, run};

/// Timeout for one `k3s server --cluster-reset`, which hangs at some errors.
const RESET_TIMEOUT: Duration = Duration::from_secs(600);
/// How long the API may take to start, and k3s to stop.
const API_TIMEOUT: Duration = Duration::from_secs(240);
const STOP_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Length limit of the line of k3s's log that is stored as the cause of a failure.
const MAX_CAUSE_CHARS: usize = 400;

pub(super) struct PrivateK3s<'a> {
    pub paths: &'a Paths,
    pub plan: &'a Plan,
    pub binary: &'a Path,
    /// The lock of the restore. k3s inherits it, and the file contains the pid of k3s while that runs.
    pub lock: &'a File,
}

struct Running {
    child: Child,
    last_line: JoinHandle<String>,
}

impl PrivateK3s<'_> {
    /// Runs `k3s server --cluster-reset`. The error has the last line of its log.
    pub fn reset(&self, source: Source) -> base::Result<()> {
        let mut command = self.command(&["--cluster-reset"])?;
        // With S3, k3s would take the path for the name of an object.
        command.arg("--etcd-s3=false");
        if source == Source::Snapshot {
            command.arg("--cluster-reset-restore-path").arg(staged_snapshot(self.paths));
        }

        let running = self.start(command)?;
        match self.finish(running, RESET_TIMEOUT)? {
            (Some(status), _) if status.success() => Ok(()),
            (Some(status), line) => bail!("k3s ended with {status}: {line}"),
            (None, line) => bail!("k3s did not finish in {} s: {line}", RESET_TIMEOUT.as_secs()),
        }
    }

    /// Runs only the restored API, until its Nodes have the present addresses. A k3s with its agent would shut down if
    /// its Node had a stale address.
    pub fn correct_nodes(&self) -> base::Result<()> {
        info!("starting the restored API alone, to check the addresses of its Nodes");
        let mut running = self.start(self.command(&[])?)?;

        let until = Instant::now() + API_TIMEOUT;
        let mut result = self.try_corrections();
        let mut is_alive = true;
        while result.is_err() && is_alive && Instant::now() < until {
            sleep(POLL_INTERVAL);
            result = self.try_corrections();
            is_alive = matches!(running.child.try_wait(), Ok(None));
        }

        // The child has not been reaped, so its pid cannot have been reused.
        if is_alive && let Ok(pid) = i32::try_from(running.child.id()) {
            let _: nix::Result<()> = kill(Pid::from_raw(pid), Signal::SIGTERM);
        }
        let (_, line) = self.finish(running, STOP_TIMEOUT)?;
        if result.is_err() && !is_alive {
            bail!("k3s has ended: {line}");
        }
        result
    }

    fn try_corrections(&self) -> base::Result<()> {
        let api = Api::of_admin(self.paths, &self.plan.config)?.ok_or("k3s has written no kubeconfig")?;
        let nodes = api.list(&requests::nodes(), deadline())?;
        for chore in stale_nodes::corrections(self.paths, &self.plan.config, &api.node, &nodes)? {
            api.send(&chore.request, deadline())?;
            info!("{}", printable(&chore.text));
        }
        Ok(())
    }

    fn command(&self, options: &[&str]) -> base::Result<Command> {
        let mut command = Command::new(self.binary);
        command.arg("server").args(options).args(["--disable-agent", "--bind-address=127.0.0.1"]);
        subprocess::prepare_environment(command.envs(self.plan.proxy_variables(self.paths)));

        // On a new disk a current k3s refuses a restore whose token is only in `token-file`.
        let token = token::required_token(self.paths, &self.plan.config)?;
        command.env("K3S_TOKEN", token.as_str()).env_remove("NOTIFY_SOCKET");
        Ok(command)
    }

    fn start(&self, mut command: Command) -> base::Result<Running> {
        let lock = self.lock.try_clone().map_err(|error| self.unable(&error))?;
        let mut child = command.stdin(lock).stderr(Stdio::piped()).spawn().map_err(|error| self.unable(&error))?;
        // Without the pid, the next start waits for an interrupted k3s to exit, and does not kill it.
        drop(self.lock.write_all_at(child.id().to_string().as_bytes(), 0));

        let log = child.stderr.take();
        Ok(Running { child, last_line: spawn(move || log.map(copy_log).unwrap_or_default()) })
    }

    /// Waits for k3s to exit, and returns its exit status and the last line of its log. The status is `None` if k3s had
    /// to be killed.
    fn finish(&self, running: Running, timeout: Duration) -> base::Result<(Option<ExitStatus>, String)> {
        let Running { mut child, last_line } = running;
        let status = self.wait_or_kill(&mut child, timeout).map_err(|error| self.unable(&error))?;
        Ok((status, last_line.join().unwrap_or_default()))
    }

    /// Reaps `child`. Returns `None` if it was still running after `timeout`, and was killed.
    fn wait_or_kill(&self, child: &mut Child, timeout: Duration) -> io::Result<Option<ExitStatus>> {
        run::wait(child, Instant::now() + timeout)?;
        // Removes the pid from the lock file. If that fails, the next holder of the lock empties the file.
        drop(self.lock.set_len(0));

        let status = child.try_wait()?;
        child.kill()?;
        child.wait()?;
        Ok(status)
    }

    fn unable(&self, error: &io::Error) -> base::Error {
        format!("unable to run {}: {}", self.binary.display(), reason(error)).into()
    }
}

/// Copies the log of k3s to the log of the unit, and returns its last line. After a panic it returns the line
/// `panic: …` instead, since the lines after that are a stack trace.
fn copy_log(log: impl io::Read) -> String {
    let mut last = Vec::<u8>::new();
    for line in BufReader::new(log).split(b'\n').map_while(Result::ok).filter(|line| !line.is_empty()) {
        // A failure of the log cannot be logged, and the pipe must still be read to its end.
        drop(io::stderr().write_all(&[&line[..], b"\n"].concat()));
        if !last.starts_with(b"panic: ") {
            last = line;
        }
    }
    printable(&String::from_utf8_lossy(&last)).chars().take(MAX_CAUSE_CHARS).collect()
}
