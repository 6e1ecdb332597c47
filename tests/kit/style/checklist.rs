//! Checks that every test named in `tests/CHECKLIST.md` or in the threat model exists.

use super::source::{Finding, PRODUCTS, files, scripts};

/// The names of tests in a text: `FILE::TEST` between backquotes.
fn named(text: &str) -> impl Iterator<Item = (&str, &str)> {
    // Every second piece of the text lies between backquotes.
    text.split('`').skip(1).step_by(2).filter_map(|quoted| quoted.split_once("::"))
}

/// Whether `file` has the test: a function in Rust, a `check` or `step` in a script.
/// `file` is a path that begins with a suite or a crate, with or without its extension.
fn has_test(texts: &[(String, String)], file: &str, test: &str) -> bool {
    let mut paths = vec![file.to_owned()];
    paths.extend(["", "init/", "node/", "machine/", "sim/"].map(|subject| format!("tests/{subject}{file}.rs")));
    for product in PRODUCTS {
        paths.extend([".rs", "/mod.rs", "/lib.rs"].map(|end| format!("src/{product}/{file}{end}")));
    }

    let is_check = |line: &str| {
        let words: Vec<_> = line.split_whitespace().map(|word| word.trim_matches('"')).collect();
        !line.trim_start().starts_with('#')
            && words.windows(2).any(|pair| (pair[0].starts_with("check") || pair[0] == "step") && pair[1] == test)
    };
    let is_script = file.contains('.');
    let defines = |text: &str| {
        if is_script { text.lines().any(is_check) } else { text.contains(&format!("fn {test}(")) }
    };
    texts.iter().any(|(path, text)| paths.contains(path) && defines(text))
}

/// The named tests that do not exist, and the table rows whose last cell names neither a test nor a reason.
fn missing(path: &str, list: &str, texts: &[(String, String)]) -> Vec<Finding> {
    let mut found = Vec::new();
    for (line, number) in list.lines().zip(1_usize..) {
        for (file, test) in named(line) {
            if !has_test(texts, file, test) {
                found.push(Finding(format!("{path}:{number}: there is no {file}::{test}")));
            }
        }

        let has_empty_last_cell = line.strip_prefix("| ").is_some_and(|row| row.ends_with("|  |"));
        if has_empty_last_cell {
            found.push(Finding(format!("{path}:{number}: neither a test nor a reason")));
        }
    }
    found
}

#[test]
fn every_test_that_is_named_is_there() {
    let sources = ["src", "tests"].into_iter().flat_map(super::source::rust);
    let mut texts: Vec<_> = sources.map(|source| (source.path, source.text)).collect();
    texts.extend(scripts().into_iter().map(|script| (script.path, script.text)));
    let lists = [("tests/CHECKLIST.md", 80), ("src/docs/reference/security.md", 20), ("src/design/threats.md", 10)];
    for (path, min_names) in lists {
        let list = files(path).remove(0).text;
        let count = named(&list).count();
        assert!(count >= min_names, "{count}");
        super::assert_no_findings(&missing(path, &list, &texts));
    }
}

#[test]
fn planted_breaches_are_found() {
    let texts = [("tests/init/ns/a.rs".to_owned(), "#[test]\nfn one() {}\n".to_owned())];
    assert_eq!(missing("list", "| x | `ns/a::one` |\n", &texts), []);
    assert_eq!(missing("list", "| x | `ns/a::on`, `ns/b::one` |\n", &texts).len(), 2);
    assert_eq!(missing("list", "| x |  |\n", &texts).len(), 1);
    let texts = [("a.sh".to_owned(), "one() { because two; }\n# check three\ncheck first one\n".to_owned())];
    assert_eq!(missing("list", "`a.sh::first`", &texts), []);
    assert_eq!(missing("list", "`a.sh::one` `a.sh::two` `a.sh::three` `a.sh::fir`", &texts).len(), 4);
}
