//! Prepares the log pipe of a new process before its exec. Each call here waits as long as another process moves data
//! into the pipe by splice(2), so PID 1 must not make these calls.

use crate::raw_syscall::call;

/// What the process does with the pipe.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum LogPipe {
    /// Nothing.
    #[default]
    Unchanged,
    /// Writes this text into the pipe, unless the pipe stays full.
    WriteSeparator(&'static [u8]),
    /// Opens the pipe again. `O_NONBLOCK` belongs to the open file description: if another process of the unit set it,
    /// one that shares the description would lose lines.
    Reopen,
}

/// How long the process waits for space in the pipe, in seconds. `logd` drains the pipe within milliseconds, unless it
/// must be restarted.
const WRITE_TIMEOUT_SECONDS: i64 = 1;

/// Prepares the log pipe, which is standard output.
///
/// # Safety
/// Only for a new process whose standard output is a pipe with a reader. The process may share the memory of PID 1.
pub(crate) unsafe fn prepare(pipe: LogPipe) {
    // SAFETY: the calls use descriptors of the process itself, and memory of this frame and of the program.
    unsafe {
        match pipe {
            LogPipe::Unchanged => {}
            LogPipe::WriteSeparator(text) => {
                if wait_writable() {
                    call(libc::SYS_write, [1, text.as_ptr().expose_provenance(), text.len()]);
                }
            }
            LogPipe::Reopen => {
                let path = c"/proc/self/fd/1".as_ptr().expose_provenance();
                let flags = (libc::O_WRONLY | libc::O_NOCTTY) as usize;
                let opened = call(libc::SYS_openat, [libc::AT_FDCWD as usize, path, flags, 0]);
                // Without /proc, the process shares the file description of the main process.
                if opened > 2 {
                    let opened = opened.cast_unsigned();
                    call(libc::SYS_dup3, [opened, 1, 0]);
                    call(libc::SYS_dup3, [opened, 2, 0]);
                    call(libc::SYS_close, [opened]);
                }
            }
        }
    }
}

/// Lets `user` open the log pipe on standard output as `/dev/stdout`, unless PID 1 has made it writable for all. gVisor
/// refuses to change the mode of a pipe, but changes its owner. The caller must not share the memory of PID 1.
pub(crate) fn allow_reopening(user: u32) {
    // SAFETY: all-zero is a valid stat for the kernel to write to. The group -1 leaves the group unchanged.
    unsafe {
        let mut found: libc::stat = std::mem::zeroed();
        let is_pipe = libc::fstat(1, &raw mut found) == 0 && found.st_mode & libc::S_IFMT == libc::S_IFIFO;
        let is_writable_for_all = found.st_mode & libc::S_IWOTH != 0;
        if is_pipe && !is_writable_for_all {
            libc::fchown(1, user, libc::gid_t::MAX);
        }
    }
}

/// Whether a write to the pipe on standard output would not block. If the pipe is full, waits for space for a limited
/// time.
unsafe fn wait_writable() -> bool {
    let mut slot = libc::pollfd { fd: 1, events: libc::POLLOUT, revents: 0 };
    let mut timeout = libc::timespec { tv_sec: WRITE_TIMEOUT_SECONDS, tv_nsec: 0 };
    let fd = (&raw mut slot).expose_provenance();
    let time = (&raw mut timeout).expose_provenance();
    // SAFETY: the kernel writes to a pollfd and a time, which are both in this frame.
    unsafe {
        call(libc::SYS_ppoll, [fd, 1, time, 0, 0]) == 1 && (&raw const slot.revents).read_volatile() == libc::POLLOUT
    }
}
