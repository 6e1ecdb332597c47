//! Runs work that a disk may block for ever in a worker process, which can be aborted.
//!
//! The worker shares our memory, and has its own stack. So its result needs no transfer, and its creation takes a tenth
//! of the time of a fork. Until the worker exits, its parent makes only raw system calls, because both use the same
//! heap and the same thread-local storage.

use std::os::fd::AsRawFd;
use std::time::Duration;

use crate::errno::check;
use crate::raw_syscall::call;
use crate::signal::SIGSET_BYTES;
use crate::{Errno, SignalSet, descriptor};

/// Why the work has no result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Aborted {
    /// The time limit has passed.
    TimedOut,
    /// A signal has arrived that aborts the work. It is still pending.
    Interrupted,
    /// The worker crashed. It has reported the cause itself.
    Crashed,
}

/// The size of the worker's stack: the usual size of a main stack, on which the same work may run. Unused pages take no
/// memory.
const STACK_BYTES: usize = 8 << 20;

/// How long the work may continue after a signal has arrived. Work that does not hang is done by then.
const SIGNAL_GRACE: Duration = Duration::from_secs(1);

/// Does `work` in a worker process and waits for it, for at most `timeout`. After one of the signals `until`, which
/// must be blocked, it waits for at most one more second. If no process can be created, this process does the work.
/// Work that is aborted never releases what it holds.
///
/// # Errors
/// The work was aborted, and does not continue.
pub fn run<T: 'static>(timeout: Duration, until: SignalSet, work: impl FnOnce() -> T + 'static) -> Result<T, Aborted> {
    let result: *mut Option<T> = Box::into_raw(Box::new(None));
    // SAFETY: `result` was created above. It is read after `perform` has returned, and never if the work was aborted.
    unsafe {
        perform(timeout, until, Box::new(move || *result = Some(work())))?;
        Box::from_raw(result).ok_or(Aborted::Crashed)
    }
}

type Work = Box<dyn FnOnce()>;

/// Like [`run`], for work that stores its own result.
fn perform(timeout: Duration, until: SignalSet, work: Work) -> Result<(), Aborted> {
    let task: *mut Option<Work> = Box::into_raw(Box::new(Some(work)));
    // SAFETY: `task` was created above. Only the process that `spawn` creates uses it, until that process has exited or
    // will run none of our code any more.
    unsafe {
        if let Ok(process) = spawn(task)
            && let Some(why) = process.wait(timeout, until)
        {
            return Err(why);
        }
        if let Some(work) = *Box::from_raw(task) {
            work();
        }
    }
    Ok(())
}

/// The process that does the work.
struct Worker {
    pid: libc::pid_t,
    /// Hangs up when the process exits.
    end: std::os::fd::OwnedFd,
    stack: *mut libc::c_void,
}

/// Creates the process that does the work in `task`.
unsafe fn spawn(task: *mut Option<Work>) -> Result<Worker, Errno> {
    extern "C" fn worker_main(task: *mut libc::c_void) -> libc::c_int {
        // SAFETY: the caller of `spawn` does not use `task` meanwhile.
        if let Some(work) = unsafe { (*task.cast::<Option<Work>>()).take() } {
            work();
        }
        0
    }

    let (end, write_end) = descriptor::pipe()?;
    let protection = libc::PROT_READ | libc::PROT_WRITE;
    let flags = libc::MAP_PRIVATE | libc::MAP_ANONYMOUS;

    // SAFETY: this is a new mapping, whose end is a multiple of 16. The new process has a copy of our descriptors. It
    // sends no signal when it exits, so no other code waits for it. All that it uses exists until it has exited.
    unsafe {
        let flags = flags | libc::MAP_NORESERVE | libc::MAP_STACK;
        let stack = libc::mmap(std::ptr::null_mut(), STACK_BYTES, protection, flags, -1, 0);
        if stack == libc::MAP_FAILED {
            return Err(Errno::last());
        }

        let cloned = check(libc::clone(worker_main, stack.byte_add(STACK_BYTES), libc::CLONE_VM, task.cast()).into());
        if cloned.is_err() {
            libc::munmap(stack, STACK_BYTES);
        }
        drop(write_end);
        Ok(Worker { pid: cloned? as libc::pid_t, end, stack })
    }
}

impl Worker {
    /// Waits until the process has exited, or aborts it. `None`: it has done its work. Makes only raw calls while the
    /// process runs.
    ///
    /// # Safety
    /// To be called once.
    unsafe fn wait(self, timeout: Duration, until: SignalSet) -> Option<Aborted> {
        let mask = (&raw const until.0).expose_provenance();
        // SAFETY: the kernel structures exist for longer than the calls.
        let aborted = unsafe {
            let flags = (libc::SFD_CLOEXEC | libc::SFD_NONBLOCK) as usize;
            let signals = call(libc::SYS_signalfd4, [usize::MAX, mask, SIGSET_BYTES, flags]) as i32;
            let [ended, signalled] = poll_pair([self.end.as_raw_fd(), signals], timeout);
            if signals >= 0 {
                call(libc::SYS_close, [signals as usize]);
            }
            match (ended, signalled) {
                (true, _) => None,
                (false, false) => Some(Aborted::TimedOut),
                (false, true) if matches!(poll_pair([self.end.as_raw_fd(), -1], SIGNAL_GRACE), [true, _]) => None,
                (false, true) => Some(Aborted::Interrupted),
            }
        };

        // SAFETY: the process is our child, and nothing has waited for it yet.
        unsafe {
            if aborted.is_some() {
                // After this the process runs none of our code any more, even if it is stuck in a call. Its stack
                // stays mapped.
                call(libc::SYS_kill, [self.pid as usize, libc::SIGKILL as usize]);
                return aborted;
            }
            // The kernel detaches a process from its memory before it closes the descriptors, so it no longer
            // uses ours.
            libc::waitpid(self.pid, std::ptr::null_mut(), libc::__WALL);
            libc::munmap(self.stack, STACK_BYTES);
        }
        None
    }
}

/// Whether each of these two descriptors is readable or at EOF, within `limit`. A negative one never is. Makes only raw
/// calls.
fn poll_pair(descriptors: [i32; 2], limit: Duration) -> [bool; 2] {
    let mut slots = descriptors.map(|fd| libc::pollfd { fd, events: libc::POLLIN, revents: 0 });
    let mut left = libc::timespec { tv_sec: limit.as_secs() as i64, tv_nsec: limit.subsec_nanos().into() };
    let arguments = [(&raw mut slots).expose_provenance(), 2, (&raw mut left).expose_provenance(), 0, SIGSET_BYTES];
    let wait = || loop {
        // SAFETY: the kernel writes to `slots`, and the remaining time to `left`.
        let result = unsafe { call(libc::SYS_ppoll, arguments) };
        if result != -(libc::EINTR as isize) {
            return result;
        }
    };
    // Polls once more after an error, such as a lack of memory. Otherwise the caller would assume that the work hangs.
    if wait() < 0 {
        wait();
    }
    slots.map(|slot| slot.revents != 0)
}

#[cfg(test)]
mod tests {
    use std::io::Read;
    use std::os::fd::IntoRawFd;

    use super::*;
    use crate::descriptor;
    use crate::signal::SignalSet;

    /// Runs `test` in a process with one thread, as PID 1 has: other threads would use the heap at the same time.
    fn in_single_threaded_child(test: fn() -> bool) {
        // SAFETY: the child runs the test, and exits without running anything else.
        unsafe {
            let child = libc::fork();
            if child == 0 {
                libc::_exit(i32::from(!test()));
            }
            let mut status = -1;
            assert_eq!(libc::waitpid(child, &raw mut status, 0), child);
            assert_eq!(status, 0);
        }
    }

    #[test]
    fn the_result_of_the_worker_is_returned() {
        in_single_threaded_child(|| {
            let text = String::from("some");
            let made = run(Duration::from_secs(20), SignalSet::EMPTY, move || (text + " text").repeat(1000));
            made.is_ok_and(|made| made.len() == 9000)
        });
    }

    #[test]
    fn work_that_hangs_is_aborted() {
        in_single_threaded_child(|| {
            let Ok((read, write)) = descriptor::pipe() else { return false };
            let number = read.into_raw_fd();
            let hang =
                move || std::fs::File::open(format!("/proc/self/fd/{number}")).map(|mut file| file.read(&mut [0]));
            let late = run(Duration::from_millis(50), SignalSet::EMPTY, hang).err() == Some(Aborted::TimedOut);

            let until = SignalSet::of(&[libc::SIGTERM]);
            crate::signal::set_mask(until);
            // SAFETY: sends a signal to this process, which blocks it.
            unsafe { libc::raise(libc::SIGTERM) };
            let interrupted = run(Duration::from_secs(20), until, hang).err() == Some(Aborted::Interrupted);

            drop(write);
            late && interrupted
        });
    }
}
