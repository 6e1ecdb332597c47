//! Compresses messages with LZW, memberlist's only compression: as in GIF, with the least significant bit first.

use std::borrow::Cow;

use weezl::{BitOrder, LzwStatus, decode, encode};

use super::message::kind;
use super::msgpack::{Flavour, Malformed, Reader, Writer};

/// The id of this algorithm on the wire.
const ALGORITHM: u8 = 0;
/// Number of bits of a literal.
const LITERAL_BITS: u8 = 8;
/// Number of bytes that are decompressed at a time.
const CHUNK_BYTES: usize = 16 * 1024;

/// Compresses `message`, and adds the type byte and the header. The result may be longer than `message`.
pub fn compressed(message: &[u8]) -> Option<Vec<u8>> {
    let small = encode::Encoder::new(BitOrder::Lsb, LITERAL_BITS).encode(message).ok()?;
    let mut out = Writer::new(Flavour::Gossip);
    out.put(&[kind::COMPRESS]);
    out.map(2);
    out.text(b"Algo");
    out.uint(u64::from(ALGORITHM));
    out.text(b"Buf");
    out.bytes(&small);
    Some(out.into_bytes())
}

/// Reads the header of a compressed message, which begins after the type byte, and returns the compressed bytes.
pub fn body(frame: &[u8]) -> Result<Cow<'_, [u8]>, Malformed> {
    let mut algorithm = ALGORITHM;
    let mut body = Cow::default();
    Reader::new(frame).fields(&["Algo", "Buf"], |name, reader| {
        match name {
            "Algo" => algorithm = reader.get()?,
            _ => body = reader.raw()?,
        }
        Ok(())
    })?;
    if algorithm != ALGORITHM {
        return Err(Malformed("an unknown compression"));
    }
    Ok(body)
}

/// Decompresses `body` in chunks, and passes each to `take` until that returns false. Fails if the output exceeds
/// `max_bytes`.
pub fn decompress(
    body: &[u8],
    max_bytes: usize,
    mut take: impl FnMut(&[u8]) -> Result<bool, Malformed>,
) -> Result<(), Malformed> {
    let mut decoder = decode::Decoder::new(BitOrder::Lsb, LITERAL_BITS);
    let mut chunk = vec![0; CHUNK_BYTES.min(max_bytes.saturating_add(1))];
    let mut rest = body;
    let mut total = 0;

    loop {
        let made = decoder.decode_bytes(rest, &mut chunk);
        rest = rest.get(made.consumed_in..).unwrap_or_default();
        total += made.consumed_out;
        if total > max_bytes {
            return Err(Malformed("a compressed message that expands to too many bytes"));
        }

        if !take(chunk.get(..made.consumed_out).unwrap_or_default())? {
            return Ok(());
        }
        match made.status {
            Ok(LzwStatus::Ok) => {}
            Ok(LzwStatus::Done) => return Ok(()),
            Ok(LzwStatus::NoProgress) => return Err(Malformed("compressed bytes that do not end")),
            Err(_) => return Err(Malformed("compressed bytes that are broken")),
        }
    }
}

/// Decompresses `body`. Fails if the output exceeds `max_bytes`.
pub fn decompressed(body: &[u8], max_bytes: usize) -> Result<Vec<u8>, Malformed> {
    let mut whole = Vec::new();
    decompress(body, max_bytes, |chunk| {
        whole.extend_from_slice(chunk);
        Ok(true)
    })?;
    Ok(whole)
}

#[cfg(test)]
mod tests {
    use super::{body, compressed, decompressed};
    use base::rng::{Rng, SplitMix64};

    fn compressed_body(bytes: &[u8]) -> Vec<u8> {
        body(&compressed(bytes).unwrap()[1..]).unwrap().into_owned()
    }

    #[test]
    fn compression_survives_a_round_trip() {
        let mut rng = SplitMix64(1);
        for length in [0, 1, 2, 61, 1400, 4095, 5000, 65_535, 300_000] {
            let letters: Vec<u8> = (0..length).map(|_| b'a' + rng.below(3) as u8).collect();
            let mut noise = vec![0; length];
            rng.fill(&mut noise);
            for bytes in [letters, noise, vec![0; length]] {
                assert_eq!(decompressed(&compressed_body(&bytes), length).unwrap(), bytes);
            }
        }
    }

    #[test]
    fn a_decompression_bomb_is_refused() {
        let bomb = compressed_body(&vec![0; 8 << 20]);
        assert!(bomb.len() < 8_000, "{}", bomb.len());
        assert!(decompressed(&bomb, 65_535).is_err());
        assert!(decompressed(&compressed_body(b"ab"), 1).is_err());
        let result = decompressed(&compressed_body(b"ab"), 2);
        assert!(result.is_ok(), "{result:?}");
    }

    #[test]
    fn truncated_input_is_refused() {
        let whole = compressed_body(&vec![7; 2000]);
        for cut in 0..whole.len() {
            assert!(decompressed(&whole[..cut], 10_000).is_err(), "{cut}");
        }
        let mut longer = whole.clone();
        longer.extend_from_slice(b"what comes behind is not looked at");
        assert_eq!(decompressed(&longer, 10_000).unwrap(), vec![7; 2000]);
    }

    #[test]
    fn another_compression_is_refused() {
        let mut frame = compressed(b"a").unwrap();
        // The value of the field `Algo`.
        frame[7] = 1;
        assert!(body(&frame[1..]).is_err());
        assert!(body(b"\x80").unwrap().is_empty());
        assert!(decompressed(b"", 10).is_err());
    }
}
