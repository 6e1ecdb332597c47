//! Traces a real PID 1, counts its system calls, and makes one of them fail.

use std::path::Path;

use nix::errno::Errno;
use nix::libc;
use nix::sys::ptrace::{self, Options};
use nix::sys::signal::Signal;
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use nix::unistd::Pid;

/// The system call that fails, and its error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fault {
    /// The position of the call in the trace, counted from 1. The calls of libc before `main` do not count.
    pub at: usize,
    pub errno: Errno,
}

/// The observed system calls of PID 1.
#[derive(Debug, Default)]
pub struct Trace {
    /// The system call numbers of all calls that can fail, in order.
    pub calls: Vec<i64>,
    /// The call that was made to fail; `None` if PID 1 made fewer calls.
    pub failed: Option<i64>,
    /// Whether PID 1 executed its own program again, as it does after a fault.
    pub reexeced: bool,
}

/// Calls that never fail.
const INFALLIBLE_CALLS: &[i64] = &[
    libc::SYS_getpid,
    libc::SYS_getppid,
    libc::SYS_geteuid,
    libc::SYS_getuid,
    libc::SYS_gettid,
    libc::SYS_umask,
    libc::SYS_exit,
    libc::SYS_exit_group,
    libc::SYS_rt_sigreturn,
    // It fails only for invalid numbers and addresses.
    libc::SYS_rt_sigaction,
    libc::SYS_execve,
];

/// Traces `pid`, a shell that will execute `program`, until it exits. Calls `ready` once the tracer is attached. The
/// children of `pid` are not traced.
pub fn trace(pid: i32, program: &Path, fault: Option<Fault>, ready: impl FnOnce()) -> Result<Trace, Errno> {
    let pid = Pid::from_raw(pid);
    ptrace::seize(pid, Options::PTRACE_O_TRACESYSGOOD | Options::PTRACE_O_TRACEEXEC | Options::PTRACE_O_EXITKILL)?;
    ready();
    let mut trace = Trace::default();
    // Whether the process has executed `program`. Before that it is still the shell.
    let mut runs_program = false;
    // Whether the next syscall stop is the exit of a call.
    let mut inside = false;
    // The calls of rt_sigprocmask since the last exec.
    let mut sigprocmask_calls = 0;
    // The error that the current call will return.
    let mut injected_errno = None;
    loop {
        let mut signal = None;
        match waitpid(pid, Some(WaitPidFlag::__WALL)) {
            Ok(WaitStatus::PtraceSyscall(_)) if !inside => {
                inside = true;
                let mut registers = ptrace::getregs(pid)?;
                let call = registers.orig_rax.cast_signed();
                if call == libc::SYS_rt_sigprocmask {
                    sigprocmask_calls += 1;
                }
                // The program sets its signal mask twice: at its entry point, and first thing in `main`. Counting
                // starts at the second time.
                if sigprocmask_calls >= 2
                    && !INFALLIBLE_CALLS.contains(&call)
                    && !cannot_fail(pid, call, registers.rdi, registers.rsi)
                {
                    trace.calls.push(call);
                    // Like rt_sigaction, rt_sigprocmask fails only for invalid numbers and addresses.
                    if let Some(fault) = fault
                        && fault.at == trace.calls.len()
                        && call != libc::SYS_rt_sigprocmask
                    {
                        trace.failed = Some(call);
                        injected_errno = Some(fault.errno);
                        // A failed close(2) still closes the descriptor, so this call is not suppressed.
                        if call != libc::SYS_close {
                            // The kernel skips a call with an invalid number. The error is set at the call's exit.
                            registers.orig_rax = u64::MAX;
                            ptrace::setregs(pid, registers)?;
                        }
                    }
                }
            }
            Ok(WaitStatus::PtraceSyscall(_)) => {
                inside = false;
                if let Some(errno) = injected_errno.take() {
                    let mut registers = ptrace::getregs(pid)?;
                    registers.rax = (-i64::from(errno as i32)).cast_unsigned();
                    ptrace::setregs(pid, registers)?;
                }
            }
            Ok(WaitStatus::PtraceEvent(_, _, libc::PTRACE_EVENT_EXEC)) => {
                let is_program = std::fs::read_link(format!("/proc/{pid}/exe")).is_ok_and(|exe| exe == program);
                trace.reexeced |= runs_program;
                // This ptrace stop is inside execve. The startup calls of libc are skipped again.
                runs_program = is_program;
                inside = true;
                sigprocmask_calls = 0;
            }
            Ok(WaitStatus::Stopped(_, stopped)) => signal = Some(stopped),
            Ok(WaitStatus::Exited(..) | WaitStatus::Signaled(..)) | Err(Errno::ECHILD) => return Ok(trace),
            Ok(_) => {}
            Err(errno) => return Err(errno),
        }
        match resume(pid, runs_program, signal) {
            Ok(()) | Err(Errno::ESRCH) => {}
            Err(errno) => return Err(errno),
        }
    }
}

/// Whether this call cannot fail. On Linux close(2) never fails for a directory, which has no `flush` operation; the
/// standard library relies on that. Getting or setting descriptor flags fails only if the descriptor is not open.
fn cannot_fail(pid: Pid, call: i64, fd: u64, command: u64) -> bool {
    match call {
        libc::SYS_close => std::fs::metadata(format!("/proc/{pid}/fd/{fd}")).is_ok_and(|open| open.is_dir()),
        libc::SYS_fcntl => matches!(i32::try_from(command), Ok(libc::F_GETFD | libc::F_SETFD)),
        _ => false,
    }
}

/// Continues the process. It stops at system calls only while it runs `program`.
fn resume(pid: Pid, runs_program: bool, signal: Option<Signal>) -> Result<(), Errno> {
    if runs_program { ptrace::syscall(pid, signal) } else { ptrace::cont(pid, signal) }
}
