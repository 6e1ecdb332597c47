//! Decodes the text files of PID 1: UTF-16 after its byte order mark, and else UTF-8. `initctl` checks them with the
//! same code. The other programs call `encoding_rs`, which would add 151 KiB to PID 1.

use std::borrow::Cow;
use std::fmt;
use std::str::Utf8Error;

const UTF8_MARK: &[u8] = "\u{feff}".as_bytes();

/// Decodes UTF-16; `None` without its byte order mark. An invalid unit becomes NUL, which no value may have.
fn utf16(bytes: &[u8]) -> Option<impl Iterator<Item = char>> {
    let (unit, rest): (fn([u8; 2]) -> u16, _) = match bytes {
        [0xff, 0xfe, rest @ ..] => (u16::from_le_bytes, rest),
        [0xfe, 0xff, rest @ ..] => (u16::from_be_bytes, rest),
        _ => return None,
    };
    let units = rest.chunks(2).map(move |pair| pair.try_into().map_or(0, unit));
    Some(char::decode_utf16(units).map(Result::unwrap_or_default))
}

/// Converts `bytes` to UTF-8 without a byte order mark, with line feeds at the ends of lines. The last byte of `bytes`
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
    let original = bytes.get(..length).unwrap_or_default();
    let converted = utf16(original).map(|letters| {
        // Two bytes of UTF-16 become at most three bytes of UTF-8.
        let into = allocate(2 * length + 1)?;
        let mut end = 0;
        for letter in letters {
            if let Some(slot) = into.get_mut(end..end + letter.len_utf8()) {
                end += letter.encode_utf8(slot).len();
            }
        }
        Ok(into.get_mut(..=end).unwrap_or_default())
    });

    let start = if original.starts_with(UTF8_MARK) { UTF8_MARK.len() } else { 0 };
    let text = match converted {
        Some(text) => text?,
        None => bytes.get_mut(start..).unwrap_or_default(),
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

/// `text` with line feeds at the ends of lines.
pub fn with_line_feeds(text: Cow<'_, str>) -> Cow<'_, str> {
    if has_bare_returns(text.as_bytes()) { Cow::Owned(text.replace('\r', "\n")) } else { text }
}

/// Decodes the content of a text file, without a byte order mark and with line feeds at the ends of lines.
///
/// # Errors
/// The text is not valid, or has a NUL, as UTF-16 without its mark does.
pub fn decode(bytes: &[u8]) -> Result<Cow<'_, str>, NotText> {
    let text = match utf16(bytes) {
        Some(letters) => Cow::Owned(letters.collect()),
        None => {
            let bytes = bytes.trim_prefix(UTF8_MARK);
            let invalid = |error: Utf8Error| NotText::after(bytes.get(..error.valid_up_to()).unwrap_or_default());
            Cow::Borrowed(str::from_utf8(bytes).map_err(invalid)?)
        }
    };

    let text = with_line_feeds(text);
    match text.split_once('\0') {
        Some((before, _)) => Err(NotText::after(before.as_bytes())),
        None => Ok(text),
    }
}

/// The error for a file in another encoding. It quotes no byte, which may be part of a secret.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NotText {
    /// The number of the first invalid line, from 1.
    pub line: usize,
}

impl NotText {
    fn after(valid: &[u8]) -> NotText {
        NotText { line: valid.iter().filter(|byte| **byte == b'\n').count() + 1 }
    }

    /// The error for a text in which a decoder has replaced invalid bytes by U+FFFD.
    pub fn in_lossy(text: &str) -> NotText {
        NotText::after(text.split(char::REPLACEMENT_CHARACTER).next().unwrap_or_default().as_bytes())
    }
}

impl fmt::Display for NotText {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "line {} is neither UTF-8 nor UTF-16 with a byte order mark; save the file as UTF-8", self.line)
    }
}

impl std::error::Error for NotText {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_byte_order_mark_decides_the_encoding() {
        let text = "[unit.ä]\n𝄞 = 1\n";
        let units: Vec<u16> = text.encode_utf16().collect();
        let little: Vec<u8> = units.iter().flat_map(|unit| unit.to_le_bytes()).collect();
        let big: Vec<u8> = units.iter().flat_map(|unit| unit.to_be_bytes()).collect();

        for bytes in [
            text.as_bytes(),
            &[b"\xef\xbb\xbf", text.as_bytes()].concat(),
            &[b"\xff\xfe", &little[..]].concat(),
            &[b"\xfe\xff", &big[..]].concat(),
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

        for (bytes, text) in [(&b""[..], ""), (b"\xef\xbb\xbf", ""), (b"\xff\xfe", ""), (b"a\rb\r", "a\nb\n")] {
            assert_eq!(decode(bytes).as_deref(), Ok(text), "{bytes:?}");
        }
    }

    #[test]
    fn another_encoding_is_refused_with_its_line() {
        for (name, bytes, line) in [
            ("Latin-1", &b"a\nb = \"caf\xe9\"\n"[..], 2),
            ("truncated UTF-8", b"\xef\xbb\xbf\n\n\xc3", 3),
            ("UTF-16 without a mark", b"a\0b\0\n\0", 1),
            ("truncated UTF-16", b"\xff\xfe\n\0b", 2),
            ("a lone surrogate", b"\xfe\xff\0\n\xd8\0\0a", 2),
        ] {
            assert_eq!(decode(bytes), Err(NotText { line }), "{name}");
        }
    }
}
