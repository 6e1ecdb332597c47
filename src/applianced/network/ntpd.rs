//! Runs openntpd. It steps the clock only at its start, so it is restarted until a server has answered.

use std::future::pending;
use std::process::{Child, Command, Stdio};
use std::time::Duration;
use std::{fs, io};

use log::{info, warn};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tokio::io::{AsyncBufReadExt, BufReader, Split};
use tokio::net::unix::pipe::Receiver;
use tokio::time::{Instant, sleep_until};

use appliance::time::NtpdLine;
use base::logging::reason;

const CONFIGURATION: &str = "/run/ntpd.conf";
/// The directories that openntpd needs, and does not create.
const DIRECTORIES: [&str; 3] = ["/run/openntpd", "/var/lib/openntpd/db", "/var/lib/openntpd/run"];
/// The delay before openntpd is started again.
const RESTART_DELAY: Duration = Duration::from_secs(30);

/// What openntpd has achieved with its present servers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Progress {
    /// It has no servers, or waits for their first answer.
    Starting,
    /// Its last attempt has got no answer.
    Silent,
    /// It has set the clock, and keeps it right.
    Synchronized,
}

/// openntpd with a fixed list of servers. It does not run if the list is empty.
pub(super) struct Ntpd {
    pub(super) servers: Vec<String>,
    pub(super) progress: Progress,
    process: Option<Process>,
    next_start: Instant,
}

struct Process {
    child: Child,
    lines: Split<BufReader<Receiver>>,
}

impl Drop for Process {
    /// After SIGTERM openntpd waits for its children. The next one would not start while they hold the control socket.
    fn drop(&mut self) {
        kill(Pid::from_raw(self.child.id().cast_signed()), Signal::SIGTERM).unwrap_or_default();
        drop(self.child.wait());
    }
}

impl Ntpd {
    /// openntpd starts at the first call of [`Ntpd::advance`].
    pub(super) fn new(servers: Vec<String>) -> Ntpd {
        Ntpd { servers, progress: Progress::Starting, process: None, next_start: Instant::now() }
    }

    /// Begins another attempt at once, unless the clock is set.
    pub(super) fn retry_now(&mut self) {
        if self.progress != Progress::Synchronized {
            (self.process, self.next_start) = (None, Instant::now());
        }
    }

    /// Runs openntpd until [`Ntpd::progress`] changes. Cancel-safe.
    pub(super) async fn advance(&mut self) {
        let before = self.progress;
        while self.progress == before {
            let Some(process) = &mut self.process else {
                if self.servers.is_empty() {
                    return pending().await;
                }
                sleep_until(self.next_start).await;
                match start(&self.servers) {
                    Ok(process) => self.process = Some(process),
                    Err(error) => {
                        warn!("unable to run openntpd: {}; trying again", reason(&error));
                        self.give_up();
                    }
                }
                continue;
            };
            let Ok(Some(line)) = process.lines.next_segment().await else {
                self.give_up();
                continue;
            };
            let line = String::from_utf8_lossy(&line);
            match NtpdLine::parse(&line) {
                NtpdLine::GaveUp => self.give_up(),
                NtpdLine::ClockSet => {
                    info!("{line}");
                    self.progress = Progress::Synchronized;
                }
                // Each further attempt would log the same lines.
                NtpdLine::Other if self.progress != Progress::Silent => info!("{line}"),
                NtpdLine::Other | NtpdLine::Query => {}
            }
        }
    }

    fn give_up(&mut self) {
        (self.process, self.progress, self.next_start) = (None, Progress::Silent, Instant::now() + RESTART_DELAY);
    }
}

fn start(servers: &[String]) -> io::Result<Process> {
    DIRECTORIES.iter().try_for_each(fs::create_dir_all)?;
    fs::write(CONFIGURATION, servers.iter().map(|server| format!("servers {server}\n")).collect::<String>())?;
    let (reader, writer) = io::pipe()?;
    let lines = BufReader::new(Receiver::from_owned_fd(reader.into())?).split(b'\n');
    let mut command = Command::new("/usr/bin/openntpd");
    command.args(["-d", "-s", "-f", CONFIGURATION]).stdin(Stdio::null()).stdout(writer.try_clone()?).stderr(writer);
    Ok(Process { child: command.spawn()?, lines })
}
