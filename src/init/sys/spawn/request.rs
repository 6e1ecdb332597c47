//! Describes the process that the caller wants: its program, descriptors and process group.

use std::ffi::{CStr, CString};
use std::os::fd::RawFd;
use std::rc::Rc;

use super::exec_attributes::ExecAttributes;
use super::log_pipe::LogPipe;
use crate::signal::{SignalSet, SignalState};

/// A program to start.
#[derive(Debug)]
pub struct Program {
    /// The paths to try, in order. There is at least one.
    pub candidates: Vec<CString>,
    /// Its arguments, starting with its name.
    pub arguments: Vec<CString>,
    /// Its environment: `NAME=VALUE`.
    pub environment: Vec<Rc<CStr>>,
    /// The variable in `environment` that gets the pid of the new process, if there is one.
    pub own_pid: Option<OwnPid>,
    /// Descriptors that it inherits under their numbers.
    pub keep: Vec<RawFd>,
    /// What the new process sets up before its exec.
    pub setup: Setup,
    /// The attributes that the new process sets before its exec.
    pub attributes: ExecAttributes,
    /// Whether the process may start in PID 1's memory. It must have no attributes to set, and the caller must keep
    /// `SharedWithChild`.
    pub shares_memory: bool,
}

/// What a new process sets up by plain system calls.
#[derive(Clone, Copy, Debug, Default)]
pub struct Setup {
    /// The descriptors that become its stdin, stdout and stderr; `None` keeps PID 1's.
    pub stdio: [Option<RawFd>; 3],
    /// The directory in which it starts; `None` for PID 1's.
    pub directory: Option<RawFd>,
    /// How it prepares the log pipe on its stdout and stderr.
    pub log: LogPipe,
    /// A descriptor of PID 1, and its number in the new process, from 3 up.
    pub ready_fd: Option<(RawFd, RawFd)>,
    /// Its signal mask and its ignored signals.
    pub signals: SignalState,
    /// The signals that were ignored when PID 1 was started. The new process resets them to the default.
    pub inherited_ignored: SignalSet,
    /// The process group in which it starts.
    pub group: Group,
    /// Whether the shell runs the program if it is a script without an interpreter line.
    pub by_shell: bool,
    /// Whether its group becomes the foreground group of the terminal on descriptor 0, if that is a terminal. For a new
    /// session, the terminal becomes its controlling terminal.
    pub foreground: bool,
    /// Whether it gets PID 1's own environment, which needs no copy, instead of [`Program::environment`].
    pub inherits_environment: bool,
    /// Its soft and hard limit of descriptors; `None` keeps PID 1's.
    pub limit: Option<(u64, u64)>,
}

/// The process group in which a new process starts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Group {
    /// That of PID 1.
    Ours,
    /// A new one.
    #[default]
    Own,
    /// A new one in a new session, which processes of other sessions cannot join.
    Session,
}

/// A variable that contains the pid of the new process, which is only known after its start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OwnPid {
    /// Its index in the environment.
    pub at: usize,
    /// Its name, which has at most 14 characters.
    pub name: &'static str,
}
