//! The settings of the unit that serves supervisord's sockets, feeds its listeners and writes its log.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::{Deserialize, Serialize};
use sha1_smol::Sha1;

use crate::log_file::LogFile;

/// What `[supervisord]` and the sections of the servers ask for.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Server {
    /// The sockets, those in the file system first.
    pub sockets: Vec<Socket>,
    /// `identifier`.
    pub identifier: String,
    /// `logfile`, if it is a regular file.
    pub log: Option<LogFile>,
    /// `loglevel`.
    pub level: Level,
    /// Whether the log stays out of the container's output.
    pub is_silent: bool,
    /// Whether the server prints the log: there is a `supervisord.conf`, and it is neither silent nor in the background.
    #[serde(default)]
    pub is_shown: bool,
}

/// `loglevel`, from the least to the most verbose.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Level {
    /// `critical` or `error`.
    Error,
    /// `warn`.
    Warn,
    /// `info`.
    #[default]
    Info,
    /// `debug`, `trace` or `blather`: the log also has the output of the programs.
    Debug,
}

/// A `[unix_http_server]` or an `[inet_http_server]`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Socket {
    /// Where it listens.
    pub address: Address,
    /// What a client has to send, if anything.
    pub login: Option<Login>,
    /// The mode of the file.
    pub mode: u32,
    /// The uid of the file, and its gid.
    pub owner: Option<(u32, Option<u32>)>,
}

/// The address of a server.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Address {
    /// A path.
    Unix(String),
    /// A host, which is empty for all interfaces, and a port.
    Tcp(String, u16),
}

/// `username` and `password`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Login {
    /// The name.
    pub user: String,
    /// The password. A server may have `{SHA}` and its SHA-1 instead.
    pub password: String,
}

/// What the processes of an `[eventlistener:x]` share.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pool {
    /// `events`, in upper case.
    pub events: Vec<String>,
    /// `buffer_size`.
    pub capacity: u32,
}

impl Server {
    /// The options with which `initctl log-files` also copies the programs' output to the log of supervisord.
    pub(crate) fn copy_options(&self) -> Vec<String> {
        if self.level != Level::Debug {
            return Vec::new();
        }

        let mut options = Vec::new();
        if let Some(log) = &self.log {
            options.push(format!("--copy={}", log.argument()));
        }
        if !self.is_silent {
            options.push("--show".to_owned());
        }
        options
    }
}

impl Address {
    /// Parses `PORT`, `HOST:PORT` or `*:PORT`.
    pub(crate) fn tcp(text: &str) -> Option<Address> {
        let (host, port) = text.rsplit_once(':').unwrap_or(("", text));
        let port = port.parse().ok().filter(|port| *port > 0)?;
        Some(Address::Tcp(if host == "*" { "" } else { host }.to_owned(), port))
    }

    pub fn from_url(url: &str) -> Option<Address> {
        match url.split_once("://")? {
            ("unix", path) => Some(Address::Unix(path.to_owned())),
            ("http", rest) => {
                let host = rest.split('/').next()?;
                if host.contains(':') { Address::tcp(host) } else { Some(Address::Tcp(host.to_owned(), 80)) }
            }
            _ => None,
        }
    }

    /// The address as a `serverurl`.
    pub fn url(&self) -> String {
        match self {
            Address::Unix(path) => format!("unix://{path}"),
            Address::Tcp(host, port) => format!("http://{}:{port}", if host.is_empty() { "localhost" } else { host }),
        }
    }
}

/// Decodes `USER:PASSWORD` from a value of `Authorization` with the scheme `Basic`.
fn basic_credentials(header: &str) -> Option<String> {
    let (scheme, encoded) = header.split_once(' ')?;
    if !scheme.eq_ignore_ascii_case("basic") {
        return None;
    }
    let bytes = STANDARD.decode(encoded.trim()).ok()?;
    String::from_utf8(bytes).ok()
}

impl Login {
    /// The value of the header `Authorization`.
    pub fn header(&self) -> String {
        format!("Basic {}", STANDARD.encode(format!("{}:{}", self.user, self.password)))
    }

    /// Whether `header`, a value of `Authorization`, has this login.
    pub fn admits(&self, header: &str) -> bool {
        let Some(credentials) = basic_credentials(header) else { return false };
        let Some((user, password)) = credentials.split_once(':') else { return false };

        // Hashes are compared, so that the time of the comparison does not reveal the start of the password.
        let hash = |text: &str| Sha1::from(text).digest().to_string();
        let expected_hash = match self.password.strip_prefix("{SHA}") {
            Some(digits) => digits.to_lowercase(),
            None => hash(&self.password),
        };
        let given_hash = hash(password);
        hash(&given_hash) == hash(&expected_hash) && user == self.user
    }
}
