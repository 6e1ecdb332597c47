//! Reads the lines of a Procfile or a crontab.

use units::unit::parser::MAX_UNITS;

/// The limit keeps a file of another kind from taking minutes.
const MAX_LINES: usize = 2 * MAX_UNITS;

/// The place and the text of each line that is neither empty nor a comment.
pub(crate) fn entries<'a>(path: &str, text: &'a str) -> base::Result<Vec<(String, &'a str)>> {
    let lines = text.lines().map(str::trim).zip(1..).filter(|(line, _)| !line.is_empty() && !line.starts_with('#'));
    let lines: Vec<_> = lines.take(MAX_LINES + 1).map(|(line, number)| (format!("{path}:{number}"), line)).collect();
    match lines.get(MAX_LINES) {
        Some((place, _)) => {
            Err(format!("{place}: there are more than {MAX_LINES} entries; is this the right file?").into())
        }
        None => Ok(lines),
    }
}
