//! Decodes text files in the encodings that editors write: UTF-8 and UTF-16, with or without a byte-order mark.

use std::borrow::Cow;
use std::fmt;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Encoding {
    /// UTF-8, or an older encoding that contains ASCII.
    Utf8,
    Utf16Little,
    Utf16Big,
}

/// Detects the encoding of `bytes`, and returns the length of the byte-order mark. UTF-16 without a mark is detected if
/// the first two characters are ASCII.
pub fn encoding(bytes: &[u8]) -> (Encoding, usize) {
    match bytes {
        [0xef, 0xbb, 0xbf, ..] => (Encoding::Utf8, 3),
        [0xff, 0xfe, ..] => (Encoding::Utf16Little, 2),
        [0xfe, 0xff, ..] => (Encoding::Utf16Big, 2),
        [1..=0x7f, 0, 1..=0x7f, 0, ..] => (Encoding::Utf16Little, 0),
        [0, 1..=0x7f, 0, 1..=0x7f, ..] => (Encoding::Utf16Big, 0),
        _ => (Encoding::Utf8, 0),
    }
}

/// Decodes UTF-16. Invalid units become U+FFFD.
pub fn utf16(bytes: &[u8], encoding: Encoding) -> impl Iterator<Item = char> {
    let unit = move |pair: &[u8]| match (pair, encoding) {
        ([high, low], Encoding::Utf16Big) => u16::from_be_bytes([*high, *low]),
        ([low, high], _) => u16::from_le_bytes([*low, *high]),
        // An odd byte at the end is mapped to a lone surrogate, so that it is decoded as invalid.
        _ => 0xdfff,
    };
    char::decode_utf16(bytes.chunks(2).map(unit)).map(|letter| letter.unwrap_or(char::REPLACEMENT_CHARACTER))
}

/// Converts `bytes` to UTF-8 without a byte-order mark, with line feeds at the ends of lines. The last byte of `bytes`
/// must be zero; it is not part of the text, and the result also ends with a NUL byte. Does not allocate: UTF-16 is
/// converted into a zeroed buffer, which `allocate` returns for a given size.
///
/// Text in an older encoding is not changed.
///
/// # Errors
/// The error of `allocate`.
pub fn in_place<'a, E>(
    bytes: &'a mut [u8],
    allocate: impl FnOnce(usize) -> Result<&'a mut [u8], E>,
) -> Result<&'a mut [u8], E> {
    let length = bytes.len().saturating_sub(1);
    let (encoding, mark) = encoding(bytes.get(..length).unwrap_or_default());
    let text = if encoding == Encoding::Utf8 {
        bytes.get_mut(mark..).unwrap_or_default()
    } else {
        // Two bytes of UTF-16 become at most three bytes of UTF-8.
        let into = allocate(2 * length + 1)?;
        let mut end = 0;
        for letter in utf16(bytes.get(mark..length).unwrap_or_default(), encoding) {
            if let Some(slot) = into.get_mut(end..end + letter.len_utf8()) {
                end += letter.encode_utf8(slot).len();
            }
        }
        into.get_mut(..=end).unwrap_or_default()
    };

    if has_bare_returns(text) {
        text.iter_mut().filter(|byte| **byte == b'\r').for_each(|byte| *byte = b'\n');
    }
    Ok(text)
}

/// Whether lines end with a carriage return only, as in files of some editors.
fn has_bare_returns(text: &[u8]) -> bool {
    text.contains(&b'\r') && !text.contains(&b'\n')
}

/// Decodes the content of a text file, without a byte-order mark and with line feeds at the ends of lines.
///
/// # Errors
/// The text is neither valid UTF-8 nor UTF-16.
pub fn decode(bytes: &[u8]) -> Result<Cow<'_, str>, InvalidUtf8> {
    let (encoding, mark) = encoding(bytes);
    let bytes = bytes.get(mark..).unwrap_or_default();
    let text = if encoding == Encoding::Utf8 {
        Cow::Borrowed(std::str::from_utf8(bytes).map_err(|error| {
            let (good, bad) = bytes.split_at_checked(error.valid_up_to()).unwrap_or_default();
            let line = good.iter().filter(|byte| **byte == b'\n').count() + 1;
            InvalidUtf8 { line, byte: bad.first().copied().unwrap_or_default() }
        })?)
    } else {
        Cow::Owned(utf16(bytes, encoding).collect())
    };
    Ok(if has_bare_returns(text.as_bytes()) { Cow::Owned(text.replace('\r', "\n")) } else { text })
}

/// A byte that is not valid in UTF-8.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct InvalidUtf8 {
    /// The number of its line, from 1.
    pub line: usize,
    pub byte: u8,
}

impl fmt::Display for InvalidUtf8 {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let InvalidUtf8 { line, byte } = self;
        write!(out, "line {line} is not UTF-8 text (byte 0x{byte:02X} is of another encoding); save the file as UTF-8")
    }
}

impl std::error::Error for InvalidUtf8 {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn utf8_and_utf16_are_decoded_with_or_without_a_byte_order_mark() {
        let text = "[unit.ä]\n𝄞 = 1\n";
        let units: Vec<u16> = text.encode_utf16().collect();
        let little: Vec<u8> = units.iter().flat_map(|unit| unit.to_le_bytes()).collect();
        let big: Vec<u8> = units.iter().flat_map(|unit| unit.to_be_bytes()).collect();

        for bytes in [
            text.as_bytes(),
            &[b"\xef\xbb\xbf", text.as_bytes()].concat(),
            &[b"\xff\xfe", &little[..]].concat(),
            &[b"\xfe\xff", &big[..]].concat(),
            &little,
            &big,
        ] {
            assert_eq!(decode(bytes).as_deref(), Ok(text), "{bytes:?}");

            let mut own = [bytes, &[0]].concat();
            let mut spare = Vec::new();
            let buffer = &mut spare;
            let decoded = in_place(&mut own, move |size| {
                buffer.resize(size, 0);
                Ok::<_, ()>(&mut buffer[..])
            });
            assert_eq!(decoded.as_deref(), Ok([text.as_bytes(), &[0]].concat().as_slice()), "{bytes:?}");
        }

        for (bytes, text) in [
            (&b""[..], ""),
            (b"\xef\xbb\xbf", ""),
            (b"\xff\xfe", ""),
            (b"\xff\xfea\0b", "a\u{fffd}"),
            (b"a\rb\r", "a\nb\n"),
        ] {
            assert_eq!(decode(bytes).as_deref(), Ok(text), "{bytes:?}");
        }
    }

    #[test]
    fn invalid_utf8_is_reported_with_its_line_and_byte() {
        let foreign = decode(b"a\nb = \"caf\xe9\"\n").unwrap_err();
        assert_eq!(
            foreign.to_string(),
            "line 2 is not UTF-8 text (byte 0xE9 is of another encoding); save the file as UTF-8"
        );
        // A truncated character after a byte-order mark.
        assert_eq!(decode(b"\xef\xbb\xbf\n\n\xc3"), Err(InvalidUtf8 { line: 3, byte: 0xc3 }));
    }
}
