//! Formats the log lines of units, for a terminal and for a log file.

/// The length of the timestamp and the space after it in a log file.
pub const TIMESTAMP_PREFIX_BYTES: usize = 25;

/// Marks in a log pipe where the lines of another process begin. The main process of a unit writes this before its
/// exec. `logd` does not log the marker. If the text before the marker has no newline, `logd` ends that line there.
pub const PROCESS_MARKER: &[u8] = b"\x1e\x04\n";

/// A line without its newline, or a piece of a line that is too long to be kept whole.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Line<'a> {
    pub text: &'a [u8],
    /// The line continues in the next piece. Written as a backslash at the end.
    pub goes_on: bool,
}

/// Appends a line without a name in front: its bytes as they are.
pub fn format_bare(line: Line<'_>, out: &mut Vec<u8>) {
    out.extend_from_slice(line.text);
    end_line(line, out);
}

/// Appends a line for a terminal: `NAME | text` and a newline, with the name padded to `width` and the text escaped by
/// [`escape_keeping_colours`]. Drops a carriage return at the end.
pub fn format_for_terminal(name: &str, width: usize, line: Line<'_>, out: &mut Vec<u8>) {
    // The names of units are ASCII, so a byte is a column.
    // A few pushes take less time than a call of musl's `memcpy`.
    for column in 0..width.max(name.len()) {
        out.push(name.as_bytes().get(column).copied().unwrap_or(b' '));
    }
    out.extend(*b" | ");

    let text = if line.goes_on { line.text } else { line.text.trim_suffix(b"\r") };
    escape_keeping_colours(text, out);
    end_line(line, out);
}

fn end_line(line: Line<'_>, out: &mut Vec<u8>) {
    if line.goes_on {
        out.push(b'\\');
    }
    out.push(b'\n');
}

/// Appends `text` escaped as by [`escape`], but keeps its colours (`ESC [ ... m`). Resets a colour that is still on at
/// the end, because the next line may belong to another unit.
pub fn escape_keeping_colours(text: &[u8], out: &mut Vec<u8>) {
    if is_plain(text) {
        out.extend_from_slice(text);
        return;
    }

    let mut rest = text;
    let mut is_colour_on = false;
    while let Some(at) = rest.iter().position(|&byte| byte == ESCAPE) {
        let (plain, sequence) = rest.split_at(at);
        escape(plain, out);
        let length = colour(sequence);
        let (sequence, after) = sequence.split_at(length.unwrap_or(1));
        if length.is_some() {
            out.extend_from_slice(sequence);
            is_colour_on = !matches!(sequence, b"\x1b[m" | b"\x1b[0m" | b"\x1b[00m");
        } else {
            escape(sequence, out);
        }
        rest = after;
    }

    escape(rest, out);
    if is_colour_on {
        out.extend_from_slice(b"\x1b[0m");
    }
}

const ESCAPE: u8 = 0x1b;

/// The length of the colour sequence (SGR) at the start of `text`; `None` if there is none.
fn colour(text: &[u8]) -> Option<usize> {
    let numbers = text.strip_prefix(b"\x1b[")?;
    let end = numbers.iter().position(|byte| !matches!(byte, b'0'..=b'9' | b';' | b':'))?;
    (numbers.get(end) == Some(&b'm')).then_some(end + 3)
}

/// Appends `text` so that it cannot control a terminal. Tabs stay; other control characters and invalid UTF-8
/// become `\xNN`.
pub fn escape(text: &[u8], out: &mut Vec<u8>) {
    if is_plain(text) {
        out.extend_from_slice(text);
        return;
    }
    for chunk in text.utf8_chunks() {
        for letter in chunk.valid().chars() {
            let mut utf8 = [0; 4];
            let bytes = letter.encode_utf8(&mut utf8).as_bytes();
            if letter.is_control() && letter != '\t' { escape_bytes(bytes, out) } else { out.extend_from_slice(bytes) }
        }
        escape_bytes(chunk.invalid(), out);
    }
}

/// Whether `text` has only printable ASCII and tabs, as most lines do. Such a text needs no escapes.
fn is_plain(text: &[u8]) -> bool {
    const ONES: u64 = u64::MAX / 0xff;
    let are_plain = |bytes: &[u8]| bytes.iter().all(|byte| matches!(byte, b' '..=b'~' | b'\t'));
    // Tests eight bytes at once: only a byte below 0x20 or above 0x7e sets a high bit.
    let is_printable =
        |word: u64| (word | word.wrapping_sub(0x20 * ONES) | word.wrapping_add(ONES)) & (0x80 * ONES) == 0;

    let (words, rest) = text.as_chunks();
    words.iter().all(|word| is_printable(u64::from_ne_bytes(*word)) || are_plain(word)) && are_plain(rest)
}

fn escape_bytes(bytes: &[u8], out: &mut Vec<u8>) {
    for byte in bytes {
        out.extend_from_slice(b"\\x");
        out.extend(hex_digits(*byte));
    }
}

pub(super) fn hex_digits(byte: u8) -> [u8; 2] {
    [byte >> 4, byte & 0xf].map(|digit| if digit < 10 { b'0' + digit } else { b'a' + digit - 10 })
}

/// Appends a line as it stands in a log file: the time, a space, the bytes unchanged, a newline.
pub fn format_for_file(stamp: &str, line: Line<'_>, out: &mut Vec<u8>) {
    // An array is copied without a call of `memcpy`.
    match <[u8; TIMESTAMP_PREFIX_BYTES - 1]>::try_from(stamp.as_bytes()) {
        Ok(usual) => out.extend(usual),
        Err(_) => out.extend_from_slice(stamp.as_bytes()),
    }
    out.push(b' ');
    format_bare(line, out);
}

/// Formats milliseconds since 1970 (UTC) as RFC 3339: `2026-01-31T23:59:59.999Z`.
pub fn stamp(millis: u64) -> String {
    let seconds = millis / 1000;
    let millis = millis % 1000;
    let days = seconds / 86_400;
    let second = seconds % 86_400;
    let (year, month, day) = date(days);
    let hour = second / 3600;
    let minute = second / 60 % 60;
    let second = second % 60;
    format!("{year:04}-{month:02}-{day:02}T{hour:02}:{minute:02}:{second:02}.{millis:03}Z")
}

/// Year, month and day of the Gregorian calendar, `days` after 1970-01-01. Years are counted from March, so that the
/// leap day is the last day of a year; an era is 400 years, 146,097 days.
pub fn date(days: u64) -> (u64, u64, u64) {
    // This is Howard Hinnant's `civil_from_days`. 719,468 is the number of days from 0000-03-01 to 1970-01-01.
    let days = days + 719_468;
    let era = days / 146_097;
    let day_of_era = days % 146_097;
    let year_of_era = (day_of_era - day_of_era / 1460 + day_of_era / 36_524 - day_of_era / 146_096) / 365;
    let day_of_year = day_of_era - (365 * year_of_era + year_of_era / 4 - year_of_era / 100);
    let months_since_march = (5 * day_of_year + 2) / 153;
    let day_of_month = day_of_year - (153 * months_since_march + 2) / 5 + 1;
    let (month, carry) =
        if months_since_march < 10 { (months_since_march + 3, 0) } else { (months_since_march - 9, 1) };
    (era * 400 + year_of_era + carry, month, day_of_month)
}

/// The text that follows `time` in a line of a log file; the whole line if it does not begin with `time`.
pub fn text_after_time<'a>(line: &'a [u8], time: &[u8]) -> &'a [u8] {
    match line.strip_prefix(time) {
        Some([b' ', text @ ..]) if !time.is_empty() => text,
        _ => line,
    }
}

#[cfg(test)]
mod tests {
    use super::{
        Line, TIMESTAMP_PREFIX_BYTES, escape_keeping_colours, format_for_file, format_for_terminal, stamp,
        text_after_time,
    };

    fn line(text: &[u8]) -> Line<'_> {
        Line { text, goes_on: false }
    }

    fn shown_for_wg0(text: &[u8]) -> String {
        shown("wg0", 6, line(text))
    }

    fn shown(name: &str, width: usize, line: Line<'_>) -> String {
        let mut out = b"earlier\n".to_vec();
        format_for_terminal(name, width, line, &mut out);
        String::from_utf8(out).expect("escaped").replacen("earlier\n", "", 1)
    }

    #[test]
    fn a_byte_is_escaped_at_any_position() {
        for (byte, at) in (0..=u8::MAX).flat_map(|byte| (0..17).map(move |at| (byte, at))) {
            let mut text = *b" ~ ~ ~ ~~ ~ ~ ~ ~ ";
            text[at] = byte;
            assert_eq!(shown_for_wg0(&text).contains("\\x"), !matches!(byte, b' '..=b'~' | b'\t'), "{byte} at {at}");
        }
    }

    #[test]
    fn names_are_padded() {
        assert_eq!(shown_for_wg0(b"hello"), "wg0    | hello\n");
        assert_eq!(shown("gossip", 6, line(b"")), "gossip | \n");
    }

    #[test]
    fn a_service_cannot_drive_the_terminal() {
        assert_eq!(shown_for_wg0(b"a\tb"), "wg0    | a\tb\n");
        assert_eq!(shown_for_wg0(b"\x1b[2Jgone\x07\0\x7f"), "wg0    | \\x1b[2Jgone\\x07\\x00\\x7f\n");
        assert_eq!(shown_for_wg0(b"back\rover\r"), "wg0    | back\\x0dover\n");
        // The eight-bit form of ESC [, as a character and as a single byte.
        assert_eq!(shown_for_wg0("\u{9b}2J".as_bytes()), "wg0    | \\xc2\\x9b2J\n");
        assert_eq!(shown_for_wg0(b"\x9b2J"), "wg0    | \\x9b2J\n");
        assert_eq!(shown_for_wg0("größer 你好".as_bytes()), "wg0    | größer 你好\n");
    }

    #[test]
    fn colours_stay_and_end_with_their_line() {
        for (text, expected) in [
            ("\x1b[31mred\x1b[0m plain", "\x1b[31mred\x1b[0m plain"),
            ("\x1b[1;38;5;208mwarm\x1b[m", "\x1b[1;38;5;208mwarm\x1b[m"),
            ("\x1b[38:2::1:2:3mfine", "\x1b[38:2::1:2:3mfine\x1b[0m"),
            // Not colours: a private sequence, two that are cut off, one without an end, and two that clear the screen
            // and move the cursor.
            ("\x1b[?25mx", "\\x1b[?25mx"),
            ("\x1b[31", "\\x1b[31"),
            ("\x1b", "\\x1b"),
            ("\x1b[31\x1b[31mx\x1b[0m", "\\x1b[31\x1b[31mx\x1b[0m"),
            ("\x1b[2J\x1b[1;1Hgone", "\\x1b[2J\\x1b[1;1Hgone"),
        ] {
            let mut out = Vec::new();
            escape_keeping_colours(text.as_bytes(), &mut out);
            assert_eq!(String::from_utf8(out).expect("text"), expected, "{text:?}");
        }
    }

    #[test]
    fn a_partial_line_ends_with_a_backslash() {
        let piece = Line { text: b"xx", goes_on: true };
        assert_eq!(shown("a", 1, piece), "a | xx\\\n");
        let mut out = Vec::new();
        format_for_file("T", piece, &mut out);
        format_for_file("T", line(b"\x1braw\r"), &mut out);
        assert_eq!(out, b"T xx\\\nT \x1braw\r\n");
    }

    #[test]
    fn stamps() {
        assert_eq!(stamp(0).len() + 1, TIMESTAMP_PREFIX_BYTES);
        assert_eq!(stamp(0), "1970-01-01T00:00:00.000Z");
        assert_eq!(stamp(951_782_400_000), "2000-02-29T00:00:00.000Z");
        assert_eq!(stamp(1_709_251_199_999), "2024-02-29T23:59:59.999Z");
        assert_eq!(stamp(1_709_251_200_000), "2024-03-01T00:00:00.000Z");
        assert_eq!(stamp(4_107_542_400_001), "2100-03-01T00:00:00.001Z");
        assert_eq!(stamp(1_798_761_599_000), "2026-12-31T23:59:59.000Z");
    }

    #[test]
    fn removing_the_time_keeps_the_indentation() {
        let time = b"2026-01-01T00:00:00.000Z";
        for (line, text) in [
            ("2026-01-01T00:00:00.000Z     at main.rs:1", "    at main.rs:1"),
            ("2026-01-01T00:00:00.000Z ", ""),
            ("  another program wrote this", "  another program wrote this"),
        ] {
            assert_eq!(text_after_time(line.as_bytes(), time), text.as_bytes(), "{line}");
        }
        assert_eq!(text_after_time(b"  before any time", b""), b"  before any time");
    }
}
