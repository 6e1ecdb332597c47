//! Continues with a command after a fault of PID 1. The fault handler executes the same program again, with the
//! [`Progress`] as an argument.

use super::child::Child;
use super::{Command, Wrapper};
use crate::options::progress::Progress;
use crate::reexec::{self, RESUME_COMMAND_OPTION};
use sys::program::reexec::{FaultReport, set_command_resume_argv};
use units::control::reexec::too_many_faults;
use units::unit::ExitReason;

impl Wrapper {
    /// Updates the arguments for the next program. They are never freed, but the progress changes only a few times.
    pub(super) fn save_progress(&mut self) {
        let mut progress = Progress { shutdown: self.shutdown, faults: self.faults, ..Progress::default() };
        match &self.command {
            // No recovery is prepared before the command has started: after an exec, PID 1 could not restore the state
            // that the command has to inherit.
            Command::NotStarted if self.launch.is_some() => return,
            Command::NotStarted => {}
            Command::Running(child) => {
                progress.pid = Some(child.pid);
                progress.pidfd = child.pidfd_number();
            }
            Command::Exited(status) => progress.status = Some(*status),
        }

        if self.saved != Some(progress) {
            self.saved = Some(progress);
            let option = format!("{RESUME_COMMAND_OPTION}{progress}");
            set_command_resume_argv(reexec::command_line(&option, &self.foreign, usize::MAX));
        }
    }

    /// Continues from `progress`, after `fault`.
    ///
    /// # Errors
    /// Why PID 1 does not continue.
    pub(super) fn resume(&mut self, progress: Progress, fault: FaultReport) -> Result<(), String> {
        let [newest, older, oldest, _] = progress.faults;
        self.faults = [fault.time, newest, older, oldest];
        if too_many_faults(&self.faults) {
            return Err(reexec::too_many_faults_text(fault.cause));
        }

        self.shutdown = progress.shutdown;
        self.command = match (progress.pid, progress.status) {
            (Some(pid), _) => Command::Running(Child::adopt(pid, progress.pidfd)),
            (None, Some(status)) => Command::Exited(status),
            (None, None) => Command::NotStarted,
        };
        self.close_inherited();
        self.has_more_exits = true;
        reexec::log_recovery(fault);

        if let Command::Running(child) = &self.command
            && !child.is_known()
        {
            self.handle_exit(child.pid, ExitReason::Lost);
        }
        Ok(())
    }
}
