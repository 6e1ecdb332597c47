//! Handles text from outside: decodes files in the encodings that editors write, and replaces characters that could
//! control a terminal.
//!
//! Pure functions. Those that a child needs between clone and exec do not allocate.

use std::borrow::Cow;
use std::fmt;
use std::str::FromStr;

/// Parses a number that consists of digits only. Unlike `parse`, refuses a sign.
pub fn number<T: FromStr>(text: impl AsRef<[u8]>) -> Option<T> {
    let text = text.as_ref();
    if !text.iter().all(u8::is_ascii_digit) {
        return None;
    }
    std::str::from_utf8(text).ok()?.parse().ok()
}

/// The FNV-1a hash, to distinguish short texts. It is the same on every machine.
pub fn hash(text: impl IntoIterator<Item = u8>) -> u64 {
    let mix = |hash: u64, byte: u8| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
    text.into_iter().fold(0xcbf2_9ce4_8422_2325, mix)
}

/// The encoding of a text file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Encoding {
    /// UTF-8, or an older encoding that contains ASCII.
    Utf8,
    /// UTF-16, little-endian.
    Utf16Little,
    /// UTF-16, big-endian.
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
        // An odd byte at the end: a lone surrogate, which is invalid.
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
            end += into.get_mut(end..end + letter.len_utf8()).map_or(0, |to| letter.encode_utf8(to).len());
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
    /// The byte.
    pub byte: u8,
}

impl fmt::Display for InvalidUtf8 {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let InvalidUtf8 { line, byte } = self;
        write!(out, "line {line} is not UTF-8 text (byte 0x{byte:02X} is of another encoding); save the file as UTF-8")
    }
}

impl std::error::Error for InvalidUtf8 {}

/// Advice for a text that could not be parsed: finds a character that looks like one of the syntax, such as a
/// typographic quote.
pub fn lookalike(text: &str) -> Option<&'static str> {
    text.chars().find_map(|letter| match letter {
        '\u{201c}'..='\u{201f}' | '\u{ab}' | '\u{bb}' | '\u{ff02}' => {
            Some("it has typographic quotes: write \" in their place")
        }
        '\u{2018}'..='\u{201b}' | '\u{2039}' | '\u{203a}' | '\u{ff07}' => {
            Some("it has typographic quotes: write ' in their place")
        }
        '\u{a0}' | '\u{2000}'..='\u{200a}' | '\u{202f}' | '\u{205f}' | '\u{3000}' => {
            Some("it has an unusual blank, such as a no-break space: write an ordinary one")
        }
        '\u{200b}'..='\u{200d}' | '\u{2060}' | '\u{feff}' | '\u{ad}' => {
            Some("it has an invisible letter, such as a byte-order mark: remove it, or write the line anew")
        }
        '\u{ff01}' | '\u{ff03}'..='\u{ff06}' | '\u{ff08}'..='\u{ff5e}' => {
            Some("it has full-width letters: write plain ones")
        }
        _ => None,
    })
}

/// The advice of [`lookalike`] for one line of `text` (from 1), to append to a parser's message.
pub fn advice(text: &str, line: usize) -> String {
    let advice = text.lines().nth(line.saturating_sub(1)).and_then(lookalike);
    advice.map(|advice| format!("; {advice}")).unwrap_or_default()
}

/// Replaces a control character or a character that changes the text direction by `?`.
pub const fn replace_control(letter: char) -> char {
    match letter {
        '\0'..='\u{1f}' | '\u{7f}'..='\u{9f}' => '?',
        '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}' => '?',
        _ => letter,
    }
}

/// Replaces all control characters in `text`, so that it can be printed on one line of a terminal.
pub fn printable(text: &str) -> String {
    text.chars().map(replace_control).collect()
}

/// Like [`printable`], but keeps line feeds and tabs.
pub fn lines(text: &str) -> String {
    text.chars().map(|letter| if matches!(letter, '\n' | '\t') { letter } else { replace_control(letter) }).collect()
}

/// A writer that replaces control characters as [`printable`] does, without allocating.
pub struct PrintableWriter<W>(pub W);

impl<W: fmt::Write> fmt::Write for PrintableWriter<W> {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        for (at, part) in text.split(|letter| replace_control(letter) != letter).enumerate() {
            if at > 0 {
                self.0.write_char('?')?;
            }
            self.0.write_str(part)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_text_is_the_same_in_every_encoding_that_names_itself() {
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
            let (mut own, mut more) = ([bytes, &[0]].concat(), Vec::new());
            let allocate = &mut more;
            let decoded = in_place(&mut own, move |size| {
                allocate.resize(size, 0);
                Ok::<_, ()>(&mut allocate[..])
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
    fn an_old_code_page_is_named_with_its_line() {
        let foreign = decode(b"a\nb = \"caf\xe9\"\n").unwrap_err();
        assert_eq!(
            foreign.to_string(),
            "line 2 is not UTF-8 text (byte 0xE9 is of another encoding); save the file as UTF-8"
        );
        // A truncated character after a byte-order mark.
        assert_eq!(decode(b"\xef\xbb\xbf\n\n\xc3"), Err(InvalidUtf8 { line: 3, byte: 0xc3 }));
    }

    #[test]
    fn a_terminal_is_driven_by_no_text() {
        let text = "a\u{1b}[2J\u{9b}\u{202e}b\n\u{2028}ä\t";
        assert_eq!((printable(text).as_str(), lines(text).as_str()), ("a?[2J??b??ä?", "a?[2J??b\n?ä\t"));
        let mut tamed = PrintableWriter(String::new());
        fmt::Write::write_str(&mut tamed, text).unwrap();
        assert_eq!(tamed.0, printable(text));
    }
}
