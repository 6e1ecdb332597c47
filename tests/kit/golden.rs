//! Compares texts with their expected copies in `tests/golden`.

use std::path::{Path, PathBuf};

/// The contents of the golden file `name`.
pub fn golden(name: &str) -> String {
    std::fs::read_to_string(path(name)).unwrap_or_else(|e| panic!("unable to read tests/golden/{name}: {e}"))
}

/// Fails unless `text` equals the file `tests/golden/NAME`. With `BLESS=1` in the environment it
/// writes that file instead.
pub fn assert_golden(name: &str, text: &str) {
    if std::env::var_os("BLESS").is_some() {
        std::fs::write(path(name), text).unwrap_or_else(|e| panic!("unable to write tests/golden/{name}: {e}"));
    }
    let kept = golden(name);
    let line = kept.lines().zip(text.lines()).take_while(|(old, new)| old == new).count() + 1;
    assert!(
        kept == text,
        "tests/golden/{name} differs in line {line}, and BLESS=1 rewrites it; it holds:\n{kept}\nand this came:\n{text}"
    );
}

/// Fails unless the page `src/docs/reference/NAME.md` ends with `text`, which is generated from `source`. The page's
/// written part ends at a comment that begins with `Generated`. With `BLESS=1` it replaces the rest instead.
#[allow(dead_code, reason = "only some suites generate pages")]
pub fn assert_generated(name: &str, source: &str, text: &str) {
    let (file, mark) = (format!("../../src/docs/reference/{name}.md"), "<!-- Generated");
    let page = golden(&file);
    let (written, _) = page.split_once(mark).unwrap_or_else(|| panic!("{name}.md lacks `{mark} -->`"));
    let update = format!("BLESS=1 cargo test --test {}", env!("CARGO_CRATE_NAME"));
    assert_golden(
        &file,
        &format!("{written}{mark} from {source}, to the end of the page. To update: {update} -->\n{text}"),
    );
}

fn path(name: &str) -> PathBuf {
    // The unit tests of the crates below `src` include this file, too.
    let mut directories = Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().map(|path| path.join("tests/golden"));
    directories.find(|path| path.is_dir()).expect("tests/golden").join(name)
}
