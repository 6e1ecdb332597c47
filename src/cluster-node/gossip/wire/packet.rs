//! Encodes and decodes datagrams: messages in a compound, compression, a checksum and encryption.

use super::envelope::{Layers, Refusal, sealed};
use super::message::{Message, kind};
use super::{Malformed, crypt, lzw};
use base::rng::Rng;

/// Size limit of a datagram before compression. The headers of memberlist and Serf are included.
pub const MAX_PACKET_BYTES: usize = 1400;
/// Bytes that each part of a compound adds.
pub const PART_OVERHEAD_BYTES: usize = 2;
/// Bytes that a compound adds besides its parts.
pub const COMPOUND_OVERHEAD_BYTES: usize = 2;
/// Maximum number of parts in a compound: the header has two bytes for each part, and memberlist computes its length in
/// 8 bits, which would overflow with more parts.
pub const MAX_PARTS: usize = 127;
/// The first version of memberlist's protocol with checksums.
pub const MIN_CHECKSUM_VERSION: u8 = 5;

/// Maximum number of bytes that all compressed parts of a datagram may expand to.
const MAX_DECOMPRESSED_BYTES: usize = 65_535;
/// Maximum number of messages in a datagram: as many as fit into one compound.
const MAX_MESSAGES: usize = 255;
/// Maximum depth of nested compounds and compressed messages. memberlist uses two levels.
const MAX_DEPTH: usize = 16;

const TRUNCATED: Malformed = Malformed("a compound that is cut off");

/// Encodes messages as a datagram, or as several if there are more than [`MAX_PARTS`]. `pmax` is the highest protocol
/// version of the receiver, if it is known. Empty parts are omitted, since they crash memberlist.
pub fn encode(parts: &[Vec<u8>], pmax: Option<u8>, layers: &Layers<'_>, rng: &mut dyn Rng) -> Vec<Vec<u8>> {
    let parts: Vec<&[u8]> = parts.iter().map(Vec::as_slice).filter(|part| !part.is_empty()).collect();
    parts
        .chunks(MAX_PARTS)
        .flat_map(|parts| compounds(parts).into_iter())
        .map(|bytes| wrapped(bytes, pmax, layers, rng))
        .collect()
}

/// Builds one compound. A part that is too long for it gets its own datagram.
fn compounds(parts: &[&[u8]]) -> Vec<Vec<u8>> {
    let (fit, long): (Vec<&[u8]>, Vec<&[u8]>) = parts.iter().partition(|part| part.len() <= usize::from(u16::MAX));
    let mut compounds: Vec<Vec<u8>> = long.into_iter().map(<[u8]>::to_vec).collect();
    match fit.as_slice() {
        [] => {}
        [one] => compounds.push(one.to_vec()),
        several => {
            let mut compound = vec![kind::COMPOUND, several.len() as u8];
            several.iter().for_each(|part| compound.extend_from_slice(&(part.len() as u16).to_be_bytes()));
            several.iter().for_each(|part| compound.extend_from_slice(part));
            compounds.push(compound);
        }
    }
    compounds
}

/// Adds the layers of a datagram: compression, a checksum and encryption.
fn wrapped(mut bytes: Vec<u8>, pmax: Option<u8>, layers: &Layers<'_>, rng: &mut dyn Rng) -> Vec<u8> {
    if layers.compress
        && let Some(compressed) = lzw::compressed(&bytes)
        && compressed.len() < bytes.len()
    {
        bytes = compressed;
    }
    if pmax.is_some_and(|pmax| pmax >= MIN_CHECKSUM_VERSION) {
        let sum = crc32fast::hash(&bytes).to_be_bytes();
        bytes.splice(..0, [&[kind::CRC], sum.as_slice()].concat());
    }
    if let Some(ring) = layers.keyring {
        bytes = sealed(ring, &[], &bytes, rng);
    }
    bytes
}

/// The content of a datagram.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Packet {
    /// Its messages, in order.
    pub messages: Vec<Message>,
    /// Number of parts that could not be decoded.
    pub broken: usize,
    /// The error of the first such part.
    pub reason: Option<Malformed>,
}

/// Decodes a datagram. Parts that cannot be decoded are skipped. Only encryption proves that a member has sent it.
pub fn decode(bytes: &[u8], layers: &Layers<'_>) -> Result<Packet, Refusal> {
    let first = *bytes.first().ok_or(Malformed("no byte at all"))?;
    if first == kind::LABEL {
        return Err(Refusal::Label);
    }

    let mut opened = Vec::new();
    let bytes = match layers.keyring {
        Some(ring) => {
            opened.extend_from_slice(bytes);
            if !ring.open(&[], &mut opened) {
                // An encrypted packet starts with the version of the encryption, 0 or 1.
                return Err(if first > crypt::Version::Plain as u8 { Refusal::Plain } else { Refusal::Key });
            }
            opened.as_slice()
        }
        None => bytes,
    };

    let bytes = match bytes {
        [kind::CRC, rest @ ..] => {
            let (sum, rest) = rest.split_first_chunk().ok_or(Malformed("half a checksum"))?;
            if crc32fast::hash(rest) != u32::from_be_bytes(*sum) {
                return Err(Refusal::Checksum);
            }
            rest
        }
        _ => bytes,
    };

    let mut unpacking = Unpacking { packet: Packet::default(), remaining_bytes: MAX_DECOMPRESSED_BYTES };
    unpacking.take(bytes, MAX_DEPTH)?;
    Ok(unpacking.packet)
}

struct Unpacking {
    packet: Packet,
    /// Number of bytes that compressed parts may still expand to.
    remaining_bytes: usize,
}

impl Unpacking {
    /// Decodes one part, which may be nested `depth` more levels. An error means that the rest of the datagram is to be
    /// ignored.
    fn take(&mut self, bytes: &[u8], depth: usize) -> Result<(), Malformed> {
        if self.packet.messages.len() + self.packet.broken >= MAX_MESSAGES {
            return Err(Malformed("more messages than a datagram has"));
        }
        match self.unpack(bytes, depth) {
            Ok(Unpacked::Message(message)) => self.packet.messages.push(message),
            Ok(Unpacked::Parts(parts)) => return self.parts(parts, depth - 1),
            Ok(Unpacked::Expanded(bytes)) => return self.take(&bytes, depth - 1),
            Err(reason) => self.broken(reason),
        }
        Ok(())
    }

    /// Decodes a message, or removes one layer: a compound or compression.
    fn unpack<'a>(&mut self, bytes: &'a [u8], depth: usize) -> Result<Unpacked<'a>, Malformed> {
        match bytes {
            [kind::COMPOUND | kind::COMPRESS, ..] if depth == 0 => Err(Malformed("too deeply nested")),
            [kind::COMPOUND, parts @ ..] => Ok(Unpacked::Parts(parts)),
            [kind::COMPRESS, frame @ ..] => {
                let bytes = lzw::decompressed(&lzw::body(frame)?, self.remaining_bytes)?;
                self.remaining_bytes -= bytes.len();
                Ok(Unpacked::Expanded(bytes))
            }
            _ => Message::decode(bytes).map(Unpacked::Message),
        }
    }

    /// Decodes the parts of a compound, whose lengths all come first. Truncated and empty parts are skipped.
    fn parts(&mut self, bytes: &[u8], depth: usize) -> Result<(), Malformed> {
        let split = bytes.split_first().and_then(|(count, rest)| rest.split_at_checked(usize::from(*count) * 2));
        let Some((lengths, mut bodies)) = split else {
            self.broken(TRUNCATED);
            return Ok(());
        };
        let (lengths, _) = lengths.as_chunks::<2>();
        for big_endian in lengths {
            let length = usize::from(u16::from_be_bytes(*big_endian));
            let Some((part, rest)) = bodies.split_at_checked(length) else {
                self.broken(TRUNCATED);
                return Ok(());
            };
            bodies = rest;
            self.take(part, depth)?;
        }
        Ok(())
    }

    /// Counts a part that cannot be decoded.
    fn broken(&mut self, reason: Malformed) {
        self.packet.broken += 1;
        self.packet.reason.get_or_insert(reason);
    }
}

/// A part with one layer removed.
enum Unpacked<'a> {
    Message(Message),
    Parts(&'a [u8]),
    Expanded(Vec<u8>),
}

#[cfg(test)]
mod tests {
    use super::{Packet, decode, encode};
    use crate::wire::crypt::{Key, Keyring, Version};
    use crate::wire::envelope::{Layers, Refusal};
    use crate::wire::lzw;
    use crate::wire::message::{Message, Nack, kind};
    use crate::wire::msgpack::Malformed;
    use base::rng::SplitMix64;

    const PLAIN: Layers<'_> = Layers { keyring: None, compress: false };

    fn nacks(count: u32) -> Vec<Vec<u8>> {
        (0..count).map(|seq| Message::Nack(Nack { seq }).encode()).collect()
    }

    fn ring(byte: u8) -> Keyring {
        Keyring::new(Key::new(&[byte; 16]).unwrap()).unwrap()
    }

    fn sent(parts: &[Vec<u8>], layers: &Layers<'_>) -> Vec<u8> {
        let mut packets = encode(parts, None, layers, &mut SplitMix64(1));
        assert_eq!(packets.len(), 1);
        packets.remove(0)
    }

    fn seqs(packet: &Packet) -> Vec<u32> {
        let seq = |message: &Message| if let Message::Nack(nack) = message { nack.seq } else { panic!("{message:?}") };
        packet.messages.iter().map(seq).collect()
    }

    fn compound(parts: &[&[u8]]) -> Vec<u8> {
        let mut bytes = vec![kind::COMPOUND, parts.len() as u8];
        for part in parts {
            bytes.extend((part.len() as u16).to_be_bytes());
        }
        bytes.extend(parts.concat());
        bytes
    }

    #[test]
    fn all_layers_survive_a_round_trip() {
        let ring = ring(1);
        for bits in 0..8 {
            // Each bit turns one layer on.
            let is_encrypted = bits & 1 != 0;
            let compress = bits & 2 != 0;
            let has_checksum = bits & 4 != 0;
            let layers = Layers { keyring: is_encrypted.then_some(&ring), compress };

            for count in [1, 2, 60, 127] {
                let pmax = has_checksum.then_some(5);
                let packets = encode(&nacks(count), pmax, &layers, &mut SplitMix64(bits));
                assert_eq!(packets.len(), 1);

                let packet = decode(&packets[0], &layers).unwrap();
                assert_eq!(seqs(&packet), Vec::from_iter(0..count));
                assert_eq!(packet.broken, 0);
                // Encryption hides the type byte of the checksum.
                assert_eq!(packets[0][0] == kind::CRC, has_checksum && !is_encrypted, "{bits}");
            }
        }
    }

    #[test]
    fn old_protocol_versions_get_no_checksum() {
        for (pmax, has_checksum) in [(None, false), (Some(4), false), (Some(5), true)] {
            let packets = encode(&nacks(1), pmax, &PLAIN, &mut SplitMix64(1));
            assert_eq!(packets[0][0] == kind::CRC, has_checksum);
        }
    }

    #[test]
    fn packets_have_at_most_127_parts_and_no_empty_one() {
        let parts: Vec<Vec<u8>> = nacks(300).into_iter().flat_map(|part| [part, Vec::new()]).collect();
        let packets = encode(&parts, None, &PLAIN, &mut SplitMix64(1));
        assert_eq!(packets.iter().map(|packet| packet[1]).collect::<Vec<_>>(), [127, 127, 46]);
        let seen = packets.iter().flat_map(|packet| seqs(&decode(packet, &PLAIN).unwrap()));
        assert_eq!(seen.collect::<Vec<_>>(), (0..300).collect::<Vec<_>>());
        let observed = encode(&[Vec::new()], None, &PLAIN, &mut SplitMix64(1));
        assert!(observed.is_empty(), "{observed:?}");
        let long = [vec![kind::USER; 70_000], nacks(1).remove(0)];
        assert_eq!(encode(&long, None, &PLAIN, &mut SplitMix64(1)).len(), 2);
    }

    #[test]
    fn empty_and_broken_parts_are_left_out() {
        let nack = nacks(1).remove(0);
        let packet = decode(b"\x07\x01\0\0", &PLAIN).unwrap();
        assert_eq!(packet, Packet { broken: 1, reason: Some(Malformed("no byte at all")), ..Packet::default() });

        let packet = decode(&compound(&[b"", &nack, b"\x08", b"\x63", b"\x03\xc1", &nack]), &PLAIN).unwrap();
        assert_eq!(seqs(&packet), vec![0, 0]);
        assert_eq!(packet.broken, 4);
        let parts = vec![nack.as_slice(); 255];
        assert_eq!(seqs(&decode(&compound(&parts), &PLAIN).unwrap()).len(), 255);

        let mut cut = compound(&[&nack, &nack, &nack]);
        cut.pop();
        let packet = decode(&cut, &PLAIN).unwrap();
        assert_eq!(seqs(&packet), vec![0, 0]);
        assert_eq!(packet.broken, 1);

        for bytes in [&b"\x07"[..], b"\x07\xff\0\x01", b"\x07\x01\0"] {
            assert_eq!(decode(bytes, &PLAIN).unwrap().broken, 1);
        }
        assert_eq!(decode(b"\x07\0", &PLAIN), Ok(Packet::default()));
        assert!(decode(b"", &PLAIN).is_err());
    }

    #[test]
    fn the_depth_and_the_number_of_messages_are_limited() {
        let nack = nacks(1).remove(0);
        let nested = (0..16).fold(nack.clone(), |inside, _| compound(&[&inside]));
        assert_eq!(seqs(&decode(&nested, &PLAIN).unwrap()), [0]);
        assert_eq!(decode(&compound(&[&nested]), &PLAIN).unwrap().reason, Some(Malformed("too deeply nested")));
        let deepest = [[kind::COMPOUND, 1, 0xff, 0xff]; 16_000].concat();
        assert_eq!(decode(&deepest, &PLAIN).unwrap().broken, 1);
        let full = compound(&vec![nack.as_slice(); 255]);
        assert!(decode(&compound(&[&full, &full]), &PLAIN).is_err());
    }

    #[test]
    fn decompression_bombs_are_refused() {
        let bomb = lzw::compressed(&vec![kind::USER; 1 << 20]).unwrap();
        assert_eq!(decode(&bomb, &PLAIN).unwrap().broken, 1);
        // Each one alone would be accepted.
        let half = lzw::compressed(&vec![kind::USER; 40_000]).unwrap();
        let packet = decode(&compound(&[&half, &half, &half]), &PLAIN).unwrap();
        assert_eq!(packet.messages.len(), 1);
        assert_eq!(packet.broken, 2);
        let compressed_thrice = (0..3).fold(nacks(1).remove(0), |inside, _| lzw::compressed(&inside).unwrap());
        assert_eq!(seqs(&decode(&compressed_thrice, &PLAIN).unwrap()), [0]);
    }

    #[test]
    fn foreign_packets_are_refused_with_the_reason() {
        let ours = ring(1);
        let theirs = ring(2);
        let nack = nacks(1);
        let keyed = Layers { keyring: Some(&ours), ..PLAIN };
        let foreign = Layers { keyring: Some(&theirs), ..PLAIN };

        assert_eq!(decode(&sent(&nack, &PLAIN), &keyed), Err(Refusal::Plain));
        assert_eq!(decode(&sent(&nack, &foreign), &keyed), Err(Refusal::Key));
        assert_eq!(decode(&[b"\xf4\x04blue", &sent(&nack, &keyed)[..]].concat(), &keyed), Err(Refusal::Label));
        assert!(decode(&sent(&nack, &keyed), &PLAIN).is_ok_and(|packet| packet.messages.is_empty()));

        let mut checked = encode(&nack, Some(5), &PLAIN, &mut SplitMix64(1)).remove(0);
        checked[7] ^= 1;
        assert_eq!(decode(&checked, &PLAIN), Err(Refusal::Checksum));
        assert_eq!(decode(&checked[..4], &PLAIN), Err(Refusal::Malformed(Malformed("half a checksum"))));

        // A checksum is allowed only around the whole datagram.
        let inner = encode(&nack, Some(5), &PLAIN, &mut SplitMix64(1)).remove(0);
        assert_eq!(decode(&compound(&[&inner]), &PLAIN).unwrap().broken, 1);
    }

    #[test]
    fn a_packet_with_the_old_padding_is_accepted() {
        let ours = ring(1);
        let sealed = ours.seal(Version::Padded, [3; 12], b"", &nacks(1)[0]);
        let packet = decode(&sealed, &Layers { keyring: Some(&ours), ..PLAIN }).unwrap();
        assert_eq!(seqs(&packet), [0]);
        let nothing = ours.seal(Version::Plain, [3; 12], b"", b"");
        assert_eq!(decode(&nothing, &Layers { keyring: Some(&ours), ..PLAIN }).unwrap().broken, 1);
    }
}
