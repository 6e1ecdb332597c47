//! dbclient, through which restic reaches a server of SFTP, and the server's host key.

use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, Instant};

use log::warn;

use super::error::Error;
use config::backup::Destination;
use node::run;

const TIMEOUT: Duration = Duration::from_secs(30);
const OTHER_HOST_KEY: &str = "host key mismatch";
const REFUSED_KEY: &str = "No auth methods could be used";

pub(super) struct SshClient<'a> {
    login: &'a str,
    port: u16,
    /// The directory with this node's key, and with `.ssh`.
    home: PathBuf,
}

impl<'a> SshClient<'a> {
    /// `None` for another kind of destination.
    pub(super) fn of(destination: &'a Destination, home: PathBuf) -> Option<SshClient<'a>> {
        let Destination::Sftp { login, port, .. } = destination else { return None };
        Some(SshClient { login, port: *port, home })
    }

    /// -K ends a stalled connection.
    fn arguments(&self) -> [String; 9] {
        let key = self.home.join("ssh-key");
        let port = self.port.to_string();
        ["-K", "30", "-i", &key.to_string_lossy(), "-p", &port, self.login, "-s", "sftp"].map(str::to_owned)
    }

    /// The value of restic's option `sftp.command`. -y accepts a new host key, and refuses a changed one.
    pub(super) fn command_line(&self) -> String {
        format!("dbclient -y '{}'", self.arguments().join("' '"))
    }

    fn known_hosts(&self) -> PathBuf {
        self.home.join(".ssh/known_hosts")
    }

    fn knows_the_host(&self) -> bool {
        let host = self.login.rsplit('@').next();
        let known = fs::read_to_string(self.known_hosts()).unwrap_or_default();
        known.lines().any(|line| line.split(' ').next() == host)
    }

    /// Connects once, and returns the client's stderr.
    fn connect(&self, mut command: Command, input: &str) -> String {
        command.args(self.arguments()).env("HOME", &self.home);
        let output = run::output(&mut command, input, Instant::now() + TIMEOUT);
        output.ok().flatten().map(|output| output.err).unwrap_or_default()
    }

    /// Why no session begins, if a key is the cause. restic often exits before it has passed that message on.
    pub(super) fn key_error(&self) -> Option<Error> {
        let mut command = Command::new("dbclient");
        command.arg("-y");
        let said = self.connect(command, "");
        if said.contains(OTHER_HOST_KEY) {
            return Some(Error::OtherHostKey(self.known_hosts()));
        }
        said.contains(REFUSED_KEY).then_some(Error::RefusedKey)
    }

    /// The dbclient of Debian 12 stores no key that -y has accepted, and so would accept any server. It stores one that
    /// is confirmed, and without a terminal it reads the answer from stdin.
    pub(super) fn store_host_key(&self) {
        if self.knows_the_host() {
            return;
        }

        let mut command = Command::new("setsid");
        command.args(["--wait", "dbclient"]);
        self.connect(command, "y\n");
        if !self.knows_the_host() {
            warn!("unable to store the SSH host key of backup.to in {}; trying again", self.known_hosts().display());
        }
    }
}
