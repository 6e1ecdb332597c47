//! Merges consecutive packets of one TCP connection into one. The kernel accepts the result from a TUN device like a
//! packet that a network card has merged (GRO).
//!
//! Does not check the TCP checksums: like the kernel's WireGuard, it relies on the authentication of each packet.

use tun_rs::{VIRTIO_NET_HDR_GSO_TCPV4, VIRTIO_NET_HDR_GSO_TCPV6, VIRTIO_NET_HDR_LEN, VirtioNetHdr};

/// `VIRTIO_NET_HDR_F_NEEDS_CSUM`: the kernel must complete the checksum.
pub const NEEDS_CHECKSUM: u8 = 1;

/// Maximum size of a merged packet: its length field has 16 bits.
const MAX_PACKET_BYTES: usize = 65_535;

const IPV4_HEADER_BYTES: usize = 20;
const IPV6_HEADER_BYTES: usize = 40;
const TCP: u8 = 6;
/// Offsets of the flags and of the checksum in a TCP header.
const TCP_FLAGS_OFFSET: usize = 13;
const TCP_CHECKSUM_OFFSET: usize = 16;
const ACK: u8 = 0x10;
const PSH: u8 = 0x08;

/// One packet, or several merged ones, after the virtio header that the kernel expects.
#[derive(Default)]
pub struct MergedPacket {
    bytes: Vec<u8>,
    /// The first packet; `None` if no other packet can be merged with it.
    first: Option<Segment>,
    /// The expected sequence number of the next packet.
    next: u32,
    /// The number of merged packets.
    count: usize,
}

/// A TCP packet with data and without flags such as SYN, FIN or RST.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Segment {
    /// Length of the IP header.
    ip: usize,
    /// Length of the IP and TCP headers.
    headers: usize,
    payload: usize,
    sequence: u32,
    /// The PSH flag: the data must be delivered at once. [`MergedPacket::stop_merging`] also sets it on the first
    /// segment.
    pushes: bool,
}

impl MergedPacket {
    /// Adds `packet` if it is the first one, or the next one of the same connection. Otherwise returns false.
    pub fn add(&mut self, packet: &[u8]) -> bool {
        let segment = Segment::of(packet);
        if self.count == 0 {
            self.bytes.resize(VIRTIO_NET_HDR_LEN, 0);
            self.bytes.extend_from_slice(packet);
            self.first = segment;
            self.count = 1;
        } else if let (Some(first), Some(segment)) = (self.first, segment)
            && let Some(payload) = packet.get(segment.headers..)
            && self.can_merge(first, segment, packet)
        {
            self.bytes.extend_from_slice(payload);
            self.count += 1;
        } else {
            return false;
        }

        if let Some(segment) = segment {
            self.next = segment.sequence.wrapping_add(segment.payload as u32);
            // The kernel splits a merged packet into parts of equal size, of which only the last may be smaller or have
            // PSH. So this packet must be the last.
            if segment.pushes || self.first.is_some_and(|first| segment.payload < first.payload) {
                self.stop_merging(segment.pushes);
            }
        }
        true
    }

    /// Whether `packet` can be merged: same connection and headers, next sequence number, not larger than the first
    /// packet, and the sum within the limit.
    fn can_merge(&self, first: Segment, segment: Segment, packet: &[u8]) -> bool {
        let before = self.bytes.get(VIRTIO_NET_HDR_LEN..).unwrap_or_default();
        self.next == segment.sequence
            && !first.pushes
            && (first.ip, first.headers) == (segment.ip, segment.headers)
            && segment.payload <= first.payload
            && before.len() + segment.payload <= MAX_PACKET_BYTES
            && fields_that_must_match(first).iter().all(|(from, to)| before.get(*from..*to) == packet.get(*from..*to))
    }

    /// Accepts no further packets. Copies the PSH flag to the header if `pushes`.
    fn stop_merging(&mut self, pushes: bool) {
        let Some(first) = &mut self.first else { return };
        first.pushes = true;
        if pushes && let Some(flags) = self.bytes.get_mut(VIRTIO_NET_HDR_LEN + first.ip + TCP_FLAGS_OFFSET) {
            *flags |= PSH;
        }
    }

    /// The number of merged packets.
    pub fn count(&self) -> usize {
        self.count
    }

    /// The bytes to write to the device; empty if there is no packet.
    pub fn finish(&mut self) -> &[u8] {
        if let Some(first) = self.first
            && self.count > 1
        {
            self.write_headers(first);
        }
        &self.bytes
    }

    pub fn clear(&mut self) {
        self.bytes.clear();
        self.first = None;
        self.count = 0;
    }

    /// Updates the length and checksum fields, and fills the virtio header, which tells the kernel how to split the
    /// packet.
    fn write_headers(&mut self, first: Segment) {
        let Some((header, packet)) = self.bytes.split_at_mut_checked(VIRTIO_NET_HDR_LEN) else { return };
        let tcp_bytes = packet.len() - first.ip;
        // The offset of the IP header's length field, its new value, and the byte range of both addresses. The length
        // of IPv6 leaves out the IP header.
        let (gso_type, length_at, length, addresses) = if first.ip == IPV6_HEADER_BYTES {
            (VIRTIO_NET_HDR_GSO_TCPV6, 4, tcp_bytes, 8..IPV6_HEADER_BYTES)
        } else {
            (VIRTIO_NET_HDR_GSO_TCPV4, 2, packet.len(), 12..IPV4_HEADER_BYTES)
        };
        put(packet, length_at, length as u16);

        // The checksum of the IPv4 header is at offset 10, and is computed with that field at zero.
        if first.ip == IPV4_HEADER_BYTES {
            put(packet, 10, 0);
            let sum = folded(sum(packet.get(..IPV4_HEADER_BYTES).unwrap_or_default()));
            put(packet, 10, !sum);
        }

        // Only the sum of the pseudo header: the kernel adds the rest of the packet.
        let address_sum = sum(packet.get(addresses).unwrap_or_default());
        let pseudo_header_sum = address_sum + u32::from(TCP) + tcp_bytes as u32;
        put(packet, first.ip + TCP_CHECKSUM_OFFSET, folded(pseudo_header_sum));

        let description = VirtioNetHdr {
            flags: NEEDS_CHECKSUM,
            gso_type,
            hdr_len: first.headers as u16,
            gso_size: first.payload as u16,
            csum_start: first.ip as u16,
            csum_offset: TCP_CHECKSUM_OFFSET as u16,
        };
        // Cannot fail: the buffer has the length of the header.
        let _ = description.encode(header);
    }
}

impl Segment {
    /// Parses a packet; `None` if it cannot be merged with others.
    fn of(packet: &[u8]) -> Option<Segment> {
        let u16_at = |at: usize| Some(u16::from_be_bytes([*packet.get(at)?, *packet.get(at + 1)?]));
        // The length of the IP header, the transport protocol, and the length of the packet according to its header.
        let (ip, protocol, length) = match packet.first()? {
            // IPv4 without options, and not a fragment: the flag "more fragments" and the fragment offset are zero.
            0x45 if u16_at(6)? & 0x3fff == 0 => (IPV4_HEADER_BYTES, *packet.get(9)?, usize::from(u16_at(2)?)),
            first if first >> 4 == 6 => {
                (IPV6_HEADER_BYTES, *packet.get(6)?, IPV6_HEADER_BYTES + usize::from(u16_at(4)?))
            }
            _ => return None,
        };

        let flags = *packet.get(ip + TCP_FLAGS_OFFSET)?;
        // The upper half of byte 12 of the TCP header is its length, in words of 32 bits.
        let headers = ip + usize::from(packet.get(ip + 12)? >> 4) * 4;
        let payload = packet.len().checked_sub(headers).filter(|payload| *payload > 0)?;
        let sequence = u32::from(u16_at(ip + 4)?) << 16 | u32::from(u16_at(ip + 6)?);

        let is_whole_tcp = protocol == TCP && length == packet.len() && headers >= ip + 20;
        let has_plain_flags = (flags & !PSH) == ACK;
        if !is_whole_tcp || !has_plain_flags {
            return None;
        }
        Some(Segment { ip, headers, payload, sequence, pushes: flags & PSH != 0 })
    }
}

/// The byte ranges that must be equal in merged packets: everything except lengths, checksums, sequence number, window
/// and IPv4 identification.
fn fields_that_must_match(segment: Segment) -> [(usize, usize); 5] {
    let Segment { ip, headers, .. } = segment;
    // Each range is (start, end).
    let ports = (ip, ip + 4);
    // The acknowledgement number, and the data offset after it.
    let acknowledged = (ip + 8, ip + TCP_FLAGS_OFFSET);
    let options = (ip + 20, headers);
    match ip {
        // Everything but the payload length.
        IPV6_HEADER_BYTES => [(0, 4), (6, IPV6_HEADER_BYTES), ports, acknowledged, options],
        // Version and TOS; fragmentation, TTL and protocol; the addresses and the ports that follow them.
        _ => [(0, 2), (6, 10), (12, ip + 4), acknowledged, options],
    }
}

/// Writes the 16-bit `number` at offset `at`; does nothing beyond the end.
pub fn put(packet: &mut [u8], at: usize, number: u16) {
    if let Some(field) = packet.get_mut(at..at + 2) {
        field.copy_from_slice(&number.to_be_bytes());
    }
}

/// The sum of the big-endian 16-bit numbers in `bytes`, whose length must be even.
fn sum(bytes: &[u8]) -> u32 {
    bytes.as_chunks().0.iter().map(|pair| u32::from(u16::from_be_bytes(*pair))).sum()
}

/// Reduces a sum to 16 bits by adding the carry, as in the Internet checksum.
fn folded(sum: u32) -> u16 {
    let sum = (sum & 0xffff) + (sum >> 16);
    ((sum & 0xffff) + (sum >> 16)) as u16
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wg::gso::PacketSplitter;

    /// A TCP packet with correct checksums.
    fn packet(ipv6: bool, sequence: u32, flags: u8, payload: &[u8]) -> Vec<u8> {
        let transport = 20 + 12 + payload.len();
        let mut packet = if ipv6 {
            let mut packet = vec![0x60, 0, 0, 1, 0, 0, TCP, 64];
            put(&mut packet, 4, transport as u16);
            packet.extend((0..32).map(|byte| byte * 7));
            packet
        } else {
            let mut packet =
                vec![0x45, 0, 0, 0, 0, sequence as u8, 0x40, 0, 64, TCP, 0, 0, 10, 42, 0, 1, 10, 42, 200, 2];
            put(&mut packet, 2, (IPV4_HEADER_BYTES + transport) as u16);
            let sum = !folded(sum(&packet));
            put(&mut packet, 10, sum);
            packet
        };

        let ip = packet.len();
        // The TCP header: the ports, the sequence number, and the rest with 12 bytes of options for timestamps.
        packet.extend([0x10, 0x01, 0x20, 0x02]);
        packet.extend(sequence.to_be_bytes());
        packet.extend([0, 0, 0, 9, 8 << 4, flags, 1, 0, 0, 0, 0, 0, 1, 1, 8, 10, 0, 0, 0, 5, 0, 0, 0, 6]);
        packet.extend(payload);
        let sum = !checksum(&packet, ip);
        put(&mut packet, ip + TCP_CHECKSUM_OFFSET, sum);
        packet
    }

    /// The TCP checksum including the pseudo header: 0xffff if it is correct.
    fn checksum(packet: &[u8], ip: usize) -> u16 {
        let addresses =
            if ip == IPV6_HEADER_BYTES { &packet[8..IPV6_HEADER_BYTES] } else { &packet[12..IPV4_HEADER_BYTES] };
        let transport = &packet[ip..];
        let last = transport.as_chunks::<2>().1.first().map_or(0, |byte| u32::from(*byte) << 8);
        folded(sum(addresses) + u32::from(TCP) + transport.len() as u32 + sum(transport) + last)
    }

    /// Splits a merged packet as the kernel does.
    fn split(written: &[u8]) -> Vec<Vec<u8>> {
        let header = VirtioNetHdr::decode(written).unwrap();
        let buffer = &written[VIRTIO_NET_HDR_LEN..];
        if header.gso_type == 0 {
            return vec![buffer.to_vec()];
        }

        let (headers, data) = buffer.split_at(header.hdr_len.into());
        let ip = usize::from(header.csum_start);
        let ipv6 = header.gso_type == VIRTIO_NET_HDR_GSO_TCPV6;
        let first = u32::from_be_bytes(buffer[ip + 4..ip + 8].try_into().unwrap());
        let parts = data.chunks(header.gso_size.into());
        let count = parts.len();
        let flags = headers[ip + TCP_FLAGS_OFFSET];

        let split = parts.enumerate().map(|(at, part)| {
            let flags = if at + 1 == count { flags } else { flags & !PSH };
            packet(ipv6, first + (at * usize::from(header.gso_size)) as u32, flags, part)
        });
        split.collect()
    }

    /// Merges `packets` like the writer, and returns what it writes.
    fn written(packets: &[Vec<u8>]) -> Vec<Vec<u8>> {
        let mut merged = MergedPacket::default();
        let mut written = Vec::new();
        for packet in packets {
            if !merged.add(packet) {
                written.push(merged.finish().to_vec());
                merged.clear();
                assert!(merged.add(packet));
            }
        }
        written.push(merged.finish().to_vec());
        written
    }

    #[test]
    fn a_merged_packet_splits_into_the_original_packets() {
        for ipv6 in [false, true] {
            let data = |size: usize| (0..size).map(|at| (at * 31 % 251) as u8).collect::<Vec<_>>();
            let part = |sequence, flags, size| packet(ipv6, sequence, flags, &data(size));

            // Each row has the packets, and the number of writes that they take.
            for (packets, count) in [
                (vec![part(1, ACK, 100), part(101, ACK, 100), part(201, ACK | PSH, 33)], 1),
                // A packet that is smaller or has PSH is the last of a merged packet.
                (vec![part(1, ACK, 100), part(101, ACK, 99), part(200, ACK, 99)], 2),
                (vec![part(1, ACK | PSH, 100), part(101, ACK, 100)], 2),
                // Not merged: a larger packet, one after a gap, a repeated one, one with FIN, and ones without data.
                (vec![part(1, ACK, 100), part(101, ACK, 101)], 2),
                (vec![part(1, ACK, 100), part(201, ACK, 100)], 2),
                (vec![part(1, ACK, 100), part(1, ACK, 100)], 2),
                (vec![part(1, ACK, 100), part(101, ACK | 1, 100)], 2),
                (vec![part(1, ACK, 0), part(1, ACK, 0)], 2),
                // More bytes than fit into one merged packet.
                ((0..60).map(|at| part(1 + at * 1300, ACK, 1300)).collect(), 2),
            ] {
                let written = written(&packets);
                assert_eq!(written.len(), count, "{ipv6}");
                assert_eq!(written.iter().flat_map(|buffer| split(buffer)).collect::<Vec<_>>(), packets);
            }
        }
    }

    #[test]
    fn other_connections_and_protocols_stay_apart() {
        let first = packet(false, 1, ACK, &[1; 100]);
        let next = packet(false, 101, ACK, &[2; 100]);
        assert_eq!(written(&[first.clone(), next.clone()]).len(), 1);

        // A difference in TOS, fragmentation, TTL, protocol, addresses, ports, acknowledgement or options prevents
        // merging. The numbers are offsets of those fields.
        for at in [0, 1, 6, 8, 9, 12, 19, 20, 23, 28, 31, 32, 47] {
            let mut other = next.clone();
            other[at] ^= 1;
            let written = written(&[first.clone(), other.clone()]);
            assert_eq!(written.len(), 2, "byte {at}");
            assert_eq!(written[1][VIRTIO_NET_HDR_LEN..], other[..]);
        }

        for short in 0..next.len() {
            assert_eq!(written(&[first.clone(), next[..short].to_vec()]).len(), 2, "{short} bytes");
        }
    }

    #[test]
    fn a_merged_packet_has_valid_checksums_once_the_kernel_completes_them() {
        for ipv6 in [false, true] {
            let packets = [packet(ipv6, 1, ACK, &[7; 100]), packet(ipv6, 101, ACK, &[9; 51])];
            let [buffer] = written(&packets).try_into().unwrap();

            let buffer = &buffer[VIRTIO_NET_HDR_LEN..];
            let ip = if ipv6 { IPV6_HEADER_BYTES } else { IPV4_HEADER_BYTES };
            if !ipv6 {
                assert_eq!(folded(sum(&buffer[..IPV4_HEADER_BYTES])), 0xffff);
            }

            // The field contains the sum of the pseudo header. Together with the rest of the packet this gives the
            // complete sum.
            let transport = &buffer[ip..];
            let last = u32::from(transport[transport.len() - 1]) << 8;
            let completed = !folded(sum(transport) + last);
            let mut right = buffer.to_vec();
            put(&mut right, ip + TCP_CHECKSUM_OFFSET, completed);
            assert_eq!(checksum(&right, ip), 0xffff);
        }
    }

    /// The packets into which `PacketSplitter` splits the kernel's data.
    fn packets(passed: &[u8]) -> Vec<Vec<u8>> {
        let mut splitter = PacketSplitter::default();
        splitter.buffer[..passed.len()].copy_from_slice(passed);
        splitter.packets(passed.len()).map(|packet| packet.into_bytes().to_vec()).collect()
    }

    #[test]
    fn the_splitter_restores_merged_packets() {
        // These packets use the sequence number as the IPv4 identification, which the splitter increases by one per
        // packet. So IPv4 packets need a size of 1.
        for (ipv6, size) in [(false, 1_u32), (true, 1), (true, 99), (true, 1300)] {
            let packet = |at: u32| packet(ipv6, 7 + at * size, ACK, &vec![at as u8; size as usize]);
            let sent: Vec<_> = (0..40).map(packet).collect();
            let passed = written(&sent);
            assert_eq!(passed.len(), 1);
            assert_eq!(packets(&passed[0]), sent, "{ipv6} {size}");
        }
    }

    #[test]
    fn the_splitter_completes_the_checksum_of_a_single_packet() {
        for (ipv6, size) in [(false, 0), (false, 51), (true, 1300)] {
            let packet = packet(ipv6, 1, ACK, &vec![5; size]);
            let ip = if ipv6 { IPV6_HEADER_BYTES } else { IPV4_HEADER_BYTES };
            let addresses = if ipv6 { 8..IPV6_HEADER_BYTES } else { 12..IPV4_HEADER_BYTES };
            let mut passed = vec![0; VIRTIO_NET_HDR_LEN];
            passed.extend(&packet);
            assert_eq!(packets(&passed), [&packet[..]]);

            let pseudo = sum(&packet[addresses]) + u32::from(TCP) + (packet.len() - ip) as u32;
            put(&mut passed, VIRTIO_NET_HDR_LEN + ip + TCP_CHECKSUM_OFFSET, folded(pseudo));
            let header = VirtioNetHdr {
                flags: NEEDS_CHECKSUM,
                csum_start: ip as u16,
                csum_offset: TCP_CHECKSUM_OFFSET as u16,
                ..VirtioNetHdr::default()
            };
            header.encode(&mut passed[..VIRTIO_NET_HDR_LEN]).unwrap();
            assert_eq!(packets(&passed), [&packet[..]]);
        }
    }

    #[test]
    fn the_splitter_rejects_truncated_headers_and_a_segment_size_of_zero() {
        let [passed] = written(&[packet(true, 1, ACK, &[1; 99]), packet(true, 100, ACK, &[2; 99])]).try_into().unwrap();
        assert_eq!(packets(&passed).len(), 2);
        for length in 0..VIRTIO_NET_HDR_LEN + IPV6_HEADER_BYTES + 32 {
            assert!(packets(&passed[..length]).is_empty(), "{length} bytes");
        }
        // A segment size of zero.
        let mut empty = passed.clone();
        empty[4..6].fill(0);
        let seen = packets(&empty);
        assert!(seen.is_empty(), "{seen:?}");
    }
}
