//! Reads the file that the user has named, where `-` is standard input.

use std::ffi::OsStr;
use std::fs::File;
use std::io;

use zeroize::Zeroizing;

use node::Failure;
use node::state::config_summary::{read_all, unreadable};

pub(super) fn name_of(source: &OsStr) -> String {
    if source == "-" { "standard input".to_owned() } else { source.to_string_lossy().into_owned() }
}

/// Opens a file that the user has named. It may be a link or a pipe.
pub(super) fn open(source: &OsStr) -> Result<File, Failure> {
    File::open(source).map_err(|error| unreadable(&name_of(source), &error))
}

pub(super) fn read(source: &OsStr) -> Result<Zeroizing<Vec<u8>>, Failure> {
    let name = name_of(source);
    if source == "-" { read_all(&name, io::stdin()) } else { read_all(&name, open(source)?) }
}
