//! Parses an `env-file`: lines of `NAME=VALUE`, as Docker, compose, systemd and shells write them. Where these differ,
//! compose's meaning counts.
//!
//! Nothing allocates, because a new process reads the file between clone and exec. The parser unescapes each value in
//! place.

use std::ffi::CStr;
use std::fmt;

/// Maximum size of the file in bytes: half of `ARG_MAX` with the default stack limit.
pub const MAX_FILE_BYTES: usize = 1 << 20;

/// Maximum size of one variable in bytes, with its name and a NUL byte. Linux refuses longer ones if pages have 4 KiB.
pub const MAX_VARIABLE_BYTES: usize = 128 << 10;

/// The text that bash writes before each variable (`export -p`).
const DECLARE: &[u8] = b"declare -x";

/// Iterates over the assignments of a text, and over its errors. After an error it continues with the next line.
///
/// - `NAME=VALUE` or `NAME: VALUE`, with whitespace around each part, and `export` before it. A name alone, which
///   Docker allows, sets nothing.
/// - A value without quotes ends before ` #`. `$` has no special meaning anywhere.
/// - A value in quotes may have several lines. Inside `"`, a `\` escapes `"`, `\`, `$` and a backquote; inside `'`,
///   only `'`. Quoted parts without a blank between them are one value: shells write a value that contains quotes like
///   this.
/// - Empty lines, and lines that begin with `#` or `;`, are ignored.
#[derive(Debug)]
pub struct Assignments<'a> {
    rest: &'a mut [u8],
    line: u32,
}

impl<'a> Assignments<'a> {
    /// Parses `text`. Its last byte belongs to no line: it is the space for the NUL byte after the last value.
    pub fn new(text: &'a mut [u8]) -> Assignments<'a> {
        Assignments { rest: text, line: 1 }
    }
}

/// A variable to set.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Assignment<'a> {
    /// Its line, from 1.
    pub line: u32,
    /// `NAME=VALUE`, as in an environment.
    pub text: &'a CStr,
}

impl<'a> Assignment<'a> {
    pub fn name(&self) -> &'a [u8] {
        self.text.to_bytes().split(|byte| *byte == b'=').next().unwrap_or_default()
    }
}

/// An invalid line, which sets nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ParseError {
    pub line: u32,
    pub cause: ErrorKind,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ErrorKind {
    /// It is not `NAME=VALUE`.
    NotAnAssignment,
    /// A quote that begins in this line is never closed.
    UnclosedQuote,
    /// There is text after the closing quote.
    TextAfterQuote,
    /// A quote that begins in this line is closed in a later one, before other text: its closing quote is probably
    /// missing.
    QuoteClosedLater,
    /// It contains a NUL byte.
    NulByte,
    /// It ends with ` \`. Shells and systemd then continue with the next line, Docker and compose do not.
    LineContinuation,
    /// The variable is longer than [`MAX_VARIABLE_BYTES`].
    TooLong,
}

impl ErrorKind {
    const ALL: [ErrorKind; 7] = [
        ErrorKind::NotAnAssignment,
        ErrorKind::UnclosedQuote,
        ErrorKind::TextAfterQuote,
        ErrorKind::QuoteClosedLater,
        ErrorKind::NulByte,
        ErrorKind::LineContinuation,
        ErrorKind::TooLong,
    ];
}

impl ParseError {
    /// The number of bits for the line in [`ParseError::number`].
    const LINE_BITS: u32 = 24;

    /// Encodes the error as one number. With [`ErrorKind::NotAnAssignment`], that is the number of the line.
    pub const fn number(self) -> u32 {
        (self.cause as u32) << ParseError::LINE_BITS | self.line & ((1 << ParseError::LINE_BITS) - 1)
    }

    /// Decodes a number from [`ParseError::number`].
    pub fn from_number(number: u32) -> ParseError {
        let cause = ErrorKind::ALL.into_iter().find(|cause| *cause as u32 == number >> ParseError::LINE_BITS);
        ParseError {
            line: number & ((1 << ParseError::LINE_BITS) - 1),
            cause: cause.unwrap_or(ErrorKind::NotAnAssignment),
        }
    }
}

impl fmt::Display for ParseError {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let line = self.line;
        match self.cause {
            ErrorKind::NotAnAssignment => write!(out, "line {line} is not NAME=VALUE"),
            ErrorKind::UnclosedQuote => write!(out, "the quote in line {line} is not closed"),
            ErrorKind::TextAfterQuote => write!(out, "line {line} has text behind its closing quote"),
            ErrorKind::QuoteClosedLater => {
                write!(
                    out,
                    "the quote in line {line} is closed in a later line, with text behind it: is its own end missing?"
                )
            }
            ErrorKind::NulByte => write!(out, "line {line} has a zero byte or invalid UTF-16: save the file as UTF-8"),
            ErrorKind::LineContinuation => {
                write!(out, "line {line} ends in \\: write the value on one line, or remove it")
            }
            ErrorKind::TooLong => {
                write!(
                    out,
                    "line {line} sets more than {} KiB, and Linux passes no longer variable",
                    MAX_VARIABLE_BYTES >> 10
                )
            }
        }
    }
}

impl<'a> Iterator for Assignments<'a> {
    type Item = Result<Assignment<'a>, ParseError>;

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            let buffer = std::mem::take(&mut self.rest);
            // The spare byte at the end is not a line.
            let (_, text) = buffer.split_last()?;
            if text.is_empty() {
                return None;
            }
            let first_line_end = line_end(text);

            // The first pass writes nothing, because an error must not change the lines after it.
            let read = StatementParser { text: buffer, from: 0, to: 0, writes: false }.statement();
            let (end, is_set) = match read {
                Ok(Some(end)) => (end, true),
                Ok(None) | Err(_) => (first_line_end, false),
            };

            let line = self.line;
            let lines = buffer.get(..=end).unwrap_or_default().iter().filter(|byte| **byte == b'\n').count();
            self.line = line.saturating_add(u32::try_from(lines).unwrap_or(u32::MAX));
            let (statement_text, rest) = buffer.split_at_mut_checked(end + 1)?;
            self.rest = rest;

            if let Err(cause) = read {
                // UTF-16 without a byte order mark fails at the name already.
                let has_nul = statement_text.get(..end).is_some_and(|text| text.contains(&0));
                let cause = if has_nul { ErrorKind::NulByte } else { cause };
                return Some(Err(ParseError { line, cause }));
            }
            if is_set {
                let mut writer = StatementParser { text: &mut *statement_text, from: 0, to: 0, writes: true };
                let _ = writer.statement();
                writer.put(0);
                return match CStr::from_bytes_until_nul(statement_text) {
                    Ok(text) => Some(Ok(Assignment { line, text })),
                    Err(_) => Some(Err(ParseError { line, cause: ErrorKind::NotAnAssignment })),
                };
            }
        }
    }
}

/// Parses the first statement of `text`, without the last byte. If it `writes`, it overwrites the statement with the
/// unescaped `NAME=VALUE`: `to` never overtakes `from`.
struct StatementParser<'a> {
    text: &'a mut [u8],
    from: usize,
    to: usize,
    writes: bool,
}

impl StatementParser<'_> {
    /// Parses the statement. Returns where its last line ends; `None` if it sets nothing.
    fn statement(&mut self) -> Result<Option<usize>, ErrorKind> {
        self.skip_blanks();
        if matches!(self.peek(), None | Some(b'\n' | b'#' | b';')) {
            return Ok(None);
        }

        for word in [b"export", DECLARE] {
            if self.rest().strip_prefix(word).is_some_and(|rest| blank_len(rest) > 0) {
                self.from += word.len();
                self.skip_blanks();
            }
        }

        let may_be_alone = self.name()?;
        self.skip_blanks();
        match self.peek() {
            Some(b'=' | b':') => self.from += 1,
            None | Some(b'\n' | b'#') if may_be_alone => return Ok(None),
            _ => return Err(ErrorKind::NotAnAssignment),
        }
        self.put(b'=');

        let after_blank = self.skip_blanks();
        match self.peek() {
            Some(b'\'' | b'"') => self.quoted()?,
            _ => self.plain(after_blank)?,
        }
        if self.to >= MAX_VARIABLE_BYTES { Err(ErrorKind::TooLong) } else { Ok(Some(self.from)) }
    }

    /// The text that is not parsed yet.
    fn rest(&self) -> &[u8] {
        self.text.get(self.from..self.text.len().saturating_sub(1)).unwrap_or_default()
    }

    fn peek(&self) -> Option<u8> {
        self.rest().first().copied()
    }

    fn take(&mut self) -> Option<u8> {
        let byte = self.peek()?;
        self.from += 1;
        Some(byte)
    }

    fn put(&mut self, byte: u8) {
        if self.writes
            && let Some(slot) = self.text.get_mut(self.to)
        {
            *slot = byte;
        }
        self.to += 1;
    }

    /// Copies this many bytes.
    fn copy(&mut self, count: usize) {
        for _ in 0..count {
            if let Some(byte) = self.take() {
                self.put(byte);
            }
        }
    }

    /// Skips the whitespace in this line. Returns whether there was any.
    fn skip_blanks(&mut self) -> bool {
        let before = self.from;
        loop {
            match blank_len(self.rest()) {
                0 => return self.from > before,
                length => self.from += length,
            }
        }
    }

    /// Copies the name of a variable. Returns whether it may stand without a value.
    fn name(&mut self) -> Result<bool, ErrorKind> {
        let rest = self.rest();
        let ends = |at: &usize| {
            rest.get(*at..).is_none_or(|rest| matches!(rest, [] | [b'=' | b':' | b'\n', ..]) || blank_len(rest) > 0)
        };
        let length = (0..).find(ends).unwrap_or(0);
        let name = rest.get(..length).and_then(|name| std::str::from_utf8(name).ok()).unwrap_or_default();
        if name.is_empty() || !name.chars().all(|letter| letter.is_alphanumeric() || "_.-[]".contains(letter)) {
            return Err(ErrorKind::NotAnAssignment);
        }
        // Only such a name may stand alone, without a value. Any other looks like a command of a shell, or like the
        // rest of a longer value.
        let may_be_alone = name != "export" && name.starts_with(|letter: char| letter.is_alphabetic() || letter == '_');
        self.copy(length);
        Ok(may_be_alone)
    }

    /// Copies a value without quotes, up to the end of the line or a comment. `after_blank`: there is a blank before
    /// it.
    fn plain(&mut self, mut after_blank: bool) -> Result<(), ErrorKind> {
        let rest = self.rest();
        let line = rest.get(..line_end(rest)).unwrap_or_default();
        let mut at = 0;
        let mut value_length = 0;

        while let Some(after @ [first, ..]) = line.get(at..) {
            if after_blank && *first == b'#' {
                break;
            }
            let skipped = blank_len(after);
            after_blank = skipped > 0;
            at += skipped.max(1);
            if !after_blank {
                value_length = at;
            }
        }

        let line_length = line.len();
        let value = line.get(..value_length).unwrap_or_default();
        if value.contains(&0) {
            return Err(ErrorKind::NulByte);
        }
        if let Some(before) = value.strip_suffix(b"\\")
            && before.last().is_none_or(u8::is_ascii_whitespace)
        {
            return Err(ErrorKind::LineContinuation);
        }

        let end = self.from + line_length;
        self.copy(value_length);
        self.from = end;
        Ok(())
    }

    /// Copies a value that begins with a quote, and skips the comment after it.
    fn quoted(&mut self) -> Result<(), ErrorKind> {
        let mut is_multiline = false;
        loop {
            match self.rest() {
                [quote @ (b'\'' | b'"'), ..] => {
                    let quote = *quote;
                    self.from += 1;
                    is_multiline |= self.inside_quotes(quote)?;
                }
                // Shells write a quote between two quoted parts like this.
                [b'\\', b'\'' | b'"', ..] => {
                    self.from += 1;
                    self.copy(1);
                }
                _ => break,
            }
        }

        self.skip_blanks();
        match self.peek() {
            None | Some(b'\n' | b'#') => {
                self.from += line_end(self.rest());
                Ok(())
            }
            Some(_) if is_multiline => Err(ErrorKind::QuoteClosedLater),
            Some(_) => Err(ErrorKind::TextAfterQuote),
        }
    }

    /// Copies the text between two quotes, and skips the second one. Returns whether the text has several lines.
    fn inside_quotes(&mut self, quote: u8) -> Result<bool, ErrorKind> {
        let mut is_multiline = false;
        loop {
            match (self.take().ok_or(ErrorKind::UnclosedQuote)?, self.peek()) {
                (0, _) => return Err(ErrorKind::NulByte),
                (byte, _) if byte == quote => return Ok(is_multiline),
                (b'\\', Some(b'"' | b'\\' | b'$' | b'`')) if quote == b'"' => self.copy(1),
                (b'\\', Some(b'\\')) => {
                    self.put(b'\\');
                    self.copy(1);
                }
                // This is an escape, unless the quote closes the value: a path such as 'C:\' ends with a backslash.
                (b'\\', Some(b'\'')) if quote == b'\'' && !self.next_byte_ends_line() => self.copy(1),
                (b'\r', Some(b'\n')) => {}
                (byte, _) => {
                    is_multiline |= byte == b'\n';
                    self.put(byte);
                }
            }
        }
    }

    /// Whether only whitespace follows the next byte in its line.
    fn next_byte_ends_line(&self) -> bool {
        let mut rest = self.rest().get(1..).unwrap_or_default();
        while let length @ 1.. = blank_len(rest) {
            rest = rest.get(length..).unwrap_or_default();
        }
        matches!(rest, [] | [b'\n', ..])
    }
}

/// The length in bytes of the blank at the start of `text`; 0 if there is none. A no-break space is a blank, a line
/// feed is not.
const fn blank_len(text: &[u8]) -> usize {
    match text {
        [b'\n', ..] => 0,
        [byte, ..] if byte.is_ascii_whitespace() => 1,
        [0xc2, 0xa0, ..] => 2,
        _ => 0,
    }
}

/// The number of bytes before the first line feed.
fn line_end(text: &[u8]) -> usize {
    text.iter().position(|byte| *byte == b'\n').unwrap_or(text.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The assignments and the errors of `text`.
    fn read(text: &str) -> Vec<Result<(u32, String), ParseError>> {
        let mut bytes = [text.as_bytes(), &[0]].concat();
        let text = |found: Assignment<'_>| (found.line, found.text.to_str().unwrap().to_owned());
        Assignments::new(&mut bytes).map(|found| found.map(text)).collect()
    }

    #[test]
    fn what_a_line_sets() {
        for (line, set) in [
            // The common syntax.
            ("A=1", "A=1"),
            ("A=", "A="),
            ("A=  two words \r", "A=two words"),
            ("A='$x \\ \"'", "A=$x \\ \""),
            ("A=\"a\\\"b\\\\c\\$d\\`e\\n 'f'\"", "A=a\"b\\c$d`e\\n 'f'"),
            ("A='' ", "A="),
            ("A=b#c", "A=b#c"),
            ("A=#c", "A=#c"),
            ("A=it's", "A=it's"),
            ("A=x=y", "A=x=y"),
            ("A='C:\\dir\\'", "A=C:\\dir\\"),
            ("A='C:\\dir\\\\'", "A=C:\\dir\\\\"),
            ("A=$B${C}$$", "A=$B${C}$$"),
            ("A=b;c", "A=b;c"),
            ("export=1", "export=1"),
            // The syntax of compose.
            ("  _a9 = b", "_a9=b"),
            ("D = /data", "D=/data"),
            ("A: b=c", "A=b=c"),
            ("A=1:B", "A=1:B"),
            ("a.b-c=1", "a.b-c=1"),
            ("1A=2", "1A=2"),
            ("ä=ö", "ä=ö"),
            ("A=b # c", "A=b"),
            ("A=b\t#c", "A=b"),
            ("A=b #", "A=b"),
            ("A= # c", "A="),
            ("A=\"\" # nothing yet", "A="),
            ("A=\"b # c\"# d", "A=b # c"),
            ("A='b' # it's", "A=b"),
            ("A='Let\\'s go!'", "A=Let's go!"),
            ("A='it\\''", "A=it'"),
            ("A=\"{\\\"b\\\": 1}\"", "A={\"b\": 1}"),
            ("A=b\\", "A=b\\"),
            ("A=b\\tc", "A=b\\tc"),
            ("A=\u{a0}b\u{a0}", "A=b"),
            // Docker does not remove quotes inside a value.
            ("A=b \"c\" 'd'", "A=b \"c\" 'd'"),
            // The syntax of shells.
            ("export A=1", "A=1"),
            ("\texport\tA='export B'", "A=export B"),
            ("declare -x A=\"b\"", "A=b"),
            ("export A='it'\\''s'", "A=it's"),
            ("export A='it'\"'\"'s'", "A=it's"),
            // Values of several lines.
            ("A=\"b\n\n  c # d\r\ne\" # f", "A=b\n\n  c # d\ne"),
            ("A='b\nc'", "A=b\nc"),
            ("A=\"b\\\nc\"", "A=b\\\nc"),
        ] {
            assert_eq!(read(line), [Ok((1, set.to_owned()))], "{line}");
        }

        for line in ["", "   ", "# A=1", " ;A=1", "\r", "\n\n", "# it's\n", "A", "export A", "export A # b"] {
            assert_eq!(read(line), [], "{line:?}");
        }
    }

    #[test]
    fn what_is_wrong_with_a_line() {
        let cases = [
            ("=1", ErrorKind::NotAnAssignment),
            ("A B=1", ErrorKind::NotAnAssignment),
            ("-Xms1g", ErrorKind::NotAnAssignment),
            ("export", ErrorKind::NotAnAssignment),
            ("export ", ErrorKind::NotAnAssignment),
            ("set -a", ErrorKind::NotAnAssignment),
            ("\u{201c}A\u{201d}=1", ErrorKind::NotAnAssignment),
            ("A='x", ErrorKind::UnclosedQuote),
            ("A=\"x\\\"", ErrorKind::UnclosedQuote),
            ("A='x' y", ErrorKind::TextAfterQuote),
            ("A='x'y", ErrorKind::TextAfterQuote),
            ("A='\n' y", ErrorKind::QuoteClosedLater),
            ("A=\0", ErrorKind::NulByte),
            ("A='\0'", ErrorKind::NulByte),
            ("A=-a \\", ErrorKind::LineContinuation),
            ("A=\\", ErrorKind::LineContinuation),
        ];

        for (line, cause) in cases {
            let read = read(line);
            assert_eq!(read.first(), Some(&Err(ParseError { line: 1, cause })), "{line:?}");
        }
    }

    #[test]
    fn lines_are_counted_and_parsing_continues_after_an_error() {
        let set = |line, text: &str| Ok((line, text.to_owned()));
        let wrong = |line, cause| Err(ParseError { line, cause });

        assert_eq!(
            read("# a\nA='1\n2'\nB C\r\n\nD=\"4\nE=5\nF='"),
            [
                set(2, "A=1\n2"),
                wrong(4, ErrorKind::NotAnAssignment),
                wrong(6, ErrorKind::UnclosedQuote),
                set(7, "E=5"),
                wrong(8, ErrorKind::UnclosedQuote),
            ]
        );

        // The quote of line 1 is not closed, and that of line 3 closes it.
        assert_eq!(read("A=\"1\nB=2\nC=\"3\"")[..2], [wrong(1, ErrorKind::QuoteClosedLater), set(2, "B=2")]);
    }

    #[test]
    fn a_variable_that_is_too_long_is_refused() {
        let longest = MAX_VARIABLE_BYTES - "A=".len() - 1;
        let line = |length: usize| format!("A={}\nB=1", "x".repeat(length));
        assert!(read(&line(longest)).iter().all(Result::is_ok));
        assert_eq!(
            read(&line(longest + 1)),
            [Err(ParseError { line: 1, cause: ErrorKind::TooLong }), Ok((2, "B=1".to_owned()))]
        );
    }

    #[test]
    fn an_error_is_decoded_from_its_number() {
        for cause in ErrorKind::ALL {
            let mistake = ParseError { line: 1 << 20, cause };
            assert_eq!(ParseError::from_number(mistake.number()), mistake);
        }
        // A number that an older PID 1 has saved.
        assert_eq!(ParseError::from_number(7), ParseError { line: 7, cause: ErrorKind::NotAnAssignment });
    }
}
