//! Signals: the state with which the process was started, blocking, reading them from a descriptor, and sending.
//!
//! Signal sets are the kernel's 64 bits, and the calls are raw system calls, because libc hides signals 32 and 33.

use std::os::fd::{AsRawFd, OwnedFd, RawFd};
use std::time::Duration;

use crate::Errno;
use crate::errno::{check, owned_fd};
use crate::raw_syscall::call;
use units::unit::snapshot::codec::{Codec, Record};

/// A set of signals in the kernel's format: bit N - 1 is signal N.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SignalSet(pub u64);

impl SignalSet {
    pub const EMPTY: SignalSet = SignalSet(0);

    pub const fn of(signals: &[i32]) -> SignalSet {
        let mut bits = 0;
        let mut remaining = signals;
        while let [signal, rest @ ..] = remaining {
            bits |= 1 << (*signal - 1);
            remaining = rest;
        }
        SignalSet(bits)
    }

    pub const fn has(self, signal: i32) -> bool {
        signal >= 1 && signal <= MAX_SIGNAL && self.0 & (1 << (signal - 1)) != 0
    }

    /// The signals of the set, in ascending order.
    pub fn iter(self) -> impl Iterator<Item = i32> {
        (1..=MAX_SIGNAL).filter(move |signal| self.has(*signal))
    }
}

impl FromIterator<i32> for SignalSet {
    fn from_iter<I: IntoIterator<Item = i32>>(signals: I) -> SignalSet {
        signals.into_iter().fold(SignalSet::EMPTY, |set, signal| SignalSet(set.0 | SignalSet::of(&[signal]).0))
    }
}

/// The highest signal number of Linux.
pub const MAX_SIGNAL: i32 = 64;

/// Signals from this number up are queued: none is lost if the same signal is sent several times.
pub const FIRST_QUEUED: i32 = 32;

/// Signals that the kernel raises for a fault of the process itself. They are not blocked: a blocked one would kill the
/// process without a log line.
pub const FAULTS: SignalSet = SignalSet::of(&[
    libc::SIGSEGV,
    libc::SIGBUS,
    libc::SIGILL,
    libc::SIGFPE,
    libc::SIGTRAP,
    libc::SIGSYS,
    libc::SIGABRT,
]);

/// The size of a kernel signal set in bytes.
pub(crate) const SIGSET_BYTES: usize = 8;

/// The signal state with which this process was started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SignalState {
    pub mask: SignalSet,
    pub ignored: SignalSet,
}

impl Record for SignalState {
    fn visit(&mut self, codec: &mut Codec<'_>) {
        let SignalState { mask: SignalSet(mask), ignored: SignalSet(ignored) } = self;
        codec.required("mask", mask);
        codec.required("ignored", ignored);
    }
}

/// The kernel's `struct sigaction`.
#[repr(C)]
pub(crate) struct Disposition {
    pub handler: libc::sighandler_t,
    pub flags: libc::c_ulong,
    pub restorer: usize,
    pub mask: u64,
}

/// Restores the signal mask from before `block_all`.
pub fn restore(state: SignalState) {
    set_mask(state.mask);
}

/// Makes `command` start its program with no signal blocked. It then also forks, whereas glibc's `posix_spawn` would
/// leave the signals 32 and 33 ignored.
#[expect(clippy::disallowed_types, reason = "only initctl calls this")]
pub fn unblock_in_child(command: &mut std::process::Command) {
    let unblock = || {
        set_mask(SignalSet::EMPTY);
        Ok(())
    };
    // SAFETY: `set_mask` is async-signal-safe.
    unsafe { std::os::unix::process::CommandExt::pre_exec(command, unblock) };
}

/// From now on the kernel reaps our children, and sends no SIGCHLD. An exec ends this, because the flag belongs to the
/// program: the next program has to reap children that exit after the exec.
pub fn enable_kernel_reaping() {
    set_disposition(libc::SIGCHLD, libc::SIG_DFL, libc::SA_NOCLDWAIT);
    // A blocked SIGCHLD would stay pending, and wake us for every orphan. If it is not blocked, the kernel discards it
    // at once.
    set_mask(SignalSet(!FAULTS.0 & !SignalSet::of(&[libc::SIGCHLD]).0));
}

/// Ends [`enable_kernel_reaping`]: children that have exited stay until they are reaped, and SIGCHLD is blocked, as
/// after `block_all`.
pub fn disable_kernel_reaping() {
    set_mask(SignalSet(!FAULTS.0));
    set_default(libc::SIGCHLD);
}

/// Waits for a blocked signal, but not longer than `limit`, and takes it.
pub(super) fn next(limit: Duration) -> Option<i32> {
    let all = !FAULTS.0;
    let limit = [limit.as_secs(), limit.subsec_nanos().into()];
    let limit = limit.as_ptr().expose_provenance();
    // SAFETY: the kernel reads a set of 8 bytes and a time of two numbers of 8 bytes.
    let taken =
        unsafe { call(libc::SYS_rt_sigtimedwait, [(&raw const all).expose_provenance(), 0, limit, SIGSET_BYTES]) };
    i32::try_from(taken).ok().filter(|signal| *signal > 0)
}

/// Replaces the signal mask. Returns the former one. Async-signal-safe.
pub(super) fn set_mask(mask: SignalSet) -> SignalSet {
    let mut before = 0_u64;
    let new = (&raw const mask.0).expose_provenance();
    let old = (&raw mut before).expose_provenance();
    // SAFETY: both are kernel signal sets of 8 bytes.
    unsafe { call(libc::SYS_rt_sigprocmask, [libc::SIG_SETMASK as usize, new, old, SIGSET_BYTES]) };
    SignalSet(before)
}

/// The blocked signals that are pending.
pub(super) fn pending() -> SignalSet {
    let mut found = SignalSet::EMPTY;
    // SAFETY: the kernel writes a signal set of 8 bytes.
    unsafe { call(libc::SYS_rt_sigpending, [(&raw mut found.0).expose_provenance(), SIGSET_BYTES]) };
    found
}

/// Removes those signals of `wanted` that are blocked and pending. Returns them.
pub(super) fn consume_pending(wanted: SignalSet) -> SignalSet {
    let now = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    let mut taken = SignalSet::EMPTY;
    for signal in wanted.iter() {
        let one = SignalSet::of(&[signal]);
        let arguments = [(&raw const one.0).expose_provenance(), 0, (&raw const now).expose_provenance(), SIGSET_BYTES];
        // SAFETY: a kernel signal set of 8 bytes, no siginfo, and a time.
        if unsafe { call(libc::SYS_rt_sigtimedwait, arguments) } == signal as isize {
            taken.0 |= one.0;
        }
    }
    taken
}

/// Gives `signal` its default disposition. Async-signal-safe.
pub(super) fn set_default(signal: i32) {
    set_disposition(signal, libc::SIG_DFL, 0);
}

/// Ignores `signal`. Async-signal-safe.
pub(super) fn set_ignored(signal: i32) {
    set_disposition(signal, libc::SIG_IGN, 0);
}

/// Ignores SIGPIPE: a write to a pipe without a reader then returns EPIPE, and does not kill the process.
pub fn ignore_broken_pipes() {
    set_ignored(libc::SIGPIPE);
}

/// Sets the disposition of `signal`. Async-signal-safe.
fn set_disposition(signal: i32, handler: libc::sighandler_t, flags: libc::c_int) {
    let wanted = Disposition { handler, flags: libc::c_ulong::from(flags.unsigned_abs()), restorer: 0, mask: 0 };
    let wanted = (&raw const wanted).expose_provenance();
    // SAFETY: `wanted` is a kernel sigaction without a handler of ours, so it needs no restorer.
    unsafe { call(libc::SYS_rt_sigaction, [signal as usize, wanted, 0, SIGSET_BYTES]) };
}

/// The signal that passes a signal of [`FAULTS`] from its handler to [`Signals`]. libc uses this number for threads,
/// and we have only one.
const RELAY_SIGNAL: i32 = 33;

/// Makes [`Signals`] return `signal`, which is one of [`FAULTS`]. Async-signal-safe.
pub(super) fn relay(signal: i32) {
    // SAFETY: errno belongs to this thread. It is restored, because the interrupted code may be about to read it.
    unsafe {
        let errno = *libc::__errno_location();
        let _ = queue(crate::process::own_pid(), RELAY_SIGNAL, signal);
        *libc::__errno_location() = errno;
    }
}

/// A received signal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Received {
    pub signal: i32,
    /// The sender's pid in our PID namespace; 0 for the kernel and for processes outside.
    pub pid: i32,
    /// The sender's user id.
    pub user: u32,
    /// The value sent with the signal by `sigqueue`; `None` if it was sent without one.
    pub value: Option<i32>,
    /// Whether the kernel sent it, not a process.
    pub kernel: bool,
}

/// A descriptor that is readable while a blocked signal is pending.
pub struct Signals(OwnedFd);

impl Signals {
    /// Opens a descriptor for every signal except the faults.
    pub fn open() -> Result<Signals, Errno> {
        let mask = !FAULTS.0;
        let flags = libc::SFD_CLOEXEC | libc::SFD_NONBLOCK;
        // SAFETY: `mask` is a kernel signal set of 8 bytes, and nothing else owns the new descriptor.
        let open = || unsafe { owned_fd(libc::syscall(libc::SYS_signalfd4, -1, &raw const mask, SIGSET_BYTES, flags)) };
        crate::errno::retry(open).map(Signals)
    }

    /// Takes the next pending signal, without blocking. The descriptor is not read, because gVisor before April 2026
    /// leaves out the value of a queued signal there.
    pub fn next(&self) -> Option<Received> {
        let mask = !FAULTS.0;
        let now = libc::timespec { tv_sec: 0, tv_nsec: 0 };

        // SAFETY: all-zero is a valid siginfo_t, and any bytes are valid for the fields that are read. The kernel reads
        // a set of 8 bytes and a time.
        let received = unsafe {
            let mut info: libc::siginfo_t = std::mem::zeroed();
            let number = libc::SYS_rt_sigtimedwait;
            check(libc::syscall(number, &raw const mask, &raw mut info, &raw const now, SIGSET_BYTES)).ok()?;
            let kernel = info.si_code > 0;
            // The kernel's own signals have other data in place of the sender.
            let (pid, user) = if kernel { (0, 0) } else { (info.si_pid(), info.si_uid()) };
            let [a, b, c, d, ..] = info.si_value().sival_ptr.addr().to_ne_bytes();
            let value = (info.si_code == libc::SI_QUEUE).then_some(i32::from_ne_bytes([a, b, c, d]));
            Received { signal: info.si_signo, pid, user, value, kernel }
        };

        let relayed = received.signal == RELAY_SIGNAL && received.pid == crate::process::own_pid();
        match received.value {
            Some(fault) if relayed && FAULTS.has(fault) => Some(Received { signal: fault, value: None, ..received }),
            _ => Some(received),
        }
    }
}

impl AsRawFd for Signals {
    fn as_raw_fd(&self) -> RawFd {
        self.0.as_raw_fd()
    }
}

/// Sends `signal` to the process `pid`. Returns `EINVAL` for 0 and negative numbers, which the kernel takes for groups.
pub fn send(pid: i32, signal: i32) -> Result<(), Errno> {
    if pid <= 0 {
        return Err(Errno::EINVAL);
    }
    kill(pid, signal)
}

/// Calls kill(2) with the kernel's meaning of `target`.
fn kill(target: i32, signal: i32) -> Result<(), Errno> {
    // SAFETY: kill touches no memory.
    crate::errno::retry(|| check(unsafe { libc::kill(target, signal) }.into())).map(drop)
}

/// Sends `signal` to a thread of this process, with a handler that does nothing. The system call in which the thread
/// waits is not restarted.
pub fn interrupt_thread(thread: i32, signal: i32) -> Result<(), Errno> {
    extern "C" fn do_nothing(_: libc::c_int) {}

    // SAFETY: all-zero is a sigaction without flags or a mask, and the handler is async-signal-safe.
    unsafe {
        let mut action: libc::sigaction = std::mem::zeroed();
        action.sa_sigaction = do_nothing as extern "C" fn(libc::c_int) as libc::sighandler_t;
        check(libc::sigaction(signal, &raw const action, std::ptr::null_mut()).into())?;
        check(libc::syscall(libc::SYS_tgkill, libc::getpid(), thread, signal)).map(drop)
    }
}

/// Sends `signal` with `value` to the process `pid`. Returns `EINVAL` if `pid` is not positive, and `EAGAIN` if the
/// receiver's queue is full.
pub fn queue(pid: i32, signal: i32, value: i32) -> Result<(), Errno> {
    if pid <= 0 {
        return Err(Errno::EINVAL);
    }
    // The receiver gets the first four bytes of the union as `sival_int`.
    let mut bytes = [0; size_of::<usize>()];
    bytes.iter_mut().zip(value.to_ne_bytes()).for_each(|(to, from)| *to = from);
    let sival_ptr = std::ptr::without_provenance_mut(usize::from_ne_bytes(bytes));
    // SAFETY: sigqueue passes the value on, and never uses it as a pointer.
    check(unsafe { libc::sigqueue(pid, signal, libc::sigval { sival_ptr }) }.into()).map(drop)
}

/// Sends `signal` to the process group `leader`. Returns `ESRCH` if the group has no process.
pub fn send_group(leader: i32, signal: i32) -> Result<(), Errno> {
    if leader <= 1 {
        return Err(Errno::EINVAL);
    }
    // The number is below -1, so it stands for one group.
    kill(-leader, signal)
}

/// Sends `signal` to every process of our PID namespace except this one. Returns `EPERM` unless we are its PID 1.
pub fn send_all(signal: i32) -> Result<(), Errno> {
    if crate::process::own_pid() != 1 {
        return Err(Errno::EPERM);
    }
    // For the PID 1 of a namespace, -1 stands for the processes of that namespace only.
    kill(-1, signal)
}
