//! Compares texts with their expected copies in `tests/data/golden`.

use std::path::{Path, PathBuf};

/// The contents of the golden file `name`.
pub fn golden(name: &str) -> String {
    std::fs::read_to_string(path(name)).unwrap_or_else(|e| panic!("unable to read tests/data/golden/{name}: {e}"))
}

/// Fails unless `text` equals the file `tests/data/golden/NAME`. With `BLESS=1` in the environment it
/// writes that file instead.
pub fn assert_golden(name: &str, text: &str) {
    if std::env::var_os("BLESS").is_some() {
        std::fs::write(path(name), text).unwrap_or_else(|e| panic!("unable to write tests/data/golden/{name}: {e}"));
    }
    let kept = golden(name);
    let line = kept.lines().zip(text.lines()).take_while(|(old, new)| old == new).count() + 1;
    assert!(
        kept == text,
        "tests/data/golden/{name} differs in line {line}, and BLESS=1 rewrites it; it holds:\n{kept}\nand this came:\n{text}"
    );
}

fn path(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../data/golden").join(name)
}
