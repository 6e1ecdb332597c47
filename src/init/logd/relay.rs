//! Reads a pipe whose lock has once blocked the event loop, in a thread of its own. Only the lines of that pipe wait for
//! the lock then.
//!
//! The bytes go to the loop through a socket, a piece at a time. A piece is also in the pipe's slot of the stage, so a
//! killed logd does not lose it. The loop answers with a byte when it has written the piece.

use std::io::{self, Read, Write};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream;

use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::signal::SigSet;

use crate::staging_buffer::{PIECE_BYTES, Slot, Stage, or_read};

/// Passes `first`, and then all bytes of `pipe`, to `socket`. Returns at EOF.
///
/// # Errors
/// The pipe cannot be read, or the loop has ended.
pub fn run(pipe: &OwnedFd, staged: Option<(&Stage, Slot)>, first: &[u8], mut socket: UnixStream) -> io::Result<()> {
    // The kernel may choose a thread in uninterruptible sleep for a signal to the process.
    SigSet::all().thread_block()?;

    let mut pass = |piece: &[u8]| {
        socket.write_all(piece)?;
        socket.read_exact(&mut [0])
    };
    first.chunks(PIECE_BYTES).try_for_each(&mut pass)?;

    let mut buffer = [0; PIECE_BYTES];
    loop {
        let _ = poll(&mut [PollFd::new(pipe.as_fd(), PollFlags::POLLIN)], PollTimeout::NONE);
        let filled = staged.map(|(stage, slot)| stage.fill_piece(slot, pipe, &mut buffer));
        match or_read(filled, pipe, &mut buffer) {
            Ok(0) => return Ok(()),
            Ok(length) => pass(buffer.get(..length).unwrap_or_default())?,
            Err(Errno::EINTR | Errno::EAGAIN) => {}
            Err(errno) => return Err(errno.into()),
        }
    }
}

/// Lets the relay at the other end of `socket` take its next piece.
pub fn acknowledge(socket: &OwnedFd) {
    let _ = nix::unistd::write(socket, &[0]);
}
