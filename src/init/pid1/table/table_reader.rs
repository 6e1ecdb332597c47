//! Reads the unit table for a reload, so that PID 1 does not wait for a disk. A child process with our own program
//! reads the files, evaluates `when`, and writes the result to a memory file.

use std::collections::BTreeMap;
use std::ffi::{CString, OsString};
use std::fs::File;
use std::io::{Read, Seek, SeekFrom};
use std::os::fd::{AsRawFd, OwnedFd};
use std::path::Path;

use super::conditions;
use super::table_files::{self, FileTexts};
use super::table_loader::READ_TIMEOUT_SECONDS;
use crate::children::reaping::Reaping;
use crate::children::spawn::SpawnContext;
use crate::common::logger;
use crate::common::platform::Platform;
use sys::program::snapshot_memfd::SpawnRecord;
use sys::spawn::failure::Failure;
use sys::{Errno, descriptor, memory, process, spawn};
use units::control::status::SWITCH_DIR;
use units::unit::messages::{describe_exit, errno_text};
use units::unit::parser::MAX_TABLE_BYTES;
use units::unit::snapshot::codec::{self, Codec, Record, record};
use units::unit::{self, ExitReason, Table};

/// The option that starts our program as a reader.
pub const OPTION: &str = "--read-table";

/// A running reader.
pub struct Reader {
    /// The pid of its process.
    pub pid: i32,
    /// Its exec pipe.
    exec: OwnedFd,
    /// The memory file for its result.
    found: OwnedFd,
}

/// The result of a reader.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct ReadResult {
    /// The files of the table.
    pub texts: FileTexts,
    /// By unit: why its `when` does not hold.
    pub skips: BTreeMap<String, String>,
    /// Why the files could not be read.
    failure: Option<String>,
    /// Written last: if it is set, the result is complete.
    complete: bool,
}

record! {
    ReadResult { texts: flat, skips: pairs "skip" "unit" "why", failure: defaulted "failure", complete: required "whole", }
}

impl Reader {
    /// Starts a reader for the file `chosen`, or for the default files.
    ///
    /// # Errors
    /// No process or no memory file can be created.
    pub fn start(
        context: &SpawnContext,
        platform: Platform,
        chosen: Option<&Path>,
        reaping: &mut Reaping,
    ) -> Result<Reader, Errno> {
        let found = memory::file(c"table")?;
        let mut argv: Vec<OsString> =
            ["clusteros-init", OPTION, "--mode", platform.word()].map(OsString::from).to_vec();
        if let Some(path) = chosen {
            argv.extend(["--units".into(), path.into()]);
        }
        let mut programs = vec![c"/proc/self/exe".to_owned()];
        programs.extend(CString::new(sys::program::arguments::own_name().as_encoded_bytes()).ok());
        let spawned =
            reaping.spawn(&context.own(programs, &argv, found.as_raw_fd())?, &SpawnRecord::default(), None)?;
        Ok(Reader { pid: spawned.pid, exec: spawned.exec, found })
    }

    /// Returns the result of the reader, after its process has exited with the reason `how`.
    ///
    /// # Errors
    /// Why there is no result.
    pub fn result(self, how: ExitReason) -> Result<ReadResult, String> {
        if let Some(Err(Failure { errno, .. })) =
            spawn::exec_outcome(&self.exec, None, &mut spawn::StartReports::default())
        {
            return Err(format!("its reader could not be run: {}", errno_text(unit::Errno(errno))));
        }

        match how {
            ExitReason::Code(0) => {}
            ExitReason::Signal { signal, .. } if signal.0 == nix::libc::SIGALRM => {
                return Err(format!("its files could not be read within {READ_TIMEOUT_SECONDS} s"));
            }
            how => return Err(format!("its reader {}", describe_exit(how))),
        }

        let mut bytes = Vec::new();
        let mut file = File::from(self.found);
        file.seek(SeekFrom::Start(0)).map_err(|error| logger::cause(&error))?;
        // Texts in UTF-16 are larger in UTF-8, and the result also contains the reasons for skipped units.
        let max_bytes = 4 * MAX_TABLE_BYTES as u64;
        file.take(max_bytes).read_to_end(&mut bytes).map_err(|error| logger::cause(&error))?;

        let text = std::str::from_utf8(&bytes).unwrap_or_default();
        let found: ReadResult =
            codec::parse(text, &Table::default()).map_err(|_| "its reader wrote an incomplete result")?;
        match found.failure {
            Some(failure) => Err(failure),
            None => Ok(found),
        }
    }
}

/// Runs as a reader. Returns whether the whole result was written to descriptor 1.
pub fn run(context: &SpawnContext, platform: Platform, chosen: Option<&Path>) -> bool {
    process::set_alarm(READ_TIMEOUT_SECONDS);
    let mut found = read_and_evaluate(context, platform, chosen);
    let mut text = String::new();
    found.visit(&mut Codec::write(&mut text, &Table::default()));
    let mut rest = text.as_bytes();
    while !rest.is_empty() {
        match descriptor::write_once(1, rest) {
            Ok(count @ 1..) => rest = rest.get(count..).unwrap_or_default(),
            Ok(_) | Err(_) => return false,
        }
    }
    true
}

/// Reads the files and evaluates `when`.
fn read_and_evaluate(context: &SpawnContext, platform: Platform, chosen: Option<&Path>) -> ReadResult {
    let texts = match table_files::texts(chosen) {
        Ok(texts) => texts,
        Err(failure) => return ReadResult { failure: Some(failure), complete: true, ..ReadResult::default() },
    };

    let mut skips = BTreeMap::new();
    // PID 1 parses the files again, and logs the errors. Without files, it may be running the built-in table.
    let table =
        if texts.is_empty() { table_files::table(&table_files::built_in()) } else { table_files::table(&texts) };
    if let Ok(table) = table {
        skips = conditions::skips(&table, context, platform, Some(Path::new(SWITCH_DIR)));
        if platform == Platform::Appliance
            && !texts.is_empty()
            && let Err(error) = table_files::save_last_good(&texts)
        {
            log::warn!(
                "unable to save a copy of the unit table, for the case that it gets damaged: {}; going on",
                logger::cause(&error)
            );
        }
    }

    ReadResult { texts, skips, failure: None, complete: true }
}

#[cfg(test)]
mod tests {
    use super::*;
    use units::unit::Table;
    use units::unit::snapshot::codec::{self, Codec};

    #[test]
    fn a_result_survives_a_round_trip_and_a_truncated_one_is_refused() {
        let mut found = ReadResult {
            texts: vec![("a b\n".to_owned(), "[unit.a]\n".to_owned()), ("c".to_owned(), String::new())],
            skips: [("a".to_owned(), "there is no\n/x".to_owned())].into(),
            failure: None,
            complete: true,
        };
        let mut text = String::new();
        let table = Table::default();

        found.visit(&mut Codec::write(&mut text, &table));
        assert_eq!(codec::parse(&text, &table), Ok(found));

        // Without its last newline the text is still complete.
        for cut in 0..text.len() - 1 {
            assert!(codec::parse::<ReadResult>(&text[..cut], &table).is_err(), "{cut}");
        }
    }
}
