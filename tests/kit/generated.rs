//! Treats the generated part of a page of the manual as a golden file.

use crate::golden::{assert_golden, golden};

/// Fails unless the page `src/docs/reference/NAME.md` ends with `text`, which is generated from `source`. The generated
/// part starts at an HTML comment that begins with `Generated`. With `BLESS=1`, this function replaces that part.
pub fn assert_generated(suite: &str, name: &str, source: &str, text: &str) {
    let file = format!("../../../src/docs/reference/{name}.md");
    let mark = "<!-- Generated";
    let page = golden(&file);
    let (written, _) = page.split_once(mark).unwrap_or_else(|| panic!("{name}.md lacks `{mark} -->`"));
    let update = format!("BLESS=1 cargo test --test {suite}");
    assert_golden(
        &file,
        &format!("{written}{mark} from {source}, to the end of the page. To update: {update} -->\n{text}"),
    );
}
