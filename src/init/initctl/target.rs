//! The options `--pid` and `--root`: the node that a command reads from or sends requests to.

use std::path::PathBuf;

use clap::{Args, ValueHint};

// These structs have no doc comments, because clap would show those instead of the description of the command.
#[derive(Clone, Debug, Default, PartialEq, Eq, Args)]
#[group(skip)]
pub(super) struct Target {
    /// Act on the container whose init has this PID on the host.
    #[arg(long, value_parser = parse_pid, value_hint = ValueHint::Other, allow_hyphen_values = true)]
    pub pid: Option<i32>,
    /// Read the node's files under DIR. PID 1 is contacted only if you add --pid.
    #[arg(long, value_name = "DIR", value_hint = ValueHint::DirPath, allow_hyphen_values = true)]
    pub root: Option<PathBuf>,
}

// The same options for a command that sends a request, which needs a process.
#[derive(Debug, PartialEq, Eq, Args)]
#[group(skip)]
#[command(mut_arg("root", |root| root.requires("pid").help("Read the node's files under DIR; needs --pid")))]
pub(super) struct Recipient {
    #[command(flatten)]
    pub target: Target,
}

impl Target {
    /// Fails if only `--root` is given: it names no process to send a request to.
    pub fn require_pid(&self) -> base::Result<()> {
        match self {
            Target { pid: None, root: Some(_) } => Err("--root alone names no PID 1; add --pid".into()),
            _ => Ok(()),
        }
    }

    /// The path of the node's root directory, as seen from here.
    pub fn root(&self) -> PathBuf {
        match (&self.root, self.pid) {
            (Some(root), _) => root.clone(),
            (None, Some(pid)) => PathBuf::from(format!("/proc/{pid}/root")),
            (None, None) => PathBuf::from("/"),
        }
    }
}

fn parse_pid(text: &str) -> Result<i32, &'static str> {
    text.parse().ok().filter(|pid| *pid > 0).ok_or("it is not a pid")
}
