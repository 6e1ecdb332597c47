//! The state of a command without a unit table, as an argument for the program that continues after a fault. No other
//! version reads it: with a command there is no upgrade in place.

use std::fmt;
use std::os::fd::RawFd;

use base::Time;
use sys::program::snapshot_memfd::RECORDED_FAULTS;
use units::control::command_shutdown::{Shutdown, Step};

/// The times of the last faults in nanoseconds since boot, newest first; 0 for none.
pub type FaultTimes = [u64; RECORDED_FAULTS];

/// The state that PID 1 passes to itself when it executes its program again after a fault.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    pub pid: Option<i32>,
    pub pidfd: Option<RawFd>,
    pub status: Option<u8>,
    pub shutdown: Option<Shutdown>,
    pub faults: FaultTimes,
}

impl Progress {
    /// Parses the output of [`Progress::to_string`].
    pub fn parse(text: &str) -> Option<Progress> {
        // `next` returns `None` if a field is missing, and `Some(None)` if the field is empty.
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
            let repeats = fields.next()??;
            let step_index = usize::try_from(fields.next()??).ok()?;
            let deadline = fields.next()??;
            progress.shutdown = Some(Shutdown {
                began: Time::from_nanos(began),
                repeats: repeats.min(2).try_into().ok()?,
                step: *Step::ALL.get(step_index)?,
                deadline: Time::from_nanos(deadline),
            });
        }
        Some(progress)
    }
}

impl fmt::Display for Progress {
    /// Writes numbers, each followed by a colon. An absent one is empty.
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        for number in [self.pid, self.pidfd, self.status.map(i32::from)] {
            if let Some(number) = number {
                write!(out, "{number}")?;
            }
            out.write_str(":")?;
        }

        for time in self.faults {
            write!(out, "{time}:")?;
        }

        if let Some(Shutdown { began, repeats, step, deadline }) = self.shutdown {
            for number in [began.nanos(), repeats.into(), step as u64, deadline.nanos()] {
                write!(out, "{number}:")?;
            }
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
