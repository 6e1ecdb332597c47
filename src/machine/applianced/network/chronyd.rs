//! Runs chronyd, and reads its state. [`appliance::time::chrony`] makes the decisions.

use std::process::{Child, Command, Stdio};
use std::{fs, io};

use log::warn;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use appliance::time::chrony::{Answer, Attempts, configuration};
use base::logging::reason;
use node::clock;

const CONFIGURATION: &str = "/run/chrony.conf";
const SOCKET: &str = "/run/chrony/chronyd.sock";

/// chronyd with a fixed list of servers. It does not run if the list is empty.
pub(super) struct Chronyd {
    pub(super) servers: Vec<String>,
    pub(super) attempts: Attempts,
    process: Option<Process>,
}

struct Process(Child);

impl Drop for Process {
    /// Stops chronyd with SIGTERM. After SIGKILL, the clock would keep running at the speed of an unfinished
    /// correction.
    fn drop(&mut self) {
        kill(Pid::from_raw(self.0.id().cast_signed()), Signal::SIGTERM).unwrap_or_default();
        drop(self.0.wait());
    }
}

impl Chronyd {
    /// chronyd starts at the first call of [`Chronyd::poll`].
    pub(super) fn new(servers: Vec<String>) -> Chronyd {
        Chronyd { servers, attempts: Attempts::default(), process: None }
    }

    /// Updates the progress, and starts chronyd if that is due. A chronyd that has exited counts as one without answers.
    pub(super) fn poll(&mut self) {
        let answers = if self.process.is_some() { answers().unwrap_or_default() } else { Vec::new() };
        if self.servers.is_empty() {
            return;
        }
        let is_start_due = self.attempts.observe(&answers, clock::uptime());
        if !is_start_due {
            return;
        }

        // Dropping the old process stops it.
        self.process = None;
        match start(&self.servers) {
            Ok(process) => self.process = Some(process),
            Err(error) => warn!("unable to run chronyd: {}; trying again", reason(&error)),
        }
    }
}

fn answers() -> io::Result<Vec<Answer>> {
    let table = Command::new("/usr/bin/chronyc").args(["-c", "-h", SOCKET, "sources"]).output()?.stdout;
    Ok(String::from_utf8_lossy(&table).lines().filter_map(Answer::parse).collect())
}

fn start(servers: &[String]) -> io::Result<Process> {
    fs::write(CONFIGURATION, configuration(servers))?;
    // chronyd stays in the foreground, logs only warnings, and filters its system calls as it does in Debian.
    let arguments = ["-d", "-L", "1", "-F", "1", "-u", "_chrony", "-f", CONFIGURATION];
    Command::new("/usr/bin/chronyd").args(arguments).stdin(Stdio::null()).spawn().map(Process)
}
