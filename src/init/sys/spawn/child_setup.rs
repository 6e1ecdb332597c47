//! The code that a new process runs between its clone and its exec, and the data that it reads there.

use std::ffi::{CStr, c_char};
use std::io::IoSlice;
use std::os::fd::RawFd;

use super::exec_attributes::{ExecAttributes, Scratch, apply};
use super::failure::Failure;
use super::interpreter::{MissingInterpreter, run_by_shell};
use super::log_pipe;
use super::request::{Group, Program, Setup};
use crate::program::reexec::environ;
use crate::raw_syscall::call;
use crate::signal::{set_default, set_ignored, set_mask};
use crate::{Errno, descriptor};
use units::unit::table::attributes::{DeniedAttribute, Stage};

/// A list of C strings with a null at the end.
pub(crate) type CStringList = *const *const c_char;

/// The value of `unshare_from` for a process that starts with its own copy of the descriptor table. No descriptor has
/// this number, so the first step does nothing, and only the second one closes descriptors.
const ALREADY_UNSHARED: RawFd = RawFd::MAX;

/// The data that a new process reads until its exec.
pub(crate) struct ChildSetup {
    /// The paths to try.
    pub(crate) files: CStringList,
    pub(crate) arguments: CStringList,
    pub(crate) environment: *mut *const c_char,
    pub(crate) own_pid: Option<(usize, PidText)>,
    pub(crate) keep: *const [RawFd],
    pub(crate) setup: Setup,
    /// The write end of the exec pipe, for reports.
    pub(crate) report: RawFd,
    /// The attributes to set, and the memory for that; `None` if the process runs in PID 1's memory.
    pub(crate) attributes: Option<(*const ExecAttributes, *mut Scratch)>,
    /// Whether the kernel has created the process in its cgroup.
    pub(crate) is_in_cgroup: bool,
    /// Set if PID 1 has many descriptors. The process then drops them before its exec, in two steps. First it unshares
    /// the descriptor table, without the descriptors from this number up (but see [`ALREADY_UNSHARED`]). Once its stdio
    /// is in place, it closes the other descriptors that it does not need.
    pub(crate) unshare_from: Option<RawFd>,
}

impl ChildSetup {
    /// Prepares the data for `program`, with its paths, arguments and environment as lists.
    pub(crate) fn new(
        program: &Program,
        [files, arguments, environment]: [CStringList; 3],
        keep: *const [RawFd],
        report: RawFd,
    ) -> ChildSetup {
        ChildSetup {
            files,
            arguments,
            environment: environment.cast_mut(),
            own_pid: program.own_pid.map(|own| (own.at, PidText::new(own.name))),
            keep,
            setup: program.setup,
            report,
            attributes: None,
            is_in_cgroup: false,
            // Other new processes may be starting, and this process gets copies of their exec pipes. Those pipes do not
            // reach EOF until the copies are closed. So the process closes them early, because its exec may hang on a
            // disk. It cannot if it has descriptors to `keep`, which would be closed too. A `directory` is only set
            // without a unit table, where PID 1 has few descriptors.
            unshare_from: (descriptor::are_separated() && program.keep.is_empty() && program.setup.directory.is_none())
                .then_some(ALREADY_UNSHARED),
        }
    }
}

/// The exit status if the program was not found, as in shells.
pub(crate) const EXIT_NOT_FOUND: i32 = 127;
/// The exit status if the program was found but could not be executed, as in shells.
pub(crate) const EXIT_CANNOT_EXECUTE: i32 = 126;

/// The size of a report in bytes: three numbers.
pub(crate) const REPORT_BYTES: usize = 12;
/// The report that the process now has its own descriptor table.
pub(crate) const UNSHARED_REPORT: [u8; REPORT_BYTES] = [u8::MAX; REPORT_BYTES];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Report {
    /// The process now has its own descriptor table.
    Unshared,
    /// The process was not granted a limit or a group, and continues without it.
    NotGranted(DeniedAttribute),
    /// The process has exited without an exec.
    Failed(Failure),
}

/// The fourth byte of a report about a limit or group that was not granted. In a report of a failure this byte is 0,
/// because the first number is small.
const NOT_GRANTED_TAG: u8 = 0x55;
/// Stands for an unknown value.
const UNKNOWN_VALUE: i64 = i64::MIN;

fn encode_failure(failure: Failure) -> [u8; REPORT_BYTES] {
    let Failure { stage, errno, detail } = failure;
    let numbers = [stage as u32, errno.cast_unsigned(), detail].map(u32::to_le_bytes);
    filled(numbers.iter().flatten())
}

/// Encodes a limit or group that was not granted.
fn encode_shortfall(shortfall: DeniedAttribute) -> [u8; REPORT_BYTES] {
    let DeniedAttribute { stage, errno, detail, granted } = shortfall;
    let first = [stage as u8, u8::try_from(errno).unwrap_or(u8::MAX), detail, NOT_GRANTED_TAG];
    filled(first.iter().chain(&granted.unwrap_or(UNKNOWN_VALUE).to_le_bytes()))
}

/// Fills a report with the bytes `from`, and with zeros after them.
fn filled<'a>(from: impl Iterator<Item = &'a u8>) -> [u8; REPORT_BYTES] {
    let mut bytes = [0; REPORT_BYTES];
    bytes.iter_mut().zip(from).for_each(|(to, from)| *to = *from);
    bytes
}

pub(crate) fn parse_report(bytes: [u8; REPORT_BYTES]) -> Report {
    // The layouts are those of `encode_shortfall` and `encode_failure`.
    let [a, b, c, d, e, f, g, h, i, j, k, l] = bytes;
    if bytes == UNSHARED_REPORT {
        return Report::Unshared;
    }

    if d == NOT_GRANTED_TAG {
        let granted = i64::from_le_bytes([e, f, g, h, i, j, k, l]);
        let granted = Some(granted).filter(|value| *value != UNKNOWN_VALUE);
        return Report::NotGranted(DeniedAttribute {
            stage: Stage::from_number(a.into()),
            errno: b.into(),
            detail: c,
            granted,
        });
    }

    Report::Failed(Failure {
        stage: Stage::from_number(i32::from_le_bytes([a, b, c, d])),
        errno: i32::from_le_bytes([e, f, g, h]),
        detail: u32::from_le_bytes([i, j, k, l]),
    })
}

/// A variable that contains the pid of the new process. The text is prepared, because the process must not allocate.
#[derive(Clone, Copy)]
pub(crate) struct PidText {
    text: [u8; 26],
    /// The position of the first digit.
    from: usize,
}

impl PidText {
    /// Prepares `NAME=`. A name longer than 14 characters is cut, to leave space for the pid.
    fn new(name: &str) -> PidText {
        let mut text = [0; 26];
        let name_length = name.len().min(14);
        let letters = name.bytes().take(name_length).chain(*b"=");
        text.iter_mut().zip(letters).for_each(|(to, letter)| *to = letter);
        PidText { text, from: name_length + "=".len() }
    }

    /// Writes `pid`, which has at most 10 digits, after the name. Returns the variable as a C string, which is valid as
    /// long as `self`.
    fn of(&mut self, pid: i32) -> *const c_char {
        let mut rest = pid.unsigned_abs();
        let digits = rest.checked_ilog10().map_or(1, |power| power as usize + 1);
        let buffer = self.text.iter_mut().skip(self.from).take(digits);
        for digit in buffer.rev() {
            *digit = b'0' + (rest % 10) as u8;
            rest /= 10;
        }
        self.text.as_ptr().cast()
    }
}

/// Converts the negative result of a raw system call to its error.
pub(crate) fn error(result: isize) -> Errno {
    Errno::from_raw(i32::try_from(-result).unwrap_or(0))
}

/// The entry point of a new process: sets up everything, and executes the program. All signals are still blocked, so
/// SIGTTOU cannot stop the process.
pub(crate) unsafe extern "C" fn child_main(child: *mut ChildSetup) -> ! {
    // SAFETY: raw system calls on memory that was prepared before the process was created, and that does not change as
    // long as the process uses it. Nothing allocates. A process that runs in PID 1's memory does not call libc, which
    // would write to the thread-local storage of PID 1.
    unsafe {
        let ChildSetup {
            files,
            arguments,
            environment,
            own_pid,
            keep,
            setup,
            report,
            attributes,
            is_in_cgroup,
            unshare_from,
        } = &mut *child;
        let Setup {
            stdio,
            directory,
            log,
            ready_fd,
            signals,
            inherited_ignored,
            group,
            by_shell,
            foreground,
            inherits_environment,
            limit,
        } = setup;

        if let Some(first) = unshare_from {
            // This comes first: as long as the table is shared, each change of a descriptor also changes PID 1's.
            let unshared =
                call(libc::SYS_close_range, [*first as usize, u32::MAX as usize, libc::CLOSE_RANGE_UNSHARE as usize]);
            if unshared < 0 {
                exit_with_error(
                    Failure { stage: Stage::Exec, errno: error(unshared) as i32, detail: 0 },
                    *report,
                    EXIT_CANNOT_EXECUTE,
                );
            }
        }

        let own_process = call(libc::SYS_getpid, []) as i32;
        let attributes = attributes.map(|(attributes, scratch)| (&*attributes, &mut *scratch));
        if !*is_in_cgroup
            && let Some((attributes, _)) = &attributes
            && let Some(cgroup) = &attributes.cgroup
            && let Err(failure) = cgroup.enter()
        {
            exit_with_error(failure, *report, EXIT_CANNOT_EXECUTE);
        }

        if let Some((at, text)) = own_pid {
            *environment.add(*at) = text.of(own_process);
        }

        match group {
            Group::Ours => 0,
            Group::Own => call(libc::SYS_setpgid, []),
            Group::Session => call(libc::SYS_setsid, []),
        };
        if *foreground {
            match group {
                // Without force, so that another session keeps its terminal.
                Group::Session => call(libc::SYS_ioctl, [0, libc::TIOCSCTTY as usize, 0]),
                _ => call(libc::SYS_ioctl, [0, libc::TIOCSPGRP as usize, (&raw const own_process).expose_provenance()]),
            };
        }

        if let Some(directory) = directory {
            call(libc::SYS_fchdir, [*directory as usize]);
        }

        let duplicate_to = |source: RawFd, number: RawFd| call(libc::SYS_dup3, [source as usize, number as usize, 0]);
        let keep_open = |fd: RawFd| call(libc::SYS_fcntl, [fd as usize, libc::F_SETFD as usize, 0]);
        for (number, source) in (0..).zip(stdio) {
            if let Some(source) = source {
                duplicate_to(*source, number);
            }
        }

        if unshare_from.is_some() {
            // The second step of `unshare_from`. Closes the descriptors of other processes that are starting at the
            // same time: this process would keep their exec pipes open. Also closes descriptors of PID 1 that are not
            // close-on-exec because PID 1 was about to execute another program.
            // Above 2, only the exec pipe and the readiness descriptor stay open: the ranges around the two are closed.
            let needed = ready_fd.map_or(*report, |(source, _)| source);
            let low = needed.min(*report) as usize;
            let high = needed.max(*report) as usize;
            let last = u32::MAX as usize;
            call(libc::SYS_close_range, [3, low - 1, 0]);
            if low < high {
                call(libc::SYS_close_range, [low + 1, high - 1, 0]);
            }
            call(libc::SYS_close_range, [high + 1, last, 0]);
            call(libc::SYS_fcntl, [*report as usize, libc::F_SETFD as usize, libc::FD_CLOEXEC as usize]);
            send_report(UNSHARED_REPORT, *report);
        }

        log_pipe::prepare(*log);
        for fd in &**keep {
            keep_open(*fd);
        }

        if let Some((source, number)) = *ready_fd {
            let result = if source == number { keep_open(number) } else { duplicate_to(source, number) };
            if result < 0 {
                exit_with_error(
                    Failure { stage: Stage::ReadyFd, errno: error(result) as i32, detail: 0 },
                    *report,
                    EXIT_CANNOT_EXECUTE,
                );
            }
        }

        if let Some((soft, hard)) = *limit {
            let limit = libc::rlimit64 { rlim_cur: soft, rlim_max: hard };
            let limit = (&raw const limit).expose_provenance();
            call(libc::SYS_prlimit64, [0, libc::RLIMIT_NOFILE as usize, limit, 0]);
        }

        let daemon = attributes.as_ref().and_then(|(attributes, _)| attributes.daemon.as_ref());
        if let Some((attributes, scratch)) = attributes {
            if let Err(failure) =
                apply(attributes, scratch, |shortfall| send_report(encode_shortfall(shortfall), *report))
            {
                exit_with_error(failure, *report, EXIT_CANNOT_EXECUTE);
            }
            *environment = scratch.environment().cast_mut();
        }

        for signal in inherited_ignored.iter() {
            set_default(signal);
        }
        for signal in signals.ignored.iter() {
            set_ignored(signal);
        }

        if let Some(Err(errno)) = daemon.map(|daemon| daemon.fork(*report)) {
            exit_with_error(
                Failure { stage: Stage::Exec, errno: errno as i32, detail: 0 },
                *report,
                EXIT_CANNOT_EXECUTE,
            );
        }

        set_mask(signals.mask);
        let environment =
            if *inherits_environment { environ.expose_provenance() } else { environment.expose_provenance() };

        let mut file = *files;
        let mut exec_error = Errno::ENOENT;
        let mut interpreter = MissingInterpreter::NONE;
        while !(*file).is_null() {
            match error(call(
                libc::SYS_execve,
                [(*file).expose_provenance(), arguments.expose_provenance(), environment],
            )) {
                Errno::ENOENT => interpreter.inspect(CStr::from_ptr(*file)),
                // An entry of `PATH` that is no directory is skipped. ENOTDIR only counts if this is the only path to
                // try.
                Errno::ENOTDIR if file != *files || !(*file.add(1)).is_null() => {}
                Errno::EACCES => exec_error = Errno::EACCES,
                Errno::ENOEXEC if *by_shell => {
                    run_by_shell(CStr::from_ptr(*file), arguments.cast_mut(), environment);
                    exec_error = Errno::ENOEXEC;
                    break;
                }
                other => {
                    exec_error = other;
                    break;
                }
            }
            file = file.add(1);
        }

        exit_after_exec(exec_error, &interpreter, *report)
    }
}

/// Reports to `out` that exec has failed with `errno`, followed by the path of the `missing` file. Exits the process.
fn exit_after_exec(errno: Errno, missing: &MissingInterpreter, out: RawFd) -> ! {
    let report =
        encode_failure(Failure { stage: Stage::Exec, errno: errno as i32, detail: missing.program_exists.into() });
    let parts = [IoSlice::new(&report), IoSlice::new(missing.path())];
    // One call, so that a reader of the report also finds the path after it.
    // SAFETY: an `IoSlice` is an iovec, and both are readable.
    unsafe { call(libc::SYS_writev, [out as usize, parts.as_ptr().expose_provenance(), parts.len()]) };
    exit(if errno == Errno::ENOENT { EXIT_NOT_FOUND } else { EXIT_CANNOT_EXECUTE })
}

/// Writes a report to the exec pipe.
fn send_report(report: [u8; REPORT_BYTES], out: RawFd) {
    // SAFETY: `report` is readable for its length.
    unsafe { call(libc::SYS_write, [out as usize, report.as_ptr().expose_provenance(), REPORT_BYTES]) };
}

/// Reports a failure, and exits with `status`.
fn exit_with_error(failure: Failure, out: RawFd, status: i32) -> ! {
    send_report(encode_failure(failure), out);
    exit(status)
}

fn exit(status: i32) -> ! {
    loop {
        // SAFETY: exiting runs no other code.
        unsafe { call(libc::SYS_exit_group, [status as usize]) };
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use units::unit::table::attributes::Stage;

    #[test]
    fn a_report_reads_back() {
        let fields = Failure { stage: Stage::EnvFile, errno: 0, detail: 70_000 };
        assert_eq!(parse_report(encode_failure(fields)), Report::Failed(fields));
        assert_eq!(parse_report(UNSHARED_REPORT), Report::Unshared);
        for granted in [None, Some(-20), Some(i64::MAX), Some(u64::MAX.cast_signed())] {
            let shortfall = DeniedAttribute { stage: Stage::Rlimits, errno: libc::EPERM, detail: 15, granted };
            assert_eq!(parse_report(encode_shortfall(shortfall)), Report::NotGranted(shortfall));
        }
    }

    #[test]
    fn a_pid_is_written_without_allocating() {
        for pid in [1, 9, 10, 4_194_304, i32::MAX] {
            for name in ["LISTEN_PID", "WATCHDOG_PID", "FOURTEEN_LETTE"] {
                let mut text = PidText::new(name);
                text.of(pid);
                let end = text.text.iter().position(|byte| *byte == 0).unwrap();
                assert_eq!(std::str::from_utf8(&text.text[..end]).unwrap(), format!("{name}={pid}"));
            }
        }
    }
}
