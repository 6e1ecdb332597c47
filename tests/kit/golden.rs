//! Compares texts with their expected copies in `tests/data/golden`.

use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

/// The contents of the golden file `name`.
pub fn golden(name: &str) -> String {
    std::fs::read_to_string(path(name)).unwrap_or_else(|e| panic!("unable to read tests/data/golden/{name}: {e}"))
}

/// Fails unless `text` equals the file `tests/data/golden/NAME`. With `BLESS=1` in the environment it
/// writes that file instead.
#[track_caller]
pub fn assert_golden(name: &str, text: &str) {
    if std::env::var_os("BLESS").is_some() {
        std::fs::write(path(name), text).unwrap_or_else(|e| panic!("unable to write tests/data/golden/{name}: {e}"));
    }
    if golden(name) != text {
        panic!("tests/data/golden/{name} differs, and BLESS=1 rewrites it:\n{}", difference(&path(name), text));
    }
}

/// The unified diff from a file to `text`.
fn difference(file: &Path, text: &str) -> String {
    let mut command = Command::new("diff");
    command.args(["--unified", "--text", "--label=expected", "--label=actual"]).arg(file).arg("-");
    let mut diff = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("diff(1)");

    // diff reads all of its input before it prints.
    diff.stdin.take().expect("a pipe").write_all(text.as_bytes()).expect("written");
    String::from_utf8_lossy(&diff.wait_with_output().expect("its output").stdout).into_owned()
}

fn path(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../data/golden").join(name)
}
