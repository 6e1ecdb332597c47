//! An error in the unit table: its position, its description, and the advice.

use std::fmt;

/// One error.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Diagnostic {
    /// The file's name as it was given.
    pub file: String,
    /// Line, from 1.
    pub line: usize,
    /// Column in characters, from 1.
    pub column: usize,
    /// What is wrong: `unable to read KEY of unit NAME: CAUSE`.
    pub text: String,
    pub suggestion: Option<String>,
}

impl fmt::Display for Diagnostic {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}:{}:{}: {}", self.file, self.line, self.column, self.text)?;
        match &self.suggestion {
            Some(suggestion) => write!(out, "; {suggestion}"),
            None => Ok(()),
        }
    }
}

/// A position in the files that are being read: the index of the file, and the offset in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Position {
    /// The index of the file.
    pub file: usize,
    /// The offset in that file.
    pub byte: usize,
}

/// An error whose line and column are not computed yet.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct RawDiagnostic {
    pub position: Position,
    pub text: String,
    /// What was probably meant.
    pub suggestion: Option<String>,
}

/// Sorts the errors by their positions, removes duplicates, and computes lines and columns.
pub fn located(files: &[(String, String)], mut found: Vec<RawDiagnostic>) -> Vec<Diagnostic> {
    found.sort_unstable();
    found.dedup();

    // The offsets of the lines are computed once for each file.
    let mut current_file = None;
    let mut starts: Vec<usize> = Vec::new();
    let mut mistakes = Vec::with_capacity(found.len());
    for RawDiagnostic { position, text, suggestion } in found {
        let Some((name, content)) = files.get(position.file) else { continue };
        if current_file != Some(position.file) {
            current_file = Some(position.file);
            starts = line_starts(content);
        }
        let line = starts.partition_point(|start| *start <= position.byte);
        let start = starts.get(line.saturating_sub(1)).copied().unwrap_or(0);
        let column = content.get(start..position.byte).map_or(0, |before| before.chars().count());
        mistakes.push(Diagnostic { file: name.clone(), line, column: column + 1, text, suggestion });
    }
    mistakes
}

/// `text` as a TOML string on one line, complete, to be copied into a table.
pub fn literal(text: &str) -> String {
    let mut written = String::from("\"");
    for letter in text.chars() {
        match letter {
            '"' | '\\' => written.extend(['\\', letter]),
            '\n' => written.push_str("\\n"),
            '\t' => written.push_str("\\t"),
            _ if letter.is_control() => written.push_str(&format!("\\u{:04X}", u32::from(letter))),
            _ => written.push(letter),
        }
    }
    written.push('"');
    written
}

/// `text` in quotes on one line, shortened if it is long: to be read, not to be copied.
pub(crate) fn quoted(text: &str) -> String {
    const MAX_QUOTED_CHARS: usize = 60;
    let mut shown: String = text.chars().take(MAX_QUOTED_CHARS).flat_map(char::escape_debug).collect();
    if text.chars().nth(MAX_QUOTED_CHARS).is_some() {
        shown.push_str("...");
    }
    format!("\"{shown}\"")
}

/// The offset of each line in bytes.
pub fn line_starts(text: &str) -> Vec<usize> {
    let after = text.bytes().enumerate().filter(|(_, byte)| *byte == b'\n').map(|(at, _)| at + 1);
    std::iter::once(0).chain(after).collect()
}
