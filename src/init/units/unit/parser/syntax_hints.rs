//! Advice for lines that are not valid TOML.

use super::diagnostic::quoted;
use base::text::lookalike;

/// The parser's error for a duplicate key.
pub(crate) const DUPLICATE_KEY_ERROR: &str = "duplicate key";

/// What to write instead of `line`; `None` if its meaning is not clear.
pub(crate) fn meant(line: &str) -> Option<String> {
    if let Some(advice) = lookalike(line) {
        return Some(advice.to_owned());
    }
    let (_, value_and_comment) = line.split_once('=')?;
    let value = value_and_comment.split('#').next()?.trim();
    match value.to_ascii_lowercase().as_str() {
        "" => None,
        "yes" | "on" | "true" => Some("write true".to_owned()),
        "no" | "off" | "false" => Some("write false".to_owned()),
        word if word.contains(['"', '\'', '[', ']', '{', '}', ',']) => None,
        _ => Some(format!("write \"{value}\", with quotes")),
    }
}

/// Describes the duplicate table or key in line `number` (from 1): returns the cause and the advice.
pub(crate) fn repeated(lines: &[&str], number: usize) -> Option<(String, String)> {
    let before = lines.get(..number.checked_sub(1)?)?;
    let line = lines.get(number - 1)?;
    if let Some(name) = header(line) {
        let first = before.iter().position(|line| header(line).as_ref() == Some(&name))? + 1;
        return Some((
            format!("[{name}] is there twice"),
            format!("put its keys below line {first}, where it is first"),
        ));
    }
    let name = key(line)?;
    // Finds the first line with the same key in the same table.
    let own_table = before.iter().rev().find_map(|line| header(line));
    let mut table = None;
    let first = before.iter().position(|line| {
        if let Some(opened) = header(line) {
            table = Some(opened);
        }
        table == own_table && key(line).as_ref() == Some(&name)
    })?;
    Some((format!("{} is there twice", quoted(&name)), format!("keep this one or that of line {}", first + 1)))
}

/// The name in a `[NAME]` line, without whitespace and quotes.
fn header(line: &str) -> Option<String> {
    Some(bare(line.trim_start().strip_prefix('[')?.split_once(']')?.0))
}

/// The text before the `=` of a line, without whitespace and quotes.
fn key(line: &str) -> Option<String> {
    line.split_once('=').map(|(key, _)| bare(key))
}

/// `name` without whitespace and quotes.
fn bare(name: &str) -> String {
    name.chars().filter(|letter| !letter.is_whitespace() && !"\"'".contains(*letter)).collect()
}
