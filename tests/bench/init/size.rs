//! Measures the size of an init on disk.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::figures::{GENERAL, Sample};
use crate::peers::{Paths, Peer};

/// The shared libraries of `program`.
fn libraries(program: &Path) -> Vec<PathBuf> {
    let output = Command::new("ldd").arg(program).output().map(|output| output.stdout).unwrap_or_default();
    let path = |line: &str| line.split_whitespace().find(|word| word.starts_with('/')).map(PathBuf::from);
    String::from_utf8_lossy(&output).lines().filter_map(path).filter(|path| path != program).collect()
}

/// The size of the program that is PID 1, and the total with its helpers and their shared libraries.
pub fn size(paths: &Paths, peer: Peer) -> Vec<Sample> {
    let programs = peer.programs(paths);
    // The size of a script is meaningless: most of its code is in the interpreter and in modules.
    if fs::read(&programs[0]).is_ok_and(|bytes| bytes.starts_with(b"#!")) {
        return Vec::new();
    }
    let all: BTreeSet<PathBuf> = programs.iter().flat_map(|path| libraries(path)).chain(programs.clone()).collect();
    let bytes = |path: &PathBuf| fs::metadata(path).map(|metadata| metadata.len());
    let kib = |bytes: u64| bytes.div_ceil(1024) as f64;
    let total = all.iter().map(bytes).sum::<Result<u64, _>>().ok().map(kib);
    vec![
        Sample::new(GENERAL, "program of PID 1, KiB", bytes(&programs[0]).ok().map(kib)),
        Sample::new(GENERAL, "with helpers and shared libraries, KiB", total),
    ]
}
