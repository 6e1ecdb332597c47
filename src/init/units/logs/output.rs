//! The setting `CLUSTEROS_LOG`: on which stream the lines of PID 1, `logd` and `jobd` are shown, and whether lines are
//! JSON.

use std::ffi::OsStr;

use log::Level;

use super::line::{Line, stamp};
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

/// Formats a line of `unit` as a JSON object and a newline. `millis` is the time since the Unix epoch. If one of our
/// programs wrote the line (`is_own`), its level becomes a member. Invalid UTF-8 becomes U+FFFD.
pub fn format_json(millis: u64, unit: &str, is_own: bool, line: Line<'_>) -> Vec<u8> {
    let text = String::from_utf8_lossy(line.text);
    let (level, message) = split_level(&text).filter(|_| is_own).map_or((None, &*text), |(a, b)| (Some(a), b));
    let time = stamp(millis);
    let mut out = String::with_capacity(text.len() + 96);
    let mut separator = '{';
    for (name, value) in [("time", Some(&*time)), ("unit", Some(unit)), ("level", level), ("message", Some(message))] {
        let Some(value) = value else { continue };
        out.push(std::mem::replace(&mut separator, ','));
        push_string(name, &mut out);
        out.push(':');
        push_string(value, &mut out);
    }
    out.push_str(if line.goes_on { ",\"partial\":true}\n" } else { "}\n" });
    out.into_bytes()
}

/// Splits `[PROGRAM: ]LEVEL: MESSAGE`, the format of [`logging`], into the level and the message.
fn split_level(text: &str) -> Option<(&str, &str)> {
    let has_level = |(word, _): &(&str, &str)| Level::iter().any(|level| logging::name(level) == *word);
    let first = split_word(text)?;
    Some(first).filter(has_level).or_else(|| split_word(first.1).filter(has_level))
}

fn split_word(text: &str) -> Option<(&str, &str)> {
    let (word, rest) = text.split_once(' ')?;
    Some((word.strip_suffix(':')?, rest))
}

/// Appends `text` as a JSON string. All control characters are escaped, so that it cannot control a terminal either.
fn push_string(text: &str, out: &mut String) {
    out.push('"');
    for letter in text.chars() {
        match letter {
            '"' | '\\' => out.extend(['\\', letter]),
            _ if letter.is_control() => out.push_str(&format!("\\u{:04x}", u32::from(letter))),
            _ => out.push(letter),
        }
    }
    out.push('"');
}

#[cfg(test)]
mod tests {
    use super::{Line, format_json};

    fn members(is_own: bool, text: &[u8], goes_on: bool) -> String {
        let json = String::from_utf8(format_json(1, "a", is_own, Line { text, goes_on })).unwrap();
        let rest = json.strip_prefix(r#"{"time":"1970-01-01T00:00:00.001Z","unit":"a","#).unwrap();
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
