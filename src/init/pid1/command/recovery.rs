//! Continues with a command after a fault of PID 1. The fault handler executes the same program again, with the
//! [`Progress`] as an argument. No other version reads that argument: with a command there is no upgrade in place.

use std::fmt;
use std::os::fd::RawFd;

use super::child::Child;
use super::{Command, Wrapper};
use crate::reexec::{self, RESUME_COMMAND_OPTION};
use base::Time;
use sys::program::reexec::{FaultReport, set_command_resume_argv};
use sys::program::snapshot_memfd::RECORDED_FAULTS;
use units::control::command_shutdown::{Shutdown, Step};
use units::control::reexec::too_many_faults;
use units::unit::ExitReason;

/// The times of the last faults in nanoseconds since boot, newest first; 0 for none.
pub type FaultTimes = [u64; RECORDED_FAULTS];

/// All that the next program has to know.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    pid: Option<i32>,
    pidfd: Option<RawFd>,
    status: Option<u8>,
    shutdown: Option<Shutdown>,
    faults: FaultTimes,
}

impl Progress {
    /// Parses the output of [`Progress::to_string`].
    pub fn parse(text: &str) -> Option<Progress> {
        let mut fields = text.split(':').map(|field| field.parse::<u64>().ok());
        let mut progress = Progress {
            pid: fields.next()?.and_then(|pid| pid.try_into().ok()),
            pidfd: fields.next()?.and_then(|pidfd| pidfd.try_into().ok()),
            status: fields.next()?.and_then(|status| status.try_into().ok()),
            ..Progress::default()
        };
        for time in &mut progress.faults {
            *time = fields.next()??;
        }

        if let Some(began) = fields.next()? {
            progress.shutdown = Some(Shutdown {
                began: Time::from_nanos(began),
                repeats: fields.next()??.min(2).try_into().ok()?,
                step: *Step::ALL.get(usize::try_from(fields.next()??).ok()?)?,
                deadline: Time::from_nanos(fields.next()??),
            });
        }
        Some(progress)
    }
}

impl fmt::Display for Progress {
    /// Writes numbers, each followed by a colon. An absent one is empty.
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        for number in [self.pid, self.pidfd, self.status.map(i32::from)] {
            number.iter().try_for_each(|number| write!(out, "{number}"))?;
            out.write_str(":")?;
        }

        let shutdown = self.shutdown.map(|Shutdown { began, repeats, step, deadline }| {
            [began.nanos(), repeats.into(), step as u64, deadline.nanos()]
        });
        self.faults.iter().chain(shutdown.iter().flatten()).try_for_each(|number| write!(out, "{number}:"))
    }
}

impl Wrapper {
    /// Updates the arguments for the next program. They are never freed, but the progress changes only a few times.
    pub(super) fn save_progress(&mut self) {
        let mut progress = Progress { shutdown: self.shutdown, faults: self.faults, ..Progress::default() };
        match &self.command {
            // The next program could not restore what the command inherits.
            Command::NotStarted if self.launch.is_some() => return,
            Command::NotStarted => {}
            Command::Running(child) => {
                progress.pid = Some(child.pid);
                progress.pidfd = child.pidfd_number();
            }
            Command::Exited(status) => progress.status = Some(*status),
        }

        if self.saved.replace(progress) != Some(progress) {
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_progress_is_read_as_it_was_written() {
        let running = Progress { pid: Some(7), pidfd: Some(4), faults: [9, 8, 0, 0], ..Progress::default() };
        let mut all = vec![Progress::default(), running];
        for step in Step::ALL {
            let shutdown =
                Shutdown { began: Time::from_nanos(0), repeats: 2, step, deadline: Time::from_nanos(u64::MAX) };
            all.push(Progress { status: Some(255), shutdown: Some(shutdown), ..Progress::default() });
        }

        for progress in all {
            assert_eq!(Progress::parse(&progress.to_string()), Some(progress));
        }
        assert_eq!(Progress::parse("7"), None);
    }
}
