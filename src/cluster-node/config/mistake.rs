//! The mistakes of node.yaml, as data.

use std::fmt::{self, Display, Formatter};

use base::text;

/// Why a value is refused. It never contains a secret.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Invalid {
    pub cause: String,
    /// What to write; `None` if the cause already names the valid values.
    pub remedy: Option<String>,
}

impl Invalid {
    pub fn new(cause: impl Into<String>, remedy: impl Into<String>) -> Invalid {
        Invalid { cause: cause.into(), remedy: Some(remedy.into()) }
    }
}

impl From<String> for Invalid {
    fn from(cause: String) -> Invalid {
        Invalid { cause, remedy: None }
    }
}

impl From<&str> for Invalid {
    fn from(cause: &str) -> Invalid {
        cause.to_owned().into()
    }
}

impl Display for Invalid {
    fn fmt(&self, out: &mut Formatter<'_>) -> fmt::Result {
        out.write_str(&text::printable(&self.cause))?;
        if let Some(remedy) = &self.remedy {
            write!(out, "; {}", text::printable(remedy))?;
        }
        Ok(())
    }
}

/// The parts of node.yaml that are valid or invalid independently of each other.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Part {
    /// `network:`
    Network,
    /// `login:`
    Login,
    /// `firewall:`
    Firewall,
    /// `disks:`
    Disks,
    /// `roles.capabilities.k3s_binary`
    K3sBinary,
    /// An unknown key that a later version may know, or an unsupported section such as `backup:`. A check of the file
    /// rejects it, but a node ignores it and starts.
    Ignored,
    /// Everything else, including misspelt sections.
    Node,
}

/// The path of the key of [`Part::K3sBinary`], which is no section of its own.
pub const K3S_BINARY_KEY: &str = "roles.capabilities.k3s_binary";

/// A mistake in node.yaml. As text it is `line N: KEY: CAUSE; REMEDY`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Mistake {
    /// The part that it invalidates.
    pub part: Part,
    /// The line, from 1; `None` if the mistake is that something is missing.
    pub line: Option<usize>,
    /// The path of the key, such as `discovery.bind_port`; empty if the mistake is in no section.
    pub key: String,
    /// The cause and the remedy.
    pub invalid: Invalid,
}

impl Mistake {
    pub(super) fn new(line: Option<usize>, key: &str, invalid: Invalid) -> Mistake {
        let part = match key.split('.').next() {
            Some("network") => Part::Network,
            Some("login") => Part::Login,
            Some("firewall") => Part::Firewall,
            Some("disks") => Part::Disks,
            Some("backup" | "copies" | "time_zone" | "k3s_version" | "gpu" | "install") => Part::Ignored,
            _ if key.starts_with(K3S_BINARY_KEY) => Part::K3sBinary,
            _ => Part::Node,
        };
        Mistake { part, line, key: key.to_owned(), invalid }
    }

    /// Whether a part of the file cannot be used because of this mistake.
    pub fn invalidates(&self) -> bool {
        self.part != Part::Ignored
    }
}

impl Display for Mistake {
    fn fmt(&self, out: &mut Formatter<'_>) -> fmt::Result {
        if let Some(line) = self.line {
            write!(out, "line {line}: ")?;
        }
        if !self.key.is_empty() {
            write!(out, "{}: ", text::printable(&self.key))?;
        }
        self.invalid.fmt(out)
    }
}

const MAX_REPORTED: usize = 20;

/// The mistakes as one line.
pub fn joined(mistakes: &[Mistake]) -> String {
    let mut texts: Vec<String> = mistakes.iter().take(MAX_REPORTED).map(ToString::to_string).collect();
    if mistakes.len() > MAX_REPORTED {
        texts.push(format!("and {} more", mistakes.len() - MAX_REPORTED));
    }
    texts.join("; ")
}
