//! The data that is needed to start a command without a unit table.

use std::ffi::OsString;
use std::fs::File;
use std::os::fd::AsRawFd;

use nix::libc::O_DIRECTORY;

use crate::children::spawn::command_program;
use sys::spawn::request::Program;
use sys::{Errno, SignalState};

pub struct Launch {
    command: Vec<OsString>,
    signal_state: SignalState,
    /// The working directory of the command, if PID 1 has left it.
    directory: Option<File>,
}

impl Launch {
    pub fn new(command: Vec<OsString>, signal_state: SignalState) -> Launch {
        Launch { command, signal_state, directory: None }
    }

    /// Changes PID 1's working directory to `/`, so that PID 1 does not keep a file system from being unmounted. The
    /// command still starts in the original directory.
    pub fn leave_working_directory(&mut self) {
        let directory = sys::file::open_handle(".".as_ref(), O_DIRECTORY);
        // If the directory cannot be opened, PID 1 stays in it, so that the command starts there.
        if let Ok(directory) = directory
            && std::env::set_current_dir("/").is_ok()
        {
            self.directory = Some(directory);
        }
    }

    pub fn program(&self) -> Result<Program, Errno> {
        let mut program = command_program(&self.command, self.signal_state)?;
        program.setup.directory = self.directory.as_ref().map(AsRawFd::as_raw_fd);
        Ok(program)
    }
}
