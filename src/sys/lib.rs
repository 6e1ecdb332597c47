//! Raw system calls for the rest of the program. This is the only module with `unsafe`. It makes no decisions.
//!
//! Functions that PID 1 calls here never block, unless their names say so ([`poll::Wait::sleep`]).

pub mod address;
mod capability;
pub mod cgroup;
pub mod clock;
pub mod descriptor;
pub mod dev_log;
pub mod device;
#[cfg(target_arch = "x86_64")]
pub mod early_start;
pub mod exec_attributes;
pub mod file_error;
pub mod logger;
pub mod notify_socket;
pub mod pid_file;
mod rlimits;
pub mod worker_process;
/// On other processors there is no early start: the command is started like every other process.
#[cfg(not(target_arch = "x86_64"))]
pub mod early_start {
    /// Always false.
    pub fn has_started() -> bool {
        false
    }

    /// Always `None`.
    pub fn take() -> Option<crate::spawn::Spawned> {
        None
    }
}
mod child_io;
mod child_setup;
mod child_stack;
pub mod dnotify;
mod entry_point;
mod environment;
pub mod fragmentation;
pub mod inherited;
pub mod kernel_files;
pub mod kernel_module;
#[cfg_attr(not(target_arch = "x86_64"), allow(dead_code, reason = "only its assembly for x86-64 calls its functions"))]
mod libc_stubs;
pub mod lock;
pub mod log_pipe;
pub mod loopback;
pub mod memory;
pub mod mount;
pub mod own_limits;
pub mod pidfd;
pub mod poll;
pub mod power;
pub mod process;
mod raw_syscall;
pub mod received_fds;
pub mod reexec;
pub mod safe_directory;
pub mod sd_notify;
pub mod seccomp;
pub mod signal;
pub mod snapshot_memfd;
pub mod spawn;
pub mod terminal;
mod unit_directory;

#[cfg(test)]
#[path = "../../tests/kit/skip.rs"]
mod skip;

use std::os::fd::{FromRawFd, OwnedFd, RawFd};

pub use nix::errno::Errno;

/// Converts the result -1 of a libc call to the error in errno.
fn check(result: libc::c_long) -> Result<libc::c_long, Errno> {
    if result == -1 { Err(Errno::last()) } else { Ok(result) }
}

/// Returns the descriptor that a system call has opened, or its error.
///
/// # Safety
/// Nothing else owns the descriptor.
unsafe fn owned_fd(result: libc::c_long) -> Result<OwnedFd, Errno> {
    let number = RawFd::try_from(check(result)?).map_err(|_| Errno::EBADF)?;
    // SAFETY: the caller guarantees this.
    Ok(unsafe { OwnedFd::from_raw_fd(number) })
}

/// Makes a call that does not block, and repeats it once if it fails, because no other code tries it again. ESRCH,
/// ECHILD, EPERM and EINVAL are returned at once: they would only occur again.
fn retry<T>(mut call: impl FnMut() -> Result<T, Errno>) -> Result<T, Errno> {
    match call() {
        Err(errno) if ![Errno::ESRCH, Errno::ECHILD, Errno::EPERM, Errno::EINVAL].contains(&errno) => call(),
        result => result,
    }
}
