//! Handles descriptors that other processes send together with a message. PID 1 never asks for any.
//!
//! Closing the last descriptor of a socket or a file can block for as long as its creator wants (SO_LINGER, a file
//! system in user space). The kernel also closes descriptors in the receiver if it has no buffer space for them. So
//! PID 1 never receives any. It only detects them; another process receives them, and closes them when it exits.

use std::os::fd::{AsRawFd, OwnedFd, RawFd};
use std::sync::{Mutex, PoisonError};

use crate::errno::check;
use crate::{Errno, descriptor};

/// The next message of a socket. It is still in the socket.
#[derive(Debug, PartialEq, Eq)]
pub struct PeekedMessage {
    /// The number of its bytes that fit into the buffer.
    pub length: usize,
    /// The pid of the sender, as reported by the kernel; 0 if it reports none.
    pub pid: i32,
    /// The effective or the real user of the sender; `None` if the kernel reports none.
    pub user: Option<u32>,
    /// Whether descriptors were sent with the message.
    pub has_descriptors: bool,
}

/// Peeks at the next message of `socket`, without waiting and without taking it. `passes_credentials`: the socket
/// reports the sender (SO_PASSCRED).
pub fn peek(socket: &impl AsRawFd, into: &mut [u8], passes_credentials: bool) -> Result<PeekedMessage, Errno> {
    let mut part = libc::iovec { iov_base: into.as_mut_ptr().cast(), iov_len: into.len() };
    // Space for the credentials of the sender, which come first, and for nothing else: descriptors for which there is
    // space would be received.
    let mut control = [0_usize; 4];
    let control_bytes = if passes_credentials { size_of_val(&control) } else { 0 };

    // SAFETY: all-zero is a valid msghdr. The kernel writes only to the buffers that it names, within their lengths,
    // and they exist for longer than the call. A header that CMSG_FIRSTHDR finds is within `control`, and so is the
    // data of the length that it has.
    unsafe {
        let mut message: libc::msghdr = std::mem::zeroed();
        message.msg_iov = &raw mut part;
        message.msg_iovlen = 1;
        message.msg_control = control.as_mut_ptr().cast();
        message.msg_controllen = control_bytes as _;
        let flags = libc::MSG_PEEK | libc::MSG_DONTWAIT;
        let length = check(libc::recvmsg(socket.as_raw_fd(), &raw mut message, flags) as i64)?;

        let first = libc::CMSG_FIRSTHDR(&raw const message);
        let credentials_length = libc::CMSG_LEN(size_of::<libc::ucred>() as u32) as usize;
        let has_credentials = !first.is_null()
            && (*first).cmsg_type == libc::SCM_CREDENTIALS
            && (*first).cmsg_len as usize >= credentials_length;
        let sender = has_credentials.then(|| libc::CMSG_DATA(first).cast::<libc::ucred>().read_unaligned());
        let has_descriptors = message.msg_flags & libc::MSG_CTRUNC != 0;
        Ok(PeekedMessage {
            length: usize::try_from(length).unwrap_or(0),
            pid: sender.map_or(0, |sender| sender.pid),
            user: sender.map(|sender| sender.uid),
            has_descriptors,
        })
    }
}

/// Makes another process take the next datagram of `socket`. Returns the pid of that process, and a descriptor that
/// hangs up when the datagram is taken.
pub fn receive_in_child(socket: &impl AsRawFd) -> Result<(i32, OwnedFd), Errno> {
    let (read, write) = descriptor::pipe()?;
    let socket = socket.as_raw_fd();
    let done = write.as_raw_fd();
    let keeps = [socket.min(done), socket.max(done)];

    let receiver = run_in_child(&|| {
        descriptor::close_all_except(&keeps);
        // Space for more than 253 descriptors, the most that a message can have (SCM_MAX_FD).
        let mut control = [0_u64; 160];
        // gVisor keeps the datagram after a read of no bytes.
        let mut byte = 0_u8;
        let mut part = libc::iovec { iov_base: (&raw mut byte).cast(), iov_len: 1 };

        // SAFETY: all-zero is a valid msghdr, and the kernel writes only to these buffers. The received descriptors
        // are closed when this process exits, which may block without harm.
        unsafe {
            let mut message: libc::msghdr = std::mem::zeroed();
            message.msg_control = control.as_mut_ptr().cast();
            message.msg_controllen = size_of_val(&control) as _;
            message.msg_iov = &raw mut part;
            message.msg_iovlen = 1;
            libc::recvmsg(socket, &raw mut message, libc::MSG_DONTWAIT);
            libc::close(done);
        }
    })?;

    Ok((receiver, read))
}

/// Sockets that are still to be closed, because no process could be created for that.
static PENDING_CLOSE: Mutex<Vec<OwnedFd>> = Mutex::new(Vec::new());

/// Closes a connected socket to which other processes write. This discards unread data, and closes the descriptors sent
/// with it. So if there is unread data, another process closes the socket.
pub fn close_socket(socket: OwnedFd) {
    // SAFETY: an open descriptor, and space for a byte. After the first call no more data can arrive.
    let unread = unsafe {
        libc::shutdown(socket.as_raw_fd(), libc::SHUT_RD);
        let mut byte = 0_u8;
        let flags = libc::MSG_PEEK | libc::MSG_DONTWAIT;
        libc::recv(socket.as_raw_fd(), (&raw mut byte).cast(), 1, flags)
    };
    if unread > 0 {
        close_in_child(socket);
    }
}

/// Closes `socket`, with the unread data in it, in another process.
pub fn close_in_child(socket: OwnedFd) {
    PENDING_CLOSE.lock().unwrap_or_else(PoisonError::into_inner).push(socket);
    close_pending();
}

/// Closes the sockets for which no process could be created before.
pub fn close_pending() {
    let mut pending = PENDING_CLOSE.lock().unwrap_or_else(PoisonError::into_inner);
    if pending.is_empty() {
        return;
    }

    let Ok((read, write)) = descriptor::pipe() else { return };
    let mut keeps: Vec<RawFd> = pending.iter().chain([&read]).map(AsRawFd::as_raw_fd).collect();
    keeps.sort_unstable();
    let read_end = read.as_raw_fd();
    let write_end = write.as_raw_fd();

    let closer = run_in_child(&|| {
        descriptor::close_all_except(&keeps);
        let mut byte = 0_u8;
        // SAFETY: a number, and space for a byte. The read returns when our parent has closed its copies of the
        // sockets. So the last close of each socket happens in this process.
        unsafe {
            libc::close(write_end);
            libc::read(read_end, (&raw mut byte).cast(), 1)
        };
    });

    if closer.is_ok() {
        pending.clear();
    }
    drop((read, write));
}

/// Does `work`, which only makes system calls, in a new process, and returns its pid. SIGTERM terminates that process,
/// as it is not blocked there.
fn run_in_child(work: &dyn Fn()) -> Result<i32, Errno> {
    // SAFETY: this process has one thread, so the child may run any code. None of ours runs after `work`.
    unsafe {
        let child = libc::fork();
        if child == 0 {
            let none: libc::sigset_t = std::mem::zeroed();
            libc::sigprocmask(libc::SIG_SETMASK, &raw const none, std::ptr::null_mut());
            work();
            libc::_exit(0);
        }
        if child == -1 { Err(Errno::last()) } else { Ok(child) }
    }
}
