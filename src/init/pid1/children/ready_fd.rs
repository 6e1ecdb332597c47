//! Implements `ready = "fd:N"`: PID 1 reads the other end of the unit's descriptor N until a newline arrives.

use std::os::fd::{AsRawFd, OwnedFd, RawFd};

use sys::socket::received_fds::{self, PeekedMessage};
use sys::{Errno, descriptor};

/// The number of bytes without a newline after which PID 1 stops reading. s6 programs write just a newline.
pub const MAX_BYTES_WITHOUT_NEWLINE: usize = 4096;

/// The read end of the readiness descriptor of one process.
pub struct ReadyFd {
    /// `None` after PID 1 has stopped reading.
    read: Option<OwnedFd>,
    /// The number of bytes read so far.
    seen: usize,
}

impl Drop for ReadyFd {
    fn drop(&mut self) {
        if let Some(socket) = self.read.take() {
            received_fds::close_socket(socket);
        }
    }
}

/// The result of one read.
#[derive(Debug, PartialEq, Eq)]
pub enum ReadOutcome {
    /// Nothing new.
    Nothing,
    /// A newline.
    Newline,
    End,
    /// Too much data without a newline, or passed descriptors.
    Noise,
}

impl From<OwnedFd> for ReadyFd {
    /// Takes over the read end from the previous program.
    fn from(read: OwnedFd) -> ReadyFd {
        ReadyFd { read: Some(read), seen: 0 }
    }
}

impl ReadyFd {
    /// Creates both ends: the first for us to read, the second for the unit to write.
    ///
    /// # Errors
    /// No socket can be created.
    pub fn open() -> Result<(ReadyFd, OwnedFd), Errno> {
        // A socket pair instead of a pipe. A process that splices a file into a pipe blocks all other users of the pipe
        // until the file has data.
        let (read, write) = descriptor::socket_pair()?;
        descriptor::set_nonblocking(&read)?;
        descriptor::set_oob_inline(&read)?;
        Ok((ReadyFd::from(read), write))
    }

    pub fn descriptor(&self) -> RawFd {
        self.read.as_ref().map_or(-1, AsRawFd::as_raw_fd)
    }

    /// Reads once, without blocking.
    pub fn read_once(&mut self) -> ReadOutcome {
        let mut bytes = [0; 512];
        let Some(from) = &self.read else { return ReadOutcome::End };

        // An error closes the descriptor, so a failed read is retried first.
        let result = match read_plain_data(from, &mut bytes) {
            Err(errno) if !would_block(errno) => read_plain_data(from, &mut bytes),
            result => result,
        };
        match result {
            // The unit has passed descriptors.
            Ok(None) => ReadOutcome::Noise,
            Ok(Some(0)) => ReadOutcome::End,
            Ok(Some(length)) => {
                self.seen = self.seen.saturating_add(length);
                let newline = bytes.iter().take(length).any(|byte| *byte == b'\n');
                match (newline, self.seen >= MAX_BYTES_WITHOUT_NEWLINE) {
                    (true, _) => ReadOutcome::Newline,
                    (false, true) => ReadOutcome::Noise,
                    (false, false) => ReadOutcome::Nothing,
                }
            }
            Err(errno) if would_block(errno) => ReadOutcome::Nothing,
            Err(_) => ReadOutcome::End,
        }
    }
}

/// Reads from `socket`, and returns the number of bytes. Returns `None` and reads nothing if the data comes with
/// descriptors: PID 1 expects none, and would have to close them.
fn read_plain_data(socket: &OwnedFd, buffer: &mut [u8]) -> Result<Option<usize>, Errno> {
    let PeekedMessage { length, has_descriptors, .. } = received_fds::peek(socket, buffer, false)?;
    if has_descriptors {
        return Ok(None);
    }
    descriptor::read_once(socket, buffer.get_mut(..length).unwrap_or_default()).map(Some)
}

/// Whether the error only means that there is no data yet. `poll` reports when there is.
fn would_block(errno: Errno) -> bool {
    matches!(errno, Errno::EAGAIN | Errno::EINTR)
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;

    #[test]
    fn a_newline_is_detected_and_other_data_is_limited() {
        let (mut ready_fd, write) = ReadyFd::open().unwrap();
        let mut write = std::fs::File::from(write);
        assert_eq!(ready_fd.read_once(), ReadOutcome::Nothing);
        write.write_all(b"not yet").unwrap();
        assert_eq!(ready_fd.read_once(), ReadOutcome::Nothing);
        write.write_all(b"now\n").unwrap();
        assert_eq!(ready_fd.read_once(), ReadOutcome::Newline);

        let (mut ready_fd, write) = ReadyFd::open().unwrap();
        let mut write = std::fs::File::from(write);
        write.write_all(&[b'x'; 5000]).unwrap();
        let outcome: Vec<ReadOutcome> = (0..8).map(|_| ready_fd.read_once()).collect();
        assert_eq!(outcome.iter().filter(|outcome| **outcome == ReadOutcome::Noise).count(), 1);
        assert_eq!(outcome.last(), Some(&ReadOutcome::Noise));
        drop(write);
        let (mut ready_fd, write) = ReadyFd::open().unwrap();
        // Closing would not do: a child of another test may hold a copy of the write end until its exec.
        std::os::unix::net::UnixStream::from(write).shutdown(std::net::Shutdown::Write).unwrap();
        assert_eq!(ready_fd.read_once(), ReadOutcome::End);
    }

    #[test]
    fn passed_descriptors_are_detected_also_out_of_band() {
        use nix::errno::Errno;
        use nix::sys::socket::{ControlMessage, MsgFlags, sendmsg};

        for flags in [MsgFlags::empty(), MsgFlags::MSG_OOB] {
            let (mut ready_fd, write) = ReadyFd::open().unwrap();
            let passed = [write.as_raw_fd()];
            let text = [std::io::IoSlice::new(b"x")];
            match sendmsg::<()>(write.as_raw_fd(), &text, &[ControlMessage::ScmRights(&passed)], flags, None) {
                Ok(_) => assert_eq!(ready_fd.read_once(), ReadOutcome::Noise, "{flags:?}"),
                // Kernels before 5.15 do not support out-of-band data on Unix sockets.
                Err(errno) => assert_eq!((errno, flags), (Errno::EOPNOTSUPP, MsgFlags::MSG_OOB)),
            }
        }
    }
}
