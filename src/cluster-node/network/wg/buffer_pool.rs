//! A pool of packet buffers for WireGuard in user space.

use gotatun::packet::Packet;

/// Size of one allocation: the packets of one system call, each with its own headers.
const BLOCK_BYTES: usize = 72 * 1024;

/// WireGuard pads the length of a packet to a multiple of this.
const PADDING_BYTES: usize = 16;

/// A block of memory that is divided into packets. It is reused when all of them have been dropped, so that it stays in
/// the CPU cache; the library's own pool cycles through thousands of buffers.
#[derive(Default)]
pub struct BufferPool {
    /// An empty packet at the start of the free memory.
    free: Packet,
}

impl BufferPool {
    /// Allocates a packet of `length` zero bytes.
    pub fn zeroes(&mut self, length: usize) -> Packet {
        self.take(length, &[])
    }

    /// Allocates a packet with a copy of `bytes`.
    pub fn copy(&mut self, bytes: &[u8]) -> Packet {
        self.take(bytes.len(), bytes)
    }

    /// Allocates a packet of `length` bytes that starts with `bytes`, with space behind it for WireGuard's padding.
    fn take(&mut self, length: usize, bytes: &[u8]) -> Packet {
        let padded = length.next_multiple_of(PADDING_BYTES);
        let free = self.free.buf_mut();
        if !free.try_reclaim(padded) {
            free.reserve(padded.max(BLOCK_BYTES));
        }
        free.extend_from_slice(bytes);
        free.resize(padded, 0);
        let mut packet = Packet::from_bytes(free.split());
        packet.truncate(length);
        packet
    }
}
