//! The setting `CLUSTEROS_LOG`: on which stream the lines of PID 1, `logd` and `jobd` are shown, and whether lines are
//! JSON.

use std::ffi::OsStr;

use log::Level;

use super::line::{Line, hex_digits};
use base::logging;

/// The variable of PID 1's environment, which `logd` inherits.
pub const VARIABLE: &str = "CLUSTEROS_LOG";
/// The name of the log of PID 1 itself.
pub const INIT: &str = "init";

/// A value of [`VARIABLE`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Output {
    /// Our own lines are among those of the units.
    Stdout,
    /// Our own lines go to standard error.
    Stderr,
    /// Every line that would have a prefix is a JSON object.
    Json,
}

impl Output {
    /// Parses a value of [`VARIABLE`].
    pub fn named(value: &OsStr) -> Option<Output> {
        match value.to_str()? {
            "stdout" => Some(Output::Stdout),
            "stderr" => Some(Output::Stderr),
            "json" => Some(Output::Json),
            _ => None,
        }
    }
}

/// Appends a line of `unit` as a JSON object and a newline. `time` is a [`stamp`](super::line::stamp). If one of our
/// programs wrote the line (`is_own`), its level becomes a member. Invalid UTF-8 becomes U+FFFD.
pub fn format_json(time: &str, unit: &str, is_own: bool, line: Line<'_>, out: &mut Vec<u8>) {
    let text = String::from_utf8_lossy(line.text);
    let (level, message) = match split_level(&text) {
        Some((level, message)) if is_own => (Some(level), message),
        _ => (None, &*text),
    };

    let mut separator = b'{';
    for (name, value) in [("time", Some(time)), ("unit", Some(unit)), ("level", level), ("message", Some(message))] {
        let Some(value) = value else { continue };
        out.push(separator);
        separator = b',';
        push_string(name, out);
        out.push(b':');
        push_string(value, out);
    }
    out.extend_from_slice(if line.goes_on { b",\"partial\":true}\n" } else { b"}\n" });
}

/// Splits `[PROGRAM: ]LEVEL: MESSAGE`, the format of [`logging`], into the level and the message.
fn split_level(text: &str) -> Option<(&str, &str)> {
    let is_level = |word: &str| Level::iter().any(|level| logging::name(level) == word);
    let (first_word, rest) = split_word(text)?;
    if is_level(first_word) {
        return Some((first_word, rest));
    }
    split_word(rest).filter(|(second_word, _)| is_level(second_word))
}

fn split_word(text: &str) -> Option<(&str, &str)> {
    let (word, rest) = text.split_once(' ')?;
    Some((word.strip_suffix(':')?, rest))
}

/// Appends `text` as a JSON string. All control characters are escaped, so that it cannot control a terminal either.
fn push_string(text: &str, out: &mut Vec<u8>) {
    out.push(b'"');
    for letter in text.chars() {
        match u8::try_from(letter) {
            Ok(byte @ (b'"' | b'\\')) => out.extend([b'\\', byte]),
            Ok(byte @ b' '..=b'~') => out.push(byte),
            Ok(byte) if letter.is_control() => {
                out.extend_from_slice(b"\\u00");
                out.extend(hex_digits(byte));
            }
            _ => out.extend_from_slice(letter.encode_utf8(&mut [0; 4]).as_bytes()),
        }
    }
    out.push(b'"');
}

#[cfg(test)]
mod tests {
    use super::{Line, format_json};

    fn members(is_own: bool, text: &[u8], goes_on: bool) -> String {
        let mut json = Vec::new();
        format_json("T", "a", is_own, Line { text, goes_on }, &mut json);
        let json = String::from_utf8(json).unwrap();
        let rest = json.strip_prefix(r#"{"time":"T","unit":"a","#).unwrap();
        rest.strip_suffix("}\n").unwrap().to_owned()
    }

    #[test]
    fn only_our_own_lines_have_a_level() {
        let line = b"clusteros-init: warning: web: error: x";
        assert_eq!(members(true, line, false), r#""level":"warning","message":"web: error: x""#);
        assert_eq!(members(true, b"error: info: x", false), r#""level":"error","message":"info: x""#);
        assert_eq!(members(true, b"a: b: error: x", false), r#""message":"a: b: error: x""#);
        assert_eq!(members(false, b"error: x", false), r#""message":"error: x""#);
    }

    #[test]
    fn any_bytes_are_a_string() {
        let expected = "\"message\":\"\\\"\\\\\\u001b\\u009bä\u{fffd}\",\"partial\":true";
        assert_eq!(members(false, b"\"\\\x1b\xc2\x9b\xc3\xa4\xff", true), expected);
    }
}
