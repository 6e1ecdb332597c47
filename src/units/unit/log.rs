//! `log`: the destination of a unit's output.

use toml::de::DeValue;

use super::diagnostic::quoted;
use super::draft::Draft;
use super::size;
use super::value::{Field, integer};

/// `log`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Log {
    /// Through `logd`, to standard output and to files.
    File {
        /// The size in bytes at which a file is rotated.
        size: u64,
        /// The number of rotated files that are kept.
        keep: u16,
        /// Lines go to standard output without the unit's name as a prefix (`prefix = false`).
        bare: bool,
    },
    /// To the standard output and error of PID 1.
    Inherit,
    /// To `/dev/null`.
    Null,
}

impl Default for Log {
    /// 4 MiB and three rotated files: a day of a chatty service, and at most 16 MiB a unit on a small disk.
    fn default() -> Log {
        Log::File { size: 4 << 20, keep: 3, bare: false }
    }
}

/// The smallest size. `logd` writes up to this much at once, so a smaller file would be rotated at every write.
const MIN_FILE_BYTES: u64 = 64 << 10;
/// The largest size. A larger one is a typo.
const MAX_FILE_BYTES: u64 = 1 << 30;
/// The maximum number of rotated files.
const MAX_ROTATED_FILES: u16 = 99;

/// Parses `log`: a word, or a table with the size and the number of files, and whether lines have a prefix.
pub(super) fn log(field: &mut Field<'_>, draft: &mut Draft) {
    let DeValue::Table(parts) = field.value.get_ref() else {
        match field.value.get_ref().as_str() {
            Some("file") => draft.unit.log = Log::default(),
            Some("inherit") => draft.unit.log = Log::Inherit,
            Some("none") => draft.unit.log = Log::Null,
            _ => field.wrong(field.value),
        }
        return;
    };
    let Log::File { mut size, mut keep, mut bare } = Log::default() else { return };
    for (name, value) in parts {
        match name.get_ref().as_ref() {
            "size" => match value.get_ref().as_str().map(|text| (text, size::parse(text))) {
                Some((_, Some(bytes))) if (MIN_FILE_BYTES..=MAX_FILE_BYTES).contains(&bytes) => size = bytes,
                Some((text, Some(_))) => {
                    field.refuse(
                        value,
                        format!("{} is too small or too large", quoted(text)),
                        "write \"64K\" to \"1G\"",
                    );
                }
                Some((text, None)) => {
                    field.refuse(
                        value,
                        format!("{} is not a size", quoted(text)),
                        format!("write {}", size::SYNTAX_HINT),
                    );
                }
                None => field.refuse(value, "size is not a text", format!("write {}", size::SYNTAX_HINT)),
            },
            "keep" => match integer(value).filter(|number| *number <= MAX_ROTATED_FILES) {
                Some(number) => keep = number,
                None => field.refuse(value, "keep is not a number of files", "write a number from 0 to 99"),
            },
            "prefix" => match value.get_ref().as_bool() {
                Some(prefix) => bare = !prefix,
                None => field.refuse(value, "prefix is neither true nor false", "write true or false"),
            },
            other => field.unknown(value, "word", other, &["size", "keep", "prefix"]),
        }
    }
    draft.unit.log = Log::File { size, keep, bare };
}
