//! Segments the GSO packets that the kernel passes through a TUN device. Such a packet has up to 64 KiB of one
//! connection, and a virtio header that describes the segments.

use gotatun::packet::{Ip, Packet};
use tun_rs::{VIRTIO_NET_HDR_GSO_UDP_L4, VIRTIO_NET_HDR_LEN, VirtioNetHdr, checksum, gso_split};

use super::buffer_pool::BufferPool;
use super::gro::{NEEDS_CHECKSUM, put};

/// Maximum size of one read, including the header.
const MAX_READ_BYTES: usize = VIRTIO_NET_HDR_LEN + 65_535;

/// Buffers for one read from the device and for the packets in it.
pub struct PacketSplitter {
    /// The buffer for the next read.
    pub buffer: Vec<u8>,
    pool: BufferPool,
    parts: Vec<SegmentBuffer>,
    sizes: Vec<usize>,
}

/// A buffer for one packet.
struct SegmentBuffer(Packet);

impl AsRef<[u8]> for SegmentBuffer {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

impl AsMut<[u8]> for SegmentBuffer {
    fn as_mut(&mut self) -> &mut [u8] {
        self.0.buf_mut()
    }
}

impl Default for PacketSplitter {
    fn default() -> PacketSplitter {
        PacketSplitter {
            buffer: vec![0; MAX_READ_BYTES],
            pool: BufferPool::default(),
            parts: Vec::new(),
            sizes: Vec::new(),
        }
    }
}

impl PacketSplitter {
    /// The packets in the first `length` bytes of `buffer`; none if these are invalid.
    pub fn packets(&mut self, length: usize) -> impl Iterator<Item = Packet<Ip>> + Send {
        self.parts.clear();
        self.sizes.clear();
        if self.split(length).is_none() {
            self.parts.clear();
        }
        self.parts.drain(..).zip(&self.sizes).filter_map(|(SegmentBuffer(mut packet), size)| {
            packet.truncate(*size);
            packet.try_into_ip().ok()
        })
    }

    /// Splits the packet into `parts` and completes their checksums.
    fn split(&mut self, length: usize) -> Option<()> {
        let mut header = VirtioNetHdr::decode(&self.buffer).ok()?;
        let packet = self.buffer.get_mut(VIRTIO_NET_HDR_LEN..length)?;
        let start = usize::from(header.csum_start);

        // `VIRTIO_NET_HDR_GSO_NONE`: a single packet.
        if header.gso_type == 0 {
            if header.flags & NEEDS_CHECKSUM != 0 {
                // The checksum field contains the sum of the pseudo header, and is added with the rest.
                let sum = checksum(packet.get(start..)?, 0);
                // In UDP a zero means that there is no checksum, and IPv6 drops such a datagram. All ones is the same
                // number in ones' complement, so the kernel writes that for every protocol.
                let field = if sum == u16::MAX { u16::MAX } else { !sum };
                put(packet, start + usize::from(header.csum_offset), field);
            }
            self.parts.push(SegmentBuffer(self.pool.copy(packet)));
            self.sizes.push(packet.len());
            return Some(());
        }

        // The kernel's `hdr_len` is wrong for forwarded packets, so it is computed from the packet.
        let transport_header = match header.gso_type {
            VIRTIO_NET_HDR_GSO_UDP_L4 => 8,
            // TCP's data offset, in words of 32 bits.
            _ => usize::from(packet.get(start + 12)? >> 4) * 4,
        };
        let headers = start + transport_header;
        header.hdr_len = u16::try_from(headers).ok()?;

        let size = usize::from(header.gso_size);
        let payload = packet.len().checked_sub(headers)?;
        if size == 0 {
            return None;
        }
        let count = payload.div_ceil(size);
        self.parts.extend((0..count).map(|_| SegmentBuffer(self.pool.zeroes(headers + size))));
        self.sizes.resize(count, 0);
        let ipv6 = packet.first()? >> 4 == 6;
        gso_split(packet, header, &mut self.parts, &mut self.sizes, 0, ipv6).ok()?;
        Some(())
    }
}
