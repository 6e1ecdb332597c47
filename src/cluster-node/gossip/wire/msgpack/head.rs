//! Decodes the first bytes of a value, which give its type and its length.

use std::fmt;

/// The reason why bytes cannot be decoded, for a line in the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Malformed(pub &'static str);

impl fmt::Display for Malformed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.0)
    }
}

impl std::error::Error for Malformed {}

/// The head of a value: its type, and how many bytes, array items or pairs of a map follow.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Head {
    Nil,
    Bool(bool),
    Uint(u64),
    Int(i64),
    Float(f64),
    Raw(u32),
    Array(u32),
    Map(u32),
    /// An extension: the length of its type and its data.
    Other(u32),
}

/// Decodes the head at the start of `bytes`, and returns it with its length. `None` if it is incomplete.
pub(super) fn head(bytes: &[u8]) -> Result<Option<(Head, usize)>, Malformed> {
    let Some((first, rest)) = bytes.split_first() else { return Ok(None) };
    // The marker bytes are those of the msgpack specification. `size` is the length of the big-endian number that
    // follows the marker: the value itself, or the length of the value.
    let size = match first {
        0xc4 | 0xc7 | 0xcc | 0xd0 | 0xd9 => 1,
        0xc5 | 0xc8 | 0xcd | 0xd1 | 0xda | 0xdc | 0xde => 2,
        0xc6 | 0xc9 | 0xca | 0xce | 0xd2 | 0xdb | 0xdd | 0xdf => 4,
        0xcb | 0xcf | 0xd3 => 8,
        _ => 0,
    };

    let Some(argument) = rest.get(..size) else { return Ok(None) };
    let number = argument.iter().fold(0, |number: u64, byte| number << 8 | u64::from(*byte));
    let low = number as u32;

    let head = match *first {
        0xc0 => Head::Nil,
        0xc1 => return Err(Malformed("a byte that begins no value")),
        0xc2 => Head::Bool(false),
        0xc3 => Head::Bool(true),
        0xc4..=0xc6 | 0xd9..=0xdb => Head::Raw(low),
        0xc7..=0xc9 => Head::Other(low.checked_add(1).ok_or(Malformed("an extension that is too long"))?),
        0xca => Head::Float(f64::from(f32::from_bits(low))),
        0xcb => Head::Float(f64::from_bits(number)),
        0xcc..=0xcf => Head::Uint(number),
        0xd0 => Head::Int(i64::from(number as i8)),
        0xd1 => Head::Int(i64::from(number as i16)),
        0xd2 => Head::Int(i64::from(number as i32)),
        0xd3 => Head::Int(number as i64),
        // fixext 1 to 16: a power of two of data bytes, and the type byte.
        small @ 0xd4..=0xd8 => Head::Other((1 << (small - 0xd4)) + 1),
        0xdc | 0xdd => Head::Array(low),
        0xde | 0xdf => Head::Map(low),
        small @ 0x00..=0x7f => Head::Uint(u64::from(small)),
        small @ 0x80..=0x8f => Head::Map(u32::from(small & 0x0f)),
        small @ 0x90..=0x9f => Head::Array(u32::from(small & 0x0f)),
        small @ 0xa0..=0xbf => Head::Raw(u32::from(small & 0x1f)),
        small @ 0xe0..=0xff => Head::Int(i64::from(small as i8)),
    };
    Ok(Some((head, size + 1)))
}
