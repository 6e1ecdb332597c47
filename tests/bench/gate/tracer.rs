//! A tracer for a running PID 1: counts its system calls, and can stop it.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, mpsc};

use nix::errno::Errno;
use nix::libc;
use nix::sys::ptrace::{self, Options};
use nix::sys::signal::{Signal, kill};
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use nix::unistd::Pid;

/// The number of calls so far, by system call number.
type Calls = Arc<Mutex<BTreeMap<i64, u64>>>;

/// The kernel's internal errors for a call that it will restart, from `ERESTARTSYS` to `ERESTART_RESTARTBLOCK`. The
/// tracer's own stops cause them, so the restarted call is not counted again.
const RESTART_ERRNOS: std::ops::RangeInclusive<i64> = -516..=-512;

/// A traced process. Its children are not traced.
pub struct Tracer {
    pid: Pid,
    calls: Calls,
    /// Receives a message when the process has stopped.
    stop_notices: mpsc::Receiver<()>,
    /// Lets the stopped process continue: traced if the message is true, untraced otherwise.
    release: mpsc::Sender<bool>,
}

impl Tracer {
    /// Starts to count the calls of `pid`. If it executes another program, the count starts again.
    pub fn attach(pid: i32) -> Result<Tracer, Errno> {
        let pid = Pid::from_raw(pid);
        let calls = Calls::default();
        let (notify_stopped, stop_notices) = mpsc::channel();
        let (release, released) = mpsc::channel();
        let (ready, attached) = mpsc::channel();
        let counted = calls.clone();
        // ptrace accepts requests only from the thread that attached. This thread ends when the traced process exits.
        std::thread::spawn(move || {
            let attach_result = seize(pid);
            let failed = attach_result.is_err();
            // The caller waits for this message.
            let _ = ready.send(attach_result);
            if !failed && let Err(errno) = count_calls(pid, &counted, &notify_stopped, &released) {
                eprintln!("gate: error: unable to continue tracing {pid}: {errno}");
            }
        });
        attached.recv().map_err(|_| Errno::ECHILD)??;
        Ok(Tracer { pid, calls, stop_notices, release })
    }

    /// The number of calls so far, by system call number.
    pub fn calls(&self) -> BTreeMap<i64, u64> {
        self.calls.lock().expect("the tracer counts").clone()
    }

    /// Stops the process. Returns whether it has stopped.
    pub fn stop(&self) -> bool {
        kill(self.pid, Signal::SIGSTOP).is_ok() && self.stop_notices.recv_timeout(kit::EVENTUALLY).is_ok()
    }

    /// Lets the process continue after [`Tracer::stop`], with or without the tracer.
    pub fn resume(&self, traced: bool) {
        // The process may have exited.
        let _ = self.release.send(traced);
    }
}

/// Attaches to the process, and stops it.
fn seize(pid: Pid) -> Result<(), Errno> {
    ptrace::seize(pid, Options::PTRACE_O_TRACESYSGOOD | Options::PTRACE_O_TRACEEXEC | Options::PTRACE_O_EXITKILL)?;
    ptrace::interrupt(pid)
}

/// Handles all stops of the process until it exits or is released.
fn count_calls(
    pid: Pid,
    calls: &Mutex<BTreeMap<i64, u64>>,
    stop_notices: &mpsc::Sender<()>,
    released: &mpsc::Receiver<bool>,
) -> Result<(), Errno> {
    // Whether the next syscall stop is the exit of a call.
    let mut inside = false;
    // Whether the next entry only repeats an interrupted call.
    let mut restarted = false;
    loop {
        let mut signal = None;
        match waitpid(pid, Some(WaitPidFlag::__WALL)) {
            Ok(WaitStatus::PtraceSyscall(_)) => {
                let registers = ptrace::getregs(pid)?;
                if inside {
                    inside = false;
                    restarted = RESTART_ERRNOS.contains(&registers.rax.cast_signed());
                } else if registers.rax.cast_signed() == -i64::from(libc::ENOSYS) {
                    // On entry to a system call, `rax` holds `-ENOSYS`.
                    let call = registers.orig_rax.cast_signed();
                    inside = true;
                    if !restarted && let Ok(mut calls) = calls.lock() {
                        *calls.entry(call).or_default() += 1;
                    }
                    restarted = false;
                } else {
                    // This is the exit of a call that began before the tracer was attached.
                    restarted = RESTART_ERRNOS.contains(&registers.rax.cast_signed());
                }
            }
            Ok(WaitStatus::PtraceEvent(_, _, libc::PTRACE_EVENT_EXEC)) => {
                if let Ok(mut calls) = calls.lock() {
                    calls.clear();
                }
            }
            Ok(WaitStatus::Stopped(_, Signal::SIGSTOP)) => {
                // The caller may have timed out.
                let _ = stop_notices.send(());
                let traced = released.recv().unwrap_or(true);
                if !traced {
                    return ptrace::detach(pid, None);
                }
            }
            Ok(WaitStatus::Stopped(_, stopped)) => signal = Some(stopped),
            Ok(WaitStatus::Exited(..) | WaitStatus::Signaled(..)) | Err(Errno::ECHILD) => return Ok(()),
            Ok(_) => {}
            Err(errno) => return Err(errno),
        }
        match ptrace::syscall(pid, signal) {
            Ok(()) | Err(Errno::ESRCH) => {}
            Err(errno) => return Err(errno),
        }
    }
}
