//! Waits until descriptors are ready, by ppoll.

use std::os::fd::RawFd;
use std::time::Duration;

use crate::Errno;
use crate::errno::check;

/// The descriptors to wait for, and the results of the last wait. The caller keeps this value, so that a wait
/// allocates nothing.
#[derive(Default)]
pub struct Wait {
    slots: Vec<libc::pollfd>,
}

impl Wait {
    /// Removes all descriptors.
    pub fn clear(&mut self) {
        self.slots.clear();
    }

    /// Adds `fd`, to wait until it is readable.
    pub fn add(&mut self, fd: RawFd) {
        self.slots.push(libc::pollfd { fd, events: libc::POLLIN, revents: 0 });
    }

    /// Adds `fd`, to wait until it is `readable`, `writable`, or either. Returns its index, for [`Wait::found`] and
    /// [`Wait::broken`].
    pub fn watch(&mut self, fd: RawFd, readable: bool, writable: bool) -> usize {
        let read_event = if readable { libc::POLLIN } else { 0 };
        let write_event = if writable { libc::POLLOUT } else { 0 };
        self.slots.push(libc::pollfd { fd, events: read_event | write_event, revents: 0 });
        self.slots.len() - 1
    }

    /// Whether the descriptor with the index `number`, as returned by [`Wait::watch`], was found broken or closed.
    pub fn broken(&self, number: usize) -> bool {
        let found = self.slots.get(number).map_or(0, |slot| slot.revents);
        found & (libc::POLLERR | libc::POLLHUP | libc::POLLNVAL) != 0
    }

    /// Whether the descriptor with the index `number`, as returned by [`Wait::watch`], was found readable, and whether
    /// it was found writable. A broken or closed one counts as both.
    pub fn found(&self, number: usize) -> (bool, bool) {
        let found = self.slots.get(number).map_or(0, |slot| slot.revents);
        let broken = self.broken(number);
        (broken || found & libc::POLLIN != 0, broken || found & libc::POLLOUT != 0)
    }

    /// Sleeps until a descriptor is ready, or until `limit` has passed, if there is one. A signal that is not blocked
    /// ends the sleep early. Returns whether a descriptor or a signal ended it.
    ///
    /// # Errors
    /// `ENOMEM`. Each descriptor then counts as ready, because it may be.
    pub fn sleep(&mut self, limit: Option<Duration>) -> Result<bool, Errno> {
        let span = limit.map(|limit| libc::timespec {
            tv_sec: i64::try_from(limit.as_secs()).unwrap_or(i64::MAX),
            tv_nsec: limit.subsec_nanos().into(),
        });
        let span = span.as_ref().map_or(std::ptr::null(), std::ptr::from_ref);
        let count = self.slots.len() as libc::nfds_t;
        // SAFETY: `slots` is a valid array of `count` pollfds, `span` null or a valid timespec, the mask is left alone.
        match check(unsafe { libc::ppoll(self.slots.as_mut_ptr(), count, span, std::ptr::null()) }.into()) {
            Ok(count) => Ok(count > 0),
            Err(Errno::EINTR) => Ok(true),
            Err(errno) => {
                for slot in &mut self.slots {
                    slot.revents = slot.events;
                }
                Err(errno)
            }
        }
    }

    /// Returns unused memory to the kernel, and sleeps without a limit. To be called after a sleep that has found
    /// nothing: a failure also finds nothing, and is left to the next sleep.
    pub fn sleep_trimmed(&mut self) {
        crate::memory::trim_and_poll(&mut self.slots);
    }

    /// Whether `fd` was found readable, closed or broken by the last sleep.
    pub fn ready(&self, fd: RawFd) -> bool {
        self.slots.iter().any(|slot| slot.fd == fd && slot.revents != 0)
    }
}

#[cfg(test)]
mod tests {
    use std::fs::File;
    use std::os::fd::AsRawFd;

    use nix::libc;
    use nix::sys::resource::{Resource, setrlimit};
    use nix::sys::wait::{WaitStatus, waitpid};
    use nix::unistd::{ForkResult, fork};

    use super::{Errno, Wait};

    #[test]
    fn after_a_failed_poll_every_descriptor_counts_as_ready() {
        let file = File::open("/dev/null").expect("opened");
        let mut wait = Wait::default();
        wait.add(file.as_raw_fd());
        wait.add(-1);

        // SAFETY: the child only sets a limit, calls poll and exits.
        let child = match unsafe { fork() }.expect("forked") {
            ForkResult::Parent { child } => child,
            ForkResult::Child => {
                // With this limit, poll refuses two descriptors.
                let lowered = setrlimit(Resource::RLIMIT_NOFILE, 1, 1).is_ok();
                let refused = wait.sleep(None) == Err(Errno::EINVAL);
                let each = wait.ready(file.as_raw_fd()) && wait.ready(-1);
                // SAFETY: the child exits without the exit handlers of the parent.
                unsafe { libc::_exit(i32::from(!(lowered && refused && each))) }
            }
        };

        assert_eq!(waitpid(child, None), Ok(WaitStatus::Exited(child, 0)));
    }
}
