//! Checks the `env-file`s that a unit table names, with the parser that reads them when a unit starts.

use std::fs::File;
use std::io;
use std::path::Path;

use log::Level;

use crate::readers::untrusted_files;
use base::text::{self, printable};
use sys::file::file_error::unreadable;
use units::unit::Table;
use units::unit::env_file::{Assignments, MAX_FILE_BYTES};

/// The maximum number of errors, and of warnings, that are reported for one file.
const MAX_REPORTED_LINES: usize = 20;

/// Reports what is wrong with the env-files of the units of `table`, whose paths are relative to `root`. Returns
/// whether every readable file is valid. A missing file gives only a warning: it may be created before the unit starts.
pub(crate) fn check(root: &Path, table: &Table, report: &mut dyn FnMut(Level, String)) -> bool {
    let mut are_valid = true;
    for unit in &table.units {
        for (name, path) in &unit.attributes.secrets {
            let path = root.join(path.trim_start_matches('/'));
            if let Err(cause) = File::open(&path) {
                let subject = printable(&path.display().to_string());
                let cause = unreadable(&path, &cause);
                let what = format!("{subject}, the secret {name} of unit {}", unit.name);
                report(Level::Warn, format!("unable to read {what}: {cause}; without it the unit does not start"));
            }
        }

        let Some(file) = &unit.attributes.env_file else { continue };
        let path = root.join(file.path.trim_start_matches('/'));
        let subject = format!("{}, the env-file of unit {}", printable(&path.display().to_string()), unit.name);
        let bytes = match untrusted_files::read_bytes(&path, 0) {
            Err(cause) if cause.kind() == io::ErrorKind::NotFound && file.optional => continue,
            Err(cause) => {
                let cause = unreadable(&path, &cause);
                report(Level::Warn, format!("unable to read {subject}: {cause}; without it the unit does not start"));
                continue;
            }
            Ok(bytes) => bytes,
        };

        let Findings { mistakes, warnings } = validate(bytes);
        are_valid &= mistakes.is_empty();
        for warning in warnings.iter().take(MAX_REPORTED_LINES) {
            report(Level::Warn, format!("{subject}: {warning}"));
        }
        for mistake in mistakes.iter().take(MAX_REPORTED_LINES) {
            report(Level::Error, format!("unable to read {subject}: {mistake}"));
        }
        if mistakes.len() > MAX_REPORTED_LINES {
            let more = mistakes.len() - MAX_REPORTED_LINES;
            report(Level::Error, format!("unable to read {subject}: {more} more lines are wrong"));
        }
    }

    are_valid
}

/// The findings in one file.
#[derive(Debug, Default, PartialEq, Eq)]
struct Findings {
    /// Errors, each of which prevents the start of the unit.
    mistakes: Vec<String>,
    /// Values that are passed on unchanged, although that is probably not intended.
    warnings: Vec<String>,
}

/// Checks the contents of an env-file.
fn validate(mut bytes: Vec<u8>) -> Findings {
    let mut found = Findings::default();
    if bytes.len() > MAX_FILE_BYTES {
        found.mistakes.push(format!("it is larger than {} MiB", MAX_FILE_BYTES >> 20));
        return found;
    }

    bytes.push(0);
    // `in_place` converts the text to UTF-8, and asks for a second buffer if it needs more room.
    let mut more = Vec::new();
    let buffer = &mut more;
    let Ok(text) = text::in_place(&mut bytes, move |size| {
        buffer.resize(size, 0);
        Ok::<_, std::convert::Infallible>(buffer.as_mut_slice())
    });

    let written = String::from_utf8_lossy(text).into_owned();
    if str::from_utf8(text).is_err() {
        found.warnings.push(text::NotText::in_lossy(&written).to_string());
    }

    let lines: Vec<&str> = written.split('\n').collect();
    for read in Assignments::new(text) {
        match read {
            Ok(set) => {
                let value = set.text.to_bytes().get(set.name().len() + 1..).unwrap_or_default();
                // Docker Compose expands the variable here, unless the value is in single quotes; no other reader does.
                if let Some(variable) = std::str::from_utf8(value).ok().and_then(braced_variable) {
                    let line = set.line;
                    found.warnings.push(format!(
                        "line {line} has {variable} in it, which nothing expands; write the whole value"
                    ));
                }
                if value.starts_with("\u{201c}".as_bytes()) || value.starts_with("\u{2018}".as_bytes()) {
                    let line = set.line;
                    found.warnings.push(format!(
                        "line {line} has typographic quotes, which are passed on; write \" in their place"
                    ));
                }
            }
            Err(mistake) => {
                let line = lines.get((mistake.line as usize).saturating_sub(1)).copied().unwrap_or_default();
                // The mistake names a zero byte itself.
                let advice =
                    text::lookalike(&line.replace('\0', "")).map(|advice| format!("; {advice}")).unwrap_or_default();
                found.mistakes.push(format!("{mistake}{advice}"));
            }
        }
    }

    found
}

/// The first `${NAME}` in `value`, also with a default, as in `${NAME:-80}`.
fn braced_variable(value: &str) -> Option<&str> {
    value.match_indices("${").find_map(|(at, _)| {
        let rest = value.get(at..)?;
        let end = rest.find('}')?;
        if !rest.get(2..end)?.starts_with(|first: char| first.is_ascii_alphabetic() || first == '_') {
            return None;
        }
        rest.get(..=end)
    })
}

#[cfg(test)]
mod tests {
    use super::{Findings, validate};

    #[test]
    fn a_variable_in_a_value_gives_a_warning() {
        let found = validate(b"PASSWORD=a$b\nURL=\"db://${PASSWORD}@db\"\nPORT=${PORT:-80}\nPRICE=${}$5\n".to_vec());
        let warnings = [
            "line 2 has ${PASSWORD} in it, which nothing expands; write the whole value",
            "line 3 has ${PORT:-80} in it, which nothing expands; write the whole value",
        ];
        assert_eq!(found.warnings, warnings.map(str::to_owned).to_vec());
        assert_eq!(found.mistakes, Vec::<String>::new());
    }

    #[test]
    fn a_file_is_read_as_its_unit_reads_it() {
        assert_eq!(validate(b"export A=1\r\nB='2\r\n3' # c\r\n".to_vec()), Findings::default());

        let found = validate("A=“b c”\n“B”=1\nC='\n".as_bytes().to_vec());
        assert_eq!(found.warnings, ["line 1 has typographic quotes, which are passed on; write \" in their place"]);
        assert_eq!(
            found.mistakes,
            [
                "line 2 is not NAME=VALUE; it has typographic quotes: write \" in their place",
                "the quote in line 3 is not closed"
            ]
        );

        assert_eq!(validate(vec![b'#'; (1 << 20) + 1]).mistakes, ["it is larger than 1 MiB"]);
        assert_eq!(validate(b"A=caf\xe9".to_vec()).warnings.len(), 1);
    }
}
