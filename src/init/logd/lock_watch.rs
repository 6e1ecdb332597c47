//! Replaces the thread of the event loop if it waits for the lock of a pipe.
//!
//! `splice(2)` and `sendfile(2)` from a socket hold that lock until data arrives. Every read of the pipe then waits
//! uninterruptibly, whatever its flags are. So the loop lends its state to a second thread for the time of each read,
//! which costs no thread switch. If the read does not return, that thread keeps the state and continues the loop.

use std::os::fd::RawFd;
use std::os::unix::net::UnixStream;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use std::{fs, io, thread};

use nix::sys::signal::{SigSet, Signal};
use nix::unistd::gettid;

use sys::signal;

/// A read that is in progress at two checks in a row may be blocked.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// Makes a blocked `splice` return without moving a byte, once it has the lock.
const INTERRUPT: Signal = Signal::SIGURG;

/// The state of an event loop that another thread can continue.
pub trait Resumable: Send + 'static {
    /// Whether the blocked read has moved no byte into memory that the next read uses.
    fn is_untouched(&self) -> bool;

    /// Continues the loop. The bytes of the blocked `pipe` come through `relay` from now on.
    fn continue_without(self, pipe: RawFd, relay: UnixStream);
}

/// Watches the reads of the thread that has created it.
#[derive(Debug)]
pub struct LockWatch<T> {
    reads: Mutex<Reads<T>>,
    read_began: Condvar,
    /// The id of the watched thread.
    thread: i32,
}

#[derive(Debug)]
struct Reads<T> {
    /// The number of reads that have begun.
    count: u64,
    /// During a read: the state of the loop, and the pipe.
    lent: Option<(T, RawFd)>,
    /// Whether the watching thread sleeps until the next read.
    is_asleep: bool,
    /// The other end of the socket with which the loop was continued.
    relay: Option<UnixStream>,
}

impl<T: Resumable> LockWatch<T> {
    /// Starts the thread that watches the caller.
    ///
    /// # Errors
    /// The kernel refuses to create a thread.
    pub fn start() -> io::Result<Arc<LockWatch<T>>> {
        SigSet::from(INTERRUPT).thread_unblock()?;
        let reads = Mutex::new(Reads { count: 0, lent: None, is_asleep: false, relay: None });
        let watch = Arc::new(LockWatch { reads, read_began: Condvar::new(), thread: gettid().as_raw() });

        let shared = Arc::clone(&watch);
        #[cfg_attr(not(test), expect(clippy::disallowed_types, reason = "logd may have a thread"))]
        thread::Builder::new().name("pipes".into()).spawn(move || shared.watch())?;
        Ok(watch)
    }

    /// Lends `state` for a read of `pipe`.
    pub fn lend(&self, state: T, pipe: RawFd) {
        let mut reads = self.lock();
        reads.count += 1;
        reads.lent = Some((state, pipe));
        if std::mem::take(&mut reads.is_asleep) {
            self.read_began.notify_one();
        }
    }

    /// Takes the state back after the read.
    ///
    /// # Errors
    /// The other thread has continued the loop. The caller has to pass the bytes of the pipe to this socket.
    pub fn take_back(&self) -> Result<T, Option<UnixStream>> {
        let mut reads = self.lock();
        reads.lent.take().map(|(state, _)| state).ok_or_else(|| reads.relay.take())
    }

    fn lock(&self) -> MutexGuard<'_, Reads<T>> {
        self.reads.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn watch(&self) {
        let mut reads = self.lock();
        loop {
            let count = reads.count;
            (reads, _) = self.read_began.wait_timeout(reads, CHECK_INTERVAL).unwrap_or_else(PoisonError::into_inner);
            if reads.count != count {
                continue;
            }

            let Some((state, pipe)) = &reads.lent else {
                reads.is_asleep = true;
                reads = self.read_began.wait(reads).unwrap_or_else(PoisonError::into_inner);
                continue;
            };
            if self.cancel_read(*pipe)
                && state.is_untouched()
                && let Ok((ours, theirs)) = UnixStream::pair()
                && ours.set_nonblocking(true).is_ok()
                && let Some((state, pipe)) = reads.lent.take()
            {
                reads.relay = Some(theirs);
                drop(reads);
                return state.continue_without(pipe, ours);
            }
        }
    }

    /// Interrupts the read of `pipe`, if it is blocked. `splice` looks for a signal after it has got the lock. The first
    /// check shows that the signal cannot be handled before the call, and the second that it has not come too late.
    fn cancel_read(&self, pipe: RawFd) -> bool {
        self.is_blocked_on(pipe)
            && signal::interrupt_thread(self.thread, INTERRUPT as i32).is_ok()
            && self.is_blocked_on(pipe)
    }

    /// Whether the watched thread sleeps in a system call whose first argument is `pipe`. A thread that only lacks CPU
    /// time is shown as `running`.
    fn is_blocked_on(&self, pipe: RawFd) -> bool {
        let call = fs::read_to_string(format!("/proc/self/task/{}/syscall", self.thread));
        call.is_ok_and(|call| call.split(' ').nth(1) == Some(&format!("{pipe:#x}")))
    }
}
