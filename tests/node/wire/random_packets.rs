//! Packets that no member sends: random bytes, random bytes in the form of msgpack, and damaged copies of real packets.

use clusteros_init::base::rng::{Rng, SplitMix64};

pub struct PacketGenerator(SplitMix64);

/// The field names of real messages, so that random maps sometimes match.
const FIELD_NAMES: &[&str] = &[
    "Addr",
    "Algo",
    "Buf",
    "CC",
    "DestAddr",
    "Events",
    "Filters",
    "From",
    "ID",
    "Incarnation",
    "Join",
    "Key",
    "Keys",
    "LTime",
    "LeftMembers",
    "Meta",
    "Name",
    "Node",
    "Nodes",
    "Payload",
    "Port",
    "SeqNo",
    "SourceAddr",
    "State",
    "StatusLTimes",
    "Tags",
    "Target",
    "Timeout",
    "UserMsgLen",
    "UserStateLen",
    "Vec",
    "Vsn",
];

impl PacketGenerator {
    /// A seed determines all bytes.
    pub const fn new(seed: u64) -> PacketGenerator {
        PacketGenerator(SplitMix64(seed.wrapping_mul(0xa076_1d64_78bd_642f)))
    }

    /// A random number less than `count`.
    pub fn below(&mut self, count: usize) -> usize {
        (self.0.next() % count as u64) as usize
    }

    /// True with a probability of one in `count`.
    pub fn one_in(&mut self, count: usize) -> bool {
        self.below(count) == 0
    }

    /// A random packet. `real` is a real packet, which may be damaged and returned.
    pub fn bytes(&mut self, real: &[u8]) -> Vec<u8> {
        match self.below(4) {
            // Random bytes.
            0 => {
                let length = self.below(1500);
                (0..length).map(|_| self.0.next() as u8).collect()
            }
            1 => self.tampered(real),
            // One of the 14 message types, followed by msgpack. Every third is wrapped as a message of Serf, the type
            // 8.
            _ => {
                let mut bytes = vec![self.below(14) as u8];
                if self.one_in(3) {
                    bytes.insert(0, 8);
                }
                (0..1 + self.below(4)).for_each(|_| self.value(&mut bytes, 6));
                bytes
            }
        }
    }

    /// A copy of a real packet with up to eight random changes.
    fn tampered(&mut self, real: &[u8]) -> Vec<u8> {
        let mut bytes = real.to_vec();
        for _ in 0..1 + self.below(8) {
            let at = self.below(bytes.len() + 1);
            let to = self.below(bytes.len() + 1);
            let start = at.min(to);
            let end = at.max(to);
            match self.below(5) {
                0 => bytes.truncate(at),
                1 => bytes.insert(at, self.0.next() as u8),
                // Repeats up to 5000 bytes of the packet.
                2 => bytes.extend_from_within(start..end.min(start + 5000)),
                // Removes up to 20 bytes.
                3 => drop(bytes.drain(start..end.min(start + 20))),
                _ => {
                    if let Some(byte) = bytes.get_mut(at) {
                        *byte = self.0.next() as u8;
                    }
                }
            }
        }
        bytes
    }

    /// Appends a random msgpack object, with at most `depth` levels of nesting.
    fn value(&mut self, out: &mut Vec<u8>, depth: usize) {
        let max = if self.one_in(9) { 300 } else { 6 };
        let length = self.below(max);
        match self.below(if depth == 0 { 5 } else { 9 }) {
            0 => out.push(self.0.next() as u8),
            // A number or nil, followed by random bytes.
            1 => {
                let markers = [0xcc, 0xcd, 0xce, 0xcf, 0xd0, 0xd1, 0xd2, 0xd3, 0xca, 0xcb, 0xc0];
                out.push(markers[self.below(markers.len())]);
                (0..length).for_each(|_| out.push(self.0.next() as u8));
            }
            // A field name.
            2 | 3 => {
                let word = FIELD_NAMES[self.below(FIELD_NAMES.len())];
                out.push(0xa0 | word.len() as u8);
                out.extend_from_slice(word.as_bytes());
            }
            // Binary data or a string.
            4 => {
                let marker = if self.one_in(2) { 0xc4 } else { 0xd9 };
                out.extend_from_slice(&[marker, length as u8]);
                (0..length as u8).for_each(|_| out.push(self.0.next() as u8));
            }
            // An array, which sometimes announces a wrong length.
            5 | 6 => {
                let announced = if self.one_in(9) { self.0.next() as u16 } else { length as u16 };
                out.push(0xdc);
                out.extend_from_slice(&announced.to_be_bytes());
                (0..length.min(40)).for_each(|_| self.value(out, depth - 1));
            }
            // A map, likewise.
            _ => {
                let announced = if self.one_in(9) { self.0.next() as u16 } else { length as u16 };
                out.push(0xde);
                out.extend_from_slice(&announced.to_be_bytes());
                (0..length.min(40)).for_each(|_| {
                    let word = FIELD_NAMES[self.below(FIELD_NAMES.len())];
                    out.push(0xa0 | word.len() as u8);
                    out.extend_from_slice(word.as_bytes());
                    self.value(out, depth - 1);
                });
            }
        }
        out.truncate(60_000);
    }
}
