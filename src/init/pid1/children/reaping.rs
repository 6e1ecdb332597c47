//! Decides whether the kernel or the loop of PID 1 reaps children. The kernel does if it can.
//!
//! If the kernel reaps, the exit of an orphan costs PID 1 nothing. PID 1 then knows each of its own processes by a
//! pidfd, which reports the exit and delivers signals: the pid may already belong to another process. During a shutdown
//! every exit counts, so the loop takes over. The exits of processes that the kernel has reaped before are still
//! reported by their pidfds.

use std::os::fd::{AsFd, AsRawFd, OwnedFd, RawFd};
use std::sync::atomic::AtomicI32;
use std::time::Duration;

use nix::libc::SIGKILL;
use nix::sys::epoll::{Epoll, EpollCreateFlags, EpollEvent, EpollFlags, EpollTimeout};

use super::polled_processes::PolledProcesses;
use super::sweep;
use crate::common::retry::retry_once;
use base::Time;
use sys::program::own_limits;
use sys::program::snapshot_memfd::SpawnRecord;
use sys::spawn::request::Program;
use sys::spawn::{Spawned, is_shortage, spawn};
use sys::{Errno, Pidfd, pidfd, process, signal};
use units::unit::ExitReason;

/// `CLUSTEROS_REAP=loop` makes the loop reap, even if the kernel can.
const VARIABLE: &str = "CLUSTEROS_REAP";
/// How long PID 1 waits for the parent of an adopted process to reap it, if the exit status cannot be read before that.
const PARENT_REAP_TIMEOUT: Duration = Duration::from_secs(1);
/// The maximum number of exits that are handled before signals are read again.
const MAX_EXITS_PER_TURN: usize = 512;

/// Whether the kernel should reap our children, if it can. The kernel does not report the exits of orphans, so PID 1
/// reaps by itself at the log level `debug`, which logs those exits.
pub fn prefers_kernel() -> bool {
    !log::log_enabled!(log::Level::Debug) && std::env::var_os(VARIABLE).is_none_or(|value| value != "loop")
}

/// Opens a pidfd for `pid`. Returns `EMFILE` if that would leave too few descriptors.
fn open_pidfd(pid: i32) -> Result<Pidfd, Errno> {
    let pidfd = Pidfd::of(pid)?;
    if own_limits::is_scarce(&pidfd.as_fd()) { Err(Errno::EMFILE) } else { Ok(pidfd) }
}

pub type Pidfds = Vec<(i32, OwnedFd)>;

/// The pidfds of our own processes, and whether the kernel reaps.
#[derive(Default)]
pub struct Reaping {
    /// Reports when a pidfd in `held` hangs up; `None` if the kernel never reaped.
    epoll: Option<Epoll>,
    /// Pidfds, sorted by pid.
    held: Vec<(i32, Pidfd)>,
    /// Processes that have exited and are not reaped by their parent yet, so it is not known how they exited. Each
    /// comes with the time until which PID 1 waits for the parent to reap it.
    unreaped: Vec<(i32, Time)>,
    /// Processes that have another parent, and no pidfd.
    pub polled: PolledProcesses,
    /// The kernel reaps the children that exit from now on.
    kernel: bool,
    /// The loop need not call `waitid`, because no child is left that exited before the kernel began to reap.
    idle: bool,
}

impl Reaping {
    /// Lets the kernel reap from now on, if `wanted` and if it can. `pids` are our own processes so far. `held` are the
    /// pidfds that a previous program has left open for some of them.
    pub fn begin(wanted: bool, held: Pidfds, pids: impl Iterator<Item = i32>) -> Reaping {
        let mut reaping = Reaping::default();
        let wanted = wanted && pidfd::supports_kernel_reaping();
        if held.is_empty() && !wanted {
            return reaping;
        }

        reaping.epoll = retry_once(|| Epoll::new(EpollCreateFlags::EPOLL_CLOEXEC)).ok();
        let mut lacks_pidfd = false;
        // These pids are not reused yet: a child that exits now is reaped by the loop.
        let without_pidfd = pids.filter(|pid| process::is_child(*pid) && !held.iter().any(|(known, _)| known == pid));
        let opened: Vec<(i32, Result<Pidfd, Errno>)> = without_pidfd.map(|pid| (pid, open_pidfd(pid))).collect();
        let inherited = held.into_iter().map(|(pid, descriptor)| (pid, Ok(Pidfd::from(descriptor))));

        for (pid, descriptor) in inherited.chain(opened) {
            if let Ok(descriptor) = descriptor
                && reaping.watch(pid, &descriptor, false).is_ok()
            {
                reaping.hold(pid, descriptor);
            } else {
                lacks_pidfd = true;
            }
        }

        if wanted && !lacks_pidfd && reaping.epoll.is_some() {
            signal::enable_kernel_reaping();
            reaping.kernel = true;
        }
        reaping
    }

    /// Makes the loop reap the children that exit from now on.
    pub fn disable_kernel_reaping(&mut self) {
        if self.kernel {
            self.kernel = false;
            signal::disable_kernel_reaping();
        }
        self.idle = false;
    }

    /// Creates a process as [`spawn`] does. PID 1 learns of its exit whether the kernel reaps it or the loop. The
    /// kernel writes the number of its pidfd to `fd_slot` before the process runs.
    ///
    /// # Errors
    /// Those of [`spawn`]; `ENOMEM` or `ENOSPC` if PID 1 would not learn of its exit; `EAGAIN` if it got the pid of a
    /// process whose exit is not reported yet. In the last two cases the new process is killed.
    pub fn spawn(
        &mut self,
        program: &Program,
        spawn_record: &SpawnRecord,
        fd_slot: Option<&AtomicI32>,
    ) -> Result<Spawned, Errno> {
        let unsaved = AtomicI32::new(-1);
        let fd_slot = fd_slot.unwrap_or(&unsaved);
        let mut spawned = match spawn(program, spawn_record, self.kernel.then_some(fd_slot)) {
            // clone3, which creates the pidfd, is missing or not allowed. The loop reaps from now on.
            Err(errno) if self.kernel && !is_shortage(errno) => {
                self.disable_kernel_reaping();
                spawn(program, spawn_record, None)?
            }
            spawned => spawned?,
        };

        // There are too few descriptors for a pidfd of each process, so the loop reaps from now on.
        if spawned.pidfd.as_ref().is_some_and(|descriptor| own_limits::is_scarce(&descriptor.as_fd())) {
            self.disable_kernel_reaping();
        }

        let descriptor = spawned.pidfd.take().map(|descriptor| descriptor.move_high(fd_slot));
        let is_pid_tracked = self.pidfd_of(spawned.pid).is_some() || self.polled.start_time(spawned.pid).is_some();
        let watched = match &descriptor {
            _ if is_pid_tracked => Err(Errno::EAGAIN),
            Some(descriptor) => self.watch(spawned.pid, descriptor, true),
            None => Ok(()),
        };

        if let Err(errno) = watched {
            // Without a pidfd, the child is reaped by the loop, so its pid is not reused yet.
            let _ = match &descriptor {
                Some(descriptor) => descriptor.send(SIGKILL),
                None => signal::send(spawned.pid, SIGKILL),
            };
            return Err(errno);
        }

        if let Some(descriptor) = descriptor {
            self.hold(spawned.pid, descriptor);
        }
        Ok(spawned)
    }

    /// The index of `pid` in `held`, or the index at which to insert it.
    fn index_of(&self, pid: i32) -> Result<usize, usize> {
        self.held.binary_search_by_key(&pid, |(pid, _)| *pid)
    }

    /// The pidfd of `pid`, if PID 1 holds one.
    fn pidfd_of(&self, pid: i32) -> Option<&Pidfd> {
        self.index_of(pid).ok().and_then(|at| self.held.get(at)).map(|(_, descriptor)| descriptor)
    }

    fn hold(&mut self, pid: i32, descriptor: Pidfd) {
        if let Err(at) = self.index_of(pid) {
            self.held.insert(at, (pid, descriptor));
        }
    }

    /// Makes `epoll` report the exit of `pid`. With `is_own_child`, the caller already knows that `pid` is our child.
    fn watch(&self, pid: i32, descriptor: &Pidfd, is_own_child: bool) -> Result<(), Errno> {
        // Without requested events, epoll reports only the hang-up, when the child is reaped. `EPOLLIN` would be
        // reported when it exits, which its tracer may still have to handle. A process that is not our child gets
        // `EPOLLIN`, because its parent may never reap it.
        let flags = if is_own_child || process::is_child(pid) { EpollFlags::empty() } else { EpollFlags::EPOLLIN };
        let event = EpollEvent::new(flags, u64::from(pid.unsigned_abs()));
        let epoll = self.epoll.as_ref().ok_or(Errno::EBADF)?;
        retry_once(|| epoll.add(descriptor, event))
    }

    pub fn descriptor(&self) -> Option<RawFd> {
        self.active_epoll().map(|epoll| epoll.0.as_raw_fd())
    }

    /// `epoll`, if it has a pidfd to report on.
    fn active_epoll(&self) -> Option<&Epoll> {
        if self.held.is_empty() { None } else { self.epoll.as_ref() }
    }

    /// When to call [`Reaping::take_reaped`] even if the descriptor is not ready.
    pub fn deadline(&self) -> Option<Time> {
        self.unreaped.iter().map(|(_, until)| *until).chain(self.polled.deadline()).min()
    }

    /// Our processes that were reaped, by the kernel or by their parent, and how they exited; `None` if that is
    /// unknown. Each is returned until [`Reaping::forget`] is called.
    pub fn take_reaped(&mut self, now: Time) -> Vec<(i32, Option<ExitReason>)> {
        let mut exited = self.polled.exited(now);
        let Some(epoll) = self.active_epoll() else { return exited };

        let mut events = [EpollEvent::empty(); MAX_EXITS_PER_TURN];
        let count = retry_once(|| epoll.wait(&mut events, EpollTimeout::ZERO)).unwrap_or(0);
        let expired: Vec<i32> = self.unreaped.extract_if(.., |(_, until)| *until <= now).map(|(pid, _)| pid).collect();

        for event in events.iter().take(count) {
            let Ok(pid) = i32::try_from(event.data()) else { continue };
            let has_hung_up = event.events().contains(EpollFlags::EPOLLHUP);
            if !expired.contains(&pid)
                && let Some(how) = self.exit_reason(pid, has_hung_up, now)
            {
                exited.push((pid, how));
            }
        }
        for pid in expired {
            if let Some(how) = self.exit_reason(pid, true, now) {
                exited.push((pid, how));
            }
        }
        exited
    }

    /// How `pid` exited. Returns `None` if the exit is to be reported later, and `Some(None)` if the exit status is
    /// unknown. `is_last_report` says that epoll will not report this process again.
    fn exit_reason(&mut self, pid: i32, is_last_report: bool, now: Time) -> Option<Option<ExitReason>> {
        let descriptor = self.pidfd_of(pid)?;
        let exit_reason = descriptor.exit_reason();
        // The exit of a child that is not reaped yet is reported later: here, or to the loop.
        if exit_reason.is_none() && process::is_child(pid) {
            return None;
        }
        // The process may be reaped between these calls.
        let exit_reason = exit_reason.or_else(|| process::zombie_exit_reason(pid)).or_else(|| descriptor.exit_reason());
        // The pidfd will have the exit status once the parent has reaped the process. Wait for that, for a limited
        // time.
        if exit_reason.is_none() && !is_last_report && pidfd::reports_exit_status() {
            let mut hangup_only = EpollEvent::new(EpollFlags::empty(), u64::from(pid.unsigned_abs()));
            if let Some(epoll) = &self.epoll
                && epoll.modify(descriptor, &mut hangup_only).is_ok()
            {
                self.unreaped.push((pid, now + PARENT_REAP_TIMEOUT));
                return None;
            }
        }
        Some(exit_reason)
    }

    /// Whether the event loop must call `waitid` to find children that have exited.
    pub fn must_wait(&self) -> bool {
        !self.idle
    }

    /// Records that `waitid` found no zombie. The event loop need not call it again while the kernel reaps.
    pub fn found_no_child(&mut self) {
        self.idle = self.kernel;
    }

    /// Forgets `pid`, which is reaped and whose exit was reported. The pid may be reused.
    pub fn forget(&mut self, pid: i32) {
        self.polled.remove(pid);
        self.unreaped.retain(|(known, _)| *known != pid);
        if let Ok(at) = self.index_of(pid) {
            let (_, descriptor) = self.held.remove(at);
            if let Some(epoll) = &self.epoll {
                // Closing it is not enough, because a process before its exec has a copy.
                let _ = retry_once(|| epoll.delete(descriptor.as_fd()));
            }
        }
    }

    /// Sends `signal` to our process `pid`.
    pub fn signal(&self, pid: i32, signal: i32) -> Result<(), Errno> {
        match self.pidfd_of(pid) {
            Some(descriptor) => descriptor.send(signal),
            None if self.polled.is_reused(pid) => Err(Errno::ESRCH),
            None => signal::send(pid, signal),
        }
    }

    /// Sends `signal` to the process group that our process `pid` leads. If there is no such group, the process gets
    /// the signal itself: it is about to create its group, or has left it. With `has_exited`, only the group is tried.
    pub fn signal_group(&self, pid: i32, signal: i32, has_exited: bool) -> Result<(), Errno> {
        let sent = match self.pidfd_of(pid).map(|descriptor| descriptor.send_group(signal)) {
            None if self.polled.is_reused(pid) => Err(Errno::ESRCH),
            // An adopted process has a pidfd from Linux 5.3 on, but before 6.9 a pidfd cannot signal a group.
            None | Some(Err(Errno::EINVAL)) => signal::send_group(pid, signal),
            Some(sent) => sent,
        };
        if sent == Err(Errno::ESRCH) && !has_exited { self.signal(pid, signal) } else { sent }
    }

    /// Observes the process `pid`, which PID 1 has not created. Another process may be its parent, and reap it.
    ///
    /// # Errors
    /// `ESRCH` if it does not exist, otherwise why it cannot be observed.
    pub fn adopt(&mut self, pid: i32) -> Result<(), Errno> {
        // The loop reaps our own child, so it needs no pidfd.
        if !self.kernel && process::is_child(pid) {
            return Ok(());
        }
        let descriptor = match Pidfd::of(pid) {
            Err(Errno::ENOSYS | Errno::EPERM) if !self.kernel && sweep::children().is_some() => {
                self.polled.add(pid, sweep::start_time(pid).ok_or(Errno::ESRCH)?);
                return Ok(());
            }
            descriptor => descriptor?,
        };
        if self.epoll.is_none() {
            self.epoll = Some(retry_once(|| Epoll::new(EpollCreateFlags::EPOLL_CLOEXEC))?);
        }
        self.watch(pid, &descriptor, false)?;
        self.hold(pid, descriptor);
        Ok(())
    }

    /// The number of the pidfd of `pid`, for the program that takes over.
    pub fn pidfd_number(&self, pid: i32) -> Option<RawFd> {
        self.pidfd_of(pid).map(|descriptor| descriptor.as_fd().as_raw_fd())
    }

    /// Whether `pid` is a process of ours whose exit is not reported yet: it has a pidfd, is polled, or is our child.
    pub fn knows(&self, pid: i32) -> bool {
        self.pidfd_of(pid).is_some() || self.polled.start_time(pid).is_some() || process::is_child(pid)
    }
}
