//! Follows a program that writes its pid to a file (`pid-file`).
//!
//! The new process of the unit forks before its exec. The child executes the program. The parent stays the main process
//! until the program has exited, and then names the process in the file to PID 1, as a service does by `MAINPID=`. If
//! the unit is stopped before that, PID 1 passes the stop signal on to the process that the parent names.
//!
//! A program in the foreground does not exit. The parent names the program's process to PID 1 once its pid has stayed
//! in the file for a while.

use std::fs::{self, File};
use std::io::{Read, Write};
use std::os::fd::RawFd;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::mark;
use crate::errno::check;
use crate::file::kernel_files;
use crate::file::lock::{self, Holder};
use crate::signal::{self, SignalSet, set_default, set_mask};
use crate::socket::sd_notify;
use crate::{Errno, clock, descriptor, process};
use units::boot::proc_stat::ProcStat;
use units::unit::{ExitReason, Kill};

/// The number of times that the file is read until it names a process. Some programs write it after their parent has
/// exited.
const MAX_READ_ATTEMPTS: u32 = 1000;
/// The maximum number of reads after a stop signal. The program may have exited without leaving a daemon.
const MAX_READ_ATTEMPTS_AFTER_STOP: u32 = 50;
/// The pause between two attempts.
const READ_INTERVAL: Duration = Duration::from_millis(10);
/// The number of successive reads that must find the same process in the foreground. Some daemons, such as Debian's cron,
/// write the file both before and after they fork.
const FOREGROUND_READS: u32 = 150;
/// The longest pause between two reads while the program runs. The pause grows, because the file may never be written.
const MAX_READ_INTERVAL: Duration = Duration::from_secs(1);
/// The maximum number of nested scripts around a program in the foreground.
const MAX_WRAPPERS: usize = 8;

/// The pid in the file `path`: its first word.
pub fn read(path: &Path) -> Option<i32> {
    let mut start = [0; 64];
    let flags = libc::O_NONBLOCK | libc::O_NOCTTY;
    let length = File::options().read(true).custom_flags(flags).open(path).ok()?.read(&mut start).ok()?;
    let word = start.get(..length)?.split(u8::is_ascii_whitespace).find(|word| !word.is_empty())?;
    std::str::from_utf8(word).ok()?.parse().ok()
}

/// Whether `pid` is another process of the caller's unit, which a stop with `kill = "main"` has left. Such a process
/// has the caller's cgroup and its mark.
fn is_of_own_unit(pid: i32) -> bool {
    let marks_and_cgroup = |pid| Some((mark::of_process(pid)?, kernel_files::read_text(format!("/proc/{pid}/cgroup"))));
    // PID 1 may restart the unit before the parent of a killed main process has reaped it.
    let is_alive = ProcStat::parse(&kernel_files::process_stat(pid)).is_some_and(|stat| !stat.has_exited);
    // PID 1 has the mark itself while it creates a process.
    is_alive
        && ![process::own_pid(), process::parent()].contains(&pid)
        && marks_and_cgroup(pid).is_some_and(|theirs| Some(theirs) == marks_and_cgroup(process::own_pid()))
}

/// Whether a process holds a lock on `file`: the daemon runs, perhaps in another container that shares the volume.
fn is_locked(file: &File) -> bool {
    matches!(file.try_lock(), Err(fs::TryLockError::WouldBlock))
        || lock::holder(file).is_ok_and(|holder| holder != Holder::Free)
}

/// Whether `program` is a script such as `apache2ctl -D FOREGROUND`, and waits for `pid`: its newest child, in the same
/// session. Only the command line tells such a script from one that waits for a temporary server, or checks a daemon.
fn is_wrapped(pid: i32, program: i32) -> bool {
    let command = kernel_files::read_text(format!("/proc/{program}/cmdline")).unwrap_or_default();
    if !command.to_ascii_lowercase().contains("foreground") {
        return false;
    }
    let newest_child = |parent: &i32| {
        let children = kernel_files::read_text(format!("/proc/{parent}/task/{parent}/children"))?;
        children.split_ascii_whitespace().next_back()?.parse().ok().map(process::of_thread)
    };
    // SAFETY: no memory is passed.
    let is_attached = unsafe { libc::getsid(pid) == libc::getsid(program) };
    is_attached && std::iter::successors(Some(program), newest_child).take(MAX_WRAPPERS).any(|child| child == pid)
}

/// The inode of a file, the seconds and nanoseconds of its last change, and its size.
type FileVersion = [i64; 4];

/// A program with a pid file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Daemon {
    /// The file to which it writes its pid.
    pub pid_file: PathBuf,
    /// The notify socket of its unit.
    pub notify: PathBuf,
    /// The file name of the program.
    pub program: String,
    /// The `kill` of its unit: which processes a stop ends.
    pub kill: Kill,
}

impl Daemon {
    /// Forks. Returns in the child, which executes the program. The parent never returns. `report` is the exec pipe,
    /// which only the child keeps. Blocks all signals.
    ///
    /// # Errors
    /// No process can be created.
    pub(crate) fn fork(&self, report: RawFd) -> Result<(), Errno> {
        self.remove_stale_file();
        let former = self.file_version();
        let parent = process::own_pid();
        // This process may have inherited kernel reaping from PID 1, which would discard the exit status of its child.
        signal::disable_kernel_reaping();

        // SAFETY: this process has one thread and a copy of PID 1's memory. It uses no descriptor of PID 1 above 2, and
        // exits without running any other code.
        unsafe {
            let program = check(libc::syscall(libc::SYS_clone, libc::SIGCHLD, 0, 0, 0, 0))?;
            if program == 0 {
                if self.kill == Kill::Main {
                    // With `kill = "main"`, PID 1 kills only the parent. The program has to die with it.
                    let _ = process::set_parent_death_signal(parent, libc::SIGKILL);
                }
                return Ok(());
            }

            libc::close(report);
            descriptor::close_all_except(&[0, 1, 2]);
            (1..32).for_each(set_default);
            if self.kill == Kill::Cgroup {
                // A stop signal terminates the parent: PID 1 finds the other processes itself.
                set_mask(SignalSet::of(&[libc::SIGCHLD]));
            }
            libc::_exit(self.wait(i32::try_from(program).unwrap_or_default(), former))
        }
    }

    /// Removes the file of an earlier run. Its pid may belong to another process by now, and many daemons then refuse
    /// to start. A file with anything but a pid is not touched: it may be that of PostgreSQL, which guards the data
    /// directory, or the path may be a mistake.
    fn remove_stale_file(&self) {
        let path = &self.pid_file;
        let Some(found) = fs::symlink_metadata(path).ok().filter(|found| found.is_file() && found.len() < 64) else {
            return;
        };
        let pid = fs::read_to_string(path).ok().and_then(|text| text.trim().parse().ok());
        let is_stale = pid.is_some_and(|pid| !is_of_own_unit(pid) && !self.has_written(pid, &found))
            && File::open(path).is_ok_and(|file| !is_locked(&file));
        if is_stale && fs::remove_file(path).is_err() {
            // The unit's user may own the file, but not its directory.
            let flags = libc::O_NOFOLLOW | libc::O_NONBLOCK;
            let _ = File::options().write(true).truncate(true).custom_flags(flags).open(path);
        }
    }

    /// Whether `pid` runs the unit's program, and is old enough to have written `file`. The daemon was then started by
    /// hand, and must not get a second instance.
    fn has_written(&self, pid: i32, file: &fs::Metadata) -> bool {
        let stat = kernel_files::process_stat(pid);
        let Some(stat) = ProcStat::parse(&stat).filter(|stat| !stat.has_exited) else { return false };
        // The start time is in units of `USER_HZ`, which is 100. The time of a file lags by up to a tick.
        let started = Duration::from_millis(stat.start_time.saturating_mul(10));
        let age = Duration::from_nanos(clock::boottime()).saturating_sub(started) + Duration::from_millis(20);
        // The kernel keeps 15 bytes of a program's name.
        self.program.bytes().take(15).eq(stat.comm.iter().copied())
            && file.modified().is_ok_and(|written| written.elapsed().unwrap_or_default() <= age)
    }

    /// Waits for the exit of `program`, and then until the file names a process. Does not wait for the exit of a
    /// program in the foreground. Returns the exit status for the parent.
    fn wait(&self, program: i32, former: Option<FileVersion>) -> i32 {
        let mut exit_code = None;
        let mut attempts_left = MAX_READ_ATTEMPTS;
        let mut stop_requested = false;
        let mut previous_foreground_pid = None;
        let mut equal_reads = 0;
        let mut pause = READ_INTERVAL;

        while attempts_left > 0 {
            let mut status = 0;
            // SAFETY: the kernel writes the status only.
            if exit_code.is_none() && unsafe { libc::waitpid(program, &raw mut status, libc::WNOHANG) } == program {
                exit_code = Some(match process::decode_wait_status(status) {
                    ExitReason::Code(code) => code.into(),
                    ExitReason::Signal { signal, .. } => 128 + signal.0,
                    ExitReason::OutOfMemory | ExitReason::Lost => 1,
                });
            }

            let named_pid = self.new_process(former);
            let try_to_report = || named_pid.is_some_and(|pid| self.report_main_pid(pid));
            // With `kill = "main"`, a script around the main process would get no stop signal.
            let is_in_foreground = |pid| pid == program || (self.kill != Kill::Main && is_wrapped(pid, program));
            let foreground_pid =
                named_pid.filter(|pid| exit_code.is_none() && !stop_requested && is_in_foreground(*pid));
            // Counts the successive reads that have found the same process in the foreground.
            equal_reads = if foreground_pid.is_some() && foreground_pid == previous_foreground_pid {
                FOREGROUND_READS.min(equal_reads + 1)
            } else {
                0
            };
            previous_foreground_pid = foreground_pid;

            match exit_code {
                None if equal_reads == FOREGROUND_READS && try_to_report() => {
                    self.outlive(program);
                    return 0;
                }
                None => pause = MAX_READ_INTERVAL.min(pause + pause / 8),
                // The program has failed, or it has exited and PID 1 now knows its daemon.
                Some(exit_code) if (exit_code != 0 && !stop_requested) || try_to_report() => return exit_code,
                Some(_) => attempts_left -= 1,
            }

            match signal::next(if exit_code.is_some() || foreground_pid.is_some() { READ_INTERVAL } else { pause }) {
                None | Some(libc::SIGCHLD) => {}
                Some(signal) => {
                    stop_requested = true;
                    attempts_left = attempts_left.min(MAX_READ_ATTEMPTS_AFTER_STOP);
                    if self.kill == Kill::Main && exit_code.is_none() {
                        // SAFETY: kill touches no memory. The program is not reaped yet.
                        unsafe { libc::kill(program, signal) };
                    }
                }
            }
        }

        if !stop_requested {
            let file = self.pid_file.display();
            let _ = writeln!(
                std::io::stderr(),
                "clusteros-init: warning: unable to read the pid-file {file}: the program has ended, and has not \
                 written its pid there; looking for its process without it"
            );
        }
        exit_code.unwrap_or_default()
    }

    /// Waits for the exit of `program` if our own exit would kill it. Leaves its exit status to PID 1.
    fn outlive(&self, program: i32) {
        if self.kill == Kill::Main {
            // SAFETY: all-zero is a valid siginfo_t for the kernel to write to.
            unsafe {
                libc::waitid(
                    libc::P_PID,
                    program.cast_unsigned(),
                    &mut std::mem::zeroed(),
                    libc::WEXITED | libc::WNOWAIT,
                )
            };
        }
    }

    /// The process that the file names. `former` is the version of the file before the start, with the pid of an
    /// earlier process.
    fn new_process(&self, former: Option<FileVersion>) -> Option<i32> {
        read(&self.pid_file).filter(|pid| process::group(*pid).is_some() && self.file_version() != former)
    }

    /// Sends `pid` to PID 1 as `MAINPID=`, which checks whether it belongs to the unit. Returns whether it was sent.
    fn report_main_pid(&self, pid: i32) -> bool {
        sd_notify::address(self.notify.as_os_str())
            .and_then(|address| sd_notify::send(&address, &format!("MAINPID={pid}")))
            .is_ok()
    }

    /// Identifies the present content of the file.
    fn file_version(&self) -> Option<FileVersion> {
        let metadata = fs::metadata(&self.pid_file).ok()?;
        Some([metadata.ino().cast_signed(), metadata.mtime(), metadata.mtime_nsec(), metadata.size().cast_signed()])
    }
}
