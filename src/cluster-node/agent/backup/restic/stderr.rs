//! Interprets restic's stderr. restic has no codes for its errors, and passes on the texts of HTTP, of SFTP and of the
//! kernel, so they are recognised by phrases.

use std::collections::{BTreeSet, VecDeque};
use std::time::{Duration, Instant};

use serde::Deserialize;

use super::error::Error;

/// The exit codes of restic 0.17 and later.
const EXIT_INCOMPLETE: i32 = 3;
const EXIT_NO_REPOSITORY: i32 = 10;
const EXIT_LOCKED: i32 = 11;
const EXIT_WRONG_PASSWORD: i32 = 12;

const FULL_SERVER: &[&str] = &["507 Insufficient Storage"];
const REFUSED_LOGIN: &[&str] = &["401 Unauthorized"];
const FULL_DISK: &[&str] = &["no space left on device", "disk quota exceeded"];
const MISSED_FILE: &[&str] = &["no such file or directory", "not a directory", "changed type"];
/// A backup cannot use its parent snapshot, and reads the files again.
const DAMAGED_PARENT: &[&str] = &["the repository could be damaged", "storing the file again"];
const DAMAGED_LOCK: &[&str] = &["invalid lock file"];
/// A file of the repository is gone, or has other bytes than it had.
const DAMAGE: &[&str] = &["ciphertext verification failed", "no such file or directory", "does not exist"];
const BROKEN_CONNECTION: &[&str] =
    &["connection lost", "ssh command exited", "connection refused", "connection reset", "no route to host"];
const LOST_SFTP_SESSION: &[&str] = &["connection lost"];
/// restic goes on with the same request.
const RETRY: &[&str] = &["retrying after"];
/// How the errors about the attributes of a restored file begin.
const ATTRIBUTE: &[&str] = &["xattr.", "lchown ", "chmod ", "failed to restore timestamp"];
/// restic passes on the stderr of the SSH client with this prefix.
const SSH_CLIENT: &str = "subprocess ";
const NEW_HOST_KEY: &[&str] = &["key accepted unconditionally"];
const NO_SESSION: &[&str] = &["unable to start the sftp session"];
/// How the line about a snapshot that cannot be read begins.
const IGNORED_SNAPSHOT: &str = "Ignoring ";

/// How long restic gets to notice a lost SFTP session, and to report its progress. restic does not reopen a session. If
/// the SSH client has exited with 0, restic still retries each request for a quarter of an hour.
const LOST_SESSION_TIMEOUT: Duration = Duration::from_secs(5);

/// The number of restic's last error lines that are kept.
const KEPT_ERRORS: usize = 3;

/// A line of stderr.
pub(super) struct Complaint {
    pub text: String,
    /// The file that it is about.
    file: Option<String>,
    is_of_restore: bool,
}

/// A line of stderr, if it is JSON.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Message {
    message: Option<String>,
    /// Only an error about a single file has these.
    error: Option<Box<Message>>,
    item: String,
    during: String,
}

impl Complaint {
    pub(super) fn parse(line: String) -> Complaint {
        let Message { message, error, item, during } = serde_json::from_str(&line).unwrap_or_default();
        match error {
            Some(error) => {
                Complaint { text: error.message.unwrap_or(line), file: Some(item), is_of_restore: during == "restore" }
            }
            None => Complaint { text: message.unwrap_or(line), file: None, is_of_restore: false },
        }
    }

    /// Whether the SSH client has printed this line. It may be a server's banner, which can have any phrase.
    pub(super) fn is_of_ssh_client(&self) -> bool {
        self.file.is_none() && self.text.starts_with(SSH_CLIENT)
    }

    fn has(&self, phrases: &[&str]) -> bool {
        has(&self.text, phrases)
    }

    /// Whether a restore could not set an attribute of a file. This has to be told from a full disk, because ext4
    /// refuses a large attribute with the same error text.
    fn is_of_attribute(&self) -> bool {
        self.is_of_restore && ATTRIBUTE.iter().any(|start| self.text.starts_with(start)) && !self.has(MISSED_FILE)
    }

    /// The error, if this line shows a condition that no retry of restic can overcome.
    pub(super) fn lasting_error(&self) -> Option<Error> {
        let is_of_content = self.file.is_some() && !self.is_of_attribute();
        let is_of_a_write = is_of_content || self.text.starts_with("Save(");

        if self.has(FULL_SERVER) {
            Some(Error::FullServer)
        } else if self.has(REFUSED_LOGIN) {
            Some(Error::RefusedLogin)
        } else if self.has(FULL_DISK) && is_of_a_write {
            Some(Error::FullDisk)
        } else {
            None
        }
    }
}

fn has(text: &str, phrases: &[&str]) -> bool {
    phrases.iter().any(|phrase| text.contains(phrase))
}

/// Files of a restore, by their paths within the snapshot's directory.
#[derive(Default)]
pub(crate) struct Files {
    pub names: BTreeSet<String>,
    /// The first error about one of them.
    pub cause: String,
}

impl Files {
    /// Adds the file `item`, which restic writes as `/DIRECTORY/PATH`. Only `PATH` is stored.
    fn add(&mut self, item: &str, cause: &str) {
        if self.names.is_empty() {
            cause.clone_into(&mut self.cause);
        }
        self.names.insert(item.splitn(3, '/').nth(2).unwrap_or(".").to_owned());
    }
}

/// What restic has written to stderr.
#[derive(Default)]
pub(super) struct Errors {
    pub lines: usize,
    /// The number of errors about single files.
    files: usize,
    /// How many of those errors do not make the backup partial.
    harmless_files: usize,
    /// Whether a file was deleted before a backup came to it.
    pub has_missed_files: bool,
    pub ignored_snapshots: usize,
    /// Whether the SSH client has not known the server's key.
    pub has_new_host_key: bool,
    /// Whether the SSH client has ended before its session began.
    pub has_no_session: bool,
    /// Why restic has given up its connection.
    pub disconnection: Option<String>,
    /// The files that a restore has not brought whole.
    pub missing: Files,
    /// Whether the next attempt may succeed with one of the `missing` files.
    pub may_be_transient: bool,
    /// The files that a restore has brought without some attribute.
    pub refused: Files,
    /// When restic first repeated a request on a session that is lost.
    session_lost: Option<Instant>,
    /// The last [`KEPT_ERRORS`] lines.
    last: VecDeque<String>,
}

impl Errors {
    /// Records a line of stderr. `shown` is its text without the secrets.
    pub(super) fn add(&mut self, complaint: &Complaint, shown: String) {
        self.lines += 1;
        self.has_no_session |= complaint.has(NO_SESSION);
        if complaint.text.starts_with(IGNORED_SNAPSHOT) {
            self.ignored_snapshots += 1;
        }
        if complaint.has(BROKEN_CONNECTION) && !complaint.has(RETRY) {
            self.disconnection.get_or_insert_with(|| shown.clone());
        }

        match &complaint.file {
            Some(file) if complaint.is_of_attribute() => {
                self.refused.add(file, &shown);
                return;
            }
            Some(file) if complaint.is_of_restore => {
                self.missing.add(file, &shown);
                self.may_be_transient |= !complaint.has(DAMAGE);
            }
            Some(_) => {
                let is_read_again = complaint.has(DAMAGED_PARENT);
                let is_missed = complaint.has(MISSED_FILE) && !is_read_again;
                self.files += 1;
                if is_read_again || is_missed {
                    self.harmless_files += 1;
                }
                self.has_missed_files |= is_missed;
            }
            None => {}
        }
        self.keep(shown);
    }

    /// Records a line of the SSH client, which may explain a failure, but is none by itself.
    pub(super) fn add_of_ssh_client(&mut self, complaint: &Complaint, shown: String) {
        self.has_new_host_key |= complaint.has(NEW_HOST_KEY);
        self.keep(shown);
    }

    fn keep(&mut self, shown: String) {
        if self.last.len() == KEPT_ERRORS {
            self.last.pop_front();
        }
        self.last.push_back(shown);
    }

    /// Whether restic keeps retrying on an SFTP session that has ended. The first such retry starts the timer.
    pub(super) fn detect_stall(&mut self, complaint: &Complaint) -> bool {
        let retries_on_lost_session = complaint.has(LOST_SFTP_SESSION) && complaint.has(RETRY);
        if !retries_on_lost_session {
            return false;
        }

        let lost_at = self.session_lost.get_or_insert_with(Instant::now);
        lost_at.elapsed() > LOST_SESSION_TIMEOUT
    }

    /// Whether all errors about single files were harmless: the files were deleted, or were read again.
    pub(super) const fn has_read_all(&self) -> bool {
        self.files > 0 && self.harmless_files == self.files
    }

    pub(super) fn last_line(&self) -> String {
        self.last.back().cloned().unwrap_or_default()
    }

    /// The result of the command. `code` is `None` if restic was killed.
    pub(super) fn result(&self, code: Option<i32>) -> Result<(), Error> {
        let last_lines =
            Vec::from_iter(self.last.iter().filter(|line| !line.is_empty()).map(String::as_str)).join(" / ");
        let cause = |code| format!("restic has exited with {code}: {last_lines}");

        Err(match code {
            Some(0) => return Ok(()),
            Some(EXIT_INCOMPLETE) => Error::Incomplete(cause(EXIT_INCOMPLETE)),
            Some(EXIT_NO_REPOSITORY) => Error::NoRepository,
            Some(EXIT_LOCKED) => Error::Locked,
            Some(EXIT_WRONG_PASSWORD) => Error::WrongPassword,
            Some(_) if has(&last_lines, DAMAGED_LOCK) => Error::Locked,
            Some(_) if has(&last_lines, FULL_DISK) => Error::FullDisk,
            Some(code) => Error::Failed(cause(code)),
            None => Error::Killed,
        })
    }
}
