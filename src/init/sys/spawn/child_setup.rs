//! The code that a new process runs between its clone and its exec, and the data that it reads there.

use std::ffi::c_char;
use std::mem::MaybeUninit;
use std::os::fd::RawFd;

use super::exec_attributes::{ExecAttributes, Scratch, apply};
use super::failure::Failure;
use super::log_pipe;
use super::request::{Group, Program, Setup};
use crate::raw_syscall::call;
use crate::signal::{set_default, set_ignored, set_mask};
use crate::{Errno, descriptor};
use units::unit::table::attributes::{DeniedAttribute, Stage};

/// A list of C strings with a null at the end.
pub(crate) type CStringList = *const *const c_char;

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
    /// Set if PID 1 has many descriptors. The process closes all descriptors from this number up first, and unshares
    /// the descriptor table. `RawFd::MAX` if it starts with its own copy of the table.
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
            // Other new processes may share our descriptor table. Their exec pipes do not reach EOF before the copies
            // in this process are closed, and exec may close them too late: the program may be on a disk that hangs.
            unshare_from: (descriptor::are_separated() && program.keep.is_empty() && program.setup.directory.is_none())
                .then_some(RawFd::MAX),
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

/// A parsed report.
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

/// Encodes a failure.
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

/// Parses a report.
pub(crate) fn parse_report(bytes: [u8; REPORT_BYTES]) -> Report {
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
        let letters = name.bytes().take(14).chain([b'=']);
        let from = text.iter_mut().zip(letters).map(|(to, letter)| *to = letter).count();
        PidText { text, from }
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
        let Setup { stdio, directory, log, ready_fd, signals, inherited_ignored, group, by_shell, foreground, limit } =
            setup;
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
        let own = call(libc::SYS_getpid, []) as i32;
        let attributes = attributes.map(|(attributes, scratch)| (&*attributes, &mut *scratch));
        if let Some(cgroup) =
            attributes.as_ref().and_then(|(attributes, _)| attributes.cgroup.as_ref()).filter(|_| !*is_in_cgroup)
            && let Err(failure) = cgroup.enter()
        {
            exit_with_error(failure, *report, EXIT_CANNOT_EXECUTE);
        }
        if let Some((at, text)) = own_pid {
            *environment.add(*at) = text.of(own);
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
                _ => call(libc::SYS_ioctl, [0, libc::TIOCSPGRP as usize, (&raw const own).expose_provenance()]),
            };
        }
        if let Some(directory) = directory {
            call(libc::SYS_fchdir, [*directory as usize]);
        }
        let put = |source: RawFd, number: RawFd| call(libc::SYS_dup3, [source as usize, number as usize, 0]);
        let open = |fd: RawFd| call(libc::SYS_fcntl, [fd as usize, libc::F_SETFD as usize, 0]);
        for (number, source) in (0..).zip(stdio) {
            if let Some(source) = source {
                put(*source, number);
            }
        }
        if unshare_from.is_some() {
            // Closes the descriptors of other processes that are starting at the same time: this process would keep
            // their exec pipes open. Also closes descriptors of PID 1 that are not close-on-exec because PID 1 was
            // about to execute another program.
            let needed = ready_fd.map_or(*report, |(source, _)| source);
            let (low, high, last) = (needed.min(*report) as usize, needed.max(*report) as usize, u32::MAX as usize);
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
            open(*fd);
        }
        if let Some((source, number)) = *ready_fd {
            let there = if source == number { open(number) } else { put(source, number) };
            if there < 0 {
                exit_with_error(
                    Failure { stage: Stage::ReadyFd, errno: error(there) as i32, detail: 0 },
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
        let environment = environment.expose_provenance();
        let mut buffer = MaybeUninit::uninit();
        let (mut file, mut why, mut interpreter) = (*files, Errno::ENOENT, InterpreterProbe::new(&mut buffer));
        while !(*file).is_null() {
            match error(call(
                libc::SYS_execve,
                [(*file).expose_provenance(), arguments.expose_provenance(), environment],
            )) {
                Errno::ENOENT => interpreter.inspect(*file),
                Errno::ENOTDIR => {}
                Errno::EACCES => why = Errno::EACCES,
                Errno::ENOEXEC if *by_shell => {
                    run_by_shell(*file, arguments.cast_mut(), environment);
                    why = Errno::ENOEXEC;
                    break;
                }
                other => {
                    why = other;
                    break;
                }
            }
            file = file.add(1);
        }
        interpreter.exit_with_error(why as i32, *report as usize)
    }
}

/// Makes the shell run `file`, a script without an interpreter line, as `execvp` does. Returns if `file` is a program
/// for another processor, or if there is no shell. `arguments` begins with the program's name, and has a free entry
/// before it.
pub(crate) unsafe fn run_by_shell(file: *const c_char, arguments: *mut *const c_char, environment: usize) {
    const ELF_MAGIC: u32 = u32::from_ne_bytes(*b"\x7fELF");
    let (shell, mut start) = (c"/bin/sh".as_ptr(), MaybeUninit::<u32>::uninit());
    // SAFETY: `file` is a C string, and the lists have no other user, as the caller guarantees. `start` has space for
    // the bytes that are read. This also runs before libc is initialized, so the compiler must not replace anything
    // here by a call of libc.
    unsafe {
        let flags = (libc::O_RDONLY | libc::O_CLOEXEC) as usize;
        let fd = call(libc::SYS_openat, [libc::AT_FDCWD as usize, file.expose_provenance(), flags, 0]);
        let length = call(libc::SYS_read, [fd as usize, start.as_mut_ptr().expose_provenance(), size_of::<u32>()]);
        if fd >= 0 && length >= 0 && !(length == 4 && start.as_ptr().read_volatile() == ELF_MAGIC) {
            let arguments = arguments.sub(1);
            arguments.write_volatile(shell);
            arguments.add(1).write_volatile(file);
            call(libc::SYS_execve, [shell.expose_provenance(), arguments.expose_provenance(), environment]);
        }
    }
}

/// The number of bytes read from a file to find its interpreter or loader. The kernel reads no more of a script either.
const HEADER_BYTES: usize = 256;

/// Finds the missing file if exec fails with ENOENT for a program that exists: the interpreter in the first line of a
/// script, or the loader of a binary. This also runs before libc is initialized, so the compiler must not replace
/// anything here by a call of libc.
pub(crate) struct InterpreterProbe {
    /// A buffer of `HEADER_BYTES` bytes.
    text: *mut u8,
    /// Whether a program exists for which exec has returned ENOENT.
    program_exists: bool,
    /// The start and the end of the missing file's path in `text`; equal if it was not found.
    path: (usize, usize),
}

impl InterpreterProbe {
    /// Starts without a result. `buffer` is the buffer.
    #[inline(always)]
    pub(crate) fn new(buffer: &mut MaybeUninit<[u8; HEADER_BYTES]>) -> InterpreterProbe {
        InterpreterProbe { text: buffer.as_mut_ptr().cast(), program_exists: false, path: (0, 0) }
    }

    /// Finds the interpreter or loader of `file`, if `file` exists.
    pub(crate) unsafe fn inspect(&mut self, file: *const c_char) {
        // SAFETY: `file` is a C string, as the caller guarantees. `text` has space for the bytes that are read, and
        // nothing beyond it is read.
        unsafe {
            let file = file.expose_provenance();
            if call(libc::SYS_faccessat, [libc::AT_FDCWD as usize, file, libc::F_OK as usize]) != 0 {
                return;
            }
            self.program_exists = true;
            let fd =
                call(libc::SYS_openat, [libc::AT_FDCWD as usize, file, (libc::O_RDONLY | libc::O_CLOEXEC) as usize, 0]);
            if fd < 0 {
                return;
            }
            let text = self.text;
            let read = |at: usize| {
                let length = call(libc::SYS_pread64, [fd as usize, text.expose_provenance(), HEADER_BYTES, at]);
                if length < 0 { 0 } else { length as usize }
            };
            let mut length = read(0);
            let byte = |at: usize| if at < HEADER_BYTES { text.add(at).read_volatile() } else { 0 };
            let (mut from, mut blank) = (2, true);
            if length > 64 && byte(0) == 0x7f && byte(1) == b'E' {
                // An ELF file of 64 or 32 bits. The program headers have 56 or 32 bytes, and follow a file header of 64
                // or 52 bytes. The program header of type 3 (`PT_INTERP`) contains the offset of the path.
                let (mut header, size, offset_field) = if byte(4) == 2 { (64, 56, 8) } else { (52, 32, 4) };
                while header + size <= length && byte(header) != 3 {
                    header += size;
                }
                if header + size > length {
                    return;
                }
                let at = header + offset_field;
                length = read(byte(at) as usize | (byte(at + 1) as usize) << 8 | (byte(at + 2) as usize) << 16);
                (from, blank) = (0, false);
            } else if !(length > 2 && byte(0) == b'#' && byte(1) == b'!') {
                return;
            }
            while blank && from < length && (byte(from) == b' ' || byte(from) == b'\t') {
                from += 1;
            }
            let mut to = from;
            while to < length && byte(to) != 0 && byte(to) != b'\n' && byte(to) != b' ' && byte(to) != b'\t' {
                to += 1;
            }
            self.path = (from, to);
        }
    }

    /// Reports to `out` that exec has failed with `errno`, followed by the path of the missing file. Exits the process.
    pub(crate) unsafe fn exit_with_error(&self, errno: i32, out: usize) -> ! {
        let mut numbers = MaybeUninit::<[i32; 3]>::uninit();
        let mut parts = MaybeUninit::<[[usize; 2]; 2]>::uninit();
        // SAFETY: three numbers and two parts are written to memory with space for them. The memory to which the parts
        // point exists longer than the call. Exiting runs no other code.
        unsafe {
            let fields = numbers.as_mut_ptr().cast::<i32>();
            fields.write_volatile(Stage::Exec as i32);
            fields.add(1).write_volatile(errno);
            fields.add(2).write_volatile(self.program_exists.into());
            let part = parts.as_mut_ptr().cast::<usize>();
            part.write_volatile(fields.expose_provenance());
            part.add(1).write_volatile(REPORT_BYTES);
            part.add(2).write_volatile(self.text.add(self.path.0).expose_provenance());
            part.add(3).write_volatile(self.path.1 - self.path.0);
            // One call, so that a reader of the numbers also finds the path after them.
            call(libc::SYS_writev, [out, part.expose_provenance(), 2]);
            loop {
                call(
                    libc::SYS_exit_group,
                    [if errno == libc::ENOENT { EXIT_NOT_FOUND } else { EXIT_CANNOT_EXECUTE } as usize],
                );
            }
        }
    }
}

/// Writes a report to the exec pipe.
fn send_report(report: [u8; REPORT_BYTES], out: RawFd) {
    // SAFETY: `report` is readable for its length.
    unsafe { call(libc::SYS_write, [out as usize, report.as_ptr().expose_provenance(), REPORT_BYTES]) };
}

/// Reports a failure, and exits with `status`.
fn exit_with_error(failure: Failure, out: RawFd, status: i32) -> ! {
    send_report(encode_failure(failure), out);
    // SAFETY: exiting runs no other code.
    unsafe {
        loop {
            call(libc::SYS_exit_group, [status as usize]);
        }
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
